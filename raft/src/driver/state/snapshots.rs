//! The snapshots that are being taken, received, sent or restored, and the requests that wait for them.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use raft_types::{ClusterId, EntryId, LogIndex, Term, Time};
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;

use crate::core::{ExpectedPeer, Peer, Request, RequestId, SnapshotMeta};
use crate::driver::requests::repair::RepairReply;
use crate::error::SnapshotError;
use crate::state_machine::persistence::Persistence;
use crate::transport::{Responder, ResumeOffset};

pub(in crate::driver) type SnapshotReply = oneshot::Sender<Result<SnapshotMeta, SnapshotError>>;

/// The actor's snapshot state.
pub(in crate::driver) struct SnapshotDuty {
    /// Whether a snapshot is being written.
    pub(in crate::driver) taking: bool,
    /// The entry threshold triggers no snapshot before this time.
    pub(in crate::driver) after: Time,
    /// After a failure, no automatic snapshot starts before this time.
    pub(in crate::driver) retry: Time,
    /// Why the last snapshot failed.
    pub(in crate::driver) failure: Option<String>,
    /// Staggers the snapshots of a cluster's servers.
    jitter: Xoshiro256PlusPlus,
    /// The newest snapshot is corrupt or missing, so another is taken even without new entries.
    pub(in crate::driver) lost: bool,
    pub(in crate::driver) waiters: Vec<SnapshotWaiter>,
    /// A request for a checkpoint that replaces all snapshots.
    pub(in crate::driver) checkpoint: Option<RepairReply>,
    pub(in crate::driver) receiving: Option<Receiving>,
    /// A snapshot from a newer leader, waiting for the current transfer to end.
    pub(in crate::driver) next: Option<Arriving>,
    /// Cancels transfers to followers when this server loses leadership.
    pub(in crate::driver) sending: CancellationToken,
}

/// A pending snapshot request.
pub(in crate::driver) struct SnapshotWaiter {
    /// The snapshot must include this index, the last one passed to the state machine before the request.
    pub(in crate::driver) needs: LogIndex,
    pub(in crate::driver) reply: SnapshotReply,
}

/// A leader's snapshot that is being stored, or removed because it is outdated.
pub(in crate::driver) struct Receiving {
    pub(in crate::driver) term: Term,
    pub(in crate::driver) given_up: CancellationToken,
}

/// A leader's snapshot whose state is still to be read.
pub(in crate::driver) struct Arriving {
    pub(in crate::driver) from: Peer,
    pub(in crate::driver) request: Request,
    pub(in crate::driver) regard: Option<ExpectedPeer>,
    pub(in crate::driver) meta: SnapshotMeta,
    pub(in crate::driver) state: mpsc::Receiver<io::Result<Bytes>>,
    pub(in crate::driver) wanted: Option<ResumeOffset>,
    pub(in crate::driver) responder: Responder,
}

impl Arriving {
    /// A leader of another implementation omits the cluster id. The stored snapshot must distinguish that
    /// from a cluster without an id.
    pub(in crate::driver) fn mark_unlearned(&mut self) {
        let Request::InstallSnapshot { meta, .. } = &mut self.request else { return };
        if self.regard.is_none() && meta.configuration.raw_cluster_id() == 0 {
            let configuration = std::mem::take(&mut meta.configuration);
            meta.configuration = configuration.with_raw_cluster_id(ClusterId::UNKNOWN.0);
            self.meta.configuration = meta.configuration.clone();
        }
    }
}

impl SnapshotDuty {
    pub(in crate::driver) fn new(now: Time, interval: Duration, seed: u64) -> Self {
        let mut duty = Self {
            taking: false,
            after: Time::ZERO,
            retry: Time::ZERO,
            failure: None,
            jitter: Xoshiro256PlusPlus::seed_from_u64(seed),
            lost: false,
            waiters: Vec::new(),
            checkpoint: None,
            receiving: None,
            next: None,
            sending: CancellationToken::new(),
        };
        duty.pause(now, interval);
        duty
    }

    pub(in crate::driver) fn pause(&mut self, now: Time, interval: Duration) {
        self.after = now + interval.mul_f64(self.jitter.random_range(1.0..2.0));
    }

    pub(in crate::driver) const fn is_storing(&self) -> bool {
        self.taking || self.receiving.is_some()
    }

    pub(in crate::driver) const fn is_receiving(&self) -> bool {
        self.receiving.is_some()
    }

    pub(in crate::driver) fn is_snapshot_requested(&self) -> bool {
        !self.waiters.is_empty()
    }

    pub(in crate::driver) fn is_asked_for(&self) -> bool {
        self.is_snapshot_requested() || self.checkpoint.is_some()
    }

    /// Drops all requests and cancels all transfers.
    pub(in crate::driver) fn give_up(&mut self) {
        self.waiters.clear();
        self.checkpoint = None;
        self.next = None;
        if let Some(receiving) = &self.receiving {
            receiving.given_up.cancel();
        }
        self.stop_sending();
    }

    /// Cancels transfers to followers, after leadership was lost or a restore replaced the state.
    pub(in crate::driver) fn stop_sending(&mut self) {
        std::mem::take(&mut self.sending).cancel();
    }

    /// Fails the waiting requests, because the state machine is stalled.
    pub(in crate::driver) fn state_machine_hangs(&mut self) {
        if !self.taking {
            for waiter in self.waiters.drain(..) {
                let _ = waiter.reply.send(Err(SnapshotError::StateMachineBusy));
            }
        }
    }

    /// Fails the waiting requests, because another snapshot replaced the state.
    pub(in crate::driver) fn overtaken(&mut self) {
        for waiter in self.waiters.drain(..) {
            let _ = waiter.reply.send(Err(SnapshotError::NothingNew));
        }
    }
}

/// What the stores and the state machine support.
pub(in crate::driver) struct Schedule {
    pub(in crate::driver) is_log_lazy: bool,
    /// Cleared once the snapshot store turns out to keep none.
    pub(in crate::driver) has_checkpoints: bool,
}

impl Schedule {
    pub(in crate::driver) fn new(is_log_lazy: bool, persistence: Persistence) -> Self {
        Self { is_log_lazy, has_checkpoints: persistence == Persistence::Checkpointed }
    }
}

/// An external snapshot that is being stored.
pub(in crate::driver) struct Storing {
    /// The request that waits for the restore to finish.
    pub(in crate::driver) request: RequestId,
    pub(in crate::driver) last: EntryId,
    /// The first to set this flag wins: if the storing job, the snapshot becomes durable; if the actor, it
    /// never does.
    pub(in crate::driver) decided: Arc<AtomicBool>,
}

impl Storing {
    /// Cancels storing, so that the snapshot never becomes durable. Returns false if it is too late.
    pub(in crate::driver) fn give_up(&self) -> bool {
        !self.decided.swap(true, Ordering::AcqRel)
    }
}
