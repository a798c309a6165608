//! Servers of other clusters: said once, refused everywhere, and never made a member.
//!
//! Before a server becomes a member it is asked something that changes nothing. One of another cluster says
//! so, and the change is refused; whoever does not answer in time is taken in as before, for it may not run
//! yet.

use std::collections::BTreeMap;

use raft_types::{ClusterId, ConfigurationChange, ServerAddress, ServerId, Term, Time};
use tracing::warn;

use super::actor::Actor;
use super::observe::observers::Observation;
use super::requests::waiters::Waiter;
use crate::core::{Input, Peer, Regard, Request, RequestId, Role, Sequence};
use crate::error::ChangeError;
use crate::transport::{Responder, SendError};

/// Servers of other clusters that are remembered, so that each is told of once.
const KNOWN_MAX: usize = 64;
/// Numbers from here on are those of questions that the core does not know of.
const QUESTIONS: u64 = 1 << 63;

/// What the actor keeps in mind of servers that are no members.
#[derive(Default)]
pub(super) struct Strangers {
    known: BTreeMap<ServerId, Option<ClusterId>>,
    /// Since when members that know no id are refused. Who got its state from a leader that keeps none learns
    /// it that way.
    learning: BTreeMap<ServerId, Time>,
    /// Changes that wait until their new members have answered.
    asked: BTreeMap<Sequence, Asked>,
}

struct Asked {
    until: Time,
    change: Input,
    to: ServerId,
    /// Who has been asked already.
    met: Vec<ServerId>,
}

impl Strangers {
    /// When the first of those who were asked is not waited for any longer.
    pub(super) fn wake(&self) -> Time {
        self.asked.values().map(|asked| asked.until).min().unwrap_or(Time::NEVER)
    }
}

impl Actor {
    /// Refuses a request of a server that is not listened to.
    pub(super) fn refuse_stranger(&mut self, from: Peer, regard: Option<Regard>, responder: Responder) {
        let theirs = regard.and_then(|regard| (regard.epoch != 0).then_some(ClusterId(regard.epoch)));
        responder.refuse(self.core.cluster());
        if theirs.is_some() || !self.may_learn(&from.id) {
            self.note_stranger(from, theirs);
        }
    }

    fn may_learn(&mut self, server: &ServerId) -> bool {
        let (now, members) = (self.now(), self.core.configuration());
        self.strangers.learning.retain(|id, _| members.server(id).is_some());
        members.server(server).is_some() && {
            let since = *self.strangers.learning.entry(server.clone()).or_insert(now);
            now < since + self.config.election_timeout
        }
    }

    /// Says once that a server is of another cluster.
    fn note_stranger(&mut self, server: Peer, theirs: Option<ClusterId>) {
        if self.strangers.known.get(&server.id) == Some(&theirs) {
            return;
        }
        if self.strangers.known.len() >= KNOWN_MAX {
            self.strangers.known.pop_first();
        }
        self.strangers.known.insert(server.id.clone(), theirs);
        let own = self.core.cluster();
        warn!(
            server = %server.id,
            address = %server.address,
            own_cluster = %shown(own),
            its_cluster = %shown(theirs),
            "this server belongs to another cluster, and neither side listens to the other: correct the address that led there, or clear the data directory of the server that is to join the other cluster"
        );
        self.observers.tell(Observation::OtherCluster { server, own, theirs });
    }

    /// Takes note of why a request got no answer. True if the core did not send it.
    pub(super) fn on_no_answer(&mut self, to: &ServerId, sequence: Sequence, reason: &SendError) -> bool {
        let other = match reason {
            SendError::OtherCluster { cluster } => Some(*cluster),
            _ => None,
        };
        let asked = self.strangers.asked.remove(&sequence);
        if let Some(theirs) = other
            && !self.core.learn_from_refusal(to, theirs)
            && theirs != self.core.cluster()
        {
            let known = self.core.configuration().server(to).map(|server| server.address.clone());
            let address = known.or_else(|| asked.as_ref().and_then(|asked| address_in(&asked.change, to)));
            self.note_stranger(
                Peer { id: to.clone(), address: address.unwrap_or_else(|| "".into()) },
                theirs,
            );
        }
        if let Some(asked) = asked {
            match other {
                Some(theirs) => self.refuse_member(&asked, theirs),
                None => self.meet_next(asked),
            }
        }
        sequence.0 >= QUESTIONS
    }

