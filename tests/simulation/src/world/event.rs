//! The events of a simulation, and their order in the queue.

use raft::core::{Input, Response, Sequence, WriteId};
use raft::{ClusterId, EntryId, LogIndex, Time};

use crate::machine::Snapshot;
use crate::nemesis::Strike;
use crate::pilot::Flying;
use crate::server::{Reading, Received};
use crate::world::{Letter, Repair};

/// A simulation event.
#[derive(Clone, Debug)]
pub enum Event {
    /// A core's timer fires.
    Wake {
        /// The server.
        node: usize,
        /// Its process generation.
        epoch: u64,
    },
    /// A request arrives.
    Deliver {
        /// The server.
        node: usize,
        /// The request and its sender.
        received: Box<Received>,
        /// The snapshot data of an InstallSnapshot request.
        snapshot: Option<Box<Snapshot>>,
    },
    /// A response arrives.
    Answer {
        /// The server.
        node: usize,
        /// Its process generation.
        epoch: u64,
        /// The responder.
        from: usize,
        /// The request's sequence number.
        sequence: Sequence,
        /// The response.
        response: Response,
    },
    /// A request times out, or its connection fails.
    GiveUp {
        /// The server.
        node: usize,
        /// Its process generation.
        epoch: u64,
        /// The request's sequence number.
        sequence: Sequence,
    },
    /// A sender learns that its request was refused because it carried no cluster id.
    Refused {
        /// The server.
        node: usize,
        /// Its process generation.
        epoch: u64,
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
        epoch: u64,
        /// The last completed write.
        through: WriteId,
        /// Whether to notify the core. Only a planted defect separates completion from notification.
        told: bool,
    },
    /// A delayed write completion reaches the core.
    Persisted {
        /// The server.
        node: usize,
        /// Its process generation.
        epoch: u64,
        /// The last completed write.
        through: WriteId,
    },
    /// The state machine finishes applying its queue.
    ApplyDone {
        /// The server.
        node: usize,
        /// Its process generation.
        epoch: u64,
    },
    /// The state machine finishes restoring a snapshot.
    Restored {
        /// The server.
        node: usize,
        /// Its process generation.
        epoch: u64,
        /// The snapshot's last entry.
        index: LogIndex,
    },
    /// A snapshot is durable.
    SnapshotDone {
        /// The server.
        node: usize,
        /// Its process generation.
        epoch: u64,
        /// The snapshot.
        snapshot: Box<Snapshot>,
    },
    /// A crashed server starts again.
    Restart {
        /// The server.
        node: usize,
        /// Ignored unless the server is still in this process generation.
        epoch: u64,
    },
    /// A server's failed disk is fixed, and the server restarts.
    Replace {
        /// The server.
        node: usize,
        /// Ignored unless the server is still in this process generation.
        epoch: u64,
    },
    /// The operator takes the next step in replacing a lost server.
    Operate {
        /// The lost server.
        lost: usize,
        /// Its replacement, once started.
        fresh: Option<usize>,
    },
    /// The operator checks whether the configuration has a moved server's new address.
    Moved {
        /// The server.
        node: usize,
    },
    /// The operator takes a backup or restores one.
    Backup,
    /// A backup has been written to the leader's disk.
    OutsideStored {
        /// The server.
        node: usize,
        /// Its process generation.
        epoch: u64,
        /// The snapshot.
        snapshot: Box<Snapshot>,
    },
    /// The core is notified that a backup is stored.
    OutsideTold {
        /// The server.
        node: usize,
        /// Its process generation.
        epoch: u64,
        /// The snapshot's last entry.
        last: EntryId,
        /// Its size.
        size: Option<u64>,
    },
    /// A leader's snapshot that the core rejected is deleted.
    RefusedRemoved {
        /// The server.
        node: usize,
        /// Its process generation.
        epoch: u64,
        /// The snapshot's last entry.
        last: EntryId,
    },
    /// A backup that was not restored is deleted.
    OutsideRemoved {
        /// The server.
        node: usize,
        /// Its process generation.
        epoch: u64,
        /// The snapshot's last entry.
        last: EntryId,
    },
    /// A delayed client request reaches a server, for example after a pause.
    Ask {
        /// The server.
        node: usize,
        /// Its process generation.
        epoch: u64,
        /// The request.
        input: Box<Input>,
    },
    /// An event of autopilot, its application or the machines.
    Flying(Box<Flying>),
    /// A lease read reaches a server whose clock reading is stale.
    LateAsk {
        /// The server.
        node: usize,
        /// Its process generation.
        epoch: u64,
        /// The stale clock reading.
        clock: Time,
    },
    /// A client acts on a confirmed lease read.
    LeaseLook {
        /// The server.
        node: usize,
        /// Its process generation.
        epoch: u64,
        /// The confirmed read.
        told: Reading,
    },
    /// Clients read from a leader that may be deposed.
    AskDeposed {
        /// The server.
        node: usize,
        /// When they stop.
        until: Time,
    },
    /// A message from the other cluster arrives.
    Letter(Box<Letter>),
    /// An operator confuses servers of the two clusters.
    Mistake,
    /// The operator removes members that belong to the other cluster.
    PartWays,
    /// A step of the servers' self-repair.
    Repair(Repair),
    /// A client sends a request.
    Client,
    /// A fault begins.
    Fault,
    /// The next step of a multi-step fault.
    Strike(Strike),
    /// Partitions and bursts of message loss end.
    Mend,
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
        | Event::Deliver { node, .. }
        | Event::Answer { node, .. }
        | Event::GiveUp { node, .. }
        | Event::Refused { node, .. }
        | Event::DiskDone { node, .. }
        | Event::Persisted { node, .. }
        | Event::ApplyDone { node, .. }
        | Event::Restored { node, .. }
        | Event::Ask { node, .. }
        | Event::LateAsk { node, .. }
        | Event::LeaseLook { node, .. }
        | Event::OutsideStored { node, .. }
        | Event::OutsideTold { node, .. }
        | Event::OutsideRemoved { node, .. }
        | Event::RefusedRemoved { node, .. }
        | Event::SnapshotDone { node, .. } => Some(*node),
        Event::Flying(flying) => flying.node(),
        Event::Restart { .. }
        | Event::Replace { .. }
        | Event::Operate { .. }
        | Event::Moved { .. }
        | Event::Repair(_)
        | Event::Backup
        | Event::Letter(_)
        | Event::Mistake
        | Event::PartWays
        | Event::AskDeposed { .. }
        | Event::Client
        | Event::Fault
        | Event::Strike(_)
        | Event::Mend => None,
    }
}
