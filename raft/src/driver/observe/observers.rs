//! The events of a server, and their subscribers.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use raft_types::{ClusterId, Configuration, EntryId, Incarnation, LogIndex, Server, ServerId, Term};
use tokio::sync::broadcast;
use tracing::warn;

use crate::core::{Peer, Role};
use crate::transport::SendError;

/// The number of observations buffered for a slow observer; beyond it the oldest are dropped.
const BACKLOG: usize = 256;

/// An event in a server.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Observation {
    /// The role or the term changed. A candidate has started a campaign, or first asks for pre-votes.
    Role {
        /// The role now.
        role: Role,
        /// The term now.
        term: Term,
    },
    /// The known leader changed.
    Leader {
        /// The leader, if known.
        leader: Option<Peer>,
    },
    /// This server is the leader and has committed an entry of its term, so it can change the membership and
    /// serve reads.
    Ready {
        /// In this term.
        term: Term,
    },
    /// The configuration changed; it may not be committed yet.
    Configuration {
        /// Its log index.
        index: LogIndex,
        /// The members.
        configuration: Configuration,
    },
    /// A server became a member.
    PeerAdded {
        /// The member as it was added.
        server: Server,
    },
    /// A member's address or suffrage changed.
    PeerChanged {
        /// The member as it is now.
        server: Server,
    },
    /// A server was removed.
    PeerRemoved {
        /// The former member.
        server: Server,
    },
    /// The leader lost contact with a follower. Not repeated until the follower responds again.
    ContactFailed {
        /// The follower that stopped responding.
        id: ServerId,
    },
    /// A follower responds to the leader again.
    ContactResumed {
        /// The follower that had stopped responding.
        id: ServerId,
    },
    /// Another server requested this server's vote or pre-vote.
    VoteRequested {
        /// The candidate.
        from: Peer,
        /// The term of its campaign.
        term: Term,
        /// Whether it is a pre-vote.
        pre_vote: bool,
    },
    /// A local snapshot is durable.
    SnapshotTaken {
        /// The last entry in it.
        last: EntryId,
    },
    /// The state machine was restored from the leader's snapshot.
    SnapshotInstalled {
        /// The last entry in it.
        last: EntryId,
    },
    /// A follower has installed the snapshot that this leader sent.
    SnapshotSent {
        /// The follower that installed it.
        to: ServerId,
    },
    /// Incarnation mismatch: a voter responds with a different incarnation than it voted with, and does not count
    /// toward the quorum. If the other voters form a quorum, the leader demotes it and promotes it again once it has
    /// caught up.
    NotCounted {
        /// The voter that does not count.
        id: ServerId,
    },
    /// New incarnation: this server is new to the cluster that contacted it, or has learned that it lost its data.
    /// It does not vote or count toward the quorum until the leader admits it.
    StartedOver {
        /// The new incarnation.
        incarnation: Incarnation,
    },
    /// Term exhaustion: the term has reached half of the maximum that servers accept, beyond which no leader can be
    /// elected. Normal elections never get there: messages are being forged, or a wrong number was written. Reported
    /// at every term change.
    TermsRunOut {
        /// The term now.
        term: Term,
    },
    /// The monotonic clock went backwards. A leader serves no lease reads until the next term, and no timer
    /// fires until the clock has caught up.
    ClockWentBack {
        /// By how much.
        by: Duration,
    },
    /// The leader has not applied the committed entries within
    /// [`Config::apply_stall_limit`](crate::Config::apply_stall_limit), and transfers leadership to a voter
    /// that has.
    ApplyStalled {
        /// How long it has been stalled.
        stalled: Duration,
        /// The target of the transfer.
        to: ServerId,
    },
    /// The store or the state machine failed; the server takes no part until it is restarted.
    StorageFailed {
        /// The message of the error that stopped it.
        reason: String,
    },
    /// A request or response came from a server of another cluster. Each side rejects the other. Reported
    /// once per server.
    OtherCluster {
        /// The server; its address may be unknown.
        server: Peer,
        /// This server's cluster.
        own: Option<ClusterId>,
        /// The other server's cluster.
        theirs: Option<ClusterId>,
    },
    /// This server gave up leadership by itself, without having seen a higher term.
    SteppedDown {
        /// The term in which it led.
        term: Term,
        /// Why, for a log.
        reason: &'static str,
    },
    /// A read found the log damaged, and the server has rewritten it.
    LogRepaired {
        /// What was wrong.
        damage: String,
    },
}

/// A stream of [`Observation`]s. It never blocks the server: a reader that lags too far loses the oldest.
pub struct Observer {
    receiver: broadcast::Receiver<Observation>,
    filter: Box<dyn FnMut(&Observation) -> bool + Send>,
    dropped: u64,
}

