//! The file `results`, with a hash of the responses of each of the last two million log entries.
//!
//! ```text
//! slot   build:u32le result:u32le check:u32le      at the log index modulo the number of slots
//! ```
//! It is never synced, so it survives a killed process, and a power cut may lose its latest slots. The check covers the slot
//! and the entry. So a slot that is torn, out of date or from another history reads as no record.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use raft::LogIndex;
use serde::{Deserialize, Serialize};

use super::codec::mix;
use crate::system::disk::volume::RESULTS_FILE;
use crate::system::files;

const SLOTS: u64 = 1 << 21;
const SLOT_BYTES: usize = 12;

/// The build, the result and the check.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Slot([u32; 3]);

impl Slot {
    /// `key` identifies the entry.
    pub(crate) fn new(key: u64, build: u32, result: u32) -> Self {
        Self([build, result, (mix(key, u64::from(build) << 32 | u64::from(result)) >> 32) as u32 | 1])
    }

    /// Returns the build and the result, if the slot is that of this entry.
    pub(crate) fn of(self, key: u64) -> Option<(u32, u32)> {
        let Self([build, result, _]) = self;
        (self == Self::new(key, build, result)).then_some((build, result))
    }
}

#[derive(Debug)]
pub(super) struct ResultFile(File);

impl ResultFile {
    pub(super) fn open(data_dir: &Path) -> io::Result<Self> {
        files::open_in_place(&data_dir.join(RESULTS_FILE)).map(Self)
    }

    /// What cannot be read is empty.
    pub(super) fn read(&self, first: LogIndex, count: usize) -> Vec<Slot> {
        let mut bytes = vec![0; count * SLOT_BYTES];
        for (offset, range) in pieces(first, count) {
            let _ = self.0.read_at(&mut bytes[range], offset);
        }
        let numbers = Vec::from_iter(bytes.as_chunks().0.iter().copied().map(u32::from_le_bytes));
        numbers.as_chunks().0.iter().copied().map(Slot).collect()
    }

    pub(super) fn write(&self, first: LogIndex, slots: &[Slot]) -> io::Result<()> {
        let bytes = Vec::from_iter(slots.iter().flat_map(|slot| slot.0).flat_map(u32::to_le_bytes));
        for (offset, range) in pieces(first, slots.len()) {
            self.0.write_all_at(&bytes[range], offset)?;
        }
        Ok(())
    }
}

/// Splits consecutive slots at the end of the file. Returns the offset of each piece, and its place among their bytes.
fn pieces(first: LogIndex, count: usize) -> impl Iterator<Item = (u64, Range<usize>)> {
    let slot = first.0 % SLOTS;
    let before_end = usize::try_from(SLOTS - slot).unwrap_or(count).min(count) * SLOT_BYTES;
    let pieces = [(slot * SLOT_BYTES as u64, 0..before_end), (0, before_end..count * SLOT_BYTES)];
    pieces.into_iter().filter(|(_, range)| !range.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_wrap_around_and_hold_only_for_their_entry() {
        let directory = tempfile::tempdir().unwrap();
        let first = LogIndex(3 * SLOTS - 2);
        let slots = [10, 11, 12, 13].map(|key| Slot::new(key, 7, 100 + u32::try_from(key).unwrap()));
        ResultFile::open(directory.path()).unwrap().write(first, &slots).unwrap();

        let file = ResultFile::open(directory.path()).unwrap();
        let found = Vec::from_iter(file.read(first, 5).into_iter().zip(10..).map(|(slot, key)| slot.of(key)));
        assert_eq!(found, [Some((7, 110)), Some((7, 111)), Some((7, 112)), Some((7, 113)), None]);
        assert_eq!(file.read(LogIndex(SLOTS), 1), [slots[2]]);
        assert_eq!((slots[2].of(11), Slot([7, 0, slots[2].0[2]]).of(12)), (None, None));
        assert_eq!(file.0.metadata().unwrap().len(), 24 << 20);
    }
}
