//! Reply channels for a single command or a whole batch.

use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use raft_types::EntryId;
use tokio::sync::oneshot;

use crate::error::ProposeError;

/// A command that was committed and applied.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Applied {
    /// Its entry.
    pub id: EntryId,
    /// The state machine's response.
    pub response: Bytes,
    /// Whether this server's state has the command. It is false only after a [forwarded write](crate::Raft::propose_to_leader)
    /// on a server that is far behind; [`Raft::linearizable_read`](crate::Raft::linearizable_read) then waits for it.
    pub applied_locally: bool,
}

impl Applied {
    pub(in crate::driver) const fn local(id: EntryId, response: Bytes) -> Self {
        Self { id, response, applied_locally: true }
    }

    /// A response that has crossed the network, or is about to.
    pub(in crate::driver) const fn remote(id: EntryId, response: Bytes) -> Self {
        Self { id, response, applied_locally: false }
    }
}

pub(in crate::driver) type ProposalResult = Result<Applied, ProposeError>;

/// The reply channel for consecutive commands. If it is dropped, their outcome is unknown.
pub(in crate::driver) enum ApplyReply {
    One(oneshot::Sender<ProposalResult>),
    /// The commands at these positions of a batch.
    Batch(Arc<Batch>, Range<usize>),
}

impl ApplyReply {
    /// The number of commands that it covers.
    pub(in crate::driver) fn len(&self) -> usize {
        match self {
            Self::One(_) => 1,
            Self::Batch(_, positions) => positions.len(),
        }
    }

    /// Splits off the reply for the first `count` commands, unless that is all of them.
    pub(in crate::driver) fn split_first(&mut self, count: usize) -> Option<Self> {
        let Self::Batch(batch, positions) = self else { return None };
        (count < positions.len()).then(|| {
            positions.start += count;
            Self::Batch(Arc::clone(batch), positions.start - count..positions.start)
        })
    }

    /// Consumes one result per command.
    pub(in crate::driver) fn complete(self, results: impl Iterator<Item = Applied>) {
        self.send(results.map(Ok));
    }

    pub(in crate::driver) fn fail(self, error: ProposeError) {
        self.send(std::iter::repeat(Err(error)));
    }

    fn send(self, mut results: impl Iterator<Item = ProposalResult>) {
        match self {
            // Its client may be gone.
            Self::One(reply) => drop(reply.send(results.next().expect("one result for each command"))),
            Self::Batch(batch, positions) => {
                batch.results()[positions].iter_mut().zip(results).for_each(|(slot, result)| *slot = result);
            }
        }
    }
}

/// The results of a batch. They are sent together when the last reference is dropped, which wakes the client
/// once.
pub(in crate::driver) struct Batch {
    results: Mutex<Vec<ProposalResult>>,
    done: Option<oneshot::Sender<Vec<ProposalResult>>>,
}

impl Batch {
    /// Creates a batch of `count` commands and the receiver of its results.
    pub(in crate::driver) fn new(count: usize) -> (Self, oneshot::Receiver<Vec<ProposalResult>>) {
        let (done, receiver) = oneshot::channel();
        let unknown = (0..count).map(|_| Err(ProposeError::ABANDONED)).collect();
        (Self { results: Mutex::new(unknown), done: Some(done) }, receiver)
    }

    fn results(&self) -> MutexGuard<'_, Vec<ProposalResult>> {
        self.results.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Batch {
    fn drop(&mut self) {
        let results = std::mem::take(self.results.get_mut().unwrap_or_else(PoisonError::into_inner));
        if let Some(done) = self.done.take() {
            let _ = done.send(results);
        }
    }
}
