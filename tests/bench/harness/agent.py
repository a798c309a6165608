"""Key-value requests: the autopilot agent over HTTP against etcd over gRPC."""

from functools import partial

from . import kvload
from .build import Programs
from .clusters import Agents, Etcd, bootstrap
from .markdown import method, section
from .process import Servers, output
from .rounds import alternate, errors

PROGRAMS = ["autopilot", "etcd", "kvload"]
DEFAULT_SECONDS = 5.0
OPERATIONS = {"put": "PUT", "get": "GET", "stale": "stale GET"}
CLIENTS = [1, 64, 256]


def run(programs: Programs, rounds: int, seconds: float | None) -> str:
    seconds = seconds or DEFAULT_SECONDS
    rows = []
    with Servers() as agents, Servers() as members:
        clusters: list[Agents | Etcd] = [Agents(agents, programs["autopilot"]), Etcd(members, programs["etcd"])]
        for cluster in clusters:
            bootstrap(cluster)
            kvload.seed(programs["kvload"], cluster, max(CLIENTS))
        measure = partial(kvload.measure, programs["kvload"])
        for operation, label in OPERATIONS.items():
            for clients in CLIENTS:
                systems = {each.kind: partial(measure, each, operation, clients, seconds) for each in clusters}
                agent, etcd = alternate(rounds, systems).values()
                throughput = [agent.rate(), etcd.rate(), agent.ratio(etcd)]
                rows.append([label, str(clients), *throughput, agent.p99(), etcd.p99(), errors(agent, etcd)])
    version = output([programs["etcd"], "--version"], 10).splitlines()[0].split()[-1]
    caption = (
        f"Three agents over HTTP/1.1 against three members of etcd {version} over gRPC: "
        f"{method(rounds, seconds)}. GET uses each system's default, which is a quorum check in both. "
        "Stale reads go to a follower. Errors are ours / etcd's."
    )
    header = ["request", "clients", "requests/s", "etcd", "ratio", "p99", "etcd p99", "errors"]
    return section("The agent against etcd", caption, header, rows)
