//! A second cluster on the same network (M16). Both use the same server ids, and operator mistakes bring them into
//! contact.
//!
//! Each cluster is a separate [`World`] with its own checkers. The first owns the second, runs whichever event is due
//! first, and forwards messages between them. A server's identity is its disk, so moving a disk to a machine of the
//! other cluster is modelled as an address change.

use std::collections::BTreeSet;
use std::time::Duration;

use raft::core::{ExpectedPeer, Input, Peer, ReplyToken, Request, RequestId, Response, Sequence};
use raft::{ConfigurationChange, LogIndex, ServerId, Time};
use rand::RngExt;

use super::{Event, Failure, World};
use crate::check::liveness;
use crate::machine::Snapshot;
use crate::options::Options;
use crate::random::between;
use crate::server::Received;
use crate::workload::Asked;

/// Added to a sender's index to mark it as a server of the other cluster.
const ABROAD: usize = 1 << 32;
/// The mean time between mix-ups.
const MISTAKES: Duration = Duration::from_millis(400);
/// How often the operator checks for foreign members and wrong addresses.
const LOOKS: Duration = Duration::from_millis(700);

/// A message between servers of different clusters.
#[derive(Clone, Debug)]
pub enum Letter {
    /// A request.
    Request {
        /// The intended receiver.
        to: Peer,
        /// The sender.
        from: Peer,
        /// The sender's index in its own cluster, its process generation, and its sequence number.
        asker: (usize, u64, Sequence),
        /// The request.
        request: Request,
        /// The identity that the sender expects the receiver to have.
        regard: ExpectedPeer,
        /// The snapshot data of an InstallSnapshot request.
        snapshot: Option<Box<Snapshot>>,
    },
    /// A response.
    Answer {
        /// Identifies the request.
        asker: (usize, u64, Sequence),
        /// The responder.
        from: ServerId,
        /// The response.
        response: Response,
    },
    /// A request timed out.
    Silence {
        /// Identifies the request.
        asker: (usize, u64, Sequence),
        /// The intended receiver.
        to: ServerId,
    },
}

impl World {
    /// Handles an event that involves both clusters.
    pub(super) fn meets(&mut self, event: Event) {
        match event {
            Event::Letter(letter) => self.read_letter(*letter),
            Event::Mistake if !self.faults => {}
            Event::Mistake => self.mistake(),
            Event::PartWays => self.part_ways(),
            other => unreachable!("{other:?} is not a cross-cluster event"),
        }
    }

    /// Creates the other cluster, if the run has one.
    pub(super) fn found_neighbour(&mut self) {
        let Some(shape) = self.options.neighbour.take() else { return };
        let Options { files, only, mutant, trace, exact, .. } = self.options;
        let neighbour = Options { cluster: 1, files, only, mutant, trace, exact, ..*shape };
        self.neighbour = Some(Box::new(Self::new(neighbour)));
        self.adopt_failure();
        if self.faults {
            self.schedule(MISTAKES, Event::Mistake);
            self.look_for_strangers();
            self.in_the_other(Self::look_for_strangers);
        }
    }

    /// Starts the operator's periodic removal of foreign members.
    pub(super) fn look_for_strangers(&mut self) {
        if self.is_beside_another() {
            self.schedule(LOOKS, Event::PartWays);
        }
    }

    /// Whether the run has two clusters.
    const fn is_beside_another(&self) -> bool {
        self.neighbour.is_some() || self.options.cluster > 0
    }

    /// Runs `action` on the other cluster, with this one as its neighbour. Does nothing if there is none.
    pub fn in_the_other(&mut self, act: impl FnOnce(&mut Self)) {
        if self.change_places() {
            act(self);
            self.change_places();
            self.adopt_failure();
        }
    }

    fn change_places(&mut self) -> bool {
        let Some(mut other) = self.neighbour.take() else { return false };
        other.now = other.now.max(self.now);
        std::mem::swap(self, &mut other);
        self.neighbour = Some(other);
        true
    }

    fn adopt_failure(&mut self) {
        let theirs = self.neighbour.as_ref().and_then(|other| other.failure.clone());
        if let Some(Failure { check, sentence, at }) = theirs.filter(|_| self.failure.is_none()) {
            self.failure = Some(Failure { check, sentence: format!("in the other cluster: {sentence}"), at });
        }
    }

    /// The time of the next event in either cluster.
    pub(super) fn next_at(&self) -> Time {
        let theirs = self.neighbour.as_ref().map_or(Time::NEVER, |other| other.own_next_at());
        self.own_next_at().min(theirs)
    }

