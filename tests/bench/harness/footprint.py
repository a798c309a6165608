"""What a cluster with little data costs, beside etcd: traffic and CPU when idle, and memory under overwrites."""

import os
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from .build import Programs
from .clusters import Agents, Etcd
from .markdown import MISSING, number, section
from .process import BenchError, Servers, process_number

PROGRAMS = ["autopilot", "etcd"]
SIZES = [3, 15]
AGENTS_MAX = 45
# The agents' link tests repeat every 20 s, and are larger for 30 s after a promotion.
DEFAULT_SECONDS = 40.0
SETTLE_SECONDS = 35
KEYS = 64
VALUE_BYTES = 16 << 10
WRITES = 16_000
CLIENTS = 4


def loopback_bytes() -> int:
    return process_number(os.getpid(), "net/dev", "lo")


def cpu_seconds(servers: Servers) -> float:
    stats = (Path(f"/proc/{process.pid}/stat").read_text() for process in servers.running.values())
    return sum(int(ticks) for stat in stats for ticks in stat.rsplit(")", 1)[1].split()[11:13]) / os.sysconf("SC_CLK_TCK")


def peak_bytes(cluster: Agents | Etcd) -> int:
    leader = cluster.leader()
    with ThreadPoolExecutor(CLIENTS) as pool:
        done = sum(pool.map(lambda write: cluster.put(leader, 10, f"k{write % KEYS}", f"{write:0{VALUE_BYTES}}"), range(WRITES)))
    if done < WRITES:
        raise BenchError(f"{cluster.kind} acknowledged only {done} of {WRITES} writes")
    return max(process_number(process.pid, "status", "VmHWM") for process in cluster.servers.running.values()) * 1024


def measure(system: type[Agents | Etcd], program: Path, size: int, seconds: float) -> list[str]:
    with Servers() as servers:
        cluster = system(servers, program, size)
        for server in range(size):
            cluster.start(server)
        cluster.wait_until_healthy()
        if isinstance(cluster, Agents):
            servers.wait_for("the promotions", lambda: len(cluster.state().get("Voters", [])) == size, 300, 1)
        time.sleep(SETTLE_SECONDS)
        sent, busy = loopback_bytes(), cpu_seconds(servers)
        time.sleep(seconds)
        traffic = f"{number((loopback_bytes() - sent) / seconds / 1e3)} kB/s"
        cpu = f"{number((cpu_seconds(servers) - busy) / seconds * 100)} %"
        memory = f"{number(peak_bytes(cluster) / 1e6)} MB" if size == SIZES[0] else MISSING
        return [str(size), cluster.kind, traffic, cpu, memory]


def run(programs: Programs, _rounds: int, seconds: float | None) -> str:
    seconds = seconds or DEFAULT_SECONDS
    systems = [(Agents, programs["autopilot"]), (Etcd, programs["etcd"])]
    rows = [measure(system, program, size, seconds) for size in SIZES for system, program in systems]
    rows.append(measure(Agents, programs["autopilot"], AGENTS_MAX, seconds))
    caption = (
        f"Traffic on the loopback interface, and the CPU time of all servers in % of a core, over {seconds:.0f} s without "
        f"requests. Then {CLIENTS} clients overwrite 1 MB of 16 KiB values {WRITES:,} times; etcd keeps every revision."
    )
    header = ["servers", "system", "idle traffic", "idle CPU", "peak memory of a server"]
    return section("A cluster with little data", caption, header, rows)
