"""What idle watches cost, and how soon a write reaches its watchers: the agent against etcd."""

import resource
import time
from dataclasses import dataclass
from pathlib import Path
from statistics import median

from . import kvload
from .build import Programs
from .clusters import Agents, Etcd, bootstrap
from .markdown import method, number, section, spread
from .process import BenchError, Command, Servers, output, process_number
from .rounds import Result, Series, errors

PROGRAMS = ["autopilot", "etcd", "kvload"]
DEFAULT_SECONDS = 5.0
IDLE_WATCHES = 10_000
WATCHERS = 1_000
WRITERS = 64
SETTLE_SECONDS = 3


@dataclass
class Round:
    fan_out_ms: float
    alone: Result
    watched: Result
    bytes_per_watch: float


def command(program: Path, kind: str, address: str, operation: str, clients: int) -> Command:
    return [program, "--store", kind, "--address", address, "--operation", operation, "--clients", clients]


def resident_bytes(servers: Servers) -> int:
    return sum(process_number(process.pid, "status", "VmRSS") for process in servers.running.values()) * 1024


def beside_idle_watches(program: Path, cluster: Agents | Etcd, seconds: float) -> tuple[Result, float]:
    """Returns the result of the writers, and the bytes per watch."""
    before = resident_bytes(cluster.servers)
    with Servers() as clients:

        def all_wait() -> bool:
            return all("ready" in clients.log(client).read_text() for client in clients.running)

        for server, address in enumerate(cluster.addresses):
            clients.start(server, command(program, cluster.kind, address, "watch", IDLE_WATCHES))
        clients.wait_for("the watches", all_wait, 300)
        time.sleep(SETTLE_SECONDS)
        memory = (resident_bytes(cluster.servers) - before) / IDLE_WATCHES / len(cluster.addresses)
        result = kvload.measure(program, cluster, "put", WRITERS, seconds)
        if any(client.poll() is not None for client in clients.running.values()):
            raise BenchError(f"an idle watch on {cluster.kind} ended")
    return result, memory


def measure(system: type[Agents | Etcd], server: Path, client: Path, seconds: float) -> Round:
    with Servers() as servers:
        cluster = system(servers, server)
        bootstrap(cluster)
        leader = cluster.leader()
        addresses = ",".join(cluster.addresses[leader:] + cluster.addresses[:leader])
        fan_out_ms = float(output(command(client, cluster.kind, addresses, "fan-out", WATCHERS), 120))
        alone = kvload.measure(client, cluster, "put", WRITERS, seconds)
        return Round(fan_out_ms, alone, *beside_idle_watches(client, cluster, seconds))


def row(kind: str, rounds: list[Round]) -> list[str]:
    alone = Series([each.alone for each in rounds])
    watched = Series([each.watched for each in rounds])
    memory = f"{number(median(each.bytes_per_watch for each in rounds) / 1e3)} kB"
    fan_out = spread([each.fan_out_ms for each in rounds])
    return [kind, alone.rate(), watched.rate(), watched.ratio(alone), memory, fan_out, errors(alone, watched)]


def run(programs: Programs, rounds: int, seconds: float | None) -> str:
    seconds = seconds or DEFAULT_SECONDS
    _, files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files, files))
    results: dict[str, list[Round]] = {}
    for _ in range(rounds):
        for system, server in [(Agents, programs["autopilot"]), (Etcd, programs["etcd"])]:
            results.setdefault(system.kind, []).append(measure(system, server, programs["kvload"], seconds))
    caption = (
        f"{WRITERS} clients write to three new servers, alone and beside {IDLE_WATCHES:,} idle watches on each: "
        f"{method(rounds, seconds)}. Fan-out is the time from the start of a write until the last of {WATCHERS:,} "
        "watchers of its key, spread over the servers, has it. Each watch has its own connection. The ratio is "
        "between the two write rates. Errors are alone / beside."
    )
    header = ["system", "writes/s", "beside the watches", "ratio", "memory per watch", "fan-out, ms", "errors"]
    return section("Watches", caption, header, [row(kind, each) for kind, each in results.items()])
