//! Safety checks, which override the promotion policy and every other rule. A step is one membership change or
//! leadership transfer.
//!
//! Invariants for every step:
//! * the healthy voters form a quorum of both the old and the new configuration, so the step can commit and the
//!   cluster stays available;
//! * when a voter is demoted or removed, suspect voters (which failed their latest health check) and voters approved
//!   to stop do not count;
//! * the leader is never demoted, and the module `removal` ensures that it is never removed;
//! * no demotion or removal leaves fewer than `min_quorum` voters;
//! * only a healthy member is promoted, and only after its stabilization time, unless it replaces a leaving member
//!   or is needed after rejoining (see `returning`);
//! * a voter is swapped with a non-voter in one step only if the Raft implementation applies both changes atomically;
//! * the health of non-voters never affects a quorum check.
//!
//! Under the first rule fewer than half of the voters can be unhealthy, so no sequence of removals takes half of
//! the original voters. This matches the minority limit of hashicorp/raft-autopilot.

use raft_types::Time;

use super::inputs::Inputs;
use super::limits;
use crate::model::{Capabilities, Config, Overrides, RaftState, Reason, ServerState, State};

/// Checks steps against one state.
#[derive(Clone, Copy, Debug)]
pub(super) struct Safety<'a> {
    now: Time,
    config: &'a Config,
    capabilities: Capabilities,
    overrides: &'a Overrides,
    voters: usize,
    healthy_voters: usize,
    /// The healthy voters that are neither suspect nor approved to stop.
    reliable_voters: usize,
}

impl<'a> Safety<'a> {
    pub(super) fn new(inputs: &'a Inputs, config: &'a Config, state: &State) -> Self {
        let (now, capabilities, overrides) = (inputs.now, inputs.capabilities, inputs.overrides());
        let (voters, healthy_voters) = (state.voters.len(), state.healthy_voters_count());
        let reliable_voters =
            state.servers.values().filter(|server| is_reliable(overrides, server, now)).count();
        Self { now, config, capabilities, overrides, voters, healthy_voters, reliable_voters }
    }

    /// Checks whether the member may be promoted.
    pub(super) fn check_promotion(&self, server: &ServerState) -> Result<(), Reason> {
        match server.raft_state {
            // The Raft implementation promotes a staging server by itself.
            RaftState::Staging => return Err(Reason::IsStaging),
            RaftState::Leader | RaftState::Voter | RaftState::None => return Err(Reason::AlreadyVoter),
            RaftState::Nonvoter => {}
        }
        check_health(server)?;
        if !server.is_stable(self.now) {
            return Err(self.stabilization_wait(server));
        }
        self.check_early_promotion(server)
    }

    /// Checks whether the member may be promoted to replace a leaving voter, without the stabilization time.
    pub(super) fn check_early_promotion(&self, server: &ServerState) -> Result<(), Reason> {
        check_health(server)?;
        self.quorum_before()?;
        quorum_after(self.voters + 1, self.healthy_voters + 1)
    }

    /// Checks whether the cluster keeps its quorum after this server leaves. The server stays up until it is
    /// removed, even if it was approved to stop.
    pub(super) fn check_leave(&self, server: &ServerState) -> Result<(), Reason> {
        if !server.is_voter() {
            return self.quorum_before();
        }
        let others = self.reliable_voters.saturating_sub(usize::from(self.is_reliable(server)));
        quorum_after(self.voters.saturating_sub(1), others)
    }

    /// Checks whether the voter may be demoted.
    pub(super) fn check_demotion(&self, server: &ServerState) -> Result<(), Reason> {
        if server.is_leader() {
            return Err(Reason::IsLeader);
        }
        if server.raft_state == RaftState::Staging {
            return Err(Reason::IsStaging);
        }
        if !server.is_voter() {
            return Err(Reason::NotVoter);
        }
        if !self.capabilities.demotion {
            return Err(Reason::Unsupported { what: String::from("demote voters") });
        }
        self.check_vote_loss(server)
    }

    /// Checks whether the dead member, which is not the leader, may be removed.
    pub(super) fn check_removal(&self, server: &ServerState) -> Result<(), Reason> {
        if server.is_voter() { self.check_vote_loss(server) } else { self.quorum_before() }
    }

