"""How the number of keys affects the agent's writes, memory and restart time."""

import base64
import json
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from . import disk, kvload
from .build import Programs
from .clusters import Agents, bootstrap, request
from .markdown import method, section
from .process import Servers, process_number
from .rounds import alternate

PROGRAMS = ["autopilot", "kvload"]
DEFAULT_SECONDS = 10.0
KEYS = [20_000, 1_000_000]
KEYS_PER_TRANSACTION = 64
VALUE = base64.b64encode(b"x" * 100).decode()


def key(index: int) -> str:
    return f"many/{index:08}"


def fill(cluster: Agents, keys: int) -> int:
    """Writes the keys and returns the number of failed attempts."""
    address = cluster.addresses[cluster.leader()]
    failures: list[int] = []

    def write(first: int) -> None:
        indexes = range(first, min(first + KEYS_PER_TRANSACTION, keys))
        body = json.dumps([{"KV": {"Verb": "set", "Key": key(index), "Value": VALUE}} for index in indexes])

        def attempt() -> bool:
            written = request(address, "PUT", "/v1/txn", body) is not None
            if not written:
                failures.append(first)
            return written

        cluster.servers.wait_for("a transaction", attempt, timeout=30)

    with ThreadPoolExecutor(8) as pool:
        list(pool.map(write, range(0, keys, KEYS_PER_TRANSACTION)))
    return len(failures)


def restart_follower(cluster: Agents, keys: int) -> float:
    """Kills a follower and returns the seconds from its restart until it is ready and has the last key."""
    follower = (cluster.leader() + 1) % 3
    cluster.servers.kill(follower)
    started = time.monotonic()
    cluster.start(follower)
    read = partial(cluster.has_key, follower, key(keys - 1))
    cluster.servers.wait_for("the restarted follower", read, timeout=120, interval=0.01)
    return time.monotonic() - started


def row(programs: Programs, rounds: int, seconds: float, keys: int) -> list[str]:
    with Servers() as servers:
        cluster = Agents(servers, programs["autopilot"])
        bootstrap(cluster)
        fill_errors = fill(cluster, keys)
        measure = partial(kvload.measure, programs["kvload"], cluster, "put", 64, seconds)
        syncs, writes = alternate(rounds, {"disk": partial(disk.measure, seconds), "agent": measure}).values()
        cluster.wait_until_healthy()
        memory = [process_number(process.pid, "status", "VmRSS") * 1024 / 1e6 for process in servers.running.values()]
        restart = restart_follower(cluster, keys)
    resources = [f"{min(memory):.0f} to {max(memory):.0f} MB", f"{restart:.2f} s"]
    errors = f"{fill_errors} / {writes.errors()}"
    return [f"{keys:,}", writes.rate(), writes.p99(), writes.max_latency(), syncs.max_latency(), *resources, errors]


def run(programs: Programs, rounds: int, seconds: float | None) -> str:
    seconds = seconds or DEFAULT_SECONDS
    rows = [row(programs, rounds, seconds, keys) for keys in KEYS]
    caption = (
        "Three agents hold values of 100 bytes, and 64 clients write over HTTP: "
        f"{method(rounds, seconds)}. The longest sync is the disk's, in as many rounds without clients. "
        "Errors are during the initial load / during the measurement."
    )
    header = ["keys", "writes/s", "p99", "max latency", "longest sync", "memory per server", "killed follower is ready after"]
    return section("A million keys", caption, [*header, "errors"], rows)
