"""The time from the SIGKILL of the leader until a write commits, on slow disks, against etcd."""

import random
import shutil
import sys
import threading
import time
from queue import SimpleQueue
from statistics import median

from .build import Programs
from .clusters import Agents, Etcd, bootstrap
from .markdown import MISSING, section, spread
from .process import BenchError, Servers

PROGRAMS = ["autopilot", "etcd"]
SYNC_MILLISECONDS = [0, 150, 300, 600, 1500]
# A round without a write in this time has failed.
TIMEOUT_SECONDS = 30
# Writes overlap, because one that was forwarded to the dead leader may wait for its timeout.
WRITE_INTERVAL_SECONDS = 0.05
CLUSTER_SIZE = 3


def delay_syncs(servers: Servers, milliseconds: int) -> None:
    """Attaches strace to each server. The tracers are numbered after the servers, and are stopped with them."""
    syscalls = "fsync,fdatasync"
    options = ["--follow-forks", f"--trace={syscalls}", f"--inject={syscalls}:delay_enter={milliseconds}ms"]
    for server in range(CLUSTER_SIZE):
        tracer = CLUSTER_SIZE + server
        servers.start(tracer, ["strace", *options, f"--attach={servers.running[server].pid}"])
        servers.wait_for("strace", lambda log=servers.log(tracer): "attached" in log.read_text())


def time_to_write(cluster: Agents | Etcd, server: int) -> float:
    started = time.monotonic()
    acknowledged: SimpleQueue[float] = SimpleQueue()

    def write() -> None:
        if cluster.put(server, TIMEOUT_SECONDS):
            acknowledged.put(time.monotonic())

    while acknowledged.empty():
        if time.monotonic() - started > TIMEOUT_SECONDS:
            raise BenchError(f"no write in {TIMEOUT_SECONDS} s")
        threading.Thread(target=write, daemon=True).start()
        time.sleep(WRITE_INTERVAL_SECONDS)
    return acknowledged.get() - started


def run_round(cluster: Agents | Etcd, milliseconds: int) -> float:
    bootstrap(cluster)
    leader = cluster.leader()
    if milliseconds:
        delay_syncs(cluster.servers, milliseconds)
    # The kill must not be aligned with the heartbeats.
    time.sleep(random.uniform(2, 3))
    cluster.servers.kill(leader)
    return time_to_write(cluster, (leader + 1) % CLUSTER_SIZE)


def run(programs: Programs, rounds: int, _seconds: float | None) -> str:
    if shutil.which("strace") is None:
        raise BenchError("strace is not in PATH")
    rows = []
    for milliseconds in SYNC_MILLISECONDS:
        agent_times: list[float] = []
        etcd_times: list[float] = []
        for kind, program, times in [(Agents, "autopilot", agent_times), (Etcd, "etcd", etcd_times)] * rounds:
            with Servers() as servers:
                try:
                    times.append(run_round(kind(servers, programs[program]), milliseconds))
                except BenchError as error:
                    print(f"{program} at {milliseconds} ms per sync: round failed: {error}", file=sys.stderr)
        ratio = f"{median(etcd_times) / median(agent_times):.2f}" if agent_times and etcd_times else MISSING
        failed = f"{rounds - len(agent_times)} / {rounds - len(etcd_times)}"
        rows.append([f"{milliseconds:,} ms", spread(agent_times), spread(etcd_times), ratio, failed])
    caption = (
        "Seconds from the SIGKILL of the leader until a write through a follower commits: median and range of "
        f"{rounds} rounds, each with a new cluster of three. strace delays every sync on all servers. A round fails "
        f"after {TIMEOUT_SECONDS} s; failed rounds are ours / etcd's. The ratio is that of the medians."
    )
    return section("Failover on slow disks", caption, ["sync", "agent", "etcd", "ratio", "failed rounds"], rows)
