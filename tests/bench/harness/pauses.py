"""The longest write to a large state in memory, without and with a snapshot and a digest."""

from statistics import median

from . import service
from .build import Programs
from .markdown import number, section, spread

PROGRAMS = ["service"]
DEFAULT_SECONDS = 5.0
MEGABYTES = 200
STATES = {"memory": "in memory", "view": "in memory, with a view"}


def row(programs: Programs, state: str, rounds: int, seconds: float) -> list[str]:
    results = service.phases(programs, state, MEGABYTES, ["idle", "snapshot+digest"] * rounds, seconds)
    quiet, scanned = results[::2], results[1::2]
    longest = [f"{number(median(it['max_ms'] for it in series))} ms" for series in (quiet, scanned)]
    peak = f"{number(results[0]['peak_mb'])} MB"
    return [f"{MEGABYTES} MB {STATES[state]}", spread([it["rate"] for it in quiet]), *longest, peak]


def run(programs: Programs, rounds: int, seconds: float | None) -> str:
    seconds = seconds or DEFAULT_SECONDS
    caption = (
        f"64 clients append 8 bytes to random 3 kB values on three nodes: medians of {rounds} rounds. Each round has "
        f"{seconds:g} s of writes alone, and then continues through a snapshot on the leader and a digest on all servers."
    )
    header = ["state", "writes per second", "longest write", "with snapshot and digest", "peak memory"]
    return section("Pauses with a large state", caption, header, [row(programs, it, rounds, seconds) for it in STATES])
