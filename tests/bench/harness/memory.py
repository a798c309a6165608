"""Three servers in one process: the `raft` crate (the program `ours`) against openraft.

In the "inline" variant, the state machine declares that it never blocks, so commands are applied on the Raft task.
"""

from dataclasses import replace
from functools import partial

from .build import Programs
from .markdown import method, section
from .process import Command, output
from .rounds import Result, alternate, errors

PROGRAMS = ["ours", "openraft09", "openraft10"]
DEFAULT_SECONDS = 0.5
# Workers, clients, commands per request.
ROWS = [(workers, clients, 1) for workers in (1, 2) for clients in (1, 64, 1024, 4096)] + [(2, 64, 64)]


def measure(command: Command, workers: int, clients: int, batch: int, seconds: float) -> Result:
    options = ["--workers", workers, "--clients", clients, "--batch", batch, "--seconds", seconds]
    result = Result.parse(output([*command, *options], seconds + 60))
    return replace(result, rate=result.rate * batch)


def row(programs: Programs, rounds: int, seconds: float, workers: int, clients: int, batch: int) -> list[str]:
    commands: dict[str, Command] = {
        "default": [programs["ours"]],
        "0.10": [programs["openraft10"]],
        "inline": [programs["ours"], "--inline", 1],
    }
    if batch == 1:  # openraft 0.9 has no batch API.
        commands["0.9"] = [programs["openraft09"]]
    systems = {name: partial(measure, command, workers, clients, batch, seconds) for name, command in commands.items()}
    baselines = alternate(rounds, systems)
    default, inline = baselines.pop("default"), baselines.pop("inline")
    version, best = max(baselines.items(), key=lambda baseline: baseline[1].median_rate())
    load = f"{clients:,}" if batch == 1 else f"{clients:,}, batches of {batch}"
    rates = [default.rate(), default.ratio(best), inline.rate(), inline.ratio(best)]
    return [str(workers), load, *rates, best.rate(), version, errors(default, inline, *baselines.values())]


def run(programs: Programs, rounds: int, seconds: float | None) -> str:
    seconds = seconds or DEFAULT_SECONDS
    rows = [row(programs, rounds, seconds, *parameters) for parameters in ROWS]
    caption = (
        "Commits per second with an in-memory log and network, against the faster of openraft 0.9.26 and "
        f"0.10.2: {method(rounds, seconds)}. Workers are the servers' runtime threads. "
        "Errors are default / inline / 0.10 / 0.9."
    )
    header = ["workers", "clients", "default", "ratio", "inline", "ratio", "openraft", "version", "errors"]
    return section("Three servers in one process", caption, header, rows)
