//! Disk usage. A reserve file holds some space and is deleted when the disk fills, so that data can still be deleted
//! and the log compacted.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use rustix::fs::{FallocateFlags, fallocate, statvfs};

/// The reserve file in the data directory.
const RESERVE_FILE: &str = "reserve";
/// The reserve's size: this fraction of the disk, up to a limit. It fits tens of thousands of deletions.
const RESERVE_DIVISOR: u64 = 32;
const RESERVE_BYTES_MAX: u64 = 32 << 20;
/// A measurement of disk usage, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Usage {
    size: u64,
    pub(super) free: u64,
    /// The size of the reserve file.
    pub(super) reserved: u64,
    /// The space that the next snapshot may still need: the size of the largest snapshot plus `log_bytes`, minus the
    /// bytes of the next snapshot that are already written.
    snapshot: u64,
    /// The size of the log since the last snapshot.
    log_bytes: u64,
}

/// The action to take on the reserve file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReserveAction {
    Keep,
    Release,
    Allocate(u64),
}

impl Usage {
    fn measure(data_dir: &Path, log_bytes: u64) -> io::Result<Self> {
        let disk = statvfs(data_dir)?;
        let reserved = fs::metadata(data_dir.join(RESERVE_FILE)).map_or(0, |file| file.len());
        let (mut largest, mut written) = (0, 0);
        // There may be no snapshots yet, or one may be deleted concurrently.
        for entry in fs::read_dir(data_dir.join("snapshots")).into_iter().flatten().flatten() {
            let size = fs::metadata(entry.path().join("state.bin")).map_or(0, |state| state.len());
            let name = entry.file_name().to_string_lossy().into_owned();
            largest = largest.max(size);
            // `.tmp` marks a snapshot that this server is taking, and `.part.tmp` one that it is receiving.
            if name.ends_with(".tmp") && !name.ends_with(".part.tmp") {
                written = size;
            }
        }
        let (size, free) = (disk.f_blocks * disk.f_frsize, disk.f_bavail * disk.f_frsize);
        Ok(Self { size, free, reserved, snapshot: largest + log_bytes - written, log_bytes })
    }

    /// Returns whether to take a snapshot early, because the log of a large state would otherwise cause a shortage. Each
    /// logged byte counts twice: it takes space, and may add to the next snapshot.
    pub(super) fn is_log_too_long(&self, threshold: u64) -> bool {
        self.log_bytes >= threshold
            && self.free + self.reserved < self.snapshot + 2 * (self.reserve() + self.log_bytes)
    }

    /// The target size of the reserve file.
    fn reserve(&self) -> u64 {
        (self.size / RESERVE_DIVISOR).min(RESERVE_BYTES_MAX)
    }

    /// Returns whether to refuse new data. Recovery needs a margin, so that one write cannot flip the result.
    fn is_low(&self, was_low: bool) -> bool {
        let reserve = self.reserve();
        let margin = if was_low { reserve } else { reserve / 2 };
        self.free + self.reserved < self.snapshot + reserve + margin
    }

    fn reserve_action(&self, low: bool) -> ReserveAction {
        let reserve = self.reserve();
        if self.reserved > 0 && self.free < reserve / 16 {
            ReserveAction::Release
        } else if self.reserved == 0 && !low {
            ReserveAction::Allocate(reserve)
        } else {
            ReserveAction::Keep
        }
    }
}

impl ReserveAction {
    fn apply(self, data_dir: &Path) -> io::Result<()> {
        let path = data_dir.join(RESERVE_FILE);
        match self {
            Self::Keep => Ok(()),
            Self::Release => fs::remove_file(path),
            Self::Allocate(bytes) => {
                let result = File::create(&path)
                    .and_then(|file| Ok(fallocate(file, FallocateFlags::empty(), 0, bytes)?));
                if result.is_err() {
                    // An empty file reserves nothing.
                    fs::remove_file(path)?;
                }
                result
            }
        }
    }
}

pub(crate) fn free(data_dir: &Path) -> io::Result<u64> {
    Ok(Usage::measure(data_dir, 0)?.free)
}

