//! The published state of a server: metrics and leadership.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use raft_types::{ClusterId, Configuration, EntryId, Incarnation, LogIndex, ServerId, Term, Time};
use tokio::sync::watch;

use super::observe::observers::Observers;
use crate::core::{Peer, RaftCore, Role};
use crate::fence::Fence;

/// The state of a server at one point in time.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Metrics {
    /// Its role; follower without a leader once it has stopped.
    pub role: Role,
    /// The highest term it has seen.
    pub term: Term,
    /// The leader of that term, if known.
    pub leader: Option<Peer>,
    /// Whether it is the leader and has committed an entry of its own term, which membership changes require.
    pub ready: bool,
    /// The last entry of its log.
    pub last: EntryId,
    /// The last entry that is durable on its own disk.
    pub durable_index: LogIndex,
    /// The shortest recent time for a write to become durable; `None` before the first.
    pub sync_time: Option<Duration>,
    /// Bytes of the entries that it keeps in memory. The log on disk may be longer.
    pub log_bytes: usize,
    /// Bytes of the applied entries that are in no snapshot or checkpoint yet.
    pub bytes_since_snapshot: usize,
    /// The last entry known to be committed.
    pub commit_index: LogIndex,
    /// The last entry that its state machine has applied.
    pub applied_index: LogIndex,
    /// The last entry of the batch that its state machine is applying; `None` while that is idle, or busy with a snapshot.
    pub applying_through: Option<LogIndex>,
    /// The last entry in its newest snapshot; zero without one.
    pub snapshot_index: LogIndex,
    /// The term of that entry.
    pub snapshot_term: Term,
    /// The last entry of its checkpoint, if that has let it compact beyond its snapshot; otherwise zero.
    pub checkpoint_index: LogIndex,
    /// The current configuration.
    pub configuration: Configuration,
    /// The log index of that configuration.
    pub configuration_index: LogIndex,
    /// Whether it is committed.
    pub configuration_committed: bool,
    /// The last contact with the current term's leader, on the clock of [`Raft::now`](crate::Raft::now);
    /// `None` on the leader and before the first contact.
    pub last_leader_contact: Option<Time>,
    /// The state machine holds everything that the leader had committed at this time, on the same clock;
    /// `None` until that is known for any time. Never later than the last contact, and earlier while this
    /// server catches up.
    pub fresh_as_of: Option<Time>,
    /// Whether its state machine holds a state of the cluster, however old: it has applied what it knew to be committed
    /// at its start or, if it is new or was wiped, has once caught up. Until then a stale read would miss data.
    pub has_cluster_state: bool,
    /// The other members, as the leader sees them; empty elsewhere.
    pub peers: BTreeMap<ServerId, PeerMetrics>,
    /// The incarnation under which it votes and acknowledges entries.
    pub incarnation: Incarnation,
    /// Whether its storage failed. If so, it does not participate until it is restarted.
    pub storage_failed: bool,
    /// Why its last attempt to take a snapshot failed; `None` if it succeeded. The log grows until one does.
    pub snapshot_failure: Option<String>,
    /// Whether it is quarantined.
    pub quarantined: bool,
    /// The cluster that continues in place of its own, if it is fenced.
    pub superseded_by: Option<ClusterId>,
    /// The fence that keeps it from taking part.
    pub fence: Option<Fence>,
    /// The index of a committed entry that differs from the leader's, because a majority has lost data. If set, it keeps
    /// its data and follows no further.
    pub conflict: Option<LogIndex>,
    /// The servers that may belong to [another side](crate::fence): leaders that it ignores, and members that refuse it.
    pub rivals: Vec<Peer>,
    /// The other sides between which and its own only an operator decides, because a [fence](crate::fence) would have stopped
    /// a side in use.
    pub undecided: Vec<ClusterId>,
    /// Whether it refuses clients until an operator [chooses](crate::fence#waiting-for-a-choice) between its side and another.
    pub awaits_choice: bool,
    /// Whether it has recently come across another side with the same cluster id. Any member may belong to that.
    pub contested: bool,
    /// Whether a read of its log has taken longer than `disk_stall_limit`. It does not lead until that returns.
    pub log_read_stalled: bool,
    /// The index at which a snapshot from elsewhere last replaced its state; zero if none has since its start.
    pub restored_index: LogIndex,
    /// How far its log reached when it started. Only a restart raises it.
    pub start_index: LogIndex,
    /// The first server with more than a first entry that called this one while its log was empty, since its start. That shows
    /// that a cluster knows this id, so do not bootstrap another.
    pub called_by: Option<Peer>,
    /// On a leader, when it last knew the leader before it; `None` if it has known none since its start.
    pub previous_leader_at: Option<Time>,
}

