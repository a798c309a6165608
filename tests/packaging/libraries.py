"""Copies the libraries into a workspace of their own, and packages them."""

import json
import os
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path
from typing import Any

PROJECT = Path(__file__).resolve().parents[2]
LIBRARIES = ["raft/files", "raft/types", "raft", "autopilot", "promoter-plugins"]
ADAPTER = "autopilot/adapters/openraft"
FOLDERS = [*LIBRARIES, ADAPTER]
LICENCES = ["LICENSE-APACHE", "LICENSE-MIT"]
Table = dict[str, Any]

README = """\
# {package}

{description}.

```toml
[dependencies]
{package} = "{version}"
```

The library is named `{library}`, so write `use {library}::...` in your code. It needs Rust {rust} or later.
`cargo doc --open -p {package}` shows its documentation. The guides, examples and tests are in the source repository.

These packages belong together: {packages}.

## Licence

Apache-2.0 (`LICENSE-APACHE`) or MIT (`LICENSE-MIT`), at your option.
"""


def run(folder: Path, *command: str, timeout: float | None = None) -> None:
    # Cargo takes a version of a package to be immutable, so a shared target folder could supply an outdated build.
    environment = os.environ | {"CARGO_TARGET_DIR": str(folder / "target")}
    try:
        subprocess.run(command, cwd=folder, env=environment, timeout=timeout, check=True)
    except (OSError, subprocess.SubprocessError) as error:
        sys.exit(f"error: {error}")


def read_manifest(folder: Path) -> Table:
    return tomllib.loads((folder / "Cargo.toml").read_text(encoding="utf-8"))


def inline(value: object) -> str:
    if not isinstance(value, dict):
        # JSON's strings, booleans and arrays of them are valid TOML.
        return json.dumps(value, ensure_ascii=False)
    fields = [f"{inline(key)} = {inline(field)}" for key, field in value.items()]
    return "{ " + ", ".join(fields) + " }"


def write_manifest(folder: Path, manifest: Table) -> None:
    lines = []
    for name, table in manifest.items():
        lines.append(f"[{name}]")
        for key, value in table.items():
            lines.append(f"{inline(key)} = {inline(value)}")
    (folder / "Cargo.toml").write_text("\n".join(lines) + "\n", encoding="utf-8")


def remove_feature(manifest: Table, feature: str) -> None:
    """Also removes the optional dependencies that it enables."""
    for item in manifest["features"].pop(feature):
        if item.startswith("dep:"):
            del manifest["dependencies"][item.removeprefix("dep:")]


def copy_libraries(copy: Path, folders: list[str]) -> None:
    """Leaves out tests, examples and benchmarks, and their dependencies: some need files from other folders."""
    workspace = read_manifest(PROJECT)["workspace"]
    workspace["members"] = folders
    del workspace["default-members"]
    write_manifest(copy, {"workspace": workspace})
    for folder in folders:
        shutil.copytree(PROJECT / folder / "src", copy / folder / "src")
        manifest = read_manifest(PROJECT / folder)
        for section in ["dev-dependencies", "test", "example", "bench"]:
            manifest.pop(section, None)
        # The copy may be inside the checkout, whose ignore rules would hide it from Cargo.
        manifest["package"]["include"] = ["/src", "/README.md", "/LICENSE-*"]
        if folder == ADAPTER:
            remove_feature(manifest, "__stores")
        manifest["lib"] = {"name": manifest["package"]["name"].replace("-", "_"), "test": False, "doctest": False}
        write_manifest(copy / folder, manifest)


def prepare_packages(copy: Path, prefix: str, repository: str | None) -> None:
    root = read_manifest(copy)
    shared = root["workspace"]["package"]
    shared["publish"] = True
    names = [read_manifest(copy / folder)["package"]["name"] for folder in FOLDERS]
    for folder, name in zip(FOLDERS, names):
        package = f"{prefix}-{name}"
        # The key stays, because features refer to it.
        if name in root["workspace"]["dependencies"]:
            root["workspace"]["dependencies"][name] |= {"package": package, "version": shared["version"]}
        manifest = read_manifest(copy / folder)
        manifest["package"]["name"] = package
        # Hosted documentation would otherwise lack TLS and the versions of openraft.
        manifest["package"]["metadata"] = {"docs": {"rs": {"all-features": True}}}
        if repository:
            manifest["package"]["repository"] = repository
        write_manifest(copy / folder, manifest)
        readme = README.format(
            package=package,
            description=manifest["package"]["description"],
            version=shared["version"],
            library=manifest["lib"]["name"],
            rust=shared["rust-version"],
            packages=", ".join(f"`{prefix}-{other}`" for other in names),
        )
        (copy / folder / "README.md").write_text(readme, encoding="utf-8")
        for licence in LICENCES:
            shutil.copy(PROJECT / licence, copy / folder)
    write_manifest(copy, root)


def build_packages(prefix: str, output: Path, repository: str | None = None) -> list[Path]:
    """Leaves their workspace in `output`, and returns the `.crate` files. Cargo has compiled each, against the others."""
    copy = output / "workspace"
    shutil.rmtree(copy, ignore_errors=True)
    copy.mkdir(parents=True)
    copy_libraries(copy, FOLDERS)
    prepare_packages(copy, prefix, repository)
    shutil.copy(PROJECT / "Cargo.lock", copy)
    run(copy, "cargo", "package", "--workspace", "--all-features")
    return [Path(shutil.copy(crate, output)) for crate in sorted(copy.glob("target/package/*.crate"))]
