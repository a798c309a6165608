//! The events of a simulation, and their order in the queue. A server's process generation is a counter that each start
//! and crash increments, so that events for an earlier process can be dropped.

use raft::core::{Input, Response, Sequence, WriteId};
use raft::{ClusterId, EntryId, LogIndex, Time};

use crate::control_plane::ControlEvent;
use crate::nemesis::FaultStep;
use crate::server::{PendingRead, ReceivedRequest};
use crate::state_machine::Snapshot;
use crate::world::{ForeignMessage, Repair};

/// A simulation event.
#[derive(Clone, Debug)]
pub enum Event {
    /// A timer of a server's Raft core fires.
    Wake {
        /// The server.
        node: usize,
        /// Its process generation.
        generation: u64,
    },
    /// A request arrives.
    Request {
        /// The server.
        node: usize,
        /// The request and its sender.
        received: Box<ReceivedRequest>,
        /// The snapshot data of an InstallSnapshot request.
        snapshot: Option<Box<Snapshot>>,
    },
    /// A response arrives.
    Response {
        /// The server.
        node: usize,
        /// Its process generation.
        generation: u64,
        /// The responder.
        from: usize,
        /// The request's sequence number.
        sequence: Sequence,
        /// The response.
        response: Response,
    },
    /// A request times out, or its connection fails.
    RequestFailed {
        /// The server.
        node: usize,
        /// Its process generation.
        generation: u64,
        /// The request's sequence number.
        sequence: Sequence,
    },
    /// A sender learns that its request was refused because it carried no cluster id.
    RequestRefused {
        /// The server.
        node: usize,
        /// Its process generation.
        generation: u64,
        /// The request's sequence number.
        sequence: Sequence,
        /// The cluster id of the server that refused.
        cluster: ClusterId,
    },
    /// The disk completes writes.
    DiskDone {
        /// The server.
        node: usize,
        /// Its process generation.
        generation: u64,
        /// The last completed write.
        through: WriteId,
        /// Whether to notify the Raft core. It is false only under a deliberately planted bug, which notifies the core
        /// before the write completes.
        notify: bool,
    },
    /// A delayed write completion reaches the core.
    Persisted {
        /// The server.
        node: usize,
        /// Its process generation.
        generation: u64,
        /// The last completed write.
        through: WriteId,
    },
    /// The state machine finishes applying its queue.
    ApplyDone {
        /// The server.
        node: usize,
        /// Its process generation.
        generation: u64,
    },
    /// The state machine finishes restoring a snapshot.
    Restored {
        /// The server.
        node: usize,
        /// Its process generation.
        generation: u64,
        /// The snapshot's last entry.
        index: LogIndex,
    },
    /// A snapshot is durable.
    SnapshotDone {
        /// The server.
        node: usize,
        /// Its process generation.
        generation: u64,
        /// The snapshot.
        snapshot: Box<Snapshot>,
    },
    /// A crashed server starts again.
    Restart {
        /// The server.
        node: usize,
        /// Ignored unless the server is still in this process generation.
        generation: u64,
    },
    /// A server's failed disk is fixed, and the server restarts.
    ReplaceDisk {
        /// The server.
        node: usize,
        /// Ignored unless the server is still in this process generation.
        generation: u64,
    },
    /// The operator takes the next step in replacing a lost server.
    ReplaceServer {
        /// The lost server.
        lost: usize,
        /// Its replacement, once started.
        replacement: Option<usize>,
    },
    /// The operator checks whether the configuration has a moved server's new address.
    UpdateAddress {
        /// The server.
        node: usize,
    },
    /// The operator takes a backup or restores one.
    Backup,
    /// A backup has been written to the leader's disk.
    BackupStored {
        /// The server.
        node: usize,
        /// Its process generation.
        generation: u64,
        /// The snapshot.
        snapshot: Box<Snapshot>,
    },
    /// The core is notified that a backup is stored.
    ReportBackupStored {
        /// The server.
        node: usize,
        /// Its process generation.
        generation: u64,
        /// The snapshot's last entry.
        last: EntryId,
        /// Its size.
        size: Option<u64>,
    },
    /// A follower deletes a snapshot that it received from the leader, but that its Raft core rejected.
    DeleteRejectedSnapshot {
        /// The server.
        node: usize,
        /// Its process generation.
        generation: u64,
        /// The snapshot's last entry.
        last: EntryId,
    },
    /// A backup that was not restored is deleted.
    DeleteUnusedBackup {
        /// The server.
        node: usize,
        /// Its process generation.
        generation: u64,
        /// The snapshot's last entry.
        last: EntryId,
    },
    /// A delayed client request reaches a server, for example after a pause.
    ClientInput {
        /// The server.
        node: usize,
        /// Its process generation.
        generation: u64,
        /// The request.
        input: Box<Input>,
    },
    /// An event outside Raft: autopilot, gossip, machines or operators.
    Control(Box<ControlEvent>),
    /// A lease read reaches a server whose clock reading is stale.
    StaleClockRead {
        /// The server.
        node: usize,
        /// Its process generation.
        generation: u64,
        /// The stale clock reading.
        clock: Time,
    },
    /// A client acts on a confirmed lease read.
    LeaseReadDue {
        /// The server.
        node: usize,
        /// Its process generation.
        generation: u64,
        /// The confirmed read.
        read: PendingRead,
    },
    /// Clients read from a leader that may be deposed.
    ReadAtDeposedLeader {
        /// The server.
        node: usize,
        /// When they stop.
        until: Time,
    },
    /// A message arrives from a second cluster that shares the network.
    Foreign(Box<ForeignMessage>),
    /// An operator confuses servers of the two clusters.
    MixUpClusters,
    /// The operator removes members that belong to the other cluster.
    RemoveForeignMembers,
    /// A step in detecting and repairing damaged files or diverged state machines.
    Repair(Repair),
    /// A client sends a request.
    Client,
    /// A fault begins.
    Fault,
    /// The next step of a multi-step fault.
    FaultStep(FaultStep),
    /// Partitions and bursts of message loss end.
    HealNetwork,
}

