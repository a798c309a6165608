"""Builds or locates the programs that the benchmarks run."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

from .process import BENCH_DIR, PROJECT, BenchError, Command, output

Programs = dict[str, Path]

SOURCES = PROJECT / "tests/bench"
RELEASE = BENCH_DIR / "cargo/release"
# The Go programs, with their directories.
GO_PROGRAMS = {"etcd": "etcd", "hashicorp": "hashicorp", "hashicorp-cluster": "hashicorp/cluster"}
# The binaries of the package `memory`, one per library.
MEMORY_PROGRAMS = {"ours", "openraft09", "openraft10"}
# The programs of other workspaces, with their packages.
ELSEWHERE = {"autopilot": (PROJECT, {"autopilot-agent"}), "hiqlite-service": (SOURCES / "hiqlite", {"hiqlite-service"})}
INSTALL_HINTS = {
    "cargo": "install Rust",
    "go": "install Go 1.27",
}


def find_tool(name: str) -> Path:
    path = shutil.which(name)
    if path is None:
        raise BenchError(f"{name} is not in PATH: {INSTALL_HINTS[name]}")
    return Path(path)


def compile_in(directory: Path, command: Command, **environment: str) -> None:
    words = [str(word) for word in command]
    if subprocess.run(words, cwd=directory, env=os.environ | environment, stdout=sys.stderr).returncode != 0:
        raise BenchError(f"build failed: {' '.join(words)}")


def cargo(workspace: Path, packages: set[str], **environment: str) -> None:
    print(f"building {', '.join(sorted(packages))}", file=sys.stderr)
    command = [find_tool("cargo"), "build", "--release", "--locked", "--quiet", "--target-dir", RELEASE.parent]
    compile_in(workspace, [*command, *(f"--package={name}" for name in sorted(packages))], **environment)


def protoc() -> str:
    cargo(SOURCES, {"protoc"})
    return output([RELEASE / "protoc"], 10).strip()


def build(names: set[str]) -> Programs:
    for name in sorted(names & GO_PROGRAMS.keys()):
        print(f"building {name}", file=sys.stderr)
        compile_in(SOURCES / GO_PROGRAMS[name], [find_tool("go"), "build", "-o", BENCH_DIR / name, "."])
    for name in sorted(names & ELSEWHERE.keys()):
        cargo(*ELSEWHERE[name])
    here = names - GO_PROGRAMS.keys() - ELSEWHERE.keys()
    packages = {"memory" if name in MEMORY_PROGRAMS else name for name in here}
    environment = {"PROTOC": os.environ.get("PROTOC") or protoc()} if "kvload" in packages else {}
    if packages:
        # One command, so that shared dependencies are compiled once.
        cargo(SOURCES, packages, **environment)
    return {name: (BENCH_DIR if name in GO_PROGRAMS else RELEASE) / name for name in names}


def programs(names: set[str], agent: Path | None) -> Programs:
    """Returns the path of each program. Checks for missing tools before the first build."""
    found: Programs = {}
    if agent is not None:
        if not (agent.is_file() and os.access(agent, os.X_OK)):
            raise BenchError(f"--agent: {agent} is not an executable file")
        found["autopilot"] = agent.resolve()
    if names & GO_PROGRAMS.keys():
        find_tool("go")
    return found | build(names - found.keys())
