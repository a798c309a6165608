"""Three servers in one process: our Raft library against openraft."""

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
        "threads": [programs["ours"]],
        "0.10": [programs["openraft10"]],
        "tasks": [programs["ours"], "--tasks", 1],
    }
    if batch == 1:  # openraft 0.9 has no batch API.
        commands["0.9"] = [programs["openraft09"]]
    systems = {name: partial(measure, command, workers, clients, batch, seconds) for name, command in commands.items()}
    peers = alternate(rounds, systems)
    threads, tasks = peers.pop("threads"), peers.pop("tasks")
    version, best = max(peers.items(), key=lambda peer: peer[1].median_rate())
    load = f"{clients:,}" if batch == 1 else f"{clients:,}, batches of {batch}"
    ours = [threads.rate(), threads.ratio(best), tasks.rate(), tasks.ratio(best)]
    return [str(workers), load, *ours, best.rate(), version, errors(threads, tasks, *peers.values())]


def run(programs: Programs, rounds: int, seconds: float | None) -> str:
    seconds = seconds or DEFAULT_SECONDS
    rows = [row(programs, rounds, seconds, *parameters) for parameters in ROWS]
    caption = (
        "Commits per second with an in-memory log and network, against the faster of openraft 0.9 and 0.10: "
        f"{method(rounds, seconds)}. Workers are the servers' runtime threads. Our library runs with "
        "`Executor::threads`, the default, and with `Executor::tasks`. Errors are threads / tasks / 0.10 / 0.9."
    )
    header = ["workers", "clients", "threads", "ratio", "tasks", "ratio", "openraft", "version", "errors"]
    return section("Three servers in one process", caption, header, rows)