/// An event with its time; events at the same time happen in the order in which they were scheduled.
#[derive(Debug)]
pub(super) struct Scheduled {
    pub(super) at: Time,
    pub(super) order: u64,
    /// Boxed, because the queue moves its items often.
    pub(super) event: Box<Event>,
}

impl PartialEq for Scheduled {
    fn eq(&self, other: &Self) -> bool {
        self.order == other.order
    }
}

impl Eq for Scheduled {}

impl PartialOrd for Scheduled {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Scheduled {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (self.at, self.order).cmp(&(other.at, other.order))
    }
}

/// The server that handles this event. The event is postponed while that server is paused.
pub(super) fn node_of(event: &Event) -> Option<usize> {
    match event {
        Event::Wake { node, .. }
        | Event::Request { node, .. }
        | Event::Response { node, .. }
        | Event::RequestFailed { node, .. }
        | Event::RequestRefused { node, .. }
        | Event::DiskDone { node, .. }
        | Event::Persisted { node, .. }
        | Event::ApplyDone { node, .. }
        | Event::Restored { node, .. }
        | Event::ClientInput { node, .. }
        | Event::StaleClockRead { node, .. }
        | Event::LeaseReadDue { node, .. }
        | Event::BackupStored { node, .. }
        | Event::ReportBackupStored { node, .. }
        | Event::DeleteUnusedBackup { node, .. }
        | Event::DeleteRejectedSnapshot { node, .. }
        | Event::SnapshotDone { node, .. } => Some(*node),
        Event::Control(control) => control.node(),
        Event::Restart { .. }
        | Event::ReplaceDisk { .. }
        | Event::ReplaceServer { .. }
        | Event::UpdateAddress { .. }
        | Event::Repair(_)
        | Event::Backup
        | Event::Foreign(_)
        | Event::MixUpClusters
        | Event::RemoveForeignMembers
        | Event::ReadAtDeposedLeader { .. }
        | Event::Client
        | Event::Fault
        | Event::FaultStep(_)
        | Event::HealNetwork => None,
    }
}
