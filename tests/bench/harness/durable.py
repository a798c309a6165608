"""Three processes over TCP: the `raft` crate against hashicorp/raft with raft-wal.

In the "inline" variant, the state machine declares that it never blocks, so commands are applied on the Raft task.
"""

from functools import partial

from .build import Programs
from .markdown import method, section
from .process import Command, Servers, free_address
from .rounds import Result, alternate, errors

PROGRAMS = ["durable", "hashicorp"]
DEFAULT_SECONDS = 5.0
CLIENTS = {"on disk": [1, 16, 64, 256, 1024], "in memory": [1, 64]}


def measure(program: Command, on_disk: bool, clients: int, seconds: float) -> Result:
    """Starts a new cluster. Its leader runs the load and prints the result."""
    members = [free_address() for _ in range(3)]
    with Servers() as servers:
        for server, address in enumerate(members):
            command = [*program, "--address", address, "--members", ",".join(members)]
            storage = ["--data-dir", servers.data_dir(server)] if on_disk else []
            servers.start(server, [*command, *storage, "--clients", clients, "--seconds", seconds])

        def result() -> str | None:
            lines = (line for server in range(3) for line in servers.log(server).read_text().splitlines())
            return next((line for line in lines if line.startswith("{") and line.endswith("}")), None)

        return Result.parse(servers.wait_for("the result", result, timeout=seconds + 60, interval=0.1))


def run(programs: Programs, rounds: int, seconds: float | None) -> str:
    seconds = seconds or DEFAULT_SECONDS
    commands: dict[str, Command] = {
        "default": [programs["durable"]],
        "hashicorp": [programs["hashicorp"]],
        "inline": [programs["durable"], "--inline", 1],
    }
    rows = []
    for log, counts in CLIENTS.items():
        for clients in counts:
            on_disk = log == "on disk"
            systems = {name: partial(measure, command, on_disk, clients, seconds) for name, command in commands.items()}
            default, hashicorp, inline = alternate(rounds, systems).values()
            throughput = [default.rate(), default.ratio(hashicorp), inline.rate(), inline.ratio(hashicorp)]
            comparison = [*throughput, hashicorp.rate(), default.p99(), hashicorp.p99()]
            rows.append([log, f"{clients:,}", *comparison, errors(default, inline, hashicorp)])
    caption = (
        f"Commits per second against hashicorp/raft 1.8.0 with raft-wal: {method(rounds, seconds)}. Each client "
        "proposes sequentially in the leader's process, to a no-op state machine. Errors are default / inline / theirs."
    )
    header = ["log", "clients", "default", "ratio", "inline", "ratio", "hashicorp/raft", "p99", "their p99", "errors"]
    return section("Three processes over TCP", caption, header, rows)
