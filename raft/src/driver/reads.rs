//! Reads that are confirmed and wait for the state machine.

use std::collections::BTreeMap;

use raft_types::{Clock, LogIndex, Time};
use tokio::sync::oneshot;

use crate::error::ReadError;

/// Permission to read the state machine, see [`Raft::lease_read`](crate::Raft::lease_read).
#[derive(Clone, Debug)]
pub struct LeaseRead {
    /// The state machine has applied everything up to here.
    pub index: LogIndex,
    pub(super) lease: Option<Lease>,
}

/// The validity period of a lease, and the clock that measures it.
#[derive(Clone, Debug)]
pub(super) struct Lease {
    pub(super) since: Time,
    pub(super) until: Time,
    pub(super) clock: Clock,
}

impl LeaseRead {
    /// Whether the lease is still valid. Call it after reading the state, because the process may have been
    /// paused or the machine suspended meanwhile. It only covers reads that began before the call of
    /// [`Raft::lease_read`](crate::Raft::lease_read): leadership may have been transferred since, so a later
    /// read needs its own call.
    ///
    /// Returns false if the clock went back to before the read was granted.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        self.lease.as_ref().is_none_or(|lease| (lease.since..lease.until).contains(&lease.clock.now()))
    }

    /// Whether the read relies on a lease. Otherwise a quorum confirmed it, and it stays valid.
    #[must_use]
    pub const fn is_by_lease(&self) -> bool {
        self.lease.is_some()
    }
}

/// A pending read.
pub(super) enum Reader {
    Index(oneshot::Sender<Result<LogIndex, ReadError>>),
    Lease(LeaseRead, oneshot::Sender<Result<LeaseRead, ReadError>>),
}

impl Reader {
    fn is_abandoned(&self) -> bool {
        match self {
            Self::Index(reply) => reply.is_closed(),
            Self::Lease(_, reply) => reply.is_closed(),
        }
    }
}

/// Reads whose callers have given up are dropped after at least this many further reads. Each takes about 200 bytes.
const SWEEP_AFTER_MIN: usize = 1024;

#[derive(Default)]
pub(super) struct Reads {
    /// By the index that must be applied first.
    waiting: BTreeMap<LogIndex, Vec<Reader>>,
    /// How many more reads may arrive before the next sweep. That is as many as the last one kept, so it costs little per read.
    until_sweep: usize,
}

impl Reads {
    pub(super) fn wait(&mut self, index: LogIndex, reader: Reader) {
        if self.until_sweep == 0 {
            self.waiting.retain(|_, readers| {
                readers.retain(|reader| !reader.is_abandoned());
                !readers.is_empty()
            });
            self.until_sweep = SWEEP_AFTER_MIN.max(self.waiting.values().map(Vec::len).sum());
        }
        self.until_sweep -= 1;
        self.waiting.entry(index).or_default().push(reader);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Completes the reads whose index is applied.
    pub(super) fn serve(&mut self, applied: LogIndex) {
        while let Some(first) = self.waiting.first_entry()
            && *first.key() <= applied
        {
            let (index, readers) = first.remove_entry();
            for reader in readers {
                match reader {
                    Reader::Index(reply) => drop(reply.send(Ok(index))),
                    Reader::Lease(read, reply) => drop(reply.send(Ok(read))),
                }
            }
        }
    }

    /// Fails the reads up to `through`, because a snapshot replaces the state for which they were confirmed.
    /// If a user restored that snapshot, a quorum may not have it yet.
    pub(super) fn fail_through(&mut self, through: LogIndex) {
        let later = self.waiting.split_off(&through.next());
        for reader in std::mem::replace(&mut self.waiting, later).into_values().flatten() {
            match reader {
                Reader::Index(reply) => drop(reply.send(Err(ReadError::Unconfirmed))),
                Reader::Lease(_, reply) => drop(reply.send(Err(ReadError::Unconfirmed))),
            }
        }
    }

    /// Fails all reads as stopped.
    pub(super) fn abandon(&mut self) {
        self.waiting.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn abandoned_reads_are_dropped_and_the_others_served() {
        let mut reads = Reads::default();
        let (reply, mut waiting) = oneshot::channel();
        reads.wait(LogIndex(1), Reader::Index(reply));
        for index in 0..20_000 {
            reads.wait(LogIndex(index), Reader::Index(oneshot::channel().0));
        }
        assert!(reads.waiting.values().flatten().count() <= SWEEP_AFTER_MIN + 1);
        reads.serve(LogIndex(1));
        assert_eq!(waiting.try_recv(), Ok(Ok(LogIndex(1))));
    }
}
