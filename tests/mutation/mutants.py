"""Applies the mutants of cargo-mutants to the scratch copy, and runs the tests of their crate.

cargo-mutants only lists them. It cannot run a given selection, because its filters let every deleted struct field through.
"""

import functools
import json
import os
import subprocess
import sys
import tempfile
from dataclasses import dataclass

from scratch import COPY, ENVIRONMENT, OUTPUT, package_of
from suite import MEMORY_KIB, FAIL_QUICKLY

LOG = OUTPUT / "mutants.log"
# The exit codes of nextest. The last is that of a failed build.
VERDICTS = {0: "missed", 100: "noticed", 101: None}


@dataclass(frozen=True, order=True)
class Mutant:
    name: str
    package: str
    file: str
    # Line and column, from 1.
    start: tuple[int, int]
    end: tuple[int, int]
    replacement: str

    def apply(self, source: str) -> str:
        lines = source.split("\n")
        start, end = (sum(len(text) + 1 for text in lines[: line - 1]) + column - 1 for line, column in (self.start, self.end))
        return f"{source[:start]} {self.replacement} {source[end:]}"


def require_tools() -> None:
    for tool in ("mutants", "nextest"):
        if subprocess.run(["cargo", tool, "--version"], capture_output=True).returncode != 0:
            sys.exit(f"error: this needs `cargo install --locked cargo-{tool}`")


def find(lines: dict[str, set[int]]) -> list[Mutant]:
    if not lines:
        return []
    selection = sorted({f"--package={package_of(file)}" for file in lines} | {f"--file={file}" for file in lines})
    listed = subprocess.run(["cargo", "mutants", "--list", "--json", *selection], cwd=COPY, stdout=subprocess.PIPE)
    if listed.returncode != 0:
        sys.exit("error: cargo-mutants cannot list the mutants")
    found = []
    for each in json.loads(listed.stdout):
        start, end = ((each["span"][side]["line"], each["span"][side]["column"]) for side in ("start", "end"))
        if lines[each["file"]].intersection(range(start[0], end[0] + 1)):
            found.append(Mutant(each["name"], each["package"], each["file"], start, end, each["replacement"]))
    return sorted(found)


def run_tests(package: str, title: str) -> int:
    command = ["cargo", "nextest", "run", "--profile=mutants", f"--package={package}", "--all-features", "--lib", "--test=*"]
    with open(LOG, "a") as log, tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as temporary:
        print(f"== {title}", file=log, flush=True)
        limited = ["sh", "-c", f'ulimit -c 0; ulimit -d {MEMORY_KIB}; exec "$@"', "sh", *command]
        environment = os.environ | ENVIRONMENT | FAIL_QUICKLY | {"TMPDIR": temporary}
        return subprocess.run(limited, cwd=COPY, env=environment, stdout=log, stderr=log).returncode


@functools.cache
def require_passing_tests(package: str) -> None:
    print(f"building and running the tests of {package}", file=sys.stderr)
    if run_tests(package, package) != 0:
        sys.exit(f"error: the tests of {package} fail without a mutant; see {LOG}")


def verdict(mutant: Mutant) -> str | None:
    """Returns `None` if the mutant does not compile."""
    require_passing_tests(mutant.package)
    path = COPY / mutant.file
    original = path.read_bytes()
    path.write_bytes(mutant.apply(original.decode()).encode())
    code = run_tests(mutant.package, mutant.name)
    path.write_bytes(original)
    if code not in VERDICTS:
        sys.exit(f"error: nextest failed; see {LOG}")
    return VERDICTS[code]
