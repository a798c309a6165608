//! Crashes after every disk operation, with every choice of which data survives.
//!
//! Covers these items of `tests/simulation/catalogue.md`: a failed sync (D01), and a crash while writing a snapshot
//! (D05), truncating the log (D08), resetting the log after a snapshot (D09), or writing term and vote (D16).

mod data_directory;
mod log;
mod log_corruption;
mod preallocation;
mod snapshots;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use raft::storage::FileSystem;
use raft::testing::{CrashChoice, Kept, MemoryFileSystem, Torn};

/// One choice of which unsynced data survives a crash.
#[derive(Clone, Copy, Debug)]
struct CrashOutcome {
    /// How many sixteenths of a file's unsynced bytes are kept, plus `extra` bytes.
    sixteenths: u64,
    extra: u64,
    /// What the rest of a partly written sector contains.
    torn: Torn,
    /// Whether the first sector of the surviving data is lost, as if later ones had been written first.
    hole: bool,
    /// Bit n decides whether the nth unsynced directory entry survives.
    dir_entry_mask: u32,
    dir_entries_decided: u32,
}

impl CrashChoice for CrashOutcome {
    fn file(&mut self, _path: &Path, unsynced: u64) -> Kept {
        let units = (unsynced * self.sixteenths / 16 + self.extra).min(unsynced);
        Kept { units, torn: self.torn, hole: self.hole }
    }

    fn name(&mut self, _path: &Path) -> bool {
        self.dir_entries_decided += 1;
        self.dir_entry_mask >> ((self.dir_entries_decided - 1) % 32) & 1 == 1
    }
}

/// Returns each distinct disk that a crash of `fs` can leave below `root`, with a choice that leads to it.
fn crashed_disks(fs: &MemoryFileSystem, root: &str) -> Vec<(MemoryFileSystem, CrashOutcome)> {
    let mut seen = BTreeSet::new();
    let crash = |outcome: CrashOutcome| {
        let crashed = fs.image();
        crashed.crash(&mut { outcome });
        seen.insert(tree(&crashed, Path::new(root))).then_some((crashed, outcome))
    };
    crash_outcomes().into_iter().filter_map(crash).collect()
}

/// Everything at and below `path`, with the contents of the files. After a crash, that is the whole state of a disk.
fn tree(fs: &MemoryFileSystem, path: &Path) -> Vec<(PathBuf, Option<Vec<u8>>)> {
    if let Ok(content) = fs.content(path) {
        return vec![(path.to_owned(), Some(content))];
    }
    let Ok(names) = fs.list(path) else { return Vec::new() };
    names.iter().flat_map(|name| tree(fs, &path.join(name))).chain([(path.to_owned(), None)]).collect()
}

fn crash_outcomes() -> Vec<CrashOutcome> {
    let mut crash_outcomes = Vec::new();
    for (sixteenths, extra) in [(0, 0), (0, 41), (3, 0), (13, 5), (16, 0)] {
        // Fully kept data cannot be torn.
        let torn = [Torn::Cut, Torn::Zeros, Torn::Garbage];
        for torn in torn.into_iter().take(if sixteenths == 16 { 1 } else { 3 }) {
            for hole in [false, true] {
                for dir_entry_mask in [0, u32::MAX, 0x5555_5555, 0xaaaa_aaaa] {
                    crash_outcomes.push(CrashOutcome {
                        sixteenths,
                        extra,
                        torn,
                        hole,
                        dir_entry_mask,
                        dir_entries_decided: 0,
                    });
                }
            }
        }
    }
    crash_outcomes
}
