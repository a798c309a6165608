"""Runs the key-value load generator against a cluster."""

from pathlib import Path

from .clusters import Agents, Etcd
from .process import Command, output
from .rounds import Result


def command(kvload: Path, cluster: Agents | Etcd, operation: str, clients: int) -> Command:
    """Stale reads go to a follower, and all other requests to the leader."""
    leader = cluster.leader()
    address = cluster.addresses[(leader + 1) % 3 if operation == "stale" else leader]
    return [kvload, "--store", cluster.kind, "--address", address, "--operation", operation, "--clients", clients]


def seed(kvload: Path, cluster: Agents | Etcd, clients: int) -> None:
    """Writes the keys that this many clients read."""
    output(command(kvload, cluster, "seed", clients), 60)


def fill(kvload: Path, cluster: Agents | Etcd, megabytes: int) -> None:
    output([*command(kvload, cluster, "fill", 16), "--megabytes", megabytes], 600)


def measure(kvload: Path, cluster: Agents | Etcd, operation: str, clients: int, seconds: float) -> Result:
    return Result.parse(output([*command(kvload, cluster, operation, clients), "--seconds", seconds], seconds + 60))