impl Observer {
    /// Returns the next observation that passes the filter. `None` once the server has stopped and everything was read.
    /// Cancel safe.
    pub async fn next(&mut self) -> Option<Observation> {
        loop {
            match self.receiver.recv().await {
                Ok(observation) if (self.filter)(&observation) => return Some(observation),
                Ok(_) => {}
                Err(broadcast::error::RecvError::Lagged(missed)) => self.dropped += missed,
                Err(broadcast::error::RecvError::Closed) => return None,
            }
        }
    }

    /// The number of observations missed so far, counted before the filter.
    #[must_use]
    pub const fn dropped(&self) -> u64 {
        self.dropped
    }
}

impl fmt::Debug for Observer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Observer").field("dropped", &self.dropped).finish_non_exhaustive()
    }
}

/// Creates observers for the handle. Does not keep the stream open.
#[derive(Clone)]
pub(in crate::driver) struct ObservationSource(broadcast::WeakSender<Observation>);

impl ObservationSource {
    pub(in crate::driver) fn observe(&self, filter: Box<dyn FnMut(&Observation) -> bool + Send>) -> Observer {
        let receiver = match self.0.upgrade() {
            Some(sender) => sender.subscribe(),
            // The server has stopped, so return a stream that ends immediately.
            None => broadcast::channel(1).1,
        };
        Observer { receiver, filter, dropped: 0 }
    }
}

/// The actor's end of the event stream. Derives peer events from configuration changes and RPC results.
pub(in crate::driver) struct Observers {
    sender: broadcast::Sender<Observation>,
    members: Vec<Server>,
    /// The followers that do not respond to this leader, each with its latest error.
    unresponsive: BTreeMap<ServerId, String>,
    /// The last term in which this server led.
    led: Option<Term>,
}

impl Observers {
    pub(in crate::driver) fn new(members: &Configuration) -> (Self, ObservationSource) {
        let sender = broadcast::channel(BACKLOG).0;
        let source = ObservationSource(sender.downgrade());
        (
            Self {
                sender,
                members: members.all_servers().cloned().collect(),
                unresponsive: BTreeMap::new(),
                led: None,
            },
            source,
        )
    }

    pub(in crate::driver) fn notify(&self, observation: Observation) {
        // Sending fails if there are no observers, which is fine.
        let _ = self.sender.send(observation);
    }

    pub(in crate::driver) fn role_changed(&mut self, role: Role, term: Term) {
        self.unresponsive.clear();
        self.led = (role == Role::Leader).then_some(term).or(self.led);
        self.notify(Observation::Role { role, term });
    }

    /// `term` is the current one. If that is higher, another server caused the step-down.
    pub(in crate::driver) fn stepped_down(&self, term: Term, reason: &'static str) {
        if self.led == Some(term) {
            self.notify(Observation::SteppedDown { term, reason });
        }
    }

    pub(in crate::driver) fn configuration_changed(
        &mut self,
        index: LogIndex,
        configuration: &Configuration,
    ) {
        self.notify(Observation::Configuration { index, configuration: configuration.clone() });
        let previous = std::mem::replace(&mut self.members, configuration.all_servers().cloned().collect());
        for server in configuration.all_servers() {
            match previous.iter().find(|old| old.id == server.id) {
                None => self.notify(Observation::PeerAdded { server: server.clone() }),
                Some(old) if old != server => {
                    self.notify(Observation::PeerChanged { server: server.clone() });
                }
                Some(_) => {}
            }
        }
        for server in previous {
            if configuration.server(&server.id).is_none() {
                self.unresponsive.remove(&server.id);
                self.notify(Observation::PeerRemoved { server });
            }
        }
    }

    pub(in crate::driver) fn contact_failed(&mut self, id: &ServerId, reason: &SendError) {
        if !self.members.iter().any(|server| server.id == *id) {
            return;
        }
        if self.unresponsive.insert(id.clone(), reason.to_string()).is_none() {
            if matches!(reason, SendError::Refused(_)) {
                // The connection works, so the transport has logged no warning.
                warn!(peer = %id, %reason, "peer rejects requests");
            }
            self.notify(Observation::ContactFailed { id: id.clone() });
        }
    }

    /// Returns the latest error of a follower that does not respond.
    pub(in crate::driver) fn last_failure(&self, id: &ServerId) -> Option<&str> {
        self.unresponsive.get(id).map(String::as_str)
    }

    pub(in crate::driver) fn contact_succeeded(&mut self, id: &ServerId) {
        if self.unresponsive.remove(id).is_some() {
            self.notify(Observation::ContactResumed { id: id.clone() });
        }
    }
}
