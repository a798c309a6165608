//! Safety checks, which override the promoter and every other rule.
//!
//! Invariants for every step:
//! * the healthy voters form a quorum of both the old and the new configuration, so the step can commit and the
//!   cluster stays available;
//! * when a voter is demoted or removed, suspect voters and voters approved to stop do not count;
//! * voters that replicate but cannot serve requests count as well, unless the step takes a healthy server's vote.
//!   Otherwise they could not be replaced;
//! * broken links neither make a new vote lower the failure tolerance, nor the loss of a vote end the quorum;
//! * no step relies on a server whose machine may be terminated (see `listing`);
//! * the leader is never demoted, and the module `removal` ensures that it is never removed;
//! * no demotion or removal leaves fewer than `min_quorum` voters, unless a promotion has paid for it, or the `checklist`
//!   exempts it;
//! * only a healthy member is promoted, and only after its stabilization time, unless it replaces a leaving member
//!   or is needed after rejoining (see `returning`);
//! * a voter is swapped with a non-voter in one step only if the Raft implementation applies both changes atomically;
//! * the health of non-voters never affects a quorum check.
//!
//! Under the first rule fewer than half of the voters can be dead, so no sequence of removals takes half of
//! the original voters. This matches the minority limit of hashicorp/raft-autopilot.

use raft_types::Time;

use super::checklist::{Check, Origin};
use super::tolerance::VoterSet;
use super::{limits, listing, voter_count};
use crate::core::input::evidence::Evidence;
use crate::core::input::inputs::Inputs;
use crate::core::input::settings::Settings;
use crate::model::{Capabilities, Config, Overrides, RaftState, Reason, ServerState, State};

/// Checks steps against one state.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Safety<'a> {
    pub(crate) evidence: &'a Evidence,
    now: Time,
    pub(crate) config: &'a Settings,
    capabilities: Capabilities,
    overrides: &'a Overrides,
    pub(crate) current: VoterSet<'a>,
    state: &'a State,
    voters: usize,
    /// The voters that are healthy, or unhealthy only because they cannot serve requests.
    replicating_voters: usize,
    /// The healthy voters that are neither suspect nor approved to stop.
    reliable_voters: usize,
    /// The voters that replicate but cannot serve requests, and are not approved to stop.
    unready_voters: usize,
}

impl<'a> Safety<'a> {
    pub(crate) fn new(inputs: &'a Inputs, config: &'a Settings, state: &'a State) -> Self {
        let now = inputs.now;
        let capabilities = inputs.capabilities;
        let overrides = &inputs.overrides;
        let unready = || state.servers.values().filter(|server| server.is_unready_voter());
        Self {
            now,
            config,
            capabilities,
            overrides,
            evidence: &inputs.evidence,
            current: VoterSet::current(state, &inputs.evidence),
            state,
            voters: state.voters.len(),
            replicating_voters: state.healthy_voters_count() + unready().count(),
            reliable_voters: state
                .servers
                .values()
                .filter(|server| is_reliable(overrides, server, now))
                .count(),
            unready_voters: unready().filter(|it| !overrides.is_held(&it.id, now)).count(),
        }
    }

    pub(crate) fn check_promotion(&self, server: &ServerState) -> Result<(), Reason> {
        self.check_standby(server)?;
        self.check_early_promotion(server)
    }

    fn check_standby(&self, server: &ServerState) -> Result<(), Reason> {
        match server.raft_state {
            // The Raft implementation promotes a staging server by itself.
            RaftState::Staging => return Err(Reason::IsStaging),
            RaftState::Leader | RaftState::Voter | RaftState::None => return Err(Reason::AlreadyVoter),
            RaftState::Nonvoter => {}
        }
        check_health(server)?;
        if !server.is_stable(self.now) {
            return Err(stabilization_wait(self.config, server, self.now));
        }
        self.quorum_before()
    }

    /// Checks whether the member may be promoted to replace a leaving voter, without the stabilization time.
    pub(crate) fn check_early_promotion(&self, server: &ServerState) -> Result<(), Reason> {
        check_health(server)?;
        // A quorum of the old voters and this healthy server are a quorum of the new ones.
        self.quorum_before()?;
        self.check_result(Some(server), None)
    }

    /// Checks whether the cluster keeps its quorum after this server leaves. The server stays up until it is
    /// removed, even if it was approved to stop.
    pub(crate) fn check_leave(&self, server: &ServerState) -> Result<(), Reason> {
        if !server.is_voter() {
            return self.quorum_before();
        }
        let remaining = self.voters.saturating_sub(1);
        self.naming_holds(server, |held| quorum_after(remaining, self.counted(server).1 + held))?;
        self.check_result(None, Some(server))
    }

