//! Keeps the data that a repair replaces, as evidence from which an operator can find the cause. The files are named
//! `NAME.damaged-TIME` or `NAME.replaced-TIME`, in the data directory. They give way to a repair that needs the space.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use autopilot_operator::clock::unix_ms;

use crate::backup::archive;
use crate::disk::usage;
use crate::files;
use crate::membership::Membership;

const KINDS: [&str; 2] = ["damaged", "replaced"];
/// The number of repairs whose evidence is kept for each name.
const RETAINED: usize = 3;
/// The space that a repair needs besides the snapshot, for the log and for metadata.
const MARGIN_BYTES: u64 = 1 << 20;

/// Returns the suffix for files that are set aside now.
pub(super) fn damaged_suffix() -> String {
    suffix(KINDS[0])
}

fn suffix(kind: &str) -> String {
    let now = unix_ms();
    format!("{kind}-{}-{:03}", archive::timestamp(now - now % 1000), now % 1000)
}

/// Returns the evidence, oldest first. Blocks.
pub(super) fn list(data_dir: &Path) -> Vec<PathBuf> {
    let time = |path: &PathBuf| {
        let (kind, time) = path.extension()?.to_str()?.split_once('-')?;
        KINDS.contains(&kind).then(|| time.to_owned())
    };
    let paths = fs::read_dir(data_dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let mut paths: Vec<PathBuf> = paths.filter(|path| time(path).is_some()).collect();
    paths.sort_by_cached_key(time);
    paths
}

fn remove(path: &Path) {
    match fs::remove_file(path).or_else(|_| fs::remove_dir_all(path)) {
        Ok(()) => tracing::info!(path = %path.display(), "deleted the evidence of a repair"),
        Err(error) => {
            tracing::warn!(path = %path.display(), %error, "cannot delete the evidence of a repair");
        }
    }
}

/// Deletes all but the `RETAINED` newest copies of each name, so that a failing disk does not fill up. Blocks.
pub(super) fn prune(data_dir: &Path) {
    let paths = list(data_dir);
    for (position, path) in paths.iter().enumerate() {
        if paths[position..].iter().filter(|later| later.file_stem() == path.file_stem()).count() > RETAINED {
            remove(path);
        }
    }
}

/// Deletes evidence until a snapshot of this size fits, and fails if it still does not.
pub(crate) async fn make_room(data_dir: &Path, bytes: u64) -> io::Result<()> {
    let (data_dir, needed) = (data_dir.to_owned(), bytes.saturating_add(MARGIN_BYTES));
    files::unblock(move || {
        let mut evidence = list(&data_dir).into_iter();
        while usage::free(&data_dir)? < needed {
            let text = || {
                format!(
                    "the snapshot needs {} MiB in {}: free some disk space",
                    needed.div_ceil(1 << 20),
                    data_dir.display()
                )
            };
            remove(&evidence.next().ok_or_else(|| io::Error::new(io::ErrorKind::StorageFull, text()))?);
        }
        Ok(())
    })
    .await
}

/// Like [`make_room`], for this server's own next snapshot, whose size is an estimate.
pub(crate) async fn make_room_for_own(membership: &Membership) -> io::Result<()> {
    make_room(&membership.config.data_dir, free_and_next_snapshot(membership).await?.1).await
}

async fn free_and_next_snapshot(Membership { raft, config, .. }: &Membership) -> io::Result<(u64, u64)> {
    let (data_dir, metrics) = (config.data_dir.clone(), raft.current_metrics());
    files::unblock(move || Ok((usage::free(&data_dir)?, usage::next_snapshot(&data_dir, &metrics)?))).await
}

/// Saves this server's state as a backup archive, and returns a message that says where. A failure does not prevent the
/// repair.
pub(crate) async fn save_state(membership: &Membership) -> String {
    let (data_dir, application) = (membership.config.data_dir.clone(), membership.application.clone());
    let path = data_dir.join(format!("state.{}", suffix(KINDS[1])));
    let description = format!("its old state is in {}", path.display());
    let save = async {
        // The snapshot, its archive and its replacement must fit, and so must the server's next snapshot.
        let (free, size) = free_and_next_snapshot(membership).await?;
        if free < 4 * size + MARGIN_BYTES {
            return Err(io::Error::other("the repair needs the disk space"));
        }
        let snapshot = archive::open_current(&membership.raft).await.map_err(io::Error::other)?;
        files::unblock(move || archive::write(&path, snapshot, &application).map(|_| prune(&data_dir))).await
    };
    save.await.map_or_else(|error| format!("its old state could not be kept: {error}"), |()| description)
}
