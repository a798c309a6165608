"""The time until a cluster has its best failure tolerance: our libraries and the agent against raft-autopilot."""

import sys
import time
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from statistics import median
from threading import Event

from .build import Programs
from .markdown import MISSING, section
from .members import AgentCluster, Layout, LibraryCluster
from .process import BenchError

SYSTEMS = {"cluster": "our libraries", "hashicorp-cluster": "raft-autopilot", "autopilot": "our agent"}
PROGRAMS = list(SYSTEMS)
# Long enough for an election, and for the standbys to become stable.
WARM_UP_SECONDS = 25
# The rounds are spread evenly over the reconcile interval. The odd length also spreads them over the update interval.
PERIOD_SECONDS = 10.7
# The tolerance must last for longer than a reconcile interval.
LASTING_SECONDS = 15
TIMEOUT_SECONDS = 90
POLL_SECONDS = 0.1
PARALLEL_CLUSTERS = 33


@dataclass
class Scenario:
    name: str
    layout: Layout
    # A number is a wait in seconds.
    events: list[str | int]
    best_tolerance: int
    # The seconds that the default settings demand.
    limit: int


SCENARIOS = [
    Scenario("a follower of three is replaced", Layout(3), ["kill", 1, "join"], 1, 10),
    Scenario("a follower of five is replaced", Layout(5), ["kill", 1, "join"], 2, 10),
    Scenario("the leader of three is replaced", Layout(3), ["kill leader", 1, "join"], 1, 10),
    Scenario("two of five are replaced", Layout(5), ["kill", "kill", 1, "join", "join"], 2, 10),
    Scenario("a follower is replaced after a minute", Layout(3), ["kill", 60, "join"], 1, 10),
    Scenario("one of four dies", Layout(4), ["kill"], 1, 5),
    Scenario("two of five die, and three may remain", Layout(5, min_quorum=3), ["kill", "kill"], 1, 5),
    Scenario("a voter dies beside a standby", Layout(3, standbys=1), ["kill"], 1, 2),
    Scenario("one of five returns after 40 s", Layout(5), ["kill", 40, "restart"], 2, 0),
    Scenario("one server grows to three", Layout(1), ["join", "join"], 1, 10),
    Scenario("three servers grow to five", Layout(3), ["join", "join"], 2, 10),
]


class Trial:
    """One scenario on a new cluster."""

    def __init__(self, cluster: AgentCluster | LibraryCluster, layout: Layout, interrupted: Event) -> None:
        self.cluster, self.interrupted = cluster, interrupted
        self.running = set(range(layout.voters + layout.standbys))
        self.killed: list[int] = []

    def sleep(self, seconds: float) -> None:
        if self.interrupted.wait(seconds):
            raise BenchError("interrupted")

    def play(self, event: str | int) -> None:
        if isinstance(event, int):
            self.sleep(event)
        elif event in ("join", "restart"):
            server = self.killed.pop() if event == "restart" else len(self.running) + len(self.killed)
            self.cluster.start(server)
            self.running.add(server)
        elif voters := self.cluster.voters():
            server = voters.leader if event == "kill leader" else max(voters.all & self.running - {voters.leader})
            self.cluster.kill(server)
            self.running.remove(server)
            self.killed.append(server)
        else:
            raise BenchError("no leader before a kill")

    def tolerates(self, failures: int) -> bool:
        voters = self.cluster.voters()
        return voters is not None and len(voters.all & self.running) - failures > len(voters.all) / 2

    def time_until_lasting(self, tolerance: int, began: float) -> float:
        reached = None
        while time.monotonic() < began + TIMEOUT_SECONDS:
            if not self.tolerates(tolerance):
                reached = None
            elif reached is None:
                reached = time.monotonic()
            elif time.monotonic() >= reached + LASTING_SECONDS:
                return reached - began
            self.sleep(POLL_SECONDS)
        raise BenchError(f"no lasting tolerance of {tolerance} within {TIMEOUT_SECONDS} s")


def measure(system: str, program: Path, scenario: Scenario, offset: float, interrupted: Event) -> float | None:
    try:
        with ExitStack() as stack:
            kind = AgentCluster if system == "autopilot" else LibraryCluster
            trial = Trial(kind(stack, program, scenario.layout), scenario.layout, interrupted)
            trial.sleep(WARM_UP_SECONDS + offset)
            for event in scenario.events:
                began = time.monotonic()
                trial.play(event)
            return trial.time_until_lasting(scenario.best_tolerance, began)
    except BenchError as error:
        print(f"{SYSTEMS[system]}, {scenario.name}: round failed: {error}", file=sys.stderr)
        return None


def cell(rounds: list[float | None]) -> str:
    times = [seconds for seconds in rounds if seconds is not None]
    text = f"{median(times):.1f} ({min(times):.1f} to {max(times):.1f})" if times else MISSING
    return text if len(times) == len(rounds) else f"{text} (failed rounds: {len(rounds) - len(times)})"


def run(programs: Programs, rounds: int, _seconds: float | None) -> str:
    results: dict[tuple[str, str], list[Future[float | None]]] = {}
    pool, interrupted = ThreadPoolExecutor(PARALLEL_CLUSTERS), Event()
    try:
        for number in range(rounds):
            offset = PERIOD_SECONDS * number / rounds
            for scenario in SCENARIOS:
                for system in SYSTEMS:
                    result = pool.submit(measure, system, programs[system], scenario, offset, interrupted)
                    results.setdefault((scenario.name, system), []).append(result)
        rows = []
        for scenario in SCENARIOS:
            cells = [cell([each.result() for each in results[scenario.name, system]]) for system in SYSTEMS]
            rows.append([scenario.name, str(scenario.limit), *cells])
    finally:
        # After a signal, this makes the threads stop their servers.
        interrupted.set()
        pool.shutdown(cancel_futures=True)
    caption = (
        "Seconds from the last event until the cluster has its best failure tolerance: median and range of "
        f"{rounds} rounds, each with a new cluster and default settings. The limit is the time that those settings demand."
    )
    return section("Time to the best failure tolerance", caption, ["scenario", "limit", *SYSTEMS.values()], rows)
