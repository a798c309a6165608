//! Tracks in-flight storage writes, and holds back effects until the writes they depend on are durable.

use std::collections::{BTreeMap, VecDeque};

use raft_types::{LogIndex, Time};

use super::io::{Effect, Write, WriteId};
use super::latency::Latency;

#[derive(Debug)]
struct InFlight {
    id: WriteId,
    since: Time,
    /// The last index on disk once this write is done.
    last: LogIndex,
}

/// The core's write pipeline. All changes of one step go into the pending write, which [`Writes::flush`] closes.
#[derive(Debug)]
pub(super) struct Writes {
    /// The id of the pending write.
    next: WriteId,
    pending: Option<Write>,
    in_flight: VecDeque<InFlight>,
    /// The newest durable write.
    done: WriteId,
    /// The last log index known to be durable.
    durable: LogIndex,
    /// The newest write that changes the term or vote.
    hard_state: WriteId,
    /// The newest write that changes the log.
    entries: WriteId,
    /// The effects that wait for each write.
    held: BTreeMap<WriteId, Vec<Effect>>,
    /// The commit index that the newest write carries.
    commit: LogIndex,
    /// An estimate of how long a write takes.
    pub(super) latency: Latency,
}

impl Writes {
    pub(super) fn new(durable: LogIndex) -> Self {
        Self {
            next: WriteId(1),
            pending: None,
            in_flight: VecDeque::new(),
            done: WriteId(0),
            durable,
            hard_state: WriteId(0),
            entries: WriteId(0),
            held: BTreeMap::new(),
            commit: LogIndex::ZERO,
            latency: Latency::default(),
        }
    }

    pub(super) fn pending(&mut self) -> &mut Write {
        let id = self.next;
        self.pending.get_or_insert_with(|| Write { id, ..Write::default() })
    }

    /// Records that the pending write changes the term or vote.
    pub(super) const fn mark_hard_state(&mut self) {
        self.hard_state = self.next;
    }

    /// Records that the pending write changes the log at `from`. Entries from there on are no longer durable,
    /// even when earlier writes complete.
    pub(super) fn mark_entries(&mut self, from: LogIndex) {
        self.entries = self.next;
        self.durable = self.durable.min(from.previous());
        // `last` never decreases from one write to the next, so only the newest writes can reach `from`.
        for write in self.in_flight.iter_mut().rev().take_while(|write| write.last >= from) {
            write.last = from.previous();
        }
    }

    /// The log was replaced by a snapshot, which is durable itself.
    pub(super) fn mark_reset(&mut self, to: LogIndex) {
        self.entries = self.next;
        self.durable = to;
        self.commit = LogIndex::ZERO;
        for write in &mut self.in_flight {
            write.last = to;
        }
    }

    #[cfg(feature = "tokio")]
    pub(super) const fn commit(&self) -> LogIndex {
        self.commit
    }

    /// Closes the pending write. `last` is the log's last index now, `commit` its commit index.
    pub(super) fn flush(&mut self, now: Time, last: LogIndex, commit: LogIndex) -> Option<Write> {
        let mut write = self.pending.take()?;
        write.commit = (commit > self.commit).then_some(commit);
        self.commit = self.commit.max(commit);
        self.in_flight.push_back(InFlight { id: write.id, since: now, last });
        self.next = WriteId(self.next.0 + 1);
        Some(write)
    }

    /// Marks writes up to `through` as durable. Returns the effects that waited for them, in order.
    pub(super) fn persisted(&mut self, through: WriteId, now: Time) -> Vec<Effect> {
        while let Some(write) = self.in_flight.front()
            && write.id <= through
        {
            self.durable = write.last.max(self.durable);
            self.done = write.id;
            self.latency.record(write.since, now);
            self.in_flight.pop_front();
        }
        let later = self.held.split_off(&WriteId(self.done.0 + 1));
        std::mem::replace(&mut self.held, later).into_values().flatten().collect()
    }

    pub(super) const fn durable(&self) -> LogIndex {
        self.durable
    }

    pub(super) fn hard_state_durable(&self) -> bool {
        self.hard_state <= self.done
    }

    /// When the oldest unfinished write was issued.
    pub(super) fn oldest(&self) -> Option<Time> {
        self.in_flight.front().map(|write| write.since)
    }

    /// Releases `effect` once term and vote are durable; returns it if they are.
    pub(super) fn after_hard_state(&mut self, effect: Effect) -> Option<Effect> {
        self.after(self.hard_state, effect)
    }

    /// Releases `effect` once term, vote and the log through `index` are durable; returns it if they are.
    pub(super) fn after_entries(&mut self, index: LogIndex, effect: Effect) -> Option<Effect> {
        let entries = if index > self.durable { self.entries } else { WriteId(0) };
        self.after(entries.max(self.hard_state), effect)
    }

    fn after(&mut self, write: WriteId, effect: Effect) -> Option<Effect> {
        if write <= self.done {
            return Some(effect);
        }
        self.held.entry(write).or_default().push(effect);
        None
    }

    /// Removes and returns all held effects, in order.
    pub(super) fn take_held(&mut self) -> Vec<Effect> {
        std::mem::take(&mut self.held).into_values().flatten().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::ReplyToken;

    fn effect_for(n: u64) -> Effect {
        Effect::Ignore { reply: ReplyToken(n) }
    }

    #[test]
    fn completion_after_truncation_skips_truncated_entries() {
        let mut writes = Writes::new(LogIndex(9));
        writes.pending();
        writes.mark_entries(LogIndex(10));
        writes.flush(Time::ZERO, LogIndex(15), LogIndex::ZERO);
        writes.pending();
        writes.mark_entries(LogIndex(11));
        writes.flush(Time::ZERO, LogIndex(11), LogIndex::ZERO);
        writes.persisted(WriteId(1), Time::ZERO);
        assert_eq!(writes.durable(), LogIndex(10));
        writes.persisted(WriteId(2), Time::ZERO);
        assert_eq!(writes.durable(), LogIndex(11));
    }

    #[test]
    fn effects_wait_for_their_write() {
        let mut writes = Writes::new(LogIndex(0));
        writes.pending();
        writes.mark_hard_state();
        assert!(writes.after_hard_state(effect_for(1)).is_none());
        writes.flush(Time::ZERO, LogIndex(0), LogIndex::ZERO);
        writes.pending();
        writes.mark_entries(LogIndex(1));
        assert!(writes.after_entries(LogIndex(1), effect_for(2)).is_none());
        writes.flush(Time::ZERO, LogIndex(1), LogIndex::ZERO);
        assert_eq!(writes.persisted(WriteId(1), Time::ZERO).len(), 1);
        assert!(writes.after_hard_state(effect_for(3)).is_some());
        assert_eq!(writes.persisted(WriteId(2), Time::ZERO).len(), 1);
        assert!(writes.after_entries(LogIndex(1), effect_for(4)).is_some());
    }
}