impl Metrics {
    /// Returns these metrics for a stopped server, which has no leader and no followers.
    pub(super) fn stopped(&self) -> Self {
        Self { role: Role::Follower, leader: None, ready: false, peers: BTreeMap::new(), ..self.clone() }
    }

    /// Returns the part that [`Raft::status_changes`](crate::Raft::status_changes) reports.
    pub(super) fn status(&self) -> impl PartialEq {
        let leadership = (self.role, self.term, &self.leader, self.ready);
        let members = (
            &self.configuration,
            self.configuration.cluster(),
            self.configuration_index,
            self.configuration_committed,
        );
        let faults = (
            self.storage_failed,
            self.quarantined,
            &self.fence,
            self.conflict,
            &self.rivals,
            &self.undecided,
            self.awaits_choice,
        );
        (leadership, members, faults, self.restored_index, self.has_cluster_state)
    }

    /// Whether the log ends with an entry of the current term.
    #[must_use]
    pub fn has_current_term_entry(&self) -> bool {
        self.last.term == self.term
    }
}

/// A follower as the leader sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PeerMetrics {
    /// The last entry known to be durable there and equal to the leader's.
    pub match_id: EntryId,
    /// The send time of the latest request that it responded to, on the clock of
    /// [`Raft::now`](crate::Raft::now); `None` if it has not responded to this leader.
    pub last_contact: Option<Time>,
    /// Whether a snapshot is being sent to it.
    pub snapshotting: bool,
    /// The incarnation in its responses; `None` if it has not responded to this leader.
    pub incarnation: Option<Incarnation>,
    /// Whether it counts toward the quorum if it is a voter, which requires that its incarnation matches the
    /// configuration. If not, it has lost its data or was given another server's, and the leader must demote it and
    /// promote it again.
    pub counted: bool,
    /// Why the latest request to it failed, in human-readable form: for example, connection refused or
    /// another server at its address. `None` while it responds, and before the first request.
    pub last_failure: Option<String>,
    /// The shortest recent response time of a heartbeat; `None` before the first.
    pub round_trip: Option<Duration>,
    /// How much longer than `round_trip` it recently needed to acknowledge new entries; `None` until both are measured.
    pub sync_time: Option<Duration>,
    /// Its [`Metrics::start_index`]; `None` if it has not responded to this leader, or its version reports none.
    pub start_index: Option<LogIndex>,
    /// Whether it has reported that its state machine has no [snapshot header](crate::StateMachine::snapshot_header), and
    /// so lacks any wrapper that adds one. Releases before 0.1.4 do not report that.
    pub lacks_snapshot_header: bool,
}

/// The leadership state from this server's point of view.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Leadership {
    /// This server leads.
    Leader {
        /// In this term.
        term: Term,
    },
    /// Another server is the leader, or no leader is known.
    Follower {
        /// The leader, if one is known.
        leader: Option<Peer>,
    },
}

/// A stream of [`Leadership`]. A slow reader may miss intermediate states, but never the latest.
#[derive(Clone)]
pub struct LeadershipWatch {
    /// The server's event loop writes to this channel, so borrow it only to copy the value.
    receiver: watch::Receiver<Option<Leadership>>,
    /// Whether `next` has not been called yet.
    first: bool,
}

