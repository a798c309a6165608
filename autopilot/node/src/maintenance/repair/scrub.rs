//! Slowly rereads this server's files, and writes damaged ones again from memory. The damaged files are kept for
//! diagnosis.
//!
//! It covers the log segments, the snapshots, the checkpoint and the identity files.
//!
//! A pass reads 4 MiB/s, and the next begins `check_interval` after it. A file that is shortened or missing counts as
//! damaged. The server keeps its vote, because it has forgotten nothing.

use std::fs;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use raft::internals::Repairs;
use raft::internals::{Scrubber, StoredFile, StoredKind};
use raft::storage::StorageError;
use raft::{Observation, RepairError};
use tokio_util::sync::CancellationToken;

use super::events::{Events, Repair};
use super::identity::IdentityCopy;
use super::rejoin::describe;
use crate::cluster::peer_client::cluster_of;
use crate::cluster::replica::Replica;
use crate::system::disk::evidence;
use crate::system::files;

const BYTES_PER_SECOND: f64 = (4 << 20) as f64;
/// Runs until the server stops.
pub(crate) async fn run(
    replica: Arc<Replica>,
    scrubber: Scrubber,
    mut identity: IdentityCopy,
    events: Events,
    pause: Duration,
) {
    let check_identity = async {
        let mut metrics = replica.raft.status_changes();
        loop {
            identity.cluster = cluster_of(&replica.raft);
            let (copy, data_dir) = (identity.clone(), replica.config.data_dir.clone());
            match files::unblock(move || copy.save(&data_dir).and_then(|()| copy.restore(&data_dir, true)))
                .await
            {
                Ok(repairs) => repairs.iter().for_each(|text| events.report(Repair::Rewritten, text)),
                Err(error) => tracing::warn!(%error, "cannot check the identity files"),
            }
            let data_dir = replica.config.data_dir.clone();
            let evidence = files::unblock(move || Ok(evidence::list(&data_dir).pop())).await;
            *replica.budget.newest_evidence.lock() = evidence.unwrap_or_default();
            let changed = async {
                if metrics
                    .wait_for(|metrics| metrics.configuration.cluster() != identity.cluster)
                    .await
                    .is_err()
                {
                    std::future::pending::<()>().await;
                }
            };
            let _ = tokio::time::timeout(pause, changed).await;
        }
    };
    let check_data = async {
        loop {
            tokio::time::sleep(pause).await;
            let (scrubber, stopping) = (scrubber.clone(), replica.stopping.clone());
            let damaged =
                files::unblock(move || Ok(find_damage(&scrubber, &stopping))).await.unwrap_or_default();
            for (file, damage) in damaged {
                let damage = describe(&damage);
                match repair(&replica, file).await {
                    Ok(action) => events.report(Repair::Rewritten, &format!("{damage}; {action}")),
                    Err(error) => {
                        tracing::error!("{damage}; the repair failed, and will be retried: {error}");
                    }
                }
            }
        }
    };
    let report_log_repairs = async {
        let mut repairs = replica.raft.observe(|it| matches!(it, Observation::LogRepaired { .. }));
        while let Some(Observation::LogRepaired { damage }) = repairs.next().await {
            events.report(
                Repair::Rewritten,
                &format!("{damage}; the server wrote its log again from its state"),
            );
        }
    };
    tokio::join!(check_identity, check_data, report_log_repairs);
}

/// Returns the damaged snapshots and the first damage to the log. The file is `None` if listing the files failed.
/// Blocks.
fn find_damage(scrubber: &Scrubber, stopping: &CancellationToken) -> Vec<(Option<StoredFile>, StorageError)> {
    let pace = |bytes: usize| {
        std::thread::sleep(Duration::from_secs_f64(
            f64::from(u32::try_from(bytes).unwrap_or(u32::MAX)) / BYTES_PER_SECOND,
        ));
        if stopping.is_cancelled() { Err(io::Error::other("the server is stopping")) } else { Ok(()) }
    };
    let mut damaged = Vec::new();
    let mut is_log_damaged = false;
    let files = scrubber.files().unwrap_or_else(|error| {
        damaged.push((None, error));
        Vec::new()
    });
    for file in files.into_iter().take_while(|_| !stopping.is_cancelled()) {
        let is_log = matches!(file.kind, StoredKind::ActiveSegment | StoredKind::SealedSegment);
        if is_log && is_log_damaged {
            continue;
        }
        #[cfg(target_os = "linux")]
        evict(&file);
        if let Err(error) = scrubber.check(&file, pace) {
            is_log_damaged |= is_log && error.is_damage();
            damaged.push((Some(file), error));
        }
    }
    damaged.retain(|(_, error)| error.is_damage());
    damaged
}

