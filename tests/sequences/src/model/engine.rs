//! A model of Raft and of `RaftApplication`. An election takes a fixed time. Running members replicate at once, but
//! a new leader hears from them only after a round trip.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use autopilot::health::ServerStats;
use autopilot::internals::requests::Change;
use autopilot::membership::{Configuration, EntryId};
use autopilot::{
    ClusterError, ClusterView, KnownServer, LogIndex, NodeStatus, Server, ServerAddress, ServerId, Term, Time,
};

use crate::cluster::tags;
use crate::setup::Setup;

const ELECTION: Duration = Duration::from_millis(500);

#[derive(Clone, Debug)]
pub(super) struct Engine {
    pub(super) now: Time,
    pub(super) leader: Option<ServerId>,
    pub(super) last: EntryId,
    pub(super) configuration: Configuration,
    pub(super) names: BTreeMap<ServerId, Arc<str>>,
    pub(super) round_trip: Duration,
    dead_after: Duration,
    elected_at: Time,
    configuration_index: LogIndex,
    machines: BTreeMap<ServerId, Machine>,
    /// When a leader last had a quorum.
    led_at: Time,
    /// The previous leader, if this one followed it.
    predecessor: Option<ServerId>,
}

#[derive(Clone, Debug)]
struct Machine {
    known: KnownServer,
    /// Whether it runs, and is not cut off.
    is_running: bool,
    /// When it last responded to this leader, and the end of its log then.
    contact: Option<(Time, EntryId)>,
    /// When this leader first saw it as a member.
    seen_at: Time,
    /// The last leader that this process has followed.
    followed: Option<ServerId>,
}

impl Engine {
    pub(super) fn new(setup: Setup, now: Time) -> Self {
        let members = setup.shape.members();
        let mut engine = Self {
            now,
            leader: None,
            last: EntryId { term: Term(1), index: LogIndex(1) },
            configuration: Configuration::new(members.clone()),
            names: BTreeMap::new(),
            round_trip: setup.round_trip(),
            dead_after: setup.dead_after(),
            elected_at: now,
            configuration_index: LogIndex(1),
            machines: BTreeMap::new(),
            led_at: now,
            predecessor: None,
        };
        members.iter().for_each(|it| engine.start(&it.id, &it.address));
        engine
    }

    pub(super) fn start(&mut self, id: &ServerId, address: &ServerAddress) {
        let earlier = self.machines.remove(id);
        let incarnation = earlier.as_ref().and_then(|it| it.known.incarnation).unwrap_or(0) + 1;
        let (meta, incarnation) = (Arc::new(tags(id).into()), Some(incarnation));
        let name = self.names.get(id).cloned().unwrap_or_else(|| id.as_str().into());
        let known =
            KnownServer { name, meta, incarnation, ..KnownServer::alive(id.clone(), address.clone()) };
        let (contact, seen_at) = earlier.map_or((None, self.now), |it| (it.contact, it.seen_at));
        self.machines
            .insert(id.clone(), Machine { known, is_running: true, contact, seen_at, followed: None });
    }

    pub(super) fn stop(&mut self, id: &ServerId) {
        self.machines.entry(id.clone()).and_modify(|it| it.is_running = false);
        self.leader.take_if(|leader| leader == id);
    }

    pub(super) fn reconnect(&mut self, id: &ServerId) {
        self.machines.entry(id.clone()).and_modify(|it| it.is_running = true);
    }

    /// Returns when the leader has applied the entries of earlier terms: it must find the end of each log, and commit.
    pub(super) fn caught_up_at(&self) -> Time {
        self.elected_at + self.round_trip * 2
    }

    pub(super) fn responds(&self, id: &ServerId, address: &ServerAddress) -> bool {
        let machine = &self.machines[id];
        machine.is_running && machine.known.address == *address
    }

    fn live_voters(&self) -> impl Iterator<Item = &Server> {
        self.configuration.voters().filter(|it| self.responds(&it.id, &it.address))
    }

    pub(super) fn commits(&self) -> bool {
        self.leader.is_some() && self.live_voters().count() >= self.configuration.quorum()
    }

