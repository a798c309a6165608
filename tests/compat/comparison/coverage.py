"""Finds the routes, parameters and commands of the reference that no step has used with success."""

import re
from collections.abc import Iterator
from itertools import product
from pathlib import Path

REFERENCE = Path(__file__).parents[3] / "docs/reference"
# The commands that start or restart servers.
NOT_PLAYED = {"agent", "dev", "watch etcd", "rolling-restart"}
# This command and its route succeed only during a failed upgrade of an application.
NOT_FOR_THE_AGENT = "accept-loss"


def table_rows(heading: str) -> Iterator[list[list[str]]]:
    """Returns the code spans in each cell, for the tables whose first column has this heading."""
    for table in re.findall(rf"^\| {heading} \|.*\n.*\n((?:\|.*\n)+)", (REFERENCE / "http-api.md").read_text(), re.M):
        for row in table.splitlines():
            yield [re.findall(r"`([^`]+)`", cell.split("returns")[0]) for cell in row.split("|")[1:]]


def patterns() -> Iterator[str]:
    for endpoint, parameters, *_ in table_rows("endpoint"):
        words = " ".join(endpoint).split()
        methods = [word for word in words if word.isupper()]
        paths = [re.sub(r":\w+", "[^?]*", word) for word in words if word.startswith("/")]
        yield from (rf"^{method} {path}(\?|$)" for method, path in product(methods, paths))
        yield from (rf"^({'|'.join(methods)}) {path}\?(.*&)?{name}\b" for path, name in product(paths, parameters))
    for names, *_ in table_rows("parameter"):
        yield from (rf"[?&]{name}\b" for name in names if name.islower())
    for heading in re.findall(r"^##+ ([a-z].*)", (REFERENCE / "cli.md").read_text(), re.M):
        yield from (rf"^autopilot (.* )?{name}( |$)" for name in re.split(", | and ", heading) if name not in NOT_PLAYED)


def missing(covered: set[str]) -> list[str]:
    assert any(table_rows("endpoint")) and any(table_rows("parameter")), "the reference has other tables now"
    wanted = (pattern for pattern in patterns() if NOT_FOR_THE_AGENT not in pattern)
    return [pattern for pattern in wanted if not any(re.search(pattern, step) for step in covered)]