/// Drops a file from the page cache, so that the check reads the disk. The end of the active segment stays, because an
/// append would have to read it first.
#[cfg(target_os = "linux")]
fn evict(file: &StoredFile) {
    let length = std::num::NonZero::new(file.synced_bytes).filter(|_| file.kind == StoredKind::ActiveSegment);
    let parts = fs::read_dir(&file.path).into_iter().flatten().flatten().map(|entry| entry.path());
    for file in parts.chain([file.path.clone()]).filter_map(|path| fs::File::open(path).ok()) {
        let _ = rustix::fs::fadvise(file, 0, length, rustix::fs::Advice::DontNeed);
    }
}

/// Rewrites the damaged file, and returns a description of what was done.
async fn repair(replica: &Replica, file: Option<StoredFile>) -> io::Result<String> {
    let (name, what, store) = match file.as_ref().map(|file| file.kind) {
        Some(StoredKind::Snapshot) => ("snapshot", "snapshot", "snapshots"),
        Some(StoredKind::Checkpoint) => ("checkpoint", "checkpoint", "snapshots"),
        _ => ("segment", "log", "log"),
    };
    let budget = Arc::clone(&replica.budget);
    let damaged = file.clone();
    let save = move || {
        let path = evidence::place_for(&budget.data_dir, store)
            .join(format!("{name}.{}", evidence::damaged_suffix()));
        match damaged {
            // It is of no use to a restart, and a link would keep its space.
            Some(file) if file.kind == StoredKind::Snapshot && !budget.has_room_for_own()? => {
                remove_snapshot(&file.path)?;
            }
            Some(file) => drop(link_all(&file.path, &path)),
            None => {}
        }
        evidence::prune(&budget.data_dir);
        Ok(path)
    };
    let saved_path = files::unblock(save).await?;
    if let Err(error) = rewrite(replica, file).await {
        // The next attempt may need to free the space of the damaged file.
        let _ = files::unblock(move || files::remove(&saved_path)).await;
        return Err(error);
    }
    let saved = if saved_path.exists() {
        format!("; the old {name} is {}", saved_path.display())
    } else {
        String::new()
    };
    Ok(format!("the server wrote its {what} again from its state{saved}"))
}

async fn rewrite(Replica { raft, budget, .. }: &Replica, file: Option<StoredFile>) -> io::Result<()> {
    match file.map(|file| (file.kind, file.path)) {
        Some((StoredKind::Snapshot, path)) => {
            // The size is an estimate, so the snapshot may fit anyway.
            let _ = budget.make_room_for_own().await;
            Repairs(raft).retake_snapshot().await.map_err(io::Error::other)?;
            files::unblock(move || remove_snapshot(&path)).await?;
        }
        Some((StoredKind::Checkpoint, path)) => match Repairs(raft).compact_to_checkpoint().await {
            // A snapshot supersedes it.
            Err(RepairError::Refused(_)) => {
                Repairs(raft).retake_snapshot().await.map_err(io::Error::other)?;
                files::unblock(move || fs::remove_file(path)).await?;
            }
            stored => stored.map_err(io::Error::other)?,
        },
        _ => Repairs(raft).rewrite_log().await.map_err(io::Error::other)?,
    }
    Ok(())
}

/// Preserves a damaged file or directory for diagnosis. It uses hard links, so that nothing has to be read.
fn link_all(from: &Path, to: &Path) -> io::Result<()> {
    if from.is_file() {
        return fs::hard_link(from, to);
    }
    let entries = fs::read_dir(from)?;
    fs::create_dir(to)?;
    entries.flatten().try_for_each(|entry| fs::hard_link(entry.path(), to.join(entry.file_name())))
}

/// The store ignores a directory that ends in `.tmp`, and deletes it at the next start.
fn remove_snapshot(path: &Path) -> io::Result<()> {
    let temporary = path.with_extension("tmp");
    match files::rename(path, &temporary) {
        // Retention has deleted it.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        renamed => renamed.and_then(|()| fs::remove_dir_all(temporary)),
    }
}