    /// Checks whether `incoming` may replace the voter `outgoing` in a single step.
    ///
    /// While the change is under way both configurations must agree, so the healthy voters must be a quorum
    /// of each.
    pub(super) fn check_swap(&self, incoming: &ServerState, outgoing: &ServerState) -> Result<(), Reason> {
        self.check_promotion(incoming)?;
        if outgoing.is_leader() {
            return Err(Reason::IsLeader);
        }
        if !outgoing.is_voter() {
            return Err(Reason::NotVoter);
        }
        if !self.capabilities.atomic || !self.capabilities.demotion {
            return Err(Reason::Unsupported { what: String::from("change two members in one step") });
        }
        quorum_after(self.voters, self.reliable_voters + 1 - usize::from(self.is_reliable(outgoing)))
    }

    /// Checks whether leadership may be transferred to the server.
    pub(super) fn check_transfer(&self, server: &ServerState) -> Result<(), Reason> {
        if server.is_leader() {
            return Err(Reason::IsLeader);
        }
        if !server.is_voter() {
            return Err(Reason::NotVoter);
        }
        if !self.capabilities.transfer {
            return Err(Reason::Unsupported { what: String::from("transfer leadership") });
        }
        check_health(server)?;
        self.quorum_before()
    }

    /// Returns why, and for how long, the healthy server must still wait before it counts as stable and can be
    /// promoted. `Probation` stands for the stabilization time.
    pub(super) fn stabilization_wait(&self, server: &ServerState) -> Reason {
        if let Some(until) =
            server.flapping_until.filter(|until| *until > self.now && server.stable_at >= *until)
        {
            return Reason::Flapping { left: until.since(self.now), count: server.flaps };
        }
        Reason::Probation {
            left: server.stable_at.since(self.now),
            required: self.config.server_stabilization_time,
        }
    }

    /// Checks whether the member may be removed because a new server has its address. Later checks assume that it was.
    pub(super) fn check_and_apply_eviction(&mut self, server: &ServerState) -> Result<(), Reason> {
        if !server.is_voter() {
            return self.quorum_before();
        }
        self.check_vote_loss(server)?;
        self.voters = self.voters.saturating_sub(1);
        self.healthy_voters = self.healthy_voters.saturating_sub(usize::from(server.health.healthy));
        self.reliable_voters = self.reliable_voters.saturating_sub(usize::from(self.is_reliable(server)));
        Ok(())
    }

    fn is_reliable(&self, server: &ServerState) -> bool {
        is_reliable(self.overrides, server, self.now)
    }

    fn check_vote_loss(&self, server: &ServerState) -> Result<(), Reason> {
        self.quorum(self.reliable_voters)?;
        let remaining = self.voters.saturating_sub(1);
        let lost = usize::from(self.is_reliable(server));
        quorum_after(remaining, self.reliable_voters.saturating_sub(lost))?;
        limits::min_quorum(self.config, remaining)
    }

    fn quorum_before(&self) -> Result<(), Reason> {
        self.quorum(self.healthy_voters)
    }

    /// Checks that `healthy` voters form a quorum of the current configuration.
    fn quorum(&self, healthy: usize) -> Result<(), Reason> {
        let quorum = self.voters / 2 + 1;
        if healthy < quorum { Err(Reason::NoQuorum { healthy, quorum }) } else { Ok(()) }
    }
}

/// Returns whether this is a healthy voter that is neither suspect nor approved to stop. An approval is recorded as a
/// stop hold.
fn is_reliable(overrides: &Overrides, server: &ServerState, now: Time) -> bool {
    server.is_healthy_voter()
        && !server.health.is_suspect()
        && overrides.stop_hold_remaining(&server.id, now).is_none()
}

fn check_health(server: &ServerState) -> Result<(), Reason> {
    // A suspect server is neither promoted nor given leadership.
    match server.health.failed_checks().next() {
        Some(reason) => Err(Reason::Health(reason.clone())),
        None => Ok(()),
    }
}

fn quorum_after(voters: usize, healthy: usize) -> Result<(), Reason> {
    let quorum = voters / 2 + 1;
    if healthy < quorum { Err(Reason::QuorumAfter { healthy, quorum }) } else { Ok(()) }
}
