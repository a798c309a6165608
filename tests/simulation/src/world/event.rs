//! The events of a simulation, and their order in the queue.

use raft::core::{Fetch, Input, Response, Sequence, WriteId};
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
        /// The server that set the timer.
        node: usize,
        /// Its process generation.
        generation: u64,
    },
    /// A request arrives.
    Request {
        /// The receiver.
        node: usize,
        /// The request and its sender.
        received: Box<ReceivedRequest>,
        /// The snapshot data of an InstallSnapshot request.
        snapshot: Option<Box<Snapshot>>,
    },
    /// A response arrives.
    Response {
        /// The server that sent the request.
        node: usize,
        /// Its process generation.
        generation: u64,
        /// The responder.
        from: usize,
        /// The request's sequence number.
        sequence: Sequence,
        /// What the responder's core answered.
        response: Response,
    },
    /// A request times out, or its connection fails.
    RequestFailed {
        /// The server that sent the request.
        node: usize,
        /// Its process generation.
        generation: u64,
        /// The request's sequence number.
        sequence: Sequence,
    },
    /// A sender learns that its request was refused because it carried no cluster id.
    RequestRefused {
        /// The server that sent the request.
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
        /// The server that issued the writes.
        node: usize,
        /// Its process generation.
        generation: u64,
        /// The last completed write.
        through: WriteId,
        /// Whether to notify the Raft core. It is false only under a planted defect, which notifies the core before the
        /// write completes.
        notify: bool,
    },
    /// A delayed write completion reaches the core.
    Persisted {
        /// The server that issued the writes.
        node: usize,
        /// Its process generation.
        generation: u64,
        /// The last completed write.
        through: WriteId,
    },
    /// A read of the log finishes.
    FetchDone {
        /// The server that reads.
        node: usize,
        /// Its process generation.
        generation: u64,
        /// What it reads.
        fetch: Fetch,
    },
    /// The state machine finishes applying its queue.
    ApplyDone {
        /// The server that runs the state machine.
        node: usize,
        /// Its process generation.
        generation: u64,
    },
    /// The state machine finishes restoring a snapshot.
    Restored {
        /// The server that runs the state machine.
        node: usize,
        /// Its process generation.
        generation: u64,
        /// The snapshot's last entry.
        index: LogIndex,
    },
    /// A snapshot is durable.
    SnapshotDone {
        /// The server that took the snapshot.
        node: usize,
        /// Its process generation.
        generation: u64,
        /// The state as of when the write began.
        snapshot: Box<Snapshot>,
    },
    /// A crashed server starts again.
    Restart {
        /// The server that is down.
        node: usize,
        /// Ignored unless the server is still in this process generation.
        generation: u64,
    },
    /// A server's failed disk is fixed, and the server restarts.
    ReplaceDisk {
        /// The owner of the disk.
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
        /// The server that moved.
        node: usize,
    },
    /// The operator takes a backup or restores one.
    Backup,
    /// A backup has been written to the leader's disk.
    BackupStored {
        /// The server that began the restore.
        node: usize,
        /// Its process generation.
        generation: u64,
        /// The backup, as the snapshot that would start the new history.
        snapshot: Box<Snapshot>,
    },
    /// The core is notified that a backup is stored.
    ReportBackupStored {
        /// The server that began the restore.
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
        /// The follower that stored the snapshot.
        node: usize,
        /// Its process generation.
        generation: u64,
        /// The snapshot's last entry.
        last: EntryId,
    },
    /// A backup that was not restored is deleted.
    DeleteUnusedBackup {
        /// The server that began the restore.
        node: usize,
        /// Its process generation.
        generation: u64,
        /// The snapshot's last entry.
        last: EntryId,
    },
    /// A delayed client request reaches a server, for example after a pause.
    ClientInput {
        /// The receiver.
        node: usize,
        /// Its process generation.
        generation: u64,
        /// What the core is given on arrival.
        input: Box<Input>,
    },
    /// An event outside Raft: autopilot, gossip, machines or operators.
    Control(Box<ControlEvent>),
    /// A lease read reaches a server whose clock reading is stale.
    StaleClockRead {
        /// The receiver.
        node: usize,
        /// Its process generation.
        generation: u64,
        /// The stale clock reading.
        clock: Time,
    },
    /// A client acts on a confirmed lease read.
    LeaseReadDue {
        /// The server that confirmed the read.
        node: usize,
        /// Its process generation.
        generation: u64,
        /// The confirmed read.
        read: PendingRead,
    },
    /// Clients read from a leader that may be deposed.
    ReadAtDeposedLeader {
        /// The old leader.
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
        | Event::FetchDone { node, .. }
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
