//! Measures files and file systems. All calls block.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use raft::storage::LogOptions;
use rustix::fs::{FallocateFlags, fallocate, statvfs};

use super::usage::{Demand, ReserveAction, Usage};
use crate::system::files;

pub(super) const RESERVE_FILE: &str = "reserve";
pub(crate) const RESULTS_FILE: &str = "results";
/// The subdirectories that may be on volumes of their own.
pub(super) const STORES: [&str; 2] = ["log", "snapshots"];

fn size_and_free(path: &Path) -> io::Result<(u64, u64)> {
    let disk = statvfs(path)?;
    Ok((disk.f_blocks * disk.f_frsize, disk.f_bavail * disk.f_frsize))
}

pub(crate) fn free(path: &Path) -> io::Result<u64> {
    Ok(size_and_free(path)?.1)
}

/// Whether two directories draw on the same free space. Device numbers alone do not tell: overlay mounts, btrfs
/// subvolumes and ZFS datasets have their own, while directories with separate quotas share one.
pub(crate) fn share_space(one: &Path, other: &Path) -> io::Result<bool> {
    /// Concurrent writes spoil some comparisons.
    const ATTEMPTS: usize = 8;
    let is_same_device = fs::metadata(one)?.dev() == fs::metadata(other)?.dev();
    for _ in 0..ATTEMPTS {
        let ((size, free), (other_size, other_free)) = (size_and_free(one)?, size_and_free(other)?);
        if (is_same_device && size == other_size) || (free == other_free && (free > 0 || size == other_size))
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Lists a directory, or nothing if that fails. Files come and go while the server runs.
pub(crate) fn children(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path())
}

/// The size of a file, or of all files below a directory.
pub(crate) fn size_of(path: &Path) -> u64 {
    sum_files(path, fs::Metadata::len)
}

/// The space that deleting a file or a directory frees. A file with another hard link frees none.
pub(super) fn freed_by(path: &Path) -> u64 {
    sum_files(path, |file| if file.nlink() > 1 { 0 } else { file.len() })
}

fn sum_files(path: &Path, bytes: fn(&fs::Metadata) -> u64) -> u64 {
    let size = |it: fs::Metadata| {
        if it.is_dir() { children(path).map(|child| sum_files(&child, bytes)).sum() } else { bytes(&it) }
    };
    fs::symlink_metadata(path).map_or(0, size)
}

/// Returns the directory of a store, if it does not draw on the space of the data disk.
pub(super) fn separate(data_dir: &Path, store: &str) -> Option<PathBuf> {
    Some(data_dir.join(store)).filter(|path| !share_space(path, data_dir).unwrap_or(true))
}

pub(super) fn measure(data_dir: &Path, demand: Demand) -> io::Result<Usage> {
    // Read first, so that a snapshot that grows meanwhile is not counted twice.
    let (size, free) = size_and_free(data_dir)?;
    // A reserve with another hard link would free nothing, so it counts as missing and is replaced.
    let reserved = freed_by(&data_dir.join(RESERVE_FILE));
    let mut usage = Usage { size, free, reserved, demand, ..Usage::default() };
    usage.journal =
        children(data_dir).filter(|it| it.to_string_lossy().ends_with("-wal")).map(|it| size_of(&it)).sum();
    for path in children(&data_dir.join("snapshots")) {
        let bytes = size_of(&path.join("state.bin"));
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let index = name.split('-').nth(1).and_then(|index| index.parse().ok());
        if !name.starts_with(|first: char| first.is_ascii_digit()) {
            continue;
        }
        if !name.ends_with(".tmp") {
            usage.snapshots += bytes;
            usage.largest_snapshot = usage.largest_snapshot.max(bytes);
        } else if !name.ends_with(".part.tmp") || index > Some(demand.applied_index) {
            // A partly received snapshot that the state has passed will not be finished.
            usage.written = usage.written.max(bytes);
        }
    }
    Ok(usage)
}

/// Fails if the disk is nearly full, and fuller than when it had `free_before`. Unlike the log, a database cannot wait
/// for space: a failed commit stops the server.
pub(crate) fn check_room_for_database(data_dir: &Path, free_before: u64) -> io::Result<()> {
    const MARGIN: u64 = SpaceCheckedWriter::CHECK_BYTES as u64;
    if let Ok((size @ 1.., free)) = size_and_free(data_dir)
        && free < (Usage { size, ..Usage::default() }).reserve_target() + MARGIN
        && free + MARGIN < free_before
    {
        let text =
            format!("the database needs the remaining space in {}: free some disk space", data_dir.display());
        return Err(io::Error::new(io::ErrorKind::StorageFull, text));
    }
    Ok(())
}

/// Writes the snapshot of a durable state, whose size is not known in advance, and fails before the disk is full.
pub(crate) struct SpaceCheckedWriter<'a> {
    out: &'a mut dyn Write,
    data_dir: &'a Path,
    /// The bytes that may be written before the next check.
    allowance: usize,
}

