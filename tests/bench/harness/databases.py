"""Writes to 1 GB in redb and in SQLite: alone, during a digest and during a backup."""

from statistics import median

from . import service
from .build import Programs
from .markdown import MISSING, method, number, section, spread

PROGRAMS = ["service"]
DEFAULT_SECONDS = 5.0
MEGABYTES = 1000
BASELINE = "raw"
STATES = {BASELINE: "redb, byte-level, with a sync at each commit", "redb": "redb", "sqlite": "SQLite"}
SCANS = ["digest", "backup"]


def run(programs: Programs, rounds: int, seconds: float | None) -> str:
    seconds = seconds or DEFAULT_SECONDS
    rows, rates = [], {}
    for state, name in STATES.items():
        phases = ["idle"] * rounds + ([] if state == BASELINE else SCANS)
        results = service.phases(programs, state, MEGABYTES, phases, seconds)
        rates[state] = [it["rate"] for it in results[:rounds]]
        ratio = median(rates[state]) / median(rates[BASELINE])
        longest = f"{number(max(it['max_ms'] for it in results[:rounds]))} ms"
        scans = [f"{number(it['max_ms'])} ms in {it['seconds']:.0f} s" for it in results[rounds:]]
        peak = f"{number(results[0]['peak_mb'])} MB"
        rows.append([name, spread(rates[state]), f"{ratio:.2f}", longest, *(scans or [MISSING] * len(SCANS)), peak])
    caption = (
        f"64 clients append 8 bytes to random 3 kB values on three nodes that hold {MEGABYTES:,} MB: "
        f"{method(rounds, seconds)}. "
        "They then continue through one digest on all servers and one backup from the leader. The ratio is that of "
        "the medians, to the first row."
    )
    header = ["database", "writes per second", "ratio", "longest write", "during a digest", "during a backup", "peak memory"]
    return section("1 GB in a database", caption, header, rows)
