//! Runs cargo on a copy of the repository that contains the planted defects ([`crate::defects`]).
//!
//! The copy is in `target/planted` and is built once for all defects. Unchanged files are not rewritten, which keeps
//! rebuilds short.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::defects;

/// Text appended to files of the copy: the switch that enables one defect at run time. It is in `raft-types`, which
/// both Raft and autopilot depend on; the other crates reach it through those.
const APPENDED: [(&str, &str); 6] = [
    (
        "raft/types/src/lib.rs",
        "
/// The defect that is enabled on this thread. The initial value comes from the environment.
pub mod planted {
    use std::cell::Cell;

    thread_local! {
        static DEFECT: Cell<usize> =
            Cell::new(std::env::var(\"DEFECT\").map_or(0, |number| number.parse().expect(\"a number\")));
    }

    #[inline]
    pub fn is(defect: usize) -> bool {
        DEFECT.get() == defect
    }

    pub fn switch(to: usize) -> usize {
        DEFECT.replace(to)
    }
}
",
    ),
    ("raft/src/lib.rs", "pub use raft_types::planted;\n"),
    ("autopilot/src/lib.rs", "pub use raft_types::planted;\n"),
    ("promoter-plugins/src/lib.rs", "extern crate autopilot as raft_types;\n"),
    ("autopilot/node/src/lib.rs", "extern crate raft as raft_types;\n"),
    ("autopilot/agent/src/lib.rs", "extern crate raft as raft_types;\n"),
];
/// The files of the copy that are replaced entirely.
const REPLACED: [(&str, &str); 2] = [
    ("tests/simulation/src/switch.rs", "pub const PLANTED: bool = true;\npub use raft::planted::switch;\n"),
    // The checkers must find each defect without the help of autopilot's assertions.
    (
        "autopilot/src/core/safety/guarantee.rs",
        "impl super::gate::Gate<'_> { pub(crate) fn assert_kept<A, B, C>(&self, _: A, _: B, _: C, _: Option<&super::probe::Probe>) {} }\n",
    ),
];

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .ancestors()
        .nth(2)
        .expect("the package is two levels below the repository root")
        .to_path_buf()
}

/// Creates or updates the copy and runs cargo in it. Returns whether cargo succeeded.
///
/// # Errors
/// If a defect's text is not found, or a file cannot be read or written.
pub fn cargo(arguments: &[String]) -> Result<bool, String> {
    let (root, copy) = (root(), root().join("target/planted/tree"));
    for (name, defect) in defects::all() {
        if let Some(file) = defect.files().find(|file| !root.join(file).is_file()) {
            return Err(format!("{name}: {file} does not exist"));
        }
    }
    for entry in entries(&root)? {
        let name = entry.file_name().unwrap_or_default().to_string_lossy().into_owned();
        if name != "target" && name != ".git" {
            mirror(&entry, &copy.join(&name), &name)?;
        }
    }
    let flags = std::env::var("RUSTFLAGS").unwrap_or_default() + " -Awarnings";
    let cargo = std::env::var("CARGO").unwrap_or_else(|_| "cargo".to_owned());
    let status = Command::new(cargo)
        .args(arguments)
        .current_dir(&copy)
        .env("CARGO_TARGET_DIR", root.join("target/planted/target"))
        .env("RUSTFLAGS", flags)
        .status();
    status.map(|status| status.success()).map_err(|error| format!("cannot run cargo: {error}"))
}

fn entries(dir: &Path) -> Result<Vec<PathBuf>, String> {
    let with_path = |error| format!("{}: {error}", dir.display());
    let paths = fs::read_dir(dir).map_err(with_path)?.map(|entry| entry.map(|entry| entry.path()));
    paths.collect::<Result<_, _>>().map_err(with_path)
}

/// Mirrors the file or directory with the repository path `name`, planting its defects and deleting stale files.
fn mirror(from: &Path, to: &Path, name: &str) -> Result<(), String> {
    let with_path = |error| format!("{}: {error}", from.display());
    if !from.is_dir() {
        let content = fs::read(from).map_err(with_path)?;
        let planted = std::str::from_utf8(&content).ok().map(|text| with_defects(name, text)).transpose()?;
        return write_if_changed(to, planted.map_or(content, String::into_bytes).as_slice());
    }
    let sources = entries(from)?;
    for old in if to.is_dir() { entries(to)? } else { Vec::new() } {
        if !sources.iter().any(|entry| entry.file_name() == old.file_name()) {
            let removed = if old.is_dir() { fs::remove_dir_all(&old) } else { fs::remove_file(&old) };
            removed.map_err(with_path)?;
        }
    }
    sources.iter().try_for_each(|entry| {
        let file_name = entry.file_name().unwrap_or_default();
        mirror(entry, &to.join(file_name), &format!("{name}/{}", file_name.to_string_lossy()))
    })
}

fn with_defects(name: &str, text: &str) -> Result<String, String> {
    if let Some((_, text)) = REPLACED.iter().find(|(file, _)| *file == name) {
        return Ok((*text).to_owned());
    }
    let mut planted = defects::plant(name, text)?;
    planted.extend(APPENDED.iter().filter(|(file, _)| *file == name).map(|(_, line)| *line));
    Ok(planted)
}

/// Writes a file only if its content differs, because cargo rebuilds by modification time.
fn write_if_changed(path: &Path, content: &[u8]) -> Result<(), String> {
    if fs::read(path).is_ok_and(|existing| existing == content) {
        return Ok(());
    }
    let dir = path.parent().unwrap_or(path);
    fs::create_dir_all(dir)
        .and_then(|()| fs::write(path, content))
        .map_err(|error| format!("{}: {error}", path.display()))
}
