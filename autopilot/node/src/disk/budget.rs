//! Decides who gets the space of the data disk, in this order:
//!
//! 1. the log and the next snapshot;
//! 2. a repair or a restore;
//! 3. backups;
//! 4. the evidence of earlier repairs.
//!
//! The last two are deleted to make room, except for the newest backup. All calls block, unless they are async.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::usage::{Demand, Usage};
use super::{evidence, volume};
use crate::backup::directory::Directory;
use crate::control::Control;
use crate::files;

/// The space that a repair needs besides the snapshot, for the log and for metadata.
const MARGIN_BYTES: u64 = 1 << 20;
/// ZFS and btrfs may take this long to show the space of a deleted file.
const FREEING_DELAY: Duration = Duration::from_secs(30);
/// How long after a snapshot the space of the files that it replaces is still expected.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(crate) struct Budget {
    pub(crate) data_dir: PathBuf,
    /// The newest file that a repair has set aside, as of the last scrub.
    pub(crate) newest_evidence: Mutex<Option<PathBuf>>,
    /// Absent during a repair at startup. With it comes the number of snapshots retained.
    server: OnceLock<(Control, usize)>,
    backups: Mutex<Option<Arc<Directory>>>,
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

impl Budget {
    pub(crate) fn new(data_dir: &Path) -> Arc<Self> {
        Arc::new(Self { data_dir: data_dir.to_owned(), ..Self::default() })
    }

    pub(crate) fn set_server(&self, control: Control, snapshots_retained: usize) {
        self.server.get_or_init(|| (control, snapshots_retained));
    }

    /// Does not block, because the directory may hang.
    pub(crate) fn set_backups(&self, directory: Option<Arc<Directory>>) {
        self.backups.lock().clone_from(&directory);
        if let Some(directory) = directory {
            let data_dir = self.data_dir.clone();
            // If there is no thread now, the next backup locates it.
            let _ = std::thread::Builder::new().spawn(move || directory.locate(&data_dir));
        }
    }

    /// Never touches a directory on another disk.
    pub(crate) fn backups(&self) -> Option<Arc<Directory>> {
        self.backups.lock().clone().filter(|directory| directory.is_on_data_disk())
    }

    pub(super) fn measure(&self) -> io::Result<Usage> {
        let demand = self.server.get().map(|(Control { raft, store, .. }, retained)| {
            let metrics = raft.current_metrics();
            Demand {
                // The state is about to be replaced if it is behind the snapshot.
                state: store.snapshot_bytes().filter(|_| metrics.applied_index >= metrics.snapshot_index),
                log: metrics.bytes_since_snapshot as u64,
                snapshots_retained: (*retained).max(2) as u64,
                applied_index: metrics.applied_index.0,
                has_checkpoint: metrics.checkpoint_index.0 > 0,
            }
        });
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
        [evidence::list(&self.data_dir), backups.map(|it| it.expendable()).unwrap_or_default()].concat()
    }

    /// Deletes files while space `is_short`, unless all of them together have less than `gain_min` bytes.
    fn evict(
        &self,
        gain_min: impl Fn(&Usage) -> u64,
        is_short: impl Fn(&Usage) -> bool,
    ) -> io::Result<Usage> {
        let usage = self.measure()?;
        let paths = if is_short(&usage) { self.expendable() } else { Vec::new() };
        if paths.is_empty() || total(&paths) < gain_min(&usage) {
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
            match files::remove(&path) {
                Ok(()) => {
                    tracing::warn!(path = %path.display(), "deleted to make room on the data disk");
                    *last_eviction = Some(Instant::now());
                    usage.free += bytes;
                }
                Err(error) => tracing::debug!(path = %path.display(), %error, "cannot delete to make room"),
            }
        }
        Ok(usage)
    }

    /// Makes room for the log, the next snapshot and the next backup.
    pub(super) fn enforce(&self) -> io::Result<Usage> {
        self.delete_if_crowded(0)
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

    /// Whether a snapshot, its archive and its replacement fit beside the next snapshot without displacing anything.
    pub(crate) fn has_room_for_evidence(&self) -> io::Result<bool> {
        Ok(self.measure()?.free >= 4 * self.next_snapshot_bytes()? + MARGIN_BYTES)
    }

    /// Makes room for a repair or a restore. If that is impossible, it fails and deletes nothing.
    pub(crate) async fn make_room(self: &Arc<Self>, bytes: u64) -> io::Result<()> {
        let (budget, needed) = (Arc::clone(self), bytes.saturating_add(MARGIN_BYTES));
        let missing = move |usage: &Usage| needed.saturating_sub(usage.free);
        let usage = files::unblock(move || budget.evict(missing, |usage| missing(usage) > 0)).await?;
        if missing(&usage) == 0 {
            return Ok(());
        }
        let (mebibytes, path) = (needed.div_ceil(1 << 20), self.data_dir.display());
        let text = format!("the snapshot needs {mebibytes} MiB in {path}: free some disk space");
        Err(io::Error::new(io::ErrorKind::StorageFull, text))
    }

    /// Like [`Self::make_room`], for a snapshot of this server's state.
    pub(crate) async fn make_room_for_own(self: &Arc<Self>) -> io::Result<()> {
        let budget = Arc::clone(self);
        self.make_room(files::unblock(move || budget.next_snapshot_bytes()).await?).await
    }

    /// Estimates the size of the next snapshot. A state machine on disk may have taken none, so its files count
    /// instead.
    pub(crate) fn next_snapshot_bytes(&self) -> io::Result<u64> {
        let usage = self.measure()?;
        if !usage.demand.has_checkpoint {
            return Ok(usage.next_snapshot());
        }
        let mut others = evidence::list(&self.data_dir);
        others.extend(["log", "snapshots", volume::RESERVE_FILE].map(|name| self.data_dir.join(name)));
        others.extend(self.backups().map(|directory| directory.config.dir.clone()));
        let database: Vec<_> =
            volume::children(&self.data_dir).filter(|path| !others.contains(path)).collect();
        Ok(usage.next_snapshot().max(total(&database)))
    }
}