    /// Handles the other cluster's next event if it is due first. Returns whether it did.
    pub(super) fn neighbour_advances(&mut self) -> bool {
        let own = self.own_next_at();
        let Some(other) = self.neighbour.as_mut().filter(|other| other.own_next_at() < own) else {
            return false;
        };
        other.advance();
        self.now = self.now.max(other.now);
        self.events += 1;
        self.carry_letters();
        self.adopt_failure();
        true
    }

    /// Moves each cluster's outgoing messages into the other's event queue.
    pub(super) fn carry_letters(&mut self) {
        let Some(mut other) = self.neighbour.take() else { return };
        for (at, letter) in std::mem::take(&mut self.letters) {
            other.schedule_at(at.max(other.now), Event::Letter(Box::new(letter)));
        }
        for (at, letter) in std::mem::take(&mut other.letters) {
            self.schedule_at(at.max(self.now), Event::Letter(Box::new(letter)));
        }
        self.neighbour = Some(other);
    }

    fn post(&mut self, letter: Letter) {
        let (low, high) = self.options.delay;
        let takes = between(&mut self.people, low, high);
        self.letters.push((self.now + takes, letter));
    }

    /// Sends a request whose address belongs to no server of this cluster. Returns false if there is no other cluster.
    pub(super) fn sends_abroad(
        &mut self,
        node: usize,
        to: &Peer,
        sequence: Sequence,
        request: &Request,
        regard: ExpectedPeer,
    ) -> bool {
        if !self.is_beside_another() {
            return false;
        }
        let snapshot = self.snapshot_for(node, request).map(Box::new);
        let (from, asker) = (self.servers[node].peer.clone(), (node, self.servers[node].epoch, sequence));
        let silence = Letter::Silence { asker, to: to.id.clone() };
        self.schedule(self.options.request_timeout, Event::Letter(Box::new(silence)));
        if snapshot.is_some() || !matches!(request, Request::InstallSnapshot { .. }) {
            self.post(Letter::Request {
                to: to.clone(),
                from,
                asker,
                request: request.clone(),
                regard,
                snapshot,
            });
        }
        true
    }

    /// Sends the response to the other cluster if the request came from there. Returns whether it did.
    pub(super) fn answers_abroad(&mut self, node: usize, received: &Received, response: &Response) -> bool {
        let Some(asker) = received.from.checked_sub(ABROAD) else { return false };
        self.cover("clusters: responses to foreign requests");
        let (from, asker) = (self.servers[node].peer.id.clone(), (asker, received.epoch, received.sequence));
        self.post(Letter::Answer { asker, from, response: *response });
        true
    }

    /// Whether a request came from the other cluster.
    pub(super) const fn is_from_abroad(received: &Received) -> bool {
        received.from >= ABROAD
    }

    fn read_letter(&mut self, letter: Letter) {
        let reader = match &letter {
            Letter::Request { to, .. } => self.servers.iter().position(|server| server.peer == *to),
            Letter::Answer { asker, .. } | Letter::Silence { asker, .. } => Some(asker.0),
        };
        let Some(node) = reader else { return };
        let goes_on = self.servers[node].paused_until;
        if goes_on > self.now {
            return self.schedule_at(goes_on, Event::Letter(Box::new(letter)));
        }
        match letter {
            Letter::Request { from, asker, request, regard, snapshot, .. } => {
                let Some(core) = &self.servers[node].core else { return };
                // A server without a configuration may join any cluster, by design.
                if core.configuration().is_empty() || self.servers[node].disk.failed {
                    return;
                }
                let heard = core.accepts_peer(&from, Some(regard));
                // So may an initial voter that has only the bootstrap entry: it follows the first leader with a
                // member's id.
                if core.commit_index() == LogIndex::ZERO && core.last().index == LogIndex(1) {
                    return;
                }
                self.cover("clusters: foreign requests");
                let stored = snapshot.as_ref().map(|snapshot| snapshot.meta.last).filter(|_| heard);
                if let Some(snapshot) = snapshot.filter(|_| heard)
                    && !self.stores(node, *snapshot)
                {
                    return;
                }
                self.next_token += 1;
                let reply = ReplyToken(self.next_token);
                let (number, epoch, sequence) = asker;
                let (number, told) = (ABROAD + number, request.clone());
                let received = Received { from: number, epoch, sequence, request, regard: Some(regard) };
                self.servers[node].received.insert(reply, received);
                self.hear_stranger(node, Input::Request { from, request: told, reply, regard: Some(regard) });
                if let Some(last) = stored {
                    self.remove_refused(node, last);
                }
            }
            Letter::Answer { asker: (node, epoch, sequence), from, response } => {
                if self.is_current(node, epoch) {
                    self.hear_stranger(node, Input::Response { from, sequence, response });
                }
            }
            Letter::Silence { asker: (node, epoch, sequence), to } => {
                if self.is_current(node, epoch) {
                    self.step(node, Input::SendFailed { to, sequence });
                }
            }
        }
    }

