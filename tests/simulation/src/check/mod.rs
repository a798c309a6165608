//! The invariant checkers, one per file. Invariant ids are defined in `tests/simulation/README.md`: S safety,
//! M membership, L leases and reads, C clients, V liveness, R resources, A autopilot. Ids padded to two digits, and all
//! that start with E (elections) or D (disks), are items of `tests/simulation/catalogue.md`.
//!
//! [`crate::world::World`] reports every event to the checkers, which keep their state for the whole run, across
//! crashes. A `record_*` method only updates that state; a `check_*` function also returns a [`Verdict`].

pub mod acks_durable;
pub mod autopilot;
pub mod availability;
pub mod changes;
pub mod clients;
pub mod clusters;
pub mod commit;
pub mod configuration_in_force;
pub mod election_safety;
pub mod failed_disk;
pub mod incarnation;
pub mod leader_completeness;
pub mod lease_invalidation;
pub mod leases;
pub mod linearizable;
pub mod liveness;
pub mod log_matching;
pub mod match_index;
pub mod membership;
pub mod memory;
pub mod monotonic;
pub mod one_vote;
pub mod progress;
pub mod proposals;
pub mod quorum_contact;
pub mod reads;
pub mod stability;
pub mod stalled_disk;
pub mod state_machine_safety;
pub mod transfer;
pub mod unique_members;

use raft::core::{Effect, Event, RaftCore, Write};
use raft::{LogIndex, Time};

use crate::server::{CoreState, SimServer};

/// The result of a check. The error describes the violation.
pub type Verdict = Result<(), String>;

/// A [`Verdict`] whose error also names the checker.
pub type NamedVerdict = Result<(), (&'static str, String)>;

fn named(checker: &'static str, verdict: Verdict) -> NamedVerdict {
    verdict.map_err(|message| (checker, message))
}

/// One step (the handling of one input) of a server's Raft core, after its effects were performed.
#[derive(Debug)]
pub struct Step<'a> {
    /// The server's number.
    pub node: usize,
    /// The global simulated time.
    pub now: Time,
    /// The core's state before the step.
    pub before: CoreState,
    /// Each new commit index in order, with the index of the configuration in force at that point.
    pub commits: Vec<(LogIndex, LogIndex)>,
    /// All servers.
    pub servers: &'a [SimServer],
}

impl<'a> Step<'a> {
    /// Extracts a step's commits from its effects. A leader may commit a joint configuration and append the next one in
    /// the same step, so each commit is checked against the configuration that was in force at that point.
    #[must_use]
    pub fn commits_of(before: CoreState, effects: &[Effect]) -> Vec<(LogIndex, LogIndex)> {
        let mut in_force = before.configuration;
        let mut commits = Vec::new();
        for effect in effects {
            match effect {
                Effect::Notify(Event::Configuration { index }) => in_force = *index,
                Effect::Commit { through } => commits.push((*through, in_force)),
                _ => {}
            }
        }
        commits
    }

    /// The server that took the step.
    #[must_use]
    pub fn server(&self) -> &'a SimServer {
        &self.servers[self.node]
    }

    /// Its core.
    ///
    /// # Panics
    /// Never: only a running server takes steps.
    #[must_use]
    pub fn core(&self) -> &'a RaftCore {
        self.server().core.as_ref().expect("a server that steps is up")
    }

    /// Whether the server became leader in this step.
    #[must_use]
    pub fn became_leader(&self) -> bool {
        use raft::core::Role::Leader;
        let core = self.core();
        core.role() == Leader && (self.before.role != Leader || self.before.term != core.term())
    }
}

/// The checkers that keep state.
#[derive(Debug, Default)]
pub struct Checks {
    /// A term has at most one leader.
    pub election_safety: election_safety::ElectionSafety,
    /// A server votes once per term.
    pub one_vote: one_vote::OneVote,
    /// A server that lost its disk does not vote under its old identity.
    pub incarnation: incarnation::Incarnations,
    /// Entries with the same term and index are identical, and so are their prefixes.
    pub log_matching: log_matching::LogMatching,
    /// All state machines and snapshots go through the same states.
    pub state_machine_safety: state_machine_safety::StateMachineSafety,
    /// The committed log only grows, and is durable on a quorum.
    pub committed_log: commit::CommittedLog,
    /// A follower's match index never decreases.
    pub match_index: match_index::MatchIndexes,
    /// A leader has no lease while one would be unsafe, such as during a leadership transfer.
    pub lease_invalidation: lease_invalidation::LeaseInvalidation,
    /// Leadership, reads and leases are backed by recent responses from a quorum.
    pub quorum_contact: quorum_contact::QuorumContact,
    /// A leadership transfer gets a response in time.
    pub transfers: transfer::Transfers,
    /// A membership change is refused if it is stale, and otherwise completes only once committed.
    pub changes: changes::Changes,
    /// No data crosses between clusters.
    pub clusters: clusters::Clusters,
    /// Acknowledged commands are applied exactly once, and refused ones never.
    pub clients: clients::Clients,
    /// A read sees all earlier acknowledged writes.
    pub reads: reads::Reads,
    /// The client history is linearizable.
    pub linearizable: linearizable::Linearizable,
}

impl Checks {
    /// Checks one step.
    ///
    /// # Errors
    /// The first violated invariant.
    pub fn check_step(&mut self, step: &Step<'_>) -> NamedVerdict {
        let commit_before = self.committed_log.len();
        named("monotonic", monotonic::check_step(step))?;
        named("election_safety", self.election_safety.check_step(step, &self.one_vote))?;
        named("commit", self.committed_log.check_step(step))?;
        named("leader_completeness", leader_completeness::check_step(step, &self.committed_log))?;
        named("membership", membership::check_step(step, &self.committed_log))?;
        named("leases", leases::check_step(step, commit_before, &self.committed_log))?;
        named("configuration_in_force", configuration_in_force::check_step(step))?;
        named("progress", progress::check_step(step))?;
        named("match_index", self.match_index.check_step(step, &self.committed_log))
    }

    /// Checks a write that a core has just issued, before it is applied to the server's log.
    ///
    /// # Errors
    /// The first violated invariant.
    pub fn check_write(&mut self, step: &Step<'_>, write: &Write) -> NamedVerdict {
        named("monotonic", monotonic::check_write(step, write))?;
        named("unique_members", unique_members::check_write(step.core().me().id.as_str(), write))?;
        named("log_matching", self.log_matching.check_write(step, write))?;
        named("membership", membership::check_write(step, write))?;
        named("clusters", self.clusters.check_write(step.core().me().id.as_str(), write))
    }
}
