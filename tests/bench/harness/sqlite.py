"""A service on `autopilot-sqlite` against one on hiqlite, at equal durability."""

from functools import partial

from . import service
from .build import Programs
from .markdown import method, section
from .process import Command
from .rounds import Result, alternate, errors

PROGRAMS = ["service", "hiqlite-service"]
DEFAULT_SECONDS = 5.0
CLIENTS = [1, 64]


def measure(program: Command, clients: int, seconds: float) -> Result:
    [measurement] = service.measure([*program, "--clients", clients, "--seconds", seconds], 1, seconds + 60)
    del measurement["peak_mb"]
    return Result(**measurement)


def run(programs: Programs, rounds: int, seconds: float | None) -> str:
    seconds = seconds or DEFAULT_SECONDS
    commands: dict[str, Command] = {
        "ours": [programs["service"], "--state", "inserts"],
        "hiqlite": [programs["hiqlite-service"]],
    }
    rows = []
    for clients in CLIENTS:
        systems = {name: partial(measure, command, clients, seconds) for name, command in commands.items()}
        ours, theirs = alternate(rounds, systems).values()
        throughput = [ours.rate(), theirs.rate(), ours.ratio(theirs)]
        rows.append([str(clients), *throughput, ours.p99(), theirs.p99(), errors(ours, theirs)])
    caption = (
        f"Inserts per second against hiqlite 0.15.3: {method(rounds, seconds)}, each with three new processes over TCP. "
        "The clients run the same prepared statement in the leader's process. hiqlite has `LogSync::Immediate`, so both "
        "sync the log before they acknowledge a write. Errors are ours / theirs."
    )
    header = ["clients", "inserts/s", "hiqlite", "ratio", "p99", "their p99", "errors"]
    return section("SQLite against hiqlite", caption, header, rows)