/// Estimates the size of the next snapshot. A state machine on disk may have taken none, so its files count instead.
pub(crate) fn next_snapshot(data_dir: &Path, metrics: &raft::Metrics) -> io::Result<u64> {
    fn size(path: &Path) -> u64 {
        let entries = fs::read_dir(path).into_iter().flatten().flatten();
        let others = entries.filter(|entry| {
            !["log", "snapshots", RESERVE_FILE].iter().any(|name| entry.file_name() == *name)
        });
        others
            .map(|entry| {
                entry.metadata().map_or(0, |it| if it.is_dir() { size(&entry.path()) } else { it.len() })
            })
            .sum()
    }
    let database = if metrics.checkpoint_index.0 > 0 { size(data_dir) } else { 0 };
    Ok(Usage::measure(data_dir, metrics.bytes_since_snapshot as u64)?.snapshot.max(database))
}

/// Releases the reserve if the disk is full: a server needs some space to start.
pub(crate) fn release_reserve_if_full(data_dir: &Path) {
    if let Ok(usage) = Usage::measure(data_dir, 0)
        && usage.reserve_action(true) == ReserveAction::Release
        && let Err(error) = ReserveAction::Release.apply(data_dir)
    {
        tracing::warn!(%error, "the disk is full, and the reserved space cannot be released");
    }
}

/// Measures the disk and adjusts the reserve. Returns the usage, whether space is low, and the result of the
/// adjustment. `was_low` is whether space was low at the previous poll.
pub(super) fn poll(
    data_dir: &Path,
    log_bytes: u64,
    was_low: bool,
) -> io::Result<(Usage, bool, io::Result<()>)> {
    let usage = Usage::measure(data_dir, log_bytes)?;
    let low = usage.is_low(was_low);
    Ok((usage, low, usage.reserve_action(low).apply(data_dir)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    /// The reserve of a 320 MiB disk.
    const RESERVED: u64 = 10 * MIB;

    fn usage(free: u64, reserved: u64, snapshot: u64) -> Usage {
        Usage { size: 320 * MIB, free, reserved, snapshot, log_bytes: 0 }
    }

    #[test]
    fn reserve_is_allocated_then_released_when_full() {
        let ample = usage(100 * MIB, 0, 0);
        assert!(!ample.is_low(false) && ample.reserve_action(false) == ReserveAction::Allocate(RESERVED));
        assert_eq!(usage(90 * MIB, RESERVED, 0).reserve_action(false), ReserveAction::Keep);
        let full = usage(0, RESERVED, 0);
        assert!(full.is_low(false) && full.reserve_action(true) == ReserveAction::Release);
        let released = usage(RESERVED, 0, 0);
        assert!(released.is_low(true) && released.reserve_action(true) == ReserveAction::Keep);
    }

    #[test]
    fn low_space_counts_next_snapshot_and_has_hysteresis() {
        assert!(!usage(50 * MIB, RESERVED, 40 * MIB).is_low(false));
        assert!(usage(44 * MIB, RESERVED, 40 * MIB).is_low(false));
        assert!(
            usage(49 * MIB, RESERVED, 40 * MIB).is_low(true)
                && !usage(50 * MIB, RESERVED, 40 * MIB).is_low(true)
        );
    }

    #[test]
    fn long_log_is_compacted_before_space_is_low() {
        let after = |log_bytes: u64| Usage {
            log_bytes: log_bytes * MIB,
            ..usage((1500 - log_bytes) * MIB, RESERVED, (1000 + log_bytes) * MIB)
        };
        assert!(!after(100).is_log_too_long(64 * MIB));
        assert!(after(130).is_log_too_long(64 * MIB) && !after(240).is_low(false));
    }

    #[test]
    fn snapshot_in_progress_is_not_counted_twice() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        for (name, size) in [("1-5-0", 100), ("1-9-0.tmp", 30), ("1-7-50-0.part.tmp", 20)] {
            let snapshot_dir = dir.path().join("snapshots").join(name);
            fs::create_dir_all(&snapshot_dir)
                .and_then(|()| fs::write(snapshot_dir.join("state.bin"), vec![0; size]))
                .expect("a file");
        }
        assert_eq!(Usage::measure(dir.path(), 5).expect("the directory exists").snapshot, 75);
    }

    #[test]
    fn reserve_file_is_allocated_and_deleted() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        ReserveAction::Allocate(MIB).apply(dir.path()).expect("enough disk space");
        assert_eq!(Usage::measure(dir.path(), 0).expect("the directory exists").reserved, MIB);
        ReserveAction::Release.apply(dir.path()).expect("the reserve is deleted");
        assert_eq!(Usage::measure(dir.path(), 0).expect("the directory exists").reserved, 0);
    }
}
