//! The replies for entries that are in the log but not yet passed to the state machine.

use std::collections::VecDeque;
use std::time::Instant;

use raft_types::{EntryId, LogIndex};

use super::replies::ApplyReply;
use crate::core::Entry;
use crate::error::ProposeError;

/// One client's consecutive entries.
struct PendingEntries {
    first: EntryId,
    since: Instant,
    reply: ApplyReply,
}

/// The pending replies, in log order.
#[derive(Default)]
pub(in crate::driver) struct Pending(VecDeque<PendingEntries>);

impl Pending {
    pub(in crate::driver) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(in crate::driver) fn push(&mut self, first: EntryId, since: Instant, reply: ApplyReply) {
        // A restore may have truncated entries that still have replies.
        self.abandon_from(first.index);
        self.0.push_back(PendingEntries { first, since, reply });
    }

    /// Returns when the first client began to wait, if its entry is at or before `through`.
    pub(in crate::driver) fn oldest(&self, through: LogIndex) -> Option<Instant> {
        self.0.front().filter(|pending| pending.first.index <= through).map(|pending| pending.since)
    }

    /// Removes the part of the first reply that covers entries up to `through`.
    fn pop_through(&mut self, through: LogIndex) -> Option<(EntryId, ApplyReply)> {
        let pending = self.0.front_mut().filter(|pending| pending.first.index <= through)?;
        let first = pending.first;
        let Some(part) = pending.reply.split_first(distance(first.index, through.next())) else {
            return self.0.pop_front().map(|pending| (first, pending.reply));
        };
        pending.first.index = through.next();
        Some((first, part))
    }

    /// Fails the entries up to `through`.
    pub(in crate::driver) fn fail_through(&mut self, through: LogIndex, error: &ProposeError) {
        while let Some((_, reply)) = self.pop_through(through) {
            reply.fail(error.clone());
        }
    }

    /// Fails the entries starting at `from` with an unknown outcome.
    pub(in crate::driver) fn abandon_from(&mut self, from: LogIndex) {
        while self.0.back().is_some_and(|pending| pending.first.index >= from) {
            self.0.pop_back();
        }
        if let Some(last) = self.0.back_mut()
            && let Some(kept) = last.reply.split_first(distance(last.first.index, from))
        {
            last.reply = kept;
        }
    }

    /// Removes the replies for these committed entries, each with the position of its first entry. If another
    /// leader's entry replaced one, its outcome is unknown.
    pub(in crate::driver) fn take_for(&mut self, entries: &[Entry]) -> VecDeque<(usize, ApplyReply)> {
        let mut replies = VecDeque::with_capacity(self.0.len().min(entries.len()));
        let (Some(from), Some(through)) = (entries.first(), entries.last()) else { return replies };
        self.fail_through(from.id.index.previous(), &ProposeError::unknown("leadership was lost"));
        while let Some((first, mut reply)) = self.pop_through(through.id.index) {
            let position = distance(from.id.index, first.index);
            let committed = entries[position..].iter().take(reply.len());
            let matching = committed.take_while(|entry| entry.id.term == first.term).count();
            if matching > 0 {
                replies.push_back((position, reply.split_first(matching).unwrap_or(reply)));
            }
        }
        replies
    }
}

fn distance(from: LogIndex, to: LogIndex) -> usize {
    usize::try_from(to.ahead_of(from)).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;

    use super::super::replies::{Applied, Batch};
    use super::*;
    use crate::core::EntryKind;

    fn apply(pending: &mut Pending, ids: &[(u64, u64)]) {
        let entry = |&(term, index)| Entry::new(EntryId::new(term, index), EntryKind::Command, Bytes::new());
        let entries: Vec<Entry> = ids.iter().map(entry).collect();
        for (position, reply) in pending.take_for(&entries) {
            reply.complete(entries[position..].iter().map(|entry| Applied::local(entry.id, Bytes::new())));
        }
    }

    #[test]
    fn batch_commands_have_individual_outcomes() {
        let (batch, mut done) = Batch::new(7);
        let mut pending = Pending::default();
        pending.push(EntryId::new(2, 11), Instant::now(), ApplyReply::Batch(Arc::new(batch), 0..7));
        pending.fail_through(LogIndex(11), &ProposeError::AbortedByRestore);
        apply(&mut pending, &[(2, 12), (2, 13)]);
        pending.abandon_from(LogIndex(17));
        assert!(done.try_recv().is_err(), "three commands are still pending");
        apply(&mut pending, &[(2, 14), (3, 15), (3, 16)]);
        let results = done.try_recv().expect("all commands are resolved");
        let outcomes: Vec<_> =
            results.into_iter().map(|result| result.map(|applied| applied.id.index.0)).collect();
        assert_eq!(outcomes[..4], [Err(ProposeError::AbortedByRestore), Ok(12), Ok(13), Ok(14)]);
        std::assert_matches!(outcomes[4..], [Err(ProposeError::OutcomeUnknown { .. }), Err(_), Err(_)]);
    }

    #[test]
    fn command_gets_no_result_from_the_entry_that_replaced_it() {
        let (reply, mut done) = tokio::sync::oneshot::channel();
        let (mut pending, since) = (Pending::default(), Instant::now());
        pending.push(EntryId::new(2, 11), since, ApplyReply::One(reply));
        apply(&mut pending, &[]);
        assert_eq!([10, 11].map(|through| pending.oldest(LogIndex(through))), [None, Some(since)]);
        apply(&mut pending, &[(3, 11)]);
        assert!(pending.is_empty() && done.try_recv().is_err());
    }
}