    /// Steps a core with a foreign input. The specification does not see the input, so it must change nothing.
    fn hear_stranger(&mut self, node: usize, input: Input) {
        self.stranger_speaks = true;
        self.step(node, input);
        self.stranger_speaks = false;
    }

    /// The running servers of the other cluster that have committed an entry.
    fn strangers(&self) -> Vec<usize> {
        let Some(other) = &self.neighbour else { return Vec::new() };
        let founded = |node: &usize| {
            let core = other.servers[*node].core.as_ref();
            core.is_some_and(|core| core.commit_index() > LogIndex::ZERO)
        };
        (0..other.servers.len()).filter(founded).collect()
    }

    /// An operator of either cluster confuses a server with one of the other cluster.
    fn mistake(&mut self) {
        let next = MISTAKES.mul_f64(self.people.random_range(0.1..2.0));
        self.schedule(next, Event::Mistake);
        if self.people.random_range(0..2) == 0 {
            self.one_mistake();
        } else {
            self.in_the_other(Self::one_mistake);
        }
    }

    fn one_mistake(&mut self) {
        let strangers = self.strangers();
        let Some(leader) = liveness::ready_leader(&self.servers).filter(|_| !strangers.is_empty()) else {
            return;
        };
        let stranger = strangers[self.people.random_range(0..strangers.len())];
        match self.people.random_range(0..4) {
            0 | 1 => {
                let known = self.servers.len() > stranger;
                if !known || (self.can_lose(&BTreeSet::from([stranger])) && stranger != leader) {
                    let votes = self.people.random_range(0..2) == 0;
                    self.add_stranger(leader, stranger, votes);
                }
            }
            2 => self.trade_places(stranger),
            _ => {
                // Restart a single-server cluster, which raises its term each time.
                self.in_the_other(|other| {
                    if other.options.voters == 1 {
                        other.crash(stranger);
                        other.start(stranger);
                    }
                });
            }
        }
    }

    /// Adds a server of the other cluster to this one. If a member has the same id, this looks like an address change.
    ///
    /// # Panics
    /// If there is no other cluster.
    pub fn add_stranger(&mut self, leader: usize, stranger: usize, votes: bool) -> RequestId {
        let Peer { id, address } =
            self.neighbour.as_ref().expect("the run has a second cluster").servers[stranger].peer.clone();
        self.cover("clusters: foreign servers added");
        if let Some(server) = self.servers.get_mut(stranger).filter(|server| !server.moved) {
            server.moved = true;
            self.schedule(LOOKS, Event::Moved { node: stranger });
        }
        if votes {
            return self.ask(leader, Asked::Change, |request| Input::AddVoter {
                request,
                id,
                address,
                expected: None,
            });
        }
        self.change(leader, ConfigurationChange::AddNonvoter { id, address })
    }

    /// If both clusters can tolerate it, swaps the addresses of their servers with this id, as if the machines or disks
    /// had been mixed up.
    fn trade_places(&mut self, node: usize) {
        let alone = BTreeSet::from([node]);
        let mut can = node < self.servers.len() && !self.servers[node].lost && self.can_lose(&alone);
        self.in_the_other(|other| can &= other.can_lose(&alone) && !other.servers[node].lost);
        if can {
            self.swap_addresses(node);
            self.servers[node].moved = true;
            self.schedule(LOOKS, Event::Moved { node });
            self.in_the_other(|other| {
                other.servers[node].moved = true;
                other.schedule(LOOKS, Event::Moved { node });
            });
        }
    }

    /// Restarts the two servers with this id, each at the other's address.
    ///
    /// # Panics
    /// If there is no other cluster with a server of this id.
    pub fn swap_addresses(&mut self, node: usize) {
        self.cover("clusters: addresses swapped");
        self.crash(node);
        let mine = self.servers[node].peer.address.clone();
        let mut theirs = None;
        self.in_the_other(|other| {
            other.crash(node);
            theirs = Some(std::mem::replace(&mut other.servers[node].peer.address, mine));
            other.start(node);
        });
        self.servers[node].peer.address = theirs.expect("the run has a second cluster");
        self.start(node);
    }

    /// The operator removes a member that is not one of this cluster's servers.
    fn part_ways(&mut self) {
        self.schedule(LOOKS, Event::PartWays);
        let Some(leader) = liveness::ready_leader(&self.servers) else { return };
        let Some(core) = &self.servers[leader].core else { return };
        let strange = |member: &&raft::Server| self.servers.iter().all(|server| server.peer.id != member.id);
        let found = core.configuration().servers().iter().find(strange).map(|member| member.id.clone());
        if let Some(id) = found {
            self.change(leader, ConfigurationChange::RemoveServer { id });
        }
    }
}
