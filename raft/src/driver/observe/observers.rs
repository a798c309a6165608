//! What happens in a server, one thing at a time, for whoever wants to follow it.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use raft_types::{ClusterId, Configuration, EntryId, Incarnation, LogIndex, Server, ServerId, Term};
use tokio::sync::broadcast;
use tracing::{debug, info, warn};

use crate::core::{Event, Peer, Role};
use crate::driver::actor::Actor;
use crate::telemetry;
use crate::transport::SendError;

/// Observations that are kept for an observer that is behind; beyond it the oldest are dropped.
const BACKLOG: usize = 256;
/// From this term on there is a warning. The transport takes none from 2^63 on.
const TERM_ALARM: u64 = 1 << 62;

/// Something happened in a server.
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
    /// Another leader is known, or none.
    Leader {
        /// Who leads.
        leader: Option<Peer>,
    },
    /// This server leads, and its first own entry is committed: it may change members and serve reads.
    Ready {
        /// In this term.
        term: Term,
    },
    /// Another configuration is in force; it need not be committed.
    Configuration {
        /// Where it stands.
        index: LogIndex,
        /// The members.
        configuration: Configuration,
    },
    /// A server became a member.
    PeerAdded {
        /// The member.
        server: Server,
    },
    /// A member got another address or suffrage.
    PeerChanged {
        /// The member as it is now.
        server: Server,
    },
    /// A server is no member any more.
    PeerRemoved {
        /// The former member.
        server: Server,
    },
    /// The leader got no answer from a follower that answered before. Not repeated until it answers again.
    ContactFailed {
        /// The follower.
        id: ServerId,
    },
    /// A follower answers the leader again.
    ContactResumed {
        /// The follower.
        id: ServerId,
    },
    /// Another server asked for this server's vote, or whether it would get it.
    VoteRequested {
        /// The candidate.
        from: Peer,
        /// The term of its campaign.
        term: Term,
        /// Whether it only asks what it would get.
        pre_vote: bool,
    },
    /// A snapshot of the own state is durable.
    SnapshotTaken {
        /// The last entry in it.
        last: EntryId,
    },
    /// The state machine took over a leader's snapshot.
    SnapshotInstalled {
        /// The last entry in it.
        last: EntryId,
    },
    /// A follower has installed the snapshot that this leader sent.
    SnapshotSent {
        /// The follower.
        to: ServerId,
    },
    /// A voter answers this leader with another disk than the one that it voted with, and does not count. The
    /// leader takes its vote and gives it back once it has caught up, as long as the other voters are a
    /// quorum.
    NotCounted {
        /// The member.
        id: ServerId,
    },
    /// This server has no past in the cluster that speaks to it, or was shown that it lost it. It neither
    /// votes nor counts until the leader has taken it in anew.
    StartedOver {
        /// The incarnation that begins.
        incarnation: Incarnation,
    },
    /// The term is half-way to the last one that servers accept of each other, after which nobody can be
    /// elected. No cluster gets there by its own elections: somebody forges messages, or something wrote a
    /// wrong number. Told at every change of the term.
    TermsRunOut {
        /// The term now.
        term: Term,
    },
    /// The clock shows less than before, which it must not. A leader serves no read by lease until the next
    /// term, and no timer runs before the clock has caught up.
    ClockWentBack {
        /// By how much.
        by: Duration,
    },
    /// This leader's state machine has not got through what was committed within
    /// [`Config::apply_stall_limit`](crate::Config::apply_stall_limit), and leadership is handed to a voter
    /// whose state machine has.
    ApplyStalled {
        /// For how long it has not.
        stalled: Duration,
        /// To whom.
        to: ServerId,
    },
    /// The store or the state machine failed; the server takes no part until it is restarted.
    StorageFailed {
        /// Why.
        reason: String,
    },
    /// A server of another cluster spoke to this one, or answered it. Neither side listens to the other. Told
    /// once for each.
    OtherCluster {
        /// The server; its address may be unknown.
        server: Peer,
        /// This server's cluster.
        own: Option<ClusterId>,
        /// Its cluster.
        theirs: Option<ClusterId>,
    },
}

/// A stream of [`Observation`]s. It never holds the server up: whoever is too far behind misses the oldest.
pub struct Observer {
    receiver: broadcast::Receiver<Observation>,
    filter: Box<dyn FnMut(&Observation) -> bool + Send>,
    dropped: u64,
}

impl Observer {
    /// The next one that passes the filter. `None` once the server has stopped and everything was read.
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

    /// How many were missed up to the last one read, before the filter.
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

/// Where the handle gets observers from. Does not keep the stream open.
#[derive(Clone)]
pub(in crate::driver) struct Source(broadcast::WeakSender<Observation>);

impl Source {
    pub(in crate::driver) fn observe(&self, filter: Box<dyn FnMut(&Observation) -> bool + Send>) -> Observer {
        let receiver = match self.0.upgrade() {
            Some(sender) => sender.subscribe(),
            // Stopped: a stream without a source ends at once.
            None => broadcast::channel(1).1,
        };
        Observer { receiver, filter, dropped: 0 }
    }
}

/// The server's side.
pub(in crate::driver) struct Observers {
    sender: broadcast::Sender<Observation>,
    members: Vec<Server>,
    /// Followers that did not answer, while this server leads, and why the newest request to each got no
    /// answer.
    silent: BTreeMap<ServerId, String>,
}

impl Observers {
    pub(in crate::driver) fn new(members: &Configuration) -> (Self, Source) {
        let sender = broadcast::channel(BACKLOG).0;
        let source = Source(sender.downgrade());
        (Self { sender, members: members.everyone().cloned().collect(), silent: BTreeMap::new() }, source)
    }

