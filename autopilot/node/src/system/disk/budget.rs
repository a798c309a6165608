//! Decides who gets the space of the data disk, in this order:
//!
//! 1. the log and the next snapshot;
//! 2. a repair or a restore;
//! 3. backups;
//! 4. the evidence of earlier repairs.
//!
//! The last two are deleted to make room, except for the newest backup. All calls block, unless they are async.
//!
//! Evidence is deleted first, and each deletion is logged. The newest delivered backup also stays, and so do one that is
//! being restored and the newest of each forked history.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::usage::{Demand, Usage};
use super::{evidence, volume};
use crate::system::files;

/// The space that a repair needs besides the snapshot, for the log and for metadata.
const MARGIN_BYTES: u64 = 1 << 20;
/// ZFS and btrfs may take this long to show the space of a deleted file.
const FREEING_DELAY: Duration = Duration::from_secs(30);
/// How long after a snapshot the space of the files that it replaces is still expected.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(3);

/// A directory of backups, which may share the data disk.
pub(crate) trait Backups: Send + Sync {
    fn path(&self) -> &Path;

    /// Finds out whether it is on the data disk.
    fn locate(&self, data_dir: &Path) -> bool;

    /// Returns the last result of [`Self::locate`], without blocking.
    fn is_on_data_disk(&self) -> bool;

    /// Returns the files of the backup that is being written or delivered.
    fn in_progress(&self) -> Vec<PathBuf>;

    /// Keeps the backup at this index from giving way, until the next call.
    fn pin(&self, index: Option<u64>);

    /// Returns the files that may give way to the server's data, in that order.
    fn expendable(&self) -> Vec<PathBuf>;
}

#[derive(Default)]
pub(crate) struct Budget {
    pub(crate) data_dir: PathBuf,
    /// The newest file that a repair has set aside, as of the last scrub.
    pub(crate) newest_evidence: Mutex<Option<PathBuf>>,
    /// What the running server needs. Absent during a repair at startup.
    demand: OnceLock<Box<dyn Fn() -> Demand + Send + Sync>>,
    backups: Mutex<Option<Arc<dyn Backups>>>,
    /// The last measurement while a snapshot was written.
    during_snapshot: Mutex<Option<(Instant, Usage)>>,
    /// The lock also keeps two callers from deleting files for the same shortage.
    last_eviction: Mutex<Option<Instant>>,
}

impl std::fmt::Debug for Budget {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Budget").field("data_dir", &self.data_dir).finish_non_exhaustive()
    }
}

fn total(paths: &[PathBuf]) -> u64 {
    paths.iter().map(|path| volume::size_of(path)).sum()
}

fn freed_by(paths: &[PathBuf]) -> u64 {
    paths.iter().map(|path| volume::freed_by(path)).sum()
}

/// Returns the space that was freed, or `None` after a failure.
fn delete(path: &Path) -> Option<u64> {
    let bytes = volume::freed_by(path);
    files::remove(path)
        .inspect_err(|error| tracing::debug!(path = %path.display(), %error, "cannot delete to make room"))
        .ok()?;
    tracing::warn!(path = %path.display(), "deleted to make room on the data disk");
    Some(bytes)
}

fn no_room(needed: u64, directory: &Path) -> io::Error {
    let mebibytes = needed.div_ceil(1 << 20);
    let text = format!("the snapshot needs {mebibytes} MiB in {}: free some disk space", directory.display());
    io::Error::new(io::ErrorKind::StorageFull, text)
}

impl Budget {
    pub(crate) fn new(data_dir: &Path) -> Arc<Self> {
        Arc::new(Self { data_dir: data_dir.to_owned(), ..Self::default() })
    }

    pub(crate) fn set_demand(&self, demand: impl Fn() -> Demand + Send + Sync + 'static) {
        self.demand.get_or_init(|| Box::new(demand));
    }

    /// Does not block, because the directory may hang.
    pub(crate) fn set_backups(&self, directory: Option<Arc<impl Backups + 'static>>) {
        let directory = directory.map(|directory| directory as Arc<dyn Backups>);
        self.backups.lock().clone_from(&directory);
        if let Some(directory) = directory {
            let data_dir = self.data_dir.clone();
            // If there is no thread now, the next backup locates it.
            let _ = std::thread::Builder::new().spawn(move || directory.locate(&data_dir));
        }
    }

    /// Never touches a directory on another disk.
    pub(crate) fn backups(&self) -> Option<Arc<dyn Backups>> {
        self.backups.lock().clone().filter(|directory| directory.is_on_data_disk())
    }

