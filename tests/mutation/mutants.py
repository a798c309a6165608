"""Runs cargo-mutants on the scratch copy, which keeps its build between runs."""

import json
import os
import re
import subprocess
import sys
from collections.abc import Iterator

from scratch import COPY, ENVIRONMENT, OUTPUT

COMMAND = ["cargo", "mutants", "--workspace"]
VERDICTS = {"caught": "noticed", "timeout": "noticed", "missed": "missed"}
# All mutants were caught, some were missed, or some timed out.
COMPLETED = (0, 2, 3)


def require_tools() -> None:
    for tool in ("mutants", "nextest"):
        if subprocess.run(["cargo", tool, "--version"], capture_output=True).returncode != 0:
            sys.exit(f"error: this needs `cargo install --locked cargo-{tool}`")


def find(lines: dict[str, set[int]]) -> list[str]:
    if not lines:
        return []
    listed = json.loads(subprocess.check_output([*COMMAND, "--list", "--json", *(f"--file={file}" for file in lines)], cwd=COPY))
    spans = ((each, range(each["span"]["start"]["line"], each["span"]["end"]["line"] + 1)) for each in listed)
    return sorted(each["name"] for each, span in spans if lines[each["file"]].intersection(span))


def test(names: list[str]) -> Iterator[tuple[str, str]]:
    """Yields the verdict on each of these mutants that compiles."""
    command = [*COMMAND, "--in-place", f"--output={OUTPUT}", *(f"--re=^{re.escape(name)}$" for name in names)]
    if subprocess.run(command, cwd=COPY, env=os.environ | ENVIRONMENT, stdout=sys.stderr).returncode not in COMPLETED:
        sys.exit(f"error: cargo-mutants failed; see {OUTPUT / 'mutants.out/log'}")
    for outcome, verdict in VERDICTS.items():
        for name in (OUTPUT / f"mutants.out/{outcome}.txt").read_text().splitlines():
            yield name, verdict
