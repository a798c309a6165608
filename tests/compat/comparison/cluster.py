"""Three servers with tokens, on loopback addresses of their own."""

import http.client
import json
import os
import random
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Self

from . import proxy

TIMEOUT = 120.0
TOKENS = {"ops": "--operate --write ''", "app": "--write app/", "reader": "--read app/", "servers": "--servers"}
# A busy machine must not cause an election, and a killed server must stay a member.
FLAGS = [
    "--raft-election-timeout=3s",
    "--autopilot-last-contact-threshold=5s",
    "--autopilot-server-stabilization-time=1s",
    "--autopilot-update-interval=300ms",
    "--autopilot-reconcile-interval=500ms",
    "--autopilot-cleanup-dead-servers=false",
    # The default, which 0.1.6 does not share.
    "--raft-lease-reads=false",
]


@dataclass
class Response:
    """The status is 0 if no complete response has arrived."""

    status: int
    headers: dict[str, str]
    body: bytes

    @property
    def index(self) -> int:
        return int(self.headers.get("x-consul-index", 0))

    def json(self) -> Any:
        try:
            return json.loads(self.body)
        except ValueError:
            return None


def wait_for(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(what)
        time.sleep(0.2)


def read(connection: http.client.HTTPConnection) -> Response:
    try:
        response = connection.getresponse()
        return Response(response.status, {name.lower(): value for name, value in response.getheaders()}, response.read())
    except (OSError, http.client.HTTPException) as error:
        return Response(0, {}, str(error).encode())
    finally:
        connection.close()


class Cluster:
    """Server 1 leads. With `behind_nginx`, all requests and commands pass through that proxy."""

    def __init__(self, binary: Path, behind_nginx: bool) -> None:
        self.binary = binary
        self.port = proxy.PORT if behind_nginx else 8500
        self.nginx: subprocess.Popen[bytes] | None = None
        self.network = f"127.{random.randrange(128, 255)}.{random.randrange(100, 255)}"
        self.temporary = tempfile.TemporaryDirectory()
        self.directory = Path(self.temporary.name)
        (self.directory / "autopilot").symlink_to(binary)
        self.environment = {"PATH": f"{self.directory}:{os.environ['PATH']}"}
        self.running: dict[int, subprocess.Popen[bytes]] = {}
        self.release = self.shell("autopilot version").stdout.split()[1]
        for name, rights in TOKENS.items():
            self.shell(f"umask 77; autopilot token new {name} {rights} >> tokens.toml").check_returncode()
        self.tokens = {name: (self.directory / f"{name}.token").read_text().strip() for name in TOKENS}

    def __enter__(self) -> Self:
        if self.port == proxy.PORT:
            self.nginx = proxy.start(self.directory, map(self.host, range(1, 6)))
        for server in (1, 2, 3):
            self.start(server)
        try:
            self.settle()
        except BaseException as error:
            self.__exit__(error)
            raise
        return self

    def __exit__(self, error: object, *_: object) -> None:
        if self.nginx:
            self.nginx.kill()
            self.nginx.wait()
        for server in list(self.running):
            self.kill(server)
        for log in sorted(self.directory.glob("*.log")) if error else []:
            print(log.name, *log.read_text().splitlines()[-10:], sep="\n  ")
        self.temporary.cleanup()

    def host(self, server: int) -> str:
        return f"{self.network}.{server}"

    def start(self, server: int, files: int | None = None) -> None:
        limit = ["prlimit", f"--nofile={files}"] if files else []
        flags = [f"--{flag}=n{server}" for flag in ("node-id", "node-name", "data-dir")] + FLAGS
        flags += [f"--bind={self.host(server)}", "--config=tokens.toml", "--bootstrap-expect=3", "--exit-on-stdin-close"]
        flags += [f"--join={self.host(other)}" for other in (1, 2, 3)]
        with open(self.directory / f"n{server}.log", "a") as log:
            self.running[server] = subprocess.Popen(
                [*limit, str(self.binary), "agent", *flags],
                cwd=self.directory, env=self.environment, stdin=subprocess.PIPE, stdout=log, stderr=log,
            )

    def kill(self, server: int) -> None:
        with self.running.pop(server) as process:
            process.kill()

    def settle(self) -> None:
        """Waits until the running servers are healthy voters, and server 1 leads."""

        def is_settled() -> bool:
            servers = (self.request("GET /v1/operator/autopilot/health").json() or {}).get("Servers", [])
            if {it["ID"] for it in servers if it["Healthy"] and it["Voter"]} != {f"n{it}" for it in self.running}:
                return False
            if not any(it["Leader"] and it["ID"] == "n1" for it in servers):
                self.request("POST /v1/operator/raft/transfer-leader?id=n1")
                return False
            return all(self.request("GET /readyz", at=it).status == 200 for it in self.running)

        wait_for("a healthy cluster", is_settled)

    def send(
        self, line: str, body: bytes = b"", at: int = 1, headers: dict[str, str] | None = None, timeout: float = TIMEOUT
    ) -> http.client.HTTPConnection:
        """Sends a request such as `GET /livez`, by default with the operator's token. `read` reports any failure."""
        connection = http.client.HTTPConnection(self.host(at), self.port, timeout=timeout)
        method, target = line.split(" ", 1)
        # With loopback's large segments, the kernel would buffer megabytes for a slow client.
        connection.sock = socket.socket()
        connection.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, 1460)
        connection.sock.settimeout(timeout)
        try:
            connection.sock.connect((connection.host, connection.port))
            connection.request(method, target, body or None, {"X-Consul-Token": self.tokens["ops"]} if headers is None else headers)
        except OSError:
            pass
        return connection

    def request(self, line: str, body: bytes = b"", **options: Any) -> Response:
        return read(self.send(line, body, **options))

    def shell(self, script: str, **variables: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            ["bash", "-o", "pipefail", "-c", script],
            cwd=self.directory, env=self.environment | variables, stdin=subprocess.DEVNULL,
            capture_output=True, text=True, errors="replace", timeout=2 * TIMEOUT,
        )