impl<'a> SpaceCheckedWriter<'a> {
    const CHECK_BYTES: usize = 1 << 20;

    pub(crate) const fn new(out: &'a mut dyn Write, data_dir: &'a Path) -> Self {
        Self { out, data_dir, allowance: 0 }
    }
}

impl Write for SpaceCheckedWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.allowance == 0 {
            check_room_for_database(self.data_dir, u64::MAX)?;
            self.allowance = Self::CHECK_BYTES;
        }
        let written = self.out.write(&bytes[..bytes.len().min(self.allowance)])?;
        self.allowance -= written;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

pub(crate) fn log_options(data_dir: &Path) -> LogOptions {
    let mut options = LogOptions::default();
    if let Ok((size @ 1.., _)) = size_and_free(&data_dir.join("log")).or_else(|_| size_and_free(data_dir)) {
        options.segment_bytes = Usage { size, ..Usage::default() }.segment_bytes();
    }
    options
}

pub(crate) fn adjust_reserve(data_dir: &Path, action: ReserveAction) -> io::Result<()> {
    let path = data_dir.join(RESERVE_FILE);
    match action {
        ReserveAction::Keep => Ok(()),
        ReserveAction::Release => fs::remove_file(path),
        ReserveAction::Allocate(bytes) => {
            files::remove_if_shared(&path)?;
            let result =
                File::create(&path).and_then(|file| Ok(fallocate(file, FallocateFlags::empty(), 0, bytes)?));
            if result.is_err() {
                // An empty file reserves nothing.
                fs::remove_file(path)?;
            }
            result
        }
    }
}

/// Releases the reserve if the disk is full: a server needs some space to start.
pub(crate) fn release_reserve_if_full(data_dir: &Path) {
    if let Ok(usage) = measure(data_dir, Demand::default())
        && let Err(error) = adjust_reserve(data_dir, usage.reserve_action(true))
    {
        tracing::warn!(%error, "the disk is full, and the reserved space cannot be released");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unfinished_snapshot_counts_only_if_it_is_the_next() {
        let dir = tempfile::tempdir().unwrap();
        for (name, size) in [("1-5-0", 100), ("1-6-0.tmp", 30), ("1-7-50-0.part.tmp", 40)] {
            let snapshot = dir.path().join("snapshots").join(name);
            fs::create_dir_all(&snapshot).unwrap();
            fs::write(snapshot.join("state.bin"), vec![0; size]).unwrap();
        }
        let at = |applied_index| measure(dir.path(), Demand { applied_index, ..Demand::default() }).unwrap();
        assert_eq!((at(6).snapshots, at(6).written, at(7).written), (100, 40, 30));
    }

    #[test]
    fn database_needs_room_for_its_wal() {
        let dir = tempfile::tempdir().unwrap();
        let usage =
            || Usage { size: 100 << 20, free: 15 << 20, ..measure(dir.path(), Demand::default()).unwrap() };
        assert!(!usage().is_low(false));
        File::create(dir.path().join("shop.db-wal")).unwrap().set_len(19 << 20).unwrap();
        assert!(usage().is_low(false));
    }

    #[test]
    fn reserve_with_another_link_is_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let (other, reserved) =
            (dir.path().join("other"), || measure(dir.path(), Demand::default()).unwrap().reserved);
        adjust_reserve(dir.path(), ReserveAction::Allocate(4096)).unwrap();
        fs::hard_link(dir.path().join(RESERVE_FILE), &other).unwrap();
        assert_eq!(reserved(), 0);
        adjust_reserve(dir.path(), ReserveAction::Allocate(8192)).unwrap();
        assert_eq!((reserved(), size_of(&other)), (8192, 4096));
    }

    #[test]
    fn reserve_file_is_allocated_and_deleted() {
        let dir = tempfile::tempdir().unwrap();
        for (action, bytes) in [(ReserveAction::Allocate(1 << 20), 1 << 20), (ReserveAction::Release, 0)] {
            adjust_reserve(dir.path(), action).unwrap();
            assert_eq!(measure(dir.path(), Demand::default()).unwrap().reserved, bytes);
        }
    }
}
