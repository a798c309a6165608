"""Runs steps against one cluster, and records their results without what differs between any two runs."""

import json
import random
import re
from collections import Counter
from dataclasses import dataclass
from typing import Any

from .cluster import Cluster, Response

HEADERS = {"content-type", "content-security-policy", "x-content-type-options", "x-consul-effective-consistency"}
# Log indexes depend on autopilot's own entries. Check-and-set and watches test their values.
VOLATILE = re.compile(r"Index$|^Since$|^Left$|^StartsIn$")


@dataclass
class Result:
    succeeded: bool
    value: Any


def stable(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: type(it).__name__ if VOLATILE.search(key) and key != "LockIndex" else stable(it) for key, it in value.items()}
    return [stable(it) for it in value] if isinstance(value, list) else value


def shape(value: Any, path: str = "") -> dict[str, str]:
    """Returns the type at each path. The items of a list share one path."""
    if isinstance(value, dict):
        parts = [shape(it, f"{path}.{key}") for key, it in value.items()]
    elif isinstance(value, list):
        parts = [shape(it, f"{path}[]") for it in value]
    else:
        return {} if value is None else {path: "number" if type(value) in (int, float) else type(value).__name__}
    return {key: kind for part in [{path: type(value).__name__}, *parts] for key, kind in part.items()}


class Player:
    """In a step, `$name` stands for an entry of `values`. A step that is not `exact` records only the shape of its JSON."""

    def __init__(self, cluster: Cluster, seed: int) -> None:
        self.cluster = cluster
        self.random = random.Random(seed)
        self.values: dict[str, object] = {"network": cluster.network, **cluster.tokens}
        self.results: dict[str, Result] = {}
        self.covered: set[str] = set()
        self.repeats: Counter[str] = Counter()

    def expand(self, text: str) -> str:
        return re.sub(r"\$([a-z]\w*)", lambda match: str(self.values[match[1]]), text)

    def record(self, step: str, succeeded: bool, value: Any) -> None:
        self.repeats[step] += 1
        self.results[f"{step} ({self.repeats[step]})"] = Result(succeeded, value)

    def parse(self, text: str, exact: bool) -> Any:
        for name, value in self.values.items():
            if name.startswith(("network", "session")):
                text = text.replace(str(value), f"${name}")
        try:
            return (stable if exact else shape)(json.loads(text))
        except ValueError:
            return text if exact else bool(text)

    def http(
        self, line: str, body: Any = b"", at: int = 0, exact: bool = True, also: int = 200,
        headers: dict[str, str] | None = None, **options: Any,
    ) -> Response:
        """Sends a request, by default to a random server. The status `also` counts as a success too."""
        at = at or self.random.choice(sorted(self.cluster.running))
        data = body if isinstance(body, bytes) else self.expand(json.dumps(body).replace('"$index"', "$index")).encode()
        sent = headers and {name: self.expand(value) for name, value in headers.items()}
        response = self.cluster.request(self.expand(line), data, at=at, headers=sent, **options)
        value: dict[str, Any] = {"status": response.status}
        if response.status == 200:
            value["body"] = self.parse(response.body.decode("latin-1"), exact)
            value |= {name: True for name in response.headers if name.startswith("x-")}
            value |= {name: text for name, text in response.headers.items() if name in HEADERS}
        if succeeded := response.status in (200, also):
            self.covered.add(line)
        self.record(f"{line} at n{at}" + (f" with {headers}" if headers else ""), succeeded, value)
        return response

    def command(self, script: str, at: int = 1, exact: bool = True, token: str = "CONSUL_HTTP_TOKEN=$ops") -> str:
        """Runs `autopilot` with the rest of a shell command, and the variable `token`."""
        name, _, value = self.expand(token).partition("=")
        variables = {"CONSUL_HTTP_ADDR": f"{self.cluster.host(at)}:{self.cluster.port}", name: value}
        process = self.cluster.shell(f"autopilot {self.expand(script)}", **variables)
        if succeeded := process.returncode == 0:
            self.covered.add(f"autopilot {script}")
        self.record(script, succeeded, {"exit code": process.returncode, "output": self.parse(process.stdout, exact)})
        return process.stdout