    pub(crate) fn measure(&self) -> io::Result<Usage> {
        let demand = self.demand.get().map(|demand| demand());
        let mut during_snapshot = self.during_snapshot.lock();
        let mut usage = volume::measure(&self.data_dir, demand.unwrap_or_default())?;
        during_snapshot
            .take_if(|(at, before)| at.elapsed() > RELEASE_TIMEOUT || usage.unreleased_since(before) == 0);
        let unreleased = during_snapshot.map_or(0, |(_, before)| usage.unreleased_since(&before));
        if usage.written >= unreleased {
            *during_snapshot = Some((Instant::now(), usage));
        }
        usage.written = usage.written.max(unreleased);
        Ok(usage)
    }

    /// The files that may be deleted, least valuable first.
    fn expendable(&self) -> Vec<PathBuf> {
        // Two disks may have had the same free space by chance.
        let backups = self.backups().filter(|directory| directory.locate(&self.data_dir));
        let mut evidence = evidence::list(&self.data_dir);
        for store in volume::STORES.iter().filter_map(|store| volume::separate(&self.data_dir, store)) {
            evidence.retain(|path| !path.starts_with(&store));
        }
        [evidence, backups.map(|it| it.expendable()).unwrap_or_default()].concat()
    }

    /// Deletes files while space `is_short`, unless all of them together have less than `gain_min` bytes.
    fn evict(
        &self,
        gain_min: impl Fn(&Usage) -> u64,
        is_short: impl Fn(&Usage) -> bool,
    ) -> io::Result<Usage> {
        let usage = self.measure()?;
        let paths = if is_short(&usage) { self.expendable() } else { Vec::new() };
        if paths.is_empty() || freed_by(&paths) < gain_min(&usage) {
            return Ok(usage);
        }
        // Locked only now, because listing the backups may hang.
        let mut last_eviction = self.last_eviction.lock();
        let mut usage = self.measure()?;
        for path in paths {
            let bytes = volume::size_of(&path);
            // An empty file only marks the backup before it, and goes with that.
            if bytes > 0 && !is_short(&usage) {
                break;
            }
            if let Some(freed) = delete(&path) {
                *last_eviction = Some(Instant::now());
                usage.free += freed;
            }
        }
        Ok(usage)
    }

    /// Deletes the evidence on a store's own volume until `needed` bytes are free there. Returns whether they are.
    fn evict_from(&self, store: &Path, needed: u64) -> io::Result<bool> {
        let mut free = volume::free(store)?;
        let paths = if free < needed { evidence::list(&self.data_dir) } else { Vec::new() };
        for path in paths.iter().filter(|path| path.starts_with(store)) {
            if free < needed {
                free += delete(path).unwrap_or(0);
            }
        }
        Ok(free >= needed)
    }

    /// Makes room for the log, the next snapshot and the next backup.
    pub(crate) fn enforce(&self) -> io::Result<Usage> {
        let usage = self.delete_if_crowded(0)?;
        for (store, bytes) in [("log", 0), ("snapshots", usage.next_snapshot())] {
            if let Some(store) = volume::separate(&self.data_dir, store) {
                self.evict_from(&store, bytes + usage.reserve_target())?;
            }
        }
        Ok(usage)
    }

    /// Soon after a deletion, it deletes more only if there is little headroom beyond `urgent_bytes`.
    fn delete_if_crowded(&self, urgent_bytes: u64) -> io::Result<Usage> {
        let is_settled = self.last_eviction.lock().is_none_or(|at| at.elapsed() > FREEING_DELAY);
        let is_urgent = |usage: &Usage| usage.headroom() < urgent_bytes + 3 * usage.reserve_target();
        let begun = || self.backups().map_or(0, |directory| total(&directory.in_progress()));
        let is_short = |usage: &Usage| {
            (is_settled || is_urgent(usage)) && usage.is_crowded(0) && usage.is_crowded(begun())
        };
        self.evict(|usage| usage.reserve_target() / 2, is_short)
    }

    /// Returns the space that a new backup of about this size may take.
    pub(crate) fn for_backup(&self, bytes: u64) -> io::Result<u64> {
        let usage = self.delete_if_crowded(bytes)?;
        Ok(usage.headroom().saturating_sub(usage.reserve_target() / 2))
    }

    /// Returns the space that further backups can take before old ones give way.
    pub(crate) fn spare(&self) -> io::Result<u64> {
        Ok(self.measure()?.spare())
    }

