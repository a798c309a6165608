"""Runs three servers whose leader generates the load itself."""

import json
from typing import Any

from .build import Programs
from .process import Command, Servers, free_address, process_number

Measurement = dict[str, Any]


def measure(command: Command, count: int, timeout: float) -> list[Measurement]:
    """Starts a new cluster, and waits until it has printed this many measurements. Adds the peak memory to each."""
    hosts = [free_address().split(":")[0] for _ in range(3)]
    with Servers() as servers:
        for server, host in enumerate(hosts):
            member = ["--bind", host, "--members", ",".join(hosts), "--data-dir", servers.data_dir(server)]
            servers.start(server, [*command, *member])

        def finished() -> list[Measurement] | None:
            lines = (line for server in range(3) for line in servers.log(server).read_text().splitlines())
            results = [json.loads(line) for line in lines if line.startswith("{") and line.endswith("}")]
            return results if len(results) == count else None

        results = servers.wait_for("the results", finished, timeout=timeout, interval=0.5)
        peak = max(process_number(process.pid, "status", "VmHWM") for process in servers.running.values()) * 1024
        return [result | {"peak_mb": peak / 1e6} for result in results]


def phases(programs: Programs, state: str, megabytes: int, names: list[str], seconds: float) -> list[Measurement]:
    """Fills a state, and measures the writes during each phase."""
    load = ["--state", state, "--megabytes", megabytes, "--phases", ",".join(names), "--seconds", seconds]
    return measure([programs["service"], *load], len(names), 600 + len(names) * (seconds + 120))
