"""Writes with 1 GB of state: the autopilot agent against etcd."""

import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from . import disk, kvload
from .build import Programs
from .clusters import Agents, Etcd, bootstrap
from .markdown import method, number, section
from .process import Servers
from .rounds import Result, Series, alternate, errors

PROGRAMS = ["autopilot", "etcd", "kvload"]
# Three rounds write enough log for a snapshot of this state.
DEFAULT_SECONDS = 40.0
MEGABYTES = 1000
CLIENTS = 64
WARM_UP_SECONDS = 2


def copy_seconds(cluster: Agents | Etcd) -> float:
    """Adds a server, and returns the time until it has the last write from before its start."""
    time.sleep(WARM_UP_SECONDS)
    cluster.servers.wait_for("a write", lambda: cluster.put(0, 10, "before-join"))
    started = time.monotonic()
    server = cluster.join()
    cluster.servers.wait_for("the new server", lambda: cluster.has_key(server, "before-join"), 600, 0.2)
    seconds = time.monotonic() - started
    cluster.servers.kill(server)
    return seconds


def during_copy(cluster: Agents | Etcd, write: Callable[[], Result]) -> tuple[Series, float]:
    writes = Series()
    with ThreadPoolExecutor(1) as pool:
        copy = pool.submit(copy_seconds, cluster)
        while not copy.done():
            writes.rounds.append(write())
        return writes, copy.result()


def row(name: str, agent: Series, etcd: Series) -> list[str]:
    latencies = [agent.p99(), etcd.p99(), agent.max_latency(), etcd.max_latency()]
    return [name, agent.rate(), etcd.rate(), agent.ratio(etcd), *latencies, errors(agent, etcd)]


def run(programs: Programs, rounds: int, seconds: float | None) -> str:
    seconds = seconds or DEFAULT_SECONDS
    with Servers() as agents, Servers() as members:
        clusters: list[Agents | Etcd] = [Agents(agents, programs["autopilot"]), Etcd(members, programs["etcd"])]
        for cluster in clusters:
            bootstrap(cluster)
            kvload.fill(programs["kvload"], cluster, MEGABYTES)
        measure = partial(kvload.measure, programs["kvload"])
        systems = {each.kind: partial(measure, each, "put", CLIENTS, seconds) for each in clusters}
        agent, etcd, syncs = alternate(rounds, systems | {"disk": partial(disk.measure, seconds)}).values()
        writes, copies = zip(*(during_copy(each, systems[each.kind]) for each in clusters))
    caption = (
        f"Three servers hold {MEGABYTES:,} MB in values of 16 KiB, and {CLIENTS} clients write other keys: "
        f"{method(rounds, seconds)}. In as many rounds without clients, the disk's longest sync took {syncs.max_latency()}. "
        f"In a further round, a new server copies the state, which took {number(copies[0])} s, and {number(copies[1])} s "
        "in etcd. Errors are ours / etcd's."
    )
    header = ["during", "PUT/s", "etcd", "ratio", "p99", "etcd p99", "max latency", "etcd max latency", "errors"]
    return section("Writes with 1 GB of state", caption, header, [row("writes alone", agent, etcd), row("a copy", *writes)])
