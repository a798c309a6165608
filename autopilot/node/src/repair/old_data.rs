//! Keeps the data that a repair replaces, as evidence from which an operator can find the cause. The files are named
//! `NAME.damaged-TIME` or `NAME.replaced-TIME`, in the data directory.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use autopilot_operator::clock::unix_ms;

use crate::backup::archive;
use crate::files;
use crate::membership::Membership;

const KINDS: [&str; 2] = ["damaged", "replaced"];
/// The number of repairs whose evidence is kept for each name.
const RETAINED: usize = 3;

/// Returns the suffix for files that are set aside now.
pub(super) fn damaged_suffix() -> String {
    suffix(KINDS[0])
}

fn suffix(kind: &str) -> String {
    let now = unix_ms();
    format!("{kind}-{}-{:03}", archive::timestamp(now - now % 1000), now % 1000)
}

/// Deletes all but the `RETAINED` newest copies of each name, so that a failing disk does not fill up. Blocks.
pub(super) fn prune(data_dir: &Path) {
    let split = |path: PathBuf| {
        let (kind, time) = path.extension()?.to_str()?.split_once('-')?;
        KINDS.contains(&kind).then_some((path.file_stem()?.to_owned(), time.to_owned(), path.clone()))
    };
    let entries: BTreeSet<_> = fs::read_dir(data_dir)
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(|entry| split(entry.path()))
        .collect();
    for same_name in Vec::from_iter(entries).chunk_by(|one, next| one.0 == next.0) {
        for (_, _, path) in same_name.iter().rev().skip(RETAINED) {
            if let Err(error) = fs::remove_file(path).or_else(|_| fs::remove_dir_all(path)) {
                tracing::warn!(path = %path.display(), %error, "cannot delete the evidence of an earlier repair");
            }
        }
    }
}

/// Saves this server's state as a backup archive, and returns a message that says where. A failure does not prevent the
/// repair.
pub(crate) async fn save_state(membership: &Membership) -> String {
    let (data_dir, application) = (membership.config.data_dir.clone(), membership.application.clone());
    let path = data_dir.join(format!("state.{}", suffix(KINDS[1])));
    let description = format!("its old state is in {}", path.display());
    let save = async {
        let snapshot = archive::open_current(&membership.raft).await.map_err(std::io::Error::other)?;
        files::unblock(move || archive::write(&path, snapshot, &application).map(|_| prune(&data_dir))).await
    };
    save.await.map_or_else(|error| format!("its old state could not be kept: {error}"), |()| description)
}
