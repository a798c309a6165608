"""How the size of the state affects one agent's disk writes, memory and restart time."""

import time
from functools import partial
from pathlib import Path

from .build import Programs
from .clusters import Agents, request
from .markdown import number, section
from .process import Servers, process_number

PROGRAMS = ["autopilot"]
MEGABYTES = [100, 1000]
VALUE_BYTES = 65536
# Several intervals between snapshots, so that the result depends little on where the last one ends.
PASSES = 3
RESTARTS = 4


def put(agent: Agents, key: int, value: str = "") -> None:
    # The agent would not store an unchanged value.
    value = value or f"{time.monotonic_ns():0{VALUE_BYTES}}"
    agent.servers.wait_for("a write", partial(request, agent.addresses[0], "PUT", f"/v1/kv/{key}", value, 60))


def start(agent: Agents) -> float:
    """Returns the seconds until a write is applied."""
    started = time.monotonic()
    agent.start(0)
    put(agent, -1, "")
    return time.monotonic() - started


def size_of(directory: Path) -> int:
    return sum(path.stat().st_size for path in directory.rglob("*") if path.is_file())


def row(program: Path, megabytes: int) -> list[str]:
    keys = megabytes * 1_000_000 // VALUE_BYTES
    with Servers() as servers:
        agent = Agents(servers, program, size=1)
        start(agent)

        def overwrite(count: int, first: int = 0) -> None:
            for key in range(first, first + count):
                put(agent, key % keys)

        def read(file: str, key: str) -> int:
            return process_number(servers.running[0].pid, file, key)

        overwrite(keys)
        before = read("io", "wchar")
        overwrite(PASSES * keys)
        factor = (read("io", "wchar") - before) / (PASSES * keys * VALUE_BYTES)
        peaks, restarts, sizes = [], [], []
        for part in range(RESTARTS):
            overwrite(keys // RESTARTS, part * keys // RESTARTS)
            peaks.append(read("status", "VmHWM") * 1024)
            servers.kill(0)
            sizes.append(size_of(servers.data_dir(0)))
            restarts.append(start(agent))
        peaks.append(read("status", "VmHWM") * 1024)
    restart = f"{min(restarts):.1f} to {max(restarts):.1f} s"
    return [f"{megabytes:,} MB", f"{factor:.1f}", f"{number(max(peaks) / 1e6)} MB", f"{number(max(sizes) / 1e6)} MB", restart]


def run(programs: Programs, _rounds: int, _seconds: float | None) -> str:
    rows = [row(programs["autopilot"], megabytes) for megabytes in MEGABYTES]
    caption = (
        f"One client overwrites all 64 KiB values of a single agent {PASSES} times. The agent is then killed at "
        f"{RESTARTS} points of another pass; a restart ends with the first write, and the page cache is warm."
    )
    header = ["state", "bytes written per byte of values", "peak memory", "disk at a kill", "restart"]
    return section("Write amplification", caption, header, rows)
