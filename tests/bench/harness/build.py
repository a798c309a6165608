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
GO_PROGRAMS = {"etcd", "hashicorp"}
INSTALL_HINTS = {
    "cargo": "install Rust",
    "go": "install Go 1.24 or later",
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


def cargo(workspace: Path, package: str, **environment: str) -> None:
    command = [find_tool("cargo"), "build", "--release", "--locked", "--quiet", "--package", package]
    compile_in(workspace, [*command, "--target-dir", RELEASE.parent], **environment)


def build(name: str) -> Path:
    print(f"building {name}", file=sys.stderr)
    if name in GO_PROGRAMS:
        compile_in(SOURCES / name, [find_tool("go"), "build", "-o", BENCH_DIR / name, "."])
        return BENCH_DIR / name
    if name == "autopilot":
        cargo(PROJECT, "autopilot-agent")
    elif name == "kvload":
        cargo(SOURCES, name, PROTOC=os.environ.get("PROTOC") or output([build("protoc")], 10).strip())
    else:
        # The package `memory` has one binary per library. `ours` is that of the `raft` crate.
        cargo(SOURCES, "memory" if name in ("ours", "openraft09", "openraft10") else name)
    return RELEASE / name


def programs(names: set[str], agent: Path | None) -> Programs:
    """Returns the path of each program. Checks for missing tools before the first build."""
    found: Programs = {}
    if agent is not None:
        if not (agent.is_file() and os.access(agent, os.X_OK)):
            raise BenchError(f"--agent: {agent} is not an executable file")
        found["autopilot"] = agent.resolve()
    if names & GO_PROGRAMS:
        find_tool("go")
    return found | {name: build(name) for name in sorted(names - found.keys())}
