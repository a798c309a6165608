//! Reads of the entries that are only on disk, as the core and its driver exchange them.

use raft_types::{LogIndex, Time};

use super::io::Sequence;
use super::message::Entry;

/// A request to read the log on disk, from [`RaftCore::next_fetch`](super::RaftCore::next_fetch).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fetch {
    pub(super) id: Sequence,
    /// The first entry to read.
    pub from: LogIndex,
    /// The last entry that is of use. The read should end earlier, after about a megabyte.
    pub through: LogIndex,
}

/// Why a [`Fetch`] failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum FetchError {
    /// The process lacks memory or descriptors. The read is repeated until it succeeds.
    Busy,
    /// Any other I/O error. If it persists, it counts as damage.
    Io,
    /// A checksum is wrong, or the entry is missing.
    Corrupt,
}

/// The log on disk has entries that cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum LogDamage {
    /// The state includes them, so the core has [evicted](super::RaftCore::evict_applied) them, and followers get a
    /// snapshot instead. Repair the files, because a restart reads them.
    Evicted,
    /// The state machine needs them. Report [`Input::StorageFailed`](super::Input::StorageFailed).
    Fatal,
}

/// Who reads committed entries on this server. Each has its own position in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Consumer {
    /// The state machine, which applies them.
    StateMachine,
    /// Anyone else.
    Application,
}

/// The fetched entries of one consumer or follower.
#[derive(Debug, Default)]
pub(super) struct ReadAhead {
    entries: Vec<Entry>,
    /// The entry that it waits for, and since when. The longest wait is served first.
    pub(super) wanted: Option<(Time, LogIndex)>,
}

impl ReadAhead {
    /// Returns up to `count` entries from `from` on, of at most `bytes` unless it is only one. If they have not been
    /// fetched, it returns none and asks for them.
    pub(super) fn read(&mut self, from: LogIndex, count: usize, bytes: usize, now: Time) -> Vec<Entry> {
        let Ok(start) = self.entries.binary_search_by_key(&from, |entry| entry.id.index) else {
            let since = self.wanted.map_or(now, |(since, _)| since);
            *self = Self { entries: Vec::new(), wanted: Some((since, from)) };
            return Vec::new();
        };
        let mut total = 0;
        let fits = |entry: &&Entry| {
            total += entry.size();
            total <= bytes || entry.id.index == from
        };
        self.entries[start..].iter().take(count).take_while(fits).cloned().collect()
    }

    pub(super) fn offer(&mut self, entries: &[Entry]) {
        if let Some((_, index)) = self.wanted
            && let Ok(start) = entries.binary_search_by_key(&index, |entry| entry.id.index)
        {
            *self = Self { entries: entries[start..].to_vec(), wanted: None };
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Cache {
    /// `None` if the driver cannot read the log.
    pub(super) limit: Option<usize>,
    pub(super) is_pinned: bool,
    pub(super) in_flight: Option<Fetch>,
    /// When the last fetch began.
    pub(super) started: Time,
    /// The entry that could not be read, and how many times in a row.
    pub(super) failures: Option<(LogIndex, u32)>,
    pub(super) retry_at: Time,
    /// Whether entries have arrived since the last step.
    pub(super) has_fetched: bool,
    /// Indexed by [`Consumer`].
    pub(super) consumers: [ReadAhead; 2],
}

impl Cache {
    /// Forgets all reads, because the log was replaced.
    pub(super) fn reset(&mut self) {
        *self = Self { limit: self.limit, is_pinned: self.is_pinned, ..Self::default() };
    }
}
