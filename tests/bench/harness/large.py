"""Writes with 1 GB of state: the autopilot agent against etcd."""

from functools import partial

from . import kvload
from .build import Programs
from .clusters import Agents, Etcd, bootstrap
from .markdown import method, section
from .process import Servers
from .rounds import alternate, errors

PROGRAMS = ["autopilot", "etcd", "kvload"]
# Three rounds write enough log for a snapshot of this state.
DEFAULT_SECONDS = 40.0
MEGABYTES = 1000
CLIENTS = 64


def run(programs: Programs, rounds: int, seconds: float | None) -> str:
    seconds = seconds or DEFAULT_SECONDS
    with Servers() as agents, Servers() as members:
        clusters: list[Agents | Etcd] = [Agents(agents, programs["autopilot"]), Etcd(members, programs["etcd"])]
        for cluster in clusters:
            bootstrap(cluster)
            kvload.fill(programs["kvload"], cluster, MEGABYTES)
        measure = partial(kvload.measure, programs["kvload"])
        systems = {each.kind: partial(measure, each, "put", CLIENTS, seconds) for each in clusters}
        agent, etcd = alternate(rounds, systems).values()
    caption = (
        f"Three servers hold {MEGABYTES:,} MB in values of 16 KiB, and {CLIENTS} clients write other keys: "
        f"{method(rounds, seconds)}. Errors are ours / etcd's."
    )
    header = ["PUT/s", "etcd", "ratio", "p99", "etcd p99", "max latency", "etcd max latency", "errors"]
    latencies = [agent.p99(), etcd.p99(), agent.max_latency(), etcd.max_latency()]
    row = [agent.rate(), etcd.rate(), agent.ratio(etcd), *latencies, errors(agent, etcd)]
    return section("Writes with 1 GB of state", caption, header, [row])
