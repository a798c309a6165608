"""The time from the SIGKILL of a voter until a standby in its zone is promoted in its place."""

import random
import sys
import time
from collections.abc import Generator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from statistics import median

from .build import Programs
from .clusters import Agents
from .markdown import MISSING, section
from .process import BenchError, Servers, output

PROGRAMS = ["autopilot"]
ROLES = ["follower", "leader"]
# Longer than the default server stabilization time, so that the standbys can be promoted.
STABILIZATION_SECONDS = 13
# Kills are spread uniformly over this period, so that they are not aligned with the agent's timers.
PERIOD_SECONDS = 10
PARALLEL_CLUSTERS = 6


@dataclass
class Trial:
    """One kill in a new cluster."""

    role: str
    cluster: Agents
    kill_at: float = 0

    def next_slot(self) -> float:
        """Postpones an overdue kill by whole periods, which keeps its random offset."""
        now = time.monotonic()
        return max(self.kill_at, now + (self.kill_at - now) % PERIOD_SECONDS)


def start_voters(trial: Trial) -> None:
    for server, zone in enumerate("abc"):
        trial.cluster.start(server, f"--zone={zone}")


def start_standbys(trial: Trial) -> None:
    cluster = trial.cluster
    cluster.wait_until_healthy()
    set_config = [cluster.program, "operator", "autopilot", "set-config", "--redundancy-zone-tag=zone"]
    output([*set_config, f"--http-addr={cluster.addresses[0]}"], 15)
    for server, zone in enumerate("abc", start=3):
        cluster.start(server, f"--zone={zone}")


def schedule_kill(trial: Trial) -> None:
    trial.cluster.wait_until_healthy()
    trial.kill_at = time.monotonic() + STABILIZATION_SECONDS + random.uniform(0, PERIOD_SECONDS)


def time_to_heal(trial: Trial) -> float:
    cluster = trial.cluster

    def voters() -> set[int]:
        return {int(voter) for voter in cluster.state().get("Voters") or []}

    leader, before = cluster.leader(), voters()
    if len(before) != 3:
        raise BenchError(f"expected three voters, found {sorted(before)}")
    victim = leader if trial.role == "leader" else min(before - {leader})
    killed = time.monotonic()
    cluster.servers.kill(victim)
    cluster.servers.wait_for("a promotion", lambda: len(now := voters()) == 3 and victim not in now, 120)
    return time.monotonic() - killed


def run_batch(programs: Programs, roles: list[str], times: dict[str, list[float]]) -> None:
    """Lets several clusters stabilize in parallel, then kills a voter in one cluster at a time."""

    @contextmanager
    def dropped_on_failure(trial: Trial) -> Generator[None]:
        try:
            yield
        except BenchError as error:
            print(f"{trial.role}: round failed: {error}", file=sys.stderr)
            finish(trial)

    def finish(trial: Trial) -> None:
        pending.remove(trial)
        trial.cluster.servers.close()

    with ExitStack() as stack:
        pending = [Trial(role, Agents(stack.enter_context(Servers()), programs["autopilot"], 6)) for role in roles]
        for step in (start_voters, start_standbys, schedule_kill):
            for trial in list(pending):
                with dropped_on_failure(trial):
                    step(trial)
        while pending:
            slot, trial = min(((trial.next_slot(), trial) for trial in pending), key=lambda pair: pair[0])
            time.sleep(max(0, slot - time.monotonic()))
            with dropped_on_failure(trial):
                times[trial.role].append(time_to_heal(trial))
                finish(trial)


def run(programs: Programs, rounds: int, _seconds: float | None) -> str:
    roles = ROLES * rounds
    times: dict[str, list[float]] = {role: [] for role in ROLES}
    for first in range(0, len(roles), PARALLEL_CLUSTERS):
        run_batch(programs, roles[first : first + PARALLEL_CLUSTERS], times)
    rows = []
    for role, values in times.items():
        middle = f"{median(values):.2f} s" if values else MISSING
        extent = f"{min(values):.2f} to {max(values):.2f} s" if values else MISSING
        rows.append([role, middle, extent, f"{rounds - len(values)} of {rounds}"])
    caption = (
        "Time from the SIGKILL of a voter until a standby holds its vote. Six agents run in three redundancy "
        "zones with default settings. Each round uses a new cluster."
    )
    return section("Time to heal", caption, ["killed voter", "median", "range", "failed rounds"], rows)
