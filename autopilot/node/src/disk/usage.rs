//! Disk usage. A reserve file holds some space and is deleted when the disk fills, so that data can still be deleted
//! and the log compacted.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use rustix::fs::{FallocateFlags, fallocate, statvfs};

/// The reserve file in the data directory.
const RESERVE: &str = "reserve";
/// The reserve's size: this fraction of the disk, up to a limit. It fits tens of thousands of deletions.
const RESERVE_PART: u64 = 32;
const RESERVE_BYTES_MAX: u64 = 32 << 20;
/// A measurement of disk usage, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Look {
    size: u64,
    pub(super) free: u64,
    /// The size of the reserve file.
    pub(super) kept: u64,
    /// The space that the next snapshot may still need: the largest one plus the log since, less what is written of it.
    snapshot: u64,
    /// The size of the log since the last snapshot.
    logged: u64,
}

/// The action to take on the reserve file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reserve {
    Stays,
    Goes,
    Comes(u64),
}

impl Look {
    fn at(data_dir: &Path, logged: u64) -> io::Result<Self> {
        let disk = statvfs(data_dir)?;
        let kept = fs::metadata(data_dir.join(RESERVE)).map_or(0, |file| file.len());
        let (mut largest, mut written) = (0, 0);
        // There may be no snapshots yet, or one may be deleted concurrently.
        for entry in fs::read_dir(data_dir.join("snapshots")).into_iter().flatten().flatten() {
            let size = fs::metadata(entry.path().join("state.bin")).map_or(0, |state| state.len());
            let name = entry.file_name().to_string_lossy().into_owned();
            largest = largest.max(size);
            if name.ends_with(".tmp") && !name.ends_with(".part.tmp") {
                written = size;
            }
        }
        let (size, free) = (disk.f_blocks * disk.f_frsize, disk.f_bavail * disk.f_frsize);
        Ok(Self { size, free, kept, snapshot: largest + logged - written, logged })
    }

    /// Returns whether to take a snapshot early, because the log of a large state would otherwise cause a shortage. Each
    /// logged byte counts twice: it takes space, and may add to the next snapshot.
    pub(super) fn is_log_too_long(&self, threshold: u64) -> bool {
        self.logged >= threshold && self.free + self.kept < self.snapshot + 2 * (self.reserve() + self.logged)
    }

    fn reserve(&self) -> u64 {
        (self.size / RESERVE_PART).min(RESERVE_BYTES_MAX)
    }

    /// Returns whether to refuse new data. Recovery needs a margin, so that one write cannot flip the result.
    fn is_short(&self, was: bool) -> bool {
        let reserve = self.reserve();
        let margin = if was { reserve } else { reserve / 2 };
        self.free + self.kept < self.snapshot + reserve + margin
    }

    fn next(&self, short: bool) -> Reserve {
        let reserve = self.reserve();
        if self.kept > 0 && self.free < reserve / 16 {
            Reserve::Goes
        } else if self.kept == 0 && !short {
            Reserve::Comes(reserve)
        } else {
            Reserve::Stays
        }
    }
}

impl Reserve {
    fn carry_out(self, data_dir: &Path) -> io::Result<()> {
        let path = data_dir.join(RESERVE);
        match self {
            Self::Stays => Ok(()),
            Self::Goes => fs::remove_file(path),
            Self::Comes(bytes) => {
                let made = File::create(&path)
                    .and_then(|file| Ok(fallocate(file, FallocateFlags::empty(), 0, bytes)?));
                if made.is_err() {
                    // An empty file reserves nothing.
                    fs::remove_file(path)?;
                }
                made
            }
        }
    }
}

/// Releases the reserve if the disk is full: a server needs some space to start.
pub(crate) fn make_room_to_start(data_dir: &Path) {
    if let Ok(look) = Look::at(data_dir, 0)
        && look.next(true) == Reserve::Goes
        && let Err(error) = Reserve::Goes.carry_out(data_dir)
    {
        tracing::warn!(%error, "the disk is full, and the reserved space cannot be released");
    }
}

/// Measures the disk, adjusts the reserve and returns whether space is low. `was` is the last result.
pub(super) fn look(data_dir: &Path, logged: u64, was: bool) -> io::Result<(Look, bool, io::Result<()>)> {
    let look = Look::at(data_dir, logged)?;
    let short = look.is_short(was);
    Ok((look, short, look.next(short).carry_out(data_dir)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    /// The reserve of a 320 MiB disk.
    const KEPT: u64 = 10 * MIB;

    fn look(free: u64, kept: u64, snapshot: u64) -> Look {
        Look { size: 320 * MIB, free, kept, snapshot, logged: 0 }
    }

    #[test]
    fn room_is_kept_while_there_is_some_and_given_up_when_there_is_no_other() {
        let calm = look(100 * MIB, 0, 0);
        assert!(!calm.is_short(false) && calm.next(false) == Reserve::Comes(KEPT));
        assert_eq!(look(90 * MIB, KEPT, 0).next(false), Reserve::Stays);
        let full = look(0, KEPT, 0);
        assert!(full.is_short(false) && full.next(true) == Reserve::Goes);
        let given_up = look(KEPT, 0, 0);
        assert!(given_up.is_short(true) && given_up.next(true) == Reserve::Stays);
    }

    #[test]
    fn the_next_snapshot_must_fit_and_a_little_room_does_not_end_a_refusal() {
        assert!(!look(50 * MIB, KEPT, 40 * MIB).is_short(false));
        assert!(look(44 * MIB, KEPT, 40 * MIB).is_short(false));
        assert!(
            look(49 * MIB, KEPT, 40 * MIB).is_short(true) && !look(50 * MIB, KEPT, 40 * MIB).is_short(true)
        );
    }

    #[test]
    fn a_long_log_is_compacted_before_space_is_low() {
        let after = |logged: u64| Look {
            logged: logged * MIB,
            ..look((1500 - logged) * MIB, KEPT, (1000 + logged) * MIB)
        };
        assert!(!after(100).is_log_too_long(64 * MIB));
        assert!(after(130).is_log_too_long(64 * MIB) && !after(240).is_short(false));
    }

    #[test]
    fn a_snapshot_in_progress_is_not_counted_twice() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        for (name, size) in [("1-5-0", 100), ("1-9-0.tmp", 30), ("1-7-50-0.part.tmp", 20)] {
            let folder = dir.path().join("snapshots").join(name);
            fs::create_dir_all(&folder)
                .and_then(|()| fs::write(folder.join("state.bin"), vec![0; size]))
                .expect("a file");
        }
        assert_eq!(Look::at(dir.path(), 5).expect("it is there").snapshot, 75);
    }

    #[test]
    fn the_reserve_is_a_real_file_that_takes_its_room() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        Reserve::Comes(MIB).carry_out(dir.path()).expect("there is room");
        assert_eq!(Look::at(dir.path(), 0).expect("it is there").kept, MIB);
        Reserve::Goes.carry_out(dir.path()).expect("it goes");
        assert_eq!(Look::at(dir.path(), 0).expect("it is there").kept, 0);
    }
}
