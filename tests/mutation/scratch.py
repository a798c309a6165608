"""Builds the tests of a scratch copy of the project, in which some files have switches."""

import json
import os
import subprocess
import sys
import tomllib
from pathlib import Path

PROJECT = Path(__file__).resolve().parents[2]
OUTPUT = PROJECT / "target/mutation"
COPY = OUTPUT / "source"
SWITCH_MANIFEST = b'[package]\nname = "switch"\nedition = "2024"\n[lib]\npath = "switch.rs"\n'
ENVIRONMENT = {
    "CARGO_TARGET_DIR": str(OUTPUT / "build"),
    "CARGO_INCREMENTAL": "1",
    "RUSTC_BOOTSTRAP": "switch",
    "RUSTFLAGS": "--cap-lints=allow",
}


def git(*arguments: str) -> str:
    result = subprocess.run(["git", *arguments], cwd=PROJECT, stdout=subprocess.PIPE, text=True)
    if result.returncode != 0:
        sys.exit(f"error: git {arguments[0]} failed")
    return result.stdout


def files(*paths: str) -> list[str]:
    listed = git("ls-files", "-z", "--cached", "--others", "--exclude-standard", "--", *paths).split("\0")
    return sorted(name for name in listed if (PROJECT / name).is_file())


def package_of(file: str) -> str:
    manifest = PROJECT / file.partition("/src/")[0] / "Cargo.toml"
    return str(tomllib.loads(manifest.read_text())["package"]["name"])


def update(switched: dict[str, bytes]) -> None:
    """Writes only the files that differ, so that Cargo reuses the last build."""
    contents = {name: (PROJECT / name).read_bytes() for name in files()} | switched
    contents["tests/mutation/Cargo.toml"] = SWITCH_MANIFEST
    for crate in {name.partition("/src/")[0] for name in switched}:
        path = os.path.relpath("tests/mutation", crate)
        contents[f"{crate}/Cargo.toml"] += f'\n[dependencies.switch]\npath = "{path}"\n'.encode()
    for old in list(COPY.rglob("*")):
        if old.is_file() and str(old.relative_to(COPY)) not in contents:
            old.unlink()
    for name, content in contents.items():
        copy = COPY / name
        if not copy.exists() or copy.read_bytes() != content:
            copy.parent.mkdir(parents=True, exist_ok=True)
            copy.write_bytes(content)


def build(*selection: str) -> list[tuple[Path, Path]]:
    """Returns each program that `cargo test` would run, and the folder of its crate."""
    command = ["cargo", "test", "--quiet", "--no-run", "--all-features", "--message-format=json-render-diagnostics", *selection]
    result = subprocess.run(command, cwd=COPY, env=os.environ | ENVIRONMENT, stdout=subprocess.PIPE)
    if result.returncode != 0:
        sys.exit(f"error: the copy in {COPY} does not build")
    programs = [each for each in map(json.loads, result.stdout.splitlines()) if each.get("executable")]
    return [(Path(each["executable"]), Path(each["manifest_path"]).parent) for each in programs if each["profile"]["test"]]
