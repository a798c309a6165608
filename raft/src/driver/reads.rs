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

/// Pending reads, keyed by the index that must be applied first.
#[derive(Default)]
pub(super) struct Reads(BTreeMap<LogIndex, Vec<Reader>>);

impl Reads {
    pub(super) fn wait(&mut self, index: LogIndex, reader: Reader) {
        self.0.entry(index).or_default().push(reader);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Completes the reads whose index is applied.
    pub(super) fn serve(&mut self, applied: LogIndex) {
        while let Some(first) = self.0.first_entry()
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
        let later = self.0.split_off(&through.next());
        for reader in std::mem::replace(&mut self.0, later).into_values().flatten() {
            match reader {
                Reader::Index(reply) => drop(reply.send(Err(ReadError::Unconfirmed))),
                Reader::Lease(_, reply) => drop(reply.send(Err(ReadError::Unconfirmed))),
            }
        }
    }

    /// Fails all reads as stopped.
    pub(super) fn abandon(&mut self) {
        self.0.clear();
    }
}
