"""The longest write to a large typed state, without and with a snapshot and a digest."""

import json
from statistics import median

from .build import Programs
from .markdown import number, section, spread
from .process import Servers, free_address

PROGRAMS = ["service"]
DEFAULT_SECONDS = 5.0
STATES = {
    "memory": (200, "in memory"),
    "view": (200, "in memory, with a view"),
    "typed": (1000, "on redb, typed"),
    "raw": (1000, "on redb, byte-level"),
}


def row(programs: Programs, state: str, rounds: int, seconds: float) -> list[str]:
    (megabytes, name), hosts = STATES[state], [free_address().split(":")[0] for _ in range(3)]
    with Servers() as servers:
        for server, host in enumerate(hosts):
            member = ["--bind", host, "--join", hosts[0], "--data-dir", servers.data_dir(server)]
            load = ["--state", state, "--megabytes", megabytes, "--rounds", rounds, "--seconds", seconds]
            servers.start(server, [programs["service"], *member, *load])

        def finished() -> list[dict[str, float]] | None:
            lines = (line for server in range(3) for line in servers.log(server).read_text().splitlines())
            results = [json.loads(line) for line in lines if line.startswith("{") and line.endswith("}")]
            return results if len(results) == 2 * rounds else None

        results = servers.wait_for("the results", finished, timeout=600 + rounds * (seconds + 120), interval=0.5)
    quiet, scanned = results[::2], results[1::2]
    longest = [f"{number(median(it['max_ms'] for it in series))} ms" for series in (quiet, scanned)]
    return [f"{megabytes:,} MB {name}", spread([it["rate"] for it in quiet]), *longest]


def run(programs: Programs, rounds: int, seconds: float | None) -> str:
    seconds = seconds or DEFAULT_SECONDS
    caption = (
        f"64 clients append to random 3 kB values on three nodes: medians of {rounds} rounds. Each round has {seconds:g} s of "
        "writes alone, and then continues through a snapshot on the leader and a digest on all servers."
    )
    header = ["state", "writes per second", "longest write", "with snapshot and digest"]
    return section("Pauses with a large state", caption, header, [row(programs, it, rounds, seconds) for it in STATES])