    pub(in crate::driver) fn tell(&self, observation: Observation) {
        // Without observers it is lost, as it should be.
        let _ = self.sender.send(observation);
    }

    pub(in crate::driver) fn role(&mut self, role: Role, term: Term) {
        self.silent.clear();
        self.tell(Observation::Role { role, term });
    }

    pub(in crate::driver) fn configuration(&mut self, index: LogIndex, configuration: &Configuration) {
        self.tell(Observation::Configuration { index, configuration: configuration.clone() });
        let before = std::mem::replace(&mut self.members, configuration.everyone().cloned().collect());
        for server in configuration.everyone() {
            match before.iter().find(|old| old.id == server.id) {
                None => self.tell(Observation::PeerAdded { server: server.clone() }),
                Some(old) if old != server => self.tell(Observation::PeerChanged { server: server.clone() }),
                Some(_) => {}
            }
        }
        for server in before {
            if configuration.server(&server.id).is_none() {
                self.silent.remove(&server.id);
                self.tell(Observation::PeerRemoved { server });
            }
        }
    }

    pub(in crate::driver) fn contact_failed(&mut self, id: &ServerId, reason: &SendError) {
        if !self.members.iter().any(|server| server.id == *id) {
            return;
        }
        if self.silent.insert(id.clone(), reason.to_string()).is_none() {
            if matches!(reason, SendError::Refused(_)) {
                // There is a connection, so the transport has nothing to warn of.
                warn!(peer = %id, %reason, "this member takes no requests");
            }
            self.tell(Observation::ContactFailed { id: id.clone() });
        }
    }

    /// Why a follower does not answer, if it does not.
    pub(in crate::driver) fn last_failure(&self, id: &ServerId) -> Option<&str> {
        self.silent.get(id).map(String::as_str)
    }

    pub(in crate::driver) fn contact(&mut self, id: &ServerId) {
        if self.silent.remove(id).is_some() {
            self.tell(Observation::ContactResumed { id: id.clone() });
        }
    }
}

impl Actor {
    /// Says why a server that is to have a vote lacks entries. Whoever is refused for it finds the reason in
    /// the metrics.
    pub(in crate::driver) fn show_why_behind(&mut self, server: &ServerId, behind: u64) {
        self.publish_now();
        let reason = self.observers.last_failure(server).unwrap_or("it answers, and is too slow");
        warn!(%server, behind, reason, "this server gets no vote, for it does not catch up");
    }

    pub(in crate::driver) fn on_event(&mut self, event: &Event) {
        match event {
            Event::Role { role, term } => {
                if let Some(reason) = self.core.take_step_down_reason() {
                    warn!(%term, "the leader stepped down: {reason}");
                }
                info!(%role, %term, "role");
                let name = match role {
                    Role::Follower => telemetry::STATE_FOLLOWER,
                    Role::Candidate => telemetry::STATE_CANDIDATE,
                    Role::Leader => telemetry::STATE_LEADER,
                };
                metrics::counter!(name).increment(1);
                if *role != Role::Leader {
                    self.duty.stop_sending();
                }
                self.observers.role(*role, *term);
                if term.0 >= TERM_ALARM {
                    warn!(%term, "the terms run out: check who can reach the Raft port, and move the data to a new cluster in time");
                    self.observers.tell(Observation::TermsRunOut { term: *term });
                }
            }
            Event::Leader { leader } => {
                debug!(leader = ?leader.as_ref().map(|l| &l.id), "leader");
                self.observers.tell(Observation::Leader { leader: leader.clone() });
            }
            Event::Configuration { index } => {
                let members: Vec<ServerId> =
                    self.core.configuration().everyone().map(|s| s.id.clone()).collect();
                debug!(%index, ?members, "configuration");
                self.transport.retain(&members);
                self.observers.configuration(*index, self.core.configuration());
            }
            Event::NotCounted { id } => {
                warn!(server = %id, "this member answers with another disk than the one it voted with: it does not count until it has been taken in anew, which happens by itself while the other voters are a quorum");
                self.observers.tell(Observation::NotCounted { id: id.clone() });
            }
            Event::StartedOver { incarnation } => {
                let text = "this server has no past in the cluster, or has lost it: it neither votes nor counts until the leader has taken it in anew";
                // Whoever joins begins so. A leader that knows better says it.
                if self.core.last().index == LogIndex::ZERO {
                    info!(%incarnation, "{text}");
                } else {
                    warn!(%incarnation, "{text}");
                }
                self.observers.tell(Observation::StartedOver { incarnation: *incarnation });
            }
            Event::Ready { term } => self.observers.tell(Observation::Ready { term: *term }),
            Event::ClockWentBack { by } => {
                warn!(
                    ?by,
                    "the clock went back: a leader serves no read by lease until the next term, and no timer runs before the clock has caught up"
                );
                self.observers.tell(Observation::ClockWentBack { by: *by });
            }
            Event::ApplyStalled { stalled, to } => {
                warn!(?stalled, %to, "the state machine does not get through what is committed: leadership is handed to a server that does");
                self.observers.tell(Observation::ApplyStalled { stalled: *stalled, to: to.clone() });
            }
        }
    }
}
