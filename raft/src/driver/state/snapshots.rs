//! The snapshots that are being taken, received, sent or restored, and the requests that wait for them.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use raft_types::{ClusterId, LogIndex, Term, Time};
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;

use crate::core::{ExpectedPeer, Peer, Request, SnapshotMeta};
use crate::driver::requests::repair::RepairReply;
use crate::error::SnapshotError;
use crate::transport::{Responder, ResumeOffset};

pub(in crate::driver) type SnapshotReply = oneshot::Sender<Result<SnapshotMeta, SnapshotError>>;

pub(in crate::driver) struct SnapshotTasks {
    /// Whether a snapshot is being written.
    pub(in crate::driver) is_taking: bool,
    /// Until this time, no snapshot is taken merely because enough entries have accumulated.
    pub(in crate::driver) not_before: Time,
    /// After a failure, no automatic snapshot starts before this time.
    pub(in crate::driver) retry_at: Time,
    /// Why the last snapshot failed.
    pub(in crate::driver) failure: Option<String>,
    /// Staggers the snapshots of a cluster's servers.
    jitter: Xoshiro256PlusPlus,
    /// The newest snapshot is corrupt or missing, so another is taken even without new entries.
    pub(in crate::driver) is_latest_unusable: bool,
    pub(in crate::driver) waiters: Vec<SnapshotWaiter>,
    /// A pending request to replace all snapshots with a checkpoint.
    pub(in crate::driver) checkpoint_reply: Option<RepairReply>,
    pub(in crate::driver) receiving: Option<InboundTransfer>,
    /// A snapshot from a newer leader, waiting for the current transfer to end.
    pub(in crate::driver) queued: Option<IncomingSnapshot>,
    /// Cancels transfers to followers when this server loses leadership.
    pub(in crate::driver) send_cancel_token: CancellationToken,
}

pub(in crate::driver) struct SnapshotWaiter {
    /// The snapshot must include this index, the last one passed to the state machine before the request.
    pub(in crate::driver) min_index: LogIndex,
    pub(in crate::driver) reply: SnapshotReply,
}

/// A leader's snapshot that is being stored, or removed because it is outdated.
pub(in crate::driver) struct InboundTransfer {
    pub(in crate::driver) term: Term,
    pub(in crate::driver) cancel_token: CancellationToken,
}

/// A leader's snapshot whose state is still to be read.
pub(in crate::driver) struct IncomingSnapshot {
    pub(in crate::driver) from: Peer,
    pub(in crate::driver) request: Request,
    pub(in crate::driver) expected_peer: Option<ExpectedPeer>,
    pub(in crate::driver) meta: SnapshotMeta,
    pub(in crate::driver) state: mpsc::Receiver<io::Result<Bytes>>,
    pub(in crate::driver) resume: Option<ResumeOffset>,
    pub(in crate::driver) responder: Responder,
}

impl IncomingSnapshot {
    /// A leader of another implementation omits the cluster id. The stored snapshot must distinguish that
    /// from a cluster without an id.
    pub(in crate::driver) fn mark_cluster_id_unknown(&mut self) {
        let Request::InstallSnapshot { meta, .. } = &mut self.request else { return };
        if self.expected_peer.is_none() && meta.configuration.raw_cluster_id() == 0 {
            let configuration = std::mem::take(&mut meta.configuration);
            meta.configuration = configuration.with_raw_cluster_id(ClusterId::UNKNOWN.0);
            self.meta.configuration = meta.configuration.clone();
        }
    }
}

impl SnapshotTasks {
    pub(in crate::driver) fn new(now: Time, interval: Duration, seed: u64) -> Self {
        let mut tasks = Self {
            is_taking: false,
            not_before: Time::ZERO,
            retry_at: Time::ZERO,
            failure: None,
            jitter: Xoshiro256PlusPlus::seed_from_u64(seed),
            is_latest_unusable: false,
            waiters: Vec::new(),
            checkpoint_reply: None,
            receiving: None,
            queued: None,
            send_cancel_token: CancellationToken::new(),
        };
        tasks.delay_next(now, interval);
        tasks
    }

    pub(in crate::driver) fn delay_next(&mut self, now: Time, interval: Duration) {
        self.not_before = now + interval.mul_f64(self.jitter.random_range(1.0..2.0));
    }

    pub(in crate::driver) const fn is_storing(&self) -> bool {
        self.is_taking || self.receiving.is_some()
    }

    pub(in crate::driver) const fn is_receiving(&self) -> bool {
        self.receiving.is_some()
    }

    pub(in crate::driver) fn is_snapshot_requested(&self) -> bool {
        !self.waiters.is_empty()
    }

    pub(in crate::driver) fn has_requests(&self) -> bool {
        self.is_snapshot_requested() || self.checkpoint_reply.is_some()
    }

    /// Drops all requests and cancels all transfers.
    pub(in crate::driver) fn cancel_all(&mut self) {
        self.waiters.clear();
        self.checkpoint_reply = None;
        self.queued = None;
        if let Some(receiving) = &self.receiving {
            receiving.cancel_token.cancel();
        }
        self.stop_sending();
    }

    /// Cancels transfers to followers, after leadership was lost or a restore replaced the state.
    pub(in crate::driver) fn stop_sending(&mut self) {
        std::mem::take(&mut self.send_cancel_token).cancel();
    }

    /// Fails the waiting requests, because the state machine is stalled.
    pub(in crate::driver) fn fail_stalled_requests(&mut self) {
        if !self.is_taking {
            for waiter in self.waiters.drain(..) {
                let _ = waiter.reply.send(Err(SnapshotError::StateMachineBusy));
            }
        }
    }

    /// Fails the waiting requests, because another snapshot replaced the state.
    pub(in crate::driver) fn fail_superseded_requests(&mut self) {
        for waiter in self.waiters.drain(..) {
            let _ = waiter.reply.send(Err(SnapshotError::NothingNew));
        }
    }
}