    pub(crate) fn check_demotion(&self, server: &ServerState) -> Result<(), Reason> {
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
        self.check_vote_loss(Origin::Automatic, server)
    }

    /// Checks whether the dead member, which is not the leader, may be removed.
    pub(crate) fn check_removal(&self, server: &ServerState) -> Result<(), Reason> {
        if !server.is_voter() {
            return self.quorum_before();
        }
        self.check_vote_loss(Origin::Automatic, server)
    }

    /// Checks that the member takes no state with it that an operator may yet choose. Changes are made one at a time, so of
    /// two members that depart together, the second finds that it is the last.
    pub(crate) fn check_other_copy(&self, origin: Origin, server: &ServerState) -> Result<(), Reason> {
        if origin.requires(Check::OtherCopy) && self.evidence.is_last_with_state(&server.id, self.state) {
            return Err(Reason::LastWithState);
        }
        Ok(())
    }

    /// Checks whether `incoming` may replace the voter `outgoing` in a single step.
    ///
    /// While the change is under way both configurations must agree, so the healthy voters must be a quorum
    /// of each.
    pub(crate) fn check_swap(&self, incoming: &ServerState, outgoing: &ServerState) -> Result<(), Reason> {
        self.check_standby(incoming)?;
        if outgoing.is_leader() {
            return Err(Reason::IsLeader);
        }
        if !outgoing.is_voter() {
            return Err(Reason::NotVoter);
        }
        if !self.capabilities.atomic || !self.capabilities.demotion {
            return Err(Reason::Unsupported { what: String::from("change two members in one step") });
        }
        self.naming_holds(outgoing, |held| quorum_after(self.voters, self.counted(outgoing).1 + held + 1))?;
        self.check_result(Some(incoming), Some(outgoing))
    }

    pub(crate) fn check_transfer(&self, server: &ServerState) -> Result<(), Reason> {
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
        listing::check_reliable(self.state, server)?;
        self.quorum_before()
    }

    /// Checks that the voter has no broken link to a healthy voter, which it would lose as the leader.
    pub(crate) fn check_links(&self, voter: &ServerState) -> Result<(), Reason> {
        let broken = self.current.broken_links().find(|(from, to)| *from == voter.id || *to == voter.id);
        broken.cloned().map_or(Ok(()), |(from, to)| Err(Reason::BrokenLink { from, to }))
    }

    /// Checks whether the member may be removed because a new server has its address. Later checks assume that it was.
    pub(crate) fn check_and_apply_eviction(&mut self, server: &ServerState) -> Result<(), Reason> {
        self.check_other_copy(Origin::of_eviction(server), server)?;
        if !server.is_voter() {
            return self.quorum_before();
        }
        self.check_vote_loss(Origin::of_eviction(server), server)?;
        self.voters = self.voters.saturating_sub(1);
        self.replicating_voters -= usize::from(server.health.healthy || server.is_unready_voter());
        self.unready_voters = self.unready_voters.saturating_sub(usize::from(server.is_unready_voter()));
        self.reliable_voters = self.reliable_voters.saturating_sub(usize::from(self.is_reliable(server)));
        Ok(())
    }

    fn is_reliable(&self, server: &ServerState) -> bool {
        is_reliable(self.overrides, server, self.now)
    }

    /// Returns how many voters count for a step that takes this one's vote: with it, and without it.
    fn counted(&self, outgoing: &ServerState) -> (usize, usize) {
        let is_held = self.overrides.is_held(&outgoing.id, self.now);
        let all = match outgoing.health.healthy {
            true => self.reliable_voters,
            false => self.reliable_voters + self.unready_voters,
        };
        let counts = self.is_reliable(outgoing) || (outgoing.is_unready_voter() && !is_held);
        (all, all.saturating_sub(usize::from(counts)))
    }

    /// Returns on how many voters the cluster can rely once this one has departed.
    pub(crate) fn counted_without(&self, departing: &ServerState) -> usize {
        let mut counted = self.counted(departing).1;
        if departing.health.healthy {
            let others = self.state.servers.values().filter(|it| it.id != departing.id);
            counted -= others.filter(|it| self.is_reliable(it) && listing::is_listed(it)).count();
        }
        counted
    }