    /// Whether a snapshot, its archive and its replacement fit beside the next snapshot without displacing anything.
    pub(crate) fn has_room_for_evidence(&self) -> io::Result<bool> {
        Ok(self.measure()?.free >= 4 * self.next_snapshot_bytes()? + MARGIN_BYTES)
    }

    /// Makes room for a repair or a restore. If that is impossible, it fails and deletes nothing.
    pub(crate) async fn make_room(self: &Arc<Self>, bytes: u64) -> io::Result<()> {
        let budget = Arc::clone(self);
        let needed = bytes.saturating_add(MARGIN_BYTES);
        let missing = move |usage: &Usage| needed.saturating_sub(usage.free);
        let usage = files::unblock(move || budget.evict(missing, |usage| missing(usage) > 0)).await?;
        if missing(&usage) == 0 { Ok(()) } else { Err(no_room(needed, &self.data_dir)) }
    }

    /// Makes room in the snapshot store, which may have a volume of its own.
    pub(crate) async fn make_room_for_snapshot(self: &Arc<Self>, bytes: u64) -> io::Result<()> {
        let budget = Arc::clone(self);
        let needed = bytes.saturating_add(MARGIN_BYTES);
        let on_own_volume = move || match volume::separate(&budget.data_dir, "snapshots") {
            Some(store) if !budget.evict_from(&store, needed)? => Err(no_room(needed, &store)),
            store => Ok(store.is_some()),
        };
        if files::unblock(on_own_volume).await? { Ok(()) } else { self.make_room(bytes).await }
    }

    /// Makes room for a snapshot of this server's state.
    pub(crate) async fn make_room_for_own(self: &Arc<Self>) -> io::Result<()> {
        let budget = Arc::clone(self);
        self.make_room_for_snapshot(files::unblock(move || budget.next_snapshot_bytes()).await?).await
    }

    /// Whether a snapshot of this server's state fits without displacing anything.
    pub(crate) fn has_room_for_own(&self) -> io::Result<bool> {
        let store = volume::separate(&self.data_dir, "snapshots");
        Ok(volume::free(store.as_ref().unwrap_or(&self.data_dir))?
            >= self.next_snapshot_bytes()? + MARGIN_BYTES)
    }

    /// Estimates the size of the next snapshot. A state machine on disk may have taken none, so its files count
    /// instead.
    pub(crate) fn next_snapshot_bytes(&self) -> io::Result<u64> {
        let usage = self.measure()?;
        if !usage.demand.has_checkpoint {
            return Ok(usage.next_snapshot());
        }
        Ok(usage.next_snapshot().max(self.database_bytes()))
    }

    /// The size of the application's files in the data directory.
    pub(crate) fn database_bytes(&self) -> u64 {
        let mut others = evidence::list(&self.data_dir);
        others.extend(
            ["log", "snapshots", volume::RESERVE_FILE, volume::RESULTS_FILE]
                .map(|name| self.data_dir.join(name)),
        );
        others.extend(self.backups().map(|directory| directory.path().to_owned()));
        let database: Vec<_> = volume::children(&self.data_dir)
            .filter(|path| !others.contains(path) && !evidence::is_set_aside(path))
            .collect();
        total(&database)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The size of a sparse file, far above any concurrent change of the free space.
    const HUGE: u64 = 1 << 40;

    /// Returns whether a repair gets the space of this file.
    async fn gives_way(name: &str, is_linked: bool) -> bool {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        files::create(&path).unwrap().set_len(HUGE).unwrap();
        if is_linked {
            std::fs::hard_link(&path, dir.path().join("original")).unwrap();
        }
        let needed = volume::free(dir.path()).unwrap() + HUGE / 2;
        let has_room = Budget::new(dir.path()).make_room(needed).await.is_ok();
        assert_eq!(path.exists(), !has_room, "{name}");
        has_room
    }

    #[tokio::test]
    async fn evidence_gives_way_but_data_that_was_set_aside_does_not() {
        for name in ["snapshot.damaged-1/state.bin", "log/log.damaged-1/1.log", "notes.damaged"] {
            assert!(gives_way(name, false).await, "{name}");
        }
        for name in
            ["set-aside-1/backup.snap", "set-aside-1/log.damaged-1", "set-aside-1.damaged", "notes.redb"]
        {
            assert!(!gives_way(name, false).await, "{name}");
        }
    }

    #[tokio::test]
    async fn deleting_a_hard_link_makes_no_room() {
        assert!(!gives_way("snapshot.damaged-1/state.bin", true).await);
    }
}
