"""Clusters of the autopilot agent and of etcd, with default settings."""

import json
from base64 import b64encode
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import Any

from .process import Servers, free_address


def request(address: str, method: str, path: str, body: str | None = None, timeout: float = 3) -> Any:
    """Returns the decoded JSON response, or None if the request fails."""
    connection = HTTPConnection(address, timeout=timeout)
    try:
        connection.request(method, path, body)
        response = connection.getresponse()
        return json.load(response) if response.status == 200 else None
    except (OSError, HTTPException):
        return None
    finally:
        connection.close()


def is_ready(address: str) -> bool:
    connection = HTTPConnection(address, timeout=3)
    try:
        connection.request("GET", "/readyz")
        return connection.getresponse().status == 200
    except (OSError, HTTPException):
        return False
    finally:
        connection.close()


class Agents:
    """The first `voters` servers bootstrap the cluster. Later servers join it."""

    kind = "agent"

    def __init__(self, servers: Servers, program: Path, size: int = 3, voters: int = 3) -> None:
        self.servers, self.program, self.voters = servers, program, voters
        self.addresses = [free_address() for _ in range(size)]
        self.raft = [free_address() for _ in range(size)]
        self.gossip = [free_address() for _ in range(size)]

    def start(self, server: int, *options: str) -> None:
        initial_voters = self.gossip[: self.voters]
        seeds = [address for address in initial_voters if address != self.gossip[server]]
        command = [
            self.program,
            "agent",
            f"--node-name=n{server}",
            f"--node-id={server}",
            f"--data-dir={self.servers.data_dir(server)}",
            f"--http-addr={self.addresses[server]}",
            f"--raft-addr={self.raft[server]}",
            f"--gossip-addr={self.gossip[server]}",
            *(f"--join={seed}" for seed in seeds),
            "--exit-on-stdin-close",
            *([f"--bootstrap-expect={len(initial_voters)}"] if server < len(initial_voters) else []),
        ]
        self.servers.start(server, [*command, *options])

    def join(self) -> int:
        """Starts one more server, and returns its number."""
        for addresses in (self.addresses, self.raft, self.gossip):
            addresses.append(free_address())
        self.start(len(self.addresses) - 1)
        return len(self.addresses) - 1

    def has_key(self, server: int, key: str) -> bool:
        """Whether the key is in the server's own state."""
        address = self.addresses[server]
        # A server that has no state yet passes even a stale read to the leader.
        return is_ready(address) and request(address, "GET", f"/v1/kv/{key}?stale") is not None

    def state(self) -> dict[str, Any]:
        """Returns the autopilot state, or an empty dictionary if it is unavailable."""
        address = self.addresses[min(self.servers.running)]
        return request(address, "GET", "/v1/operator/autopilot/state") or {}

    def wait_until_healthy(self) -> None:
        def healthy() -> bool:
            state = self.state()
            return bool(state.get("Healthy")) and len(state["Servers"]) == len(self.servers.running)

        self.servers.wait_for("a healthy cluster", healthy)

    def put(self, server: int, timeout: float, key: str = "key", value: str = "value") -> bool:
        return request(self.addresses[server], "PUT", f"/v1/kv/{key}", value, timeout) is True

    def leader(self) -> int:
        return int(self.servers.wait_for("a leader", lambda: self.state().get("Leader") or None))


class Etcd:
    """The members of an etcd cluster."""

    kind = "etcd"

    def __init__(self, servers: Servers, program: Path, size: int = 3) -> None:
        self.servers, self.program = servers, program
        self.addresses = [free_address() for _ in range(size)]
        self.peers = [f"http://{free_address()}" for _ in range(size)]

    def start(self, server: int, *options: str) -> None:
        members = ",".join(f"n{member}={url}" for member, url in enumerate(self.peers))
        command = [
            self.program,
            f"--name=n{server}",
            f"--data-dir={self.servers.data_dir(server)}",
            f"--listen-client-urls=http://{self.addresses[server]}",
            f"--advertise-client-urls=http://{self.addresses[server]}",
            f"--listen-peer-urls={self.peers[server]}",
            f"--initial-advertise-peer-urls={self.peers[server]}",
            f"--initial-cluster={members}",
            "--logger=zap",
            "--log-level=error",
        ]
        self.servers.start(server, [*command, *options])

    def join(self) -> int:
        """Starts one more server as a learner, and returns its number."""
        self.addresses.append(free_address())
        self.peers.append(f"http://{free_address()}")
        member = json.dumps({"peerURLs": self.peers[-1:], "isLearner": True})
        self.servers.wait_for("a new member", lambda: request(self.addresses[0], "POST", "/v3/cluster/member/add", member))
        self.start(len(self.addresses) - 1, "--initial-cluster-state=existing")
        return len(self.addresses) - 1

    def has_key(self, server: int, key: str) -> bool:
        """Whether the key is in the server's own state."""
        body = json.dumps({"key": b64encode(key.encode()).decode(), "serializable": True})
        return "kvs" in (request(self.addresses[server], "POST", "/v3/kv/range", body) or {})

    def wait_until_healthy(self) -> None:
        self.servers.wait_for("etcd", lambda: all(request(each, "GET", "/health") for each in self.addresses))

    def put(self, server: int, timeout: float, key: str = "key", value: str = "value") -> bool:
        body = json.dumps({"key": b64encode(key.encode()).decode(), "value": b64encode(value.encode()).decode()})
        return request(self.addresses[server], "POST", "/v3/kv/put", body, timeout) is not None

    def leader(self) -> int:
        def is_leader(server: int) -> bool:
            status = request(self.addresses[server], "POST", "/v3/maintenance/status", "{}")
            return bool(status) and status.get("leader") == status["header"]["member_id"]

        return self.servers.wait_for("an etcd leader", lambda: next(filter(is_leader, self.servers.running), None))


def bootstrap(cluster: Agents | Etcd) -> None:
    """Starts three servers and waits until they are healthy."""
    for server in range(3):
        cluster.start(server)
    cluster.wait_until_healthy()