    pub(super) fn advance(&mut self, time: Duration) {
        self.now = self.now + time;
        if self.commits() {
            self.led_at = self.now;
        } else if self.now.since(self.led_at) >= ELECTION {
            self.leader = None;
            let first = self.live_voters().next().map(|it| it.id.clone());
            first.iter().for_each(|id| self.elect(id));
        }
        let has_responses = self.now >= self.elected_at + self.round_trip;
        for (id, machine) in &mut self.machines {
            match self.configuration.server(id) {
                Some(_) if !has_responses && self.leader.as_ref() != Some(id) => {}
                Some(it) if machine.is_running && machine.known.address == it.address => {
                    machine.contact = Some((self.now, self.last));
                    if machine.followed != self.leader && self.leader.as_ref().is_some_and(|it| it != id) {
                        machine.followed.clone_from(&self.leader);
                    }
                }
                Some(_) => {}
                None => (machine.contact, machine.seen_at) = (None, self.now),
            }
        }
    }

    /// Does nothing unless the server can win.
    pub(super) fn elect(&mut self, id: &ServerId) {
        if self.live_voters().count() >= self.configuration.quorum()
            && self.live_voters().any(|it| it.id == *id)
        {
            self.leader = Some(id.clone());
            self.elected_at = self.now;
            self.predecessor = self.machines[id].followed.clone();
            self.last.term = self.last.term.next();
            self.machines.values_mut().for_each(|it| (it.contact, it.seen_at) = (None, self.now));
            self.append();
        }
    }

    pub(super) fn append(&mut self) {
        self.last.index = self.last.index.next();
        self.advance(Duration::ZERO);
    }

    pub(super) fn perform(&mut self, change: &Change) -> Result<Option<LogIndex>, ClusterError> {
        let (id, unknown) =
            (change.server(), ClusterError::OutcomeUnknown { reason: "no quorum".to_owned() });
        if change.is_transfer() {
            self.elect(id);
            return if self.leader.as_ref() == Some(id) { Ok(None) } else { Err(unknown) };
        }
        self.configuration = match &change.changes()[..] {
            [change] => self.configuration.apply(change)?,
            changes => self.check_joint(self.configuration.apply_all(changes)?)?.leave_joint(),
        };
        self.append();
        self.configuration_index = self.last.index;
        self.advance(self.round_trip);
        let result = if self.commits() { Ok(Some(self.last.index)) } else { Err(unknown) };
        self.leader.take_if(|id| !self.configuration.is_voter(id));
        result
    }

    /// Raft enters a joint configuration only if every remaining member has told this leader that it supports one: in a
    /// response, or in its heartbeats as the previous leader.
    fn check_joint(&self, next: Configuration) -> Result<Configuration, ClusterError> {
        let has_told = |it: &Server| {
            self.machines[&it.id].contact.is_some() || self.predecessor.as_ref() == Some(&it.id)
        };
        if next.is_joint() && !next.servers().iter().all(has_told) {
            return Err(ClusterError::Unsupported { what: "change several members in one step" });
        }
        Ok(next)
    }

    pub(super) fn view(&self, id: &ServerId) -> ClusterView {
        let stats = |(at, last): (Time, EntryId)| ServerStats {
            last_contact: Some(self.now.since(at)),
            last_term: last.term,
            last_index: last.index,
        };
        let members = self.configuration.servers().iter();
        ClusterView {
            id: id.clone(),
            term: self.last.term,
            leader: self.leader.clone(),
            is_leader: self.leader.as_ref() == Some(id),
            ready: true,
            configuration: self.configuration.clone(),
            configuration_index: self.configuration_index,
            configuration_committed: true,
            last: self.last,
            stats: members
                .map(|it| (it.id.clone(), self.machines[&it.id].contact.map(stats).unwrap_or_default()))
                .collect(),
            installing: BTreeSet::new(),
        }
    }

    pub(super) fn known_servers(&self) -> Vec<KnownServer> {
        let known = |member: &Server| {
            let Machine { known, contact, seen_at, .. } = &self.machines[&member.id];
            let is_dead = self.now.since(contact.map_or(*seen_at, |(at, _)| at)) >= self.dead_after;
            KnownServer {
                node_status: if is_dead { NodeStatus::Failed } else { NodeStatus::Alive },
                ..known.clone()
            }
        };
        self.configuration.servers().iter().map(known).collect()
    }
}
