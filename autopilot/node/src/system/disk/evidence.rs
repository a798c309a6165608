//! Keeps the data that a repair replaces, as evidence from which an operator can find the cause. The files are named
//! `NAME.damaged-TIME` or `NAME.replaced-TIME`, in the data directory, or in `log` or `snapshots` if that is a volume of
//! its own. An application may name its database `NAME.damaged`.
//!
//! Evidence is deleted automatically. Entries named `set-aside-*` may be the only copy of some writes, and never are.
//!
//! Evidence on a separate volume stays there, as in `log/log.damaged-TIME`, until that volume needs the space.

use std::path::{Path, PathBuf};

use autopilot_operator::internals::unix_ms;
use raft::storage::{FileSystem, StdFileSystem};

use super::volume;
use crate::system::files;

const KINDS: [&str; 2] = ["damaged", "replaced"];
/// The number of repairs whose evidence is kept for each name.
const RETAINED: usize = 3;

/// Returns the suffix for files that are set aside now.
pub(crate) fn damaged_suffix() -> String {
    suffix(KINDS[0])
}

/// Returns the suffix for an archive of the state that is replaced now.
pub(crate) fn replaced_suffix() -> String {
    suffix(KINDS[1])
}

fn suffix(kind: &str) -> String {
    let now = unix_ms();
    format!("{kind}-{}-{:03}", files::timestamp(now - now % 1000), now % 1000)
}

/// Returns the directory for evidence from `log` or `snapshots`. Neither a rename nor a link can leave a volume.
pub(crate) fn place_for(data_dir: &Path, store: &str) -> PathBuf {
    let path = data_dir.join(store);
    if StdFileSystem.is_mount_or_link(&path) { path } else { data_dir.to_owned() }
}

pub(super) fn is_set_aside(path: &Path) -> bool {
    path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("set-aside-"))
}

/// Returns the evidence, oldest first. Blocks.
pub(crate) fn list(data_dir: &Path) -> Vec<PathBuf> {
    let time = |path: &PathBuf| {
        let extension = path.extension()?.to_str()?;
        let (kind, time) = if extension == KINDS[0] { (extension, "") } else { extension.split_once('-')? };
        KINDS.contains(&kind).then(|| time.to_owned())
    };
    let in_stores = volume::STORES.iter().flat_map(|store| volume::children(&data_dir.join(store)));
    let mut paths: Vec<PathBuf> = volume::children(data_dir)
        .chain(in_stores)
        .filter(|path| time(path).is_some() && !is_set_aside(path))
        .collect();
    paths.sort_by_cached_key(time);
    paths
}

/// Deletes all but the `RETAINED` newest copies of each name, so that a failing disk does not fill up. Blocks.
pub(crate) fn prune(data_dir: &Path) {
    let paths = list(data_dir);
    for (position, path) in paths.iter().enumerate() {
        if paths[position..].iter().filter(|later| later.file_stem() == path.file_stem()).count() > RETAINED
            && let Err(error) = files::remove(path)
        {
            tracing::warn!(path = %path.display(), %error, "cannot delete the evidence of a repair");
        }
    }
}
