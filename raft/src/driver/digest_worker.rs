//! Computes the state machine's digest at barrier entries that request one.

use std::sync::{Arc, Mutex, PoisonError};

use raft_types::LogIndex;
use tokio::sync::watch;

use super::executor::{Jobs, catch_panic};
use crate::core::{Entry, EntryKind};
use crate::error::DigestError;
use crate::state_machine::{Digester, StateMachine};

/// The `extensions` that mark a barrier entry as a digest request.
pub(super) const DIGEST_REQUEST: &[u8] = b"RDg1";

pub(super) type LatestDigest = (LogIndex, Result<u64, DigestError>);

pub(super) fn is_digest_request(entry: &Entry) -> bool {
    entry.kind == EntryKind::Barrier && entry.extensions == DIGEST_REQUEST
}

/// Computes digests in the background, one at a time. Only the newest request is queued.
#[derive(Clone)]
pub(super) struct Digests {
    latest: watch::Sender<LatestDigest>,
    queue: Arc<Mutex<Queue>>,
}

#[derive(Default)]
struct Queue {
    is_running: bool,
    next: Option<(LogIndex, Digester)>,
}

impl Digests {
    pub(super) fn new() -> Self {
        Self {
            latest: watch::Sender::new((LogIndex::ZERO, Err(DigestError::Skipped))),
            queue: Arc::default(),
        }
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<LatestDigest> {
        self.latest.subscribe()
    }

    /// Forgets the digest, because a snapshot at this index has replaced the state.
    pub(super) fn reset(&self, index: LogIndex) {
        self.latest.send_modify(|latest| *latest = (index, Err(DigestError::Skipped)));
    }

    fn record(&self, index: LogIndex, digest: Result<u64, DigestError>) {
        self.latest.send_if_modified(|latest| {
            let is_newer = index > latest.0;
            if is_newer {
                *latest = (index, digest);
            }
            is_newer
        });
    }

    fn queue(&self) -> std::sync::MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Captures the state, which is at `index`. A failure does not stop the server.
    pub(super) fn begin(&self, index: LogIndex, machine: &dyn StateMachine, jobs: &Jobs) {
        let failed = |error: &dyn std::fmt::Display| DigestError::Failed(error.to_string());
        let digester = match catch_panic("hash", "the state", || machine.digest()) {
            Ok(Some(digester)) => digester,
            Ok(None) => return self.record(index, Err(DigestError::Unsupported)),
            Err(error) => return self.record(index, Err(failed(&error))),
        };
        let was_running = {
            let mut queue = self.queue();
            queue.next = Some((index, digester));
            std::mem::replace(&mut queue.is_running, true)
        };
        let digests = self.clone();
        let work = async move {
            while let Some((index, digester)) = digests.take_next() {
                let digest = catch_panic("hash", "the state", digester).map_err(|error| failed(&error));
                digests.record(index, digest.and_then(|digest| digest.map_err(|error| failed(&error))));
            }
        };
        if !was_running && let Err(error) = jobs.start("raft-digest", work) {
            *self.queue() = Queue::default();
            self.record(index, Err(failed(&error)));
        }
    }

    fn take_next(&self) -> Option<(LogIndex, Digester)> {
        let mut queue = self.queue();
        queue.is_running = queue.next.is_some();
        queue.next.take()
    }
}