/// Publishes the leadership state, and ends the stream when dropped.
pub(super) struct LeadershipPublisher(watch::Sender<Option<Leadership>>);

impl LeadershipPublisher {
    pub(super) fn new() -> (Self, watch::Receiver<Option<Leadership>>) {
        let (sender, receiver) = watch::channel(Some(Leadership::Follower { leader: None }));
        (Self(sender), receiver)
    }

    pub(super) fn notify(&self, leadership: Leadership) {
        self.0.send_if_modified(|current| {
            let changed = current.as_ref() != Some(&leadership);
            *current = Some(leadership);
            changed
        });
    }
}

impl Drop for LeadershipPublisher {
    fn drop(&mut self) {
        self.0.send_replace(None);
    }
}

impl LeadershipWatch {
    pub(super) const fn new(receiver: watch::Receiver<Option<Leadership>>) -> Self {
        Self { receiver, first: true }
    }

    /// Returns the current state, then each change. `None` once the server has stopped. Cancel safe.
    pub async fn next(&mut self) -> Option<Leadership> {
        if self.first {
            self.first = false;
        } else {
            self.receiver.changed().await.ok()?;
        }
        self.receiver.borrow_and_update().clone()
    }
}

impl fmt::Debug for LeadershipWatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let current = self.receiver.borrow().clone();
        f.debug_struct("LeadershipWatch").field("shown", &current).finish_non_exhaustive()
    }
}

pub(super) fn collect_metrics(
    core: &RaftCore,
    observers: &Observers,
    snapshot_failure: Option<&str>,
) -> Metrics {
    let peers = core
        .configuration()
        .all_servers()
        .filter_map(|server| {
            let view = core.follower(&server.id)?;
            let has_responded = view.heard;
            let peer = PeerMetrics {
                match_id: view.matched,
                last_contact: has_responded.then_some(view.contact),
                snapshotting: view.snapshotting,
                incarnation: view.incarnation,
                counted: view.counted,
                round_trip: view.round_trip,
                sync_time: view.sync_time,
                start_index: view.start_index,
                lacks_snapshot_header: view.lacks_snapshot_header,
                last_failure: observers.last_failure(&server.id).map(str::to_owned),
            };
            Some((server.id.clone(), peer))
        })
        .collect();
    Metrics {
        role: core.role(),
        term: core.term(),
        leader: core.leader().cloned(),
        ready: core.is_ready(),
        last: core.last(),
        durable_index: core.durable_index(),
        sync_time: core.sync_time(),
        log_bytes: core.log_bytes(),
        bytes_since_snapshot: core.bytes_since_snapshot(),
        commit_index: core.commit_index(),
        applied_index: core.applied_index(),
        applying_through: None,
        snapshot_index: core.snapshot().map_or(LogIndex::ZERO, |meta| meta.last.index),
        snapshot_term: core.snapshot().map_or(Term::default(), |meta| meta.last.term),
        checkpoint_index: core.checkpoint().map_or(LogIndex::ZERO, |meta| meta.last.index),
        configuration: core.configuration().clone(),
        configuration_index: core.configuration_index(),
        configuration_committed: core.configuration_index() <= core.commit_index(),
        last_leader_contact: core.leader_contact(),
        fresh_as_of: core.fresh_as_of(),
        has_cluster_state: core.has_cluster_state(),
        peers,
        incarnation: core.incarnation(),
        storage_failed: core.storage_failed(),
        snapshot_failure: snapshot_failure.map(str::to_owned),
        quarantined: false,
        superseded_by: core.superseded_by(),
        fence: core.fence().cloned(),
        conflict: core.conflict(),
        rivals: core.rivals().cloned().collect(),
        undecided: core.undecided().collect(),
        awaits_choice: core.awaits_choice(),
        contested: core.is_contested(),
        log_read_stalled: core.is_fetch_stalled(),
        restored_index: core.restored_index(),
        previous_leader_at: core.previous_leader_at(),
        start_index: core.start_index(),
        called_by: None,
    }
}