    /// Takes an answer. True if it is one to a question of this module.
    pub(super) fn on_met(&mut self, sequence: Sequence) -> bool {
        if let Some(asked) = self.strangers.asked.remove(&sequence) {
            self.meet_next(asked);
        }
        sequence.0 >= QUESTIONS
    }

    /// Goes on with changes whose new members were waited for long enough.
    pub(super) fn go_on_without_answer(&mut self) {
        let now = self.now();
        while let Some((sequence, _)) = self.strangers.asked.iter().find(|(_, asked)| asked.until <= now) {
            let sequence = *sequence;
            if let Some(asked) = self.strangers.asked.remove(&sequence) {
                self.meet_next(asked);
            }
        }
    }

    /// Steps a change of members, once whoever is new in it was asked of which cluster it is.
    pub(super) fn change_members(&mut self, change: Input) {
        let until = self.now() + self.config.election_timeout;
        self.meet_next(Asked { until, change, to: "".into(), met: Vec::new() });
    }

    fn meet_next(&mut self, mut asked: Asked) {
        let leads = self.core.role() == Role::Leader && asked.until > self.now();
        let members = self.core.configuration();
        let new =
            |(id, _): &(ServerId, ServerAddress)| members.server(id).is_none() && !asked.met.contains(id);
        let Some((id, address)) = added_by(&asked.change).into_iter().find(new).filter(|_| leads) else {
            self.step(asked.change);
            return self.settle();
        };
        let regard = Regard { epoch: members.epoch(), ..Regard::default() };
        let sequence = Sequence(QUESTIONS | self.take_id());
        // A pre-vote for no term changes nothing, and every implementation knows it.
        let question = Request::PreVote { term: Term(0), last: raft_types::EntryId::default() };
        asked.met.push(id.clone());
        asked.to = id.clone();
        self.strangers.asked.insert(sequence, asked);
        self.transport.send(&Peer { id, address }, sequence, question, regard);
    }

    fn refuse_member(&mut self, asked: &Asked, theirs: Option<ClusterId>) {
        let Some(Waiter::Change(reply)) =
            request_of(&asked.change).and_then(|request| self.waiters.remove(&request))
        else {
            return;
        };
        let (server, own) = (asked.to.clone(), self.core.cluster());
        let _ = reply.send(Err(ChangeError::OtherCluster { server, own, theirs }));
    }
}

/// The id of a cluster as people see it.
pub(crate) fn shown(cluster: Option<ClusterId>) -> String {
    cluster.map_or_else(|| "none".to_owned(), |id| id.to_string())
}

/// Whom a change makes a member, if it is none.
fn added_by(change: &Input) -> Vec<(ServerId, ServerAddress)> {
    let added = |change: &ConfigurationChange| match change {
        ConfigurationChange::AddVoter { id, address } | ConfigurationChange::AddNonvoter { id, address } => {
            Some((id.clone(), address.clone()))
        }
        ConfigurationChange::DemoteVoter { .. } | ConfigurationChange::RemoveServer { .. } => None,
    };
    match change {
        Input::AddVoter { id, address, .. } => vec![(id.clone(), address.clone())],
        Input::Change { change, .. } => added(change).into_iter().collect(),
        Input::ChangeMembership { changes, .. } => changes.iter().filter_map(added).collect(),
        _ => Vec::new(),
    }
}

fn address_in(change: &Input, id: &ServerId) -> Option<ServerAddress> {
    added_by(change).into_iter().find(|(new, _)| new == id).map(|(_, address)| address)
}

const fn request_of(change: &Input) -> Option<RequestId> {
    match change {
        Input::AddVoter { request, .. }
        | Input::Change { request, .. }
        | Input::ChangeMembership { request, .. } => Some(*request),
        _ => None,
    }
}
