//! Tracks which known failure modes of `tests/simulation/catalogue.md` a run could have triggered. A passing run says
//! nothing about the others.
//!
//! Each failure mode has a coverage *region*: the situation in which it can occur, not the defect itself. [`Regions`]
//! observes every step of a Raft core, and every crash and start; [`regions`] defines the conditions.

pub mod regions;

use std::collections::{BTreeMap, BTreeSet};

use raft::core::{Effect, Input, RaftCore, RequestId, Role, Sequence};
use raft::{EntryId, LogIndex, ServerId, Term, Time};

use crate::network::Network;
use crate::options::Options;
use crate::server::SimServer;

/// The state of a core before a step.
#[derive(Clone, Debug)]
pub struct StateBefore {
    role: Role,
    term: Term,
    voted_for: Option<ServerId>,
    leader: Option<ServerId>,
    commit: LogIndex,
    applied: LogIndex,
    durable: LogIndex,
    last: EntryId,
    /// Whether it was a leader that had committed an entry of its term.
    ready: bool,
    configuration: LogIndex,
    joint: bool,
    voters: usize,
}

impl StateBefore {
    /// Captures the state of a core.
    #[must_use]
    pub fn of(core: &RaftCore) -> Self {
        Self {
            role: core.role(),
            term: core.term(),
            voted_for: core.hard_state().voted_for.clone(),
            leader: core.leader().map(|leader| leader.id.clone()),
            commit: core.commit_index(),
            applied: core.applied_index(),
            durable: core.durable_index(),
            last: core.last(),
            ready: core.is_ready(),
            configuration: core.configuration_index(),
            joint: core.configuration().is_joint(),
            voters: core.configuration().voters_count(),
        }
    }

    fn leads(&self) -> bool {
        self.role == Role::Leader
    }
}

/// One step of a core, before the simulator has performed its effects.
#[derive(Debug)]
pub struct ObservedStep<'a> {
    /// The global simulated time.
    pub now: Time,
    /// The server that made the step.
    pub node: usize,
    /// The state of its core before the step.
    pub before: StateBefore,
    /// The step's input.
    pub input: &'a Input,
    /// The core after the step.
    pub core: &'a RaftCore,
    /// The step's effects.
    pub effects: &'a [Effect],
    /// All servers.
    pub servers: &'a [SimServer],
    /// The links, with the cuts in force during the step.
    pub network: &'a Network,
    /// The options of the run.
    pub options: &'a Options,
}

impl<'a> ObservedStep<'a> {
    fn server(&self) -> &'a SimServer {
        &self.servers[self.node]
    }

    fn server_of(&self, id: &ServerId) -> Option<&'a SimServer> {
        self.servers.iter().find(|server| server.peer.id == *id)
    }

    fn leads(&self) -> bool {
        self.core.role() == Role::Leader
    }

    fn became_leader(&self) -> bool {
        self.leads() && !(self.before.leads() && self.before.term == self.core.term())
    }

    fn committed_through(&self) -> Option<LogIndex> {
        self.effects.iter().rev().find_map(|effect| match effect {
            Effect::Commit { through } => Some(*through),
            _ => None,
        })
    }
}

/// Counts how often each region was entered.
#[derive(Debug, Default)]
pub struct Regions {
    entered: BTreeMap<&'static str, u64>,
    /// The term in which each server last started.
    start_terms: BTreeMap<usize, Term>,
    /// Servers that lost leadership while they had unsynced entries.
    unsynced: BTreeSet<usize>,
    /// The granted votes received so far, by candidate, its process generation and the request's sequence number.
    grants: BTreeSet<(usize, u64, Sequence)>,
    /// The leader and the receiver of each snapshot sent.
    snapshots: BTreeSet<(usize, ServerId)>,
    /// Leaders that sent a TimeoutNow, with the term.
    timeout_now_sent: BTreeSet<(usize, Term)>,
    /// Servers that were removed from the configuration.
    removed: BTreeSet<ServerId>,
    /// Leadership transfers in progress, with their requests.
    transfers: BTreeSet<(usize, RequestId)>,
    /// The expiry of each server's latest lease, in local time.
    leases: BTreeMap<usize, Time>,
    /// The number of pending reads at each leader.
    pending_reads: BTreeMap<usize, u32>,
}

impl Regions {
    fn enter(&mut self, region: &'static str) {
        *self.entered.entry(region).or_default() += 1;
    }

    fn enter_if(&mut self, region: &'static str, entered: bool) {
        if entered {
            self.enter(region);
        }
    }

    /// How often each region was entered. Regions that were never entered are absent.
    #[must_use]
    pub const fn entered(&self) -> &BTreeMap<&'static str, u64> {
        &self.entered
    }

    /// Enters the regions that are tied to this coverage counter.
    pub fn on_counter(&mut self, counter: &str) {
        for (region, name) in regions::BY_COUNTER {
            self.enter_if(region, *name == counter);
        }
    }
}