    fn check_vote_loss(&self, origin: Origin, server: &ServerState) -> Result<(), Reason> {
        self.check_quorum_without(server)?;
        origin.check(Check::MinQuorum, || self.check_min_quorum(server, self.voters.saturating_sub(1)))
    }

    /// Checks that `remaining` voters are enough once this one has lost its vote.
    pub(crate) fn check_min_quorum(&self, voter: &ServerState, remaining: usize) -> Result<(), Reason> {
        if self.is_paid_for(voter, remaining) { Ok(()) } else { limits::min_quorum(self.config, remaining) }
    }

    /// Returns whether the voter has failed, and as many voters remain without it as before its replacement was promoted.
    /// No minimum applies then, as for a swap.
    pub(crate) fn is_paid_for(&self, voter: &ServerState, remaining: usize) -> bool {
        self.config.removal.swap
            && !voter.health.healthy
            && remaining >= voter_count::settled(self.state, self.evidence.settled_voters)
    }

    /// Checks that there is a connected quorum both with this voter and without it.
    pub(crate) fn check_quorum_without(&self, server: &ServerState) -> Result<(), Reason> {
        let (before, after) = self.counted(server);
        let remaining = self.voters.saturating_sub(1);
        self.naming_holds(server, |held| {
            self.quorum(before + held).and(quorum_after(remaining, after + held))
        })?;
        self.check_result(None, Some(server))
    }

    /// Runs a quorum check, whose argument is a number of additional voters. If it fails only because other voters
    /// were approved to stop, the refusal names one of their holds.
    fn naming_holds(
        &self,
        outgoing: &ServerState,
        check: impl Fn(usize) -> Result<(), Reason>,
    ) -> Result<(), Reason> {
        let Err(reason) = check(0) else { return Ok(()) };
        let is_other = |id: &&_| {
            **id != outgoing.id && self.state.server(id).is_some_and(ServerState::is_undoubted_voter)
        };
        let mut holds: Vec<_> =
            self.overrides.stop_holds(self.overrides.leaving.keys().filter(is_other), self.now).collect();
        Err(if check(holds.len()).is_ok() { holds.swap_remove(0) } else { reason })
    }

    /// Checks the voters that result from a step against broken links and listings.
    fn check_result(
        &self,
        incoming: Option<&ServerState>,
        outgoing: Option<&ServerState>,
    ) -> Result<(), Reason> {
        self.check_tolerance(incoming, outgoing)?;
        // The incoming server has passed its own checks.
        listing::check_change(self.state, incoming, outgoing, |it| !it.is_voter() || self.is_reliable(it))
    }

    /// Checks a step against broken links. A new vote must not lower the failure tolerance. The loss of a vote may do
    /// that on purpose, but must leave a connected quorum.
    fn check_tolerance(
        &self,
        incoming: Option<&ServerState>,
        outgoing: Option<&ServerState>,
    ) -> Result<(), Reason> {
        let after = self.current.after(incoming, outgoing);
        let involves_incoming =
            |(from, to): &&(_, _)| incoming.is_some_and(|it| it.id == *from || it.id == *to);
        let Some((from, to)) = after.broken_links().max_by_key(involves_incoming).cloned() else {
            return Ok(());
        };
        let required = self.current.tolerance().map(|now| if incoming.is_some() { now } else { 0 });
        if after.tolerance() < required { Err(Reason::BrokenLink { from, to }) } else { Ok(()) }
    }

    fn quorum_before(&self) -> Result<(), Reason> {
        self.quorum(self.replicating_voters)
    }

    /// Checks that `healthy` voters form a quorum of the current configuration.
    fn quorum(&self, healthy: usize) -> Result<(), Reason> {
        let quorum = self.voters / 2 + 1;
        if healthy < quorum { Err(Reason::NoQuorum { healthy, quorum }) } else { Ok(()) }
    }
}

/// Returns why, and for how long, the healthy server must still wait before it counts as stable and can be promoted.
pub(crate) fn stabilization_wait(config: &Config, server: &ServerState, now: Time) -> Reason {
    let is_delayed = server.stable_at > server.health.stable_since + config.server_stabilization_time;
    if server.flapping_until.is_some_and(|until| until > now && (is_delayed || server.stable_at >= until)) {
        return Reason::Flapping { left: server.stable_at.since(now), count: server.flaps };
    }
    Reason::Probation { left: server.stable_at.since(now), required: config.server_stabilization_time }
}

fn is_reliable(overrides: &Overrides, server: &ServerState, now: Time) -> bool {
    server.is_undoubted_voter() && !overrides.is_held(&server.id, now)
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
