//! Demotes or replaces voters that are running but hung or slow, and transfers leadership away from a slow leader.
//!
//! These rules apply under every promoter (the policy that selects the voters). A slow server, or outlier, is much
//! slower than most voters, or cannot reach a member that they reach. It is swapped atomically with a standby, a
//! healthy non-voter that is ready for promotion.

use std::time::Duration;

use super::inputs::Inputs;
use super::measurements::OUTLIER_GRACE;
use super::plan::Candidate;
use super::policy::Policy;
use super::safety::Safety;
use super::{removal, what_if};
use crate::model::duration_text::short;
use crate::model::{Action, NodeStatus, Reason, ServerState, Step, server_order};
use crate::promoter::PromoterInput;

/// How long a running voter must be unhealthy to count as hung. By then a crashed one is reported as failed.
const HUNG_AFTER: Duration = Duration::from_secs(10);

/// The rules, for one iteration of the control loop.
pub(super) struct ImpairedRules<'a, 'p> {
    /// Everything that this iteration has observed, and the capabilities of the Raft implementation.
    pub(super) inputs: &'a Inputs,
    /// What the promoter sees: the cluster state, the configuration and the operator overrides.
    pub(super) input: &'a PromoterInput<'a>,
    /// Checks whether a step is safe.
    pub(super) safety: &'a Safety<'a>,
    /// Calls the promoter. The functions of `what_if` ask it about a hypothetical cluster.
    pub(super) policy: &'a mut Policy<'p>,
}

impl ImpairedRules<'_, '_> {
    /// Returns the candidate steps. `proposed` holds the promoter's proposals, which take precedence.
    pub(super) fn candidates(&mut self, proposed: &[Candidate]) -> Vec<Candidate> {
        let PromoterInput { now, config, state, .. } = *self.input;
        let overrides = self.input.overrides();
        if config.uses_hashicorp_health_rules() {
            return Vec::new();
        }
        // Voters that an operator has drained (told to give up their vote), put in maintenance or approved to stop are
        // exempt.
        let is_not_exempt = |voter: &&ServerState| {
            let has_override = overrides.drained.contains_key(&voter.id)
                || overrides.maintenance_reason(Some(&voter.id), now).is_some();
            !has_override
                && overrides.stop_hold_remaining(&voter.id, now).is_none()
                && proposed.iter().all(|it| it.server != voter.id)
        };
        let impaired = |it: &&ServerState| self.is_hung(it) || is_persistent_outlier(it);
        let voters =
            state.servers.values().filter(|server| server.is_voter()).filter(impaired).filter(is_not_exempt);
        let (hung, outliers): (Vec<_>, Vec<_>) = voters.partition(|voter| !voter.health.healthy);

        let mut candidates = Vec::new();
        let mut vetoed = |voter: &&ServerState, this: &mut Self| {
            let veto = this.policy.keep_voter(this.input, voter).err();
            candidates
                .extend(veto.clone().map(|reason| Candidate::refused(&voter.id, Action::Demote, reason)));
            veto.is_some()
        };
        let hung: Vec<_> = hung.into_iter().filter(|voter| !vetoed(voter, self)).collect();
        let (leader, slow): (Vec<_>, Vec<_>) = outliers.into_iter().partition(|voter| voter.is_leader());
        let slow: Vec<_> =
            slow.into_iter().filter(|voter| leader.is_empty() && !vetoed(voter, self)).collect();

        if proposed.is_empty() {
            candidates.extend(hung.iter().chain(&slow).find_map(|voter| self.swap(voter)));
        }
        candidates.extend(self.demotions(&hung));
        candidates.extend(leader.first().map(|leader| self.transfer(leader)));
        candidates
    }

    fn is_hung(&self, voter: &ServerState) -> bool {
        let health = &voter.health;
        health.reasons.iter().any(|reason| reason.is_stall() || reason.is_unresponsive())
            && voter.node_status == NodeStatus::Alive
            && !voter.is_leader()
            && self.input.now.since(health.stable_since) >= HUNG_AFTER
    }

    /// Demotes the hung voters if the failure tolerance is higher without them.
    fn demotions(&self, hung: &[&ServerState]) -> Vec<Candidate> {
        let state = self.input.state;
        let quorum = (state.voters.len() - hung.len()) / 2 + 1;
        let (before, after) = (state.failure_tolerance, state.healthy_voters_count().saturating_sub(quorum));
        if after <= before || !self.inputs.capabilities.demotion {
            return Vec::new();
        }
        let demote = |voter: &&ServerState| {
            let allowed = self
                .safety
                .check_demotion(voter)
                .and_then(|()| removal::check_vote_loss(self.inputs, self.input, voter));
            let result =
                allowed.map(|()| (Step::Demote { id: voter.id.clone() }, Reason::Hung { before, after }));
            Candidate { server: voter.id.clone(), action: Action::Demote, result }
        };
        hung.iter().map(demote).collect()
    }

    /// Replaces a hung voter with any standby, and a slow one with a faster standby.
    fn swap(&mut self, voter: &ServerState) -> Option<Candidate> {
        if !self.input.config.removal.swap || !self.inputs.capabilities.atomic {
            return None;
        }
        let failure = voter.health.reasons.first();
        // A voter is not replaced for failing to reach a member, because the fault may be at either end of the link.
        let faster =
            |it: &ServerState| voter.latency_stats().unreachable.unwrap_or(0) == 0 && is_faster(it, voter);
        let standby =
            what_if::replacement(self.input, self.policy, voter, |it| failure.is_some() || faster(it))?;
        let why = failure.map_or_else(|| slowness_text(voter, standby), ToString::to_string);
        let (id, address, out) = (standby.id.clone(), standby.address.clone(), voter.id.clone());
        let reason = Reason::Replaces { server: out.clone(), why };
        // Without a `class` (a kind of dead server), the outgoing voter is demoted rather than removed.
        let step = Step::Swap { id: id.clone(), address, out, class: None };
        Some(Candidate {
            server: id,
            action: Action::Swap,
            result: self.safety.check_swap(standby, voter).map(|()| (step, reason)),
        })
    }

    /// Moves leadership to the fastest voter that is better than the leader.
    fn transfer(&mut self, leader: &ServerState) -> Candidate {
        let (now, state, overrides) = (self.input.now, self.input.state, self.input.overrides());
        let unreachable = leader.latency_stats().unreachable.filter(|count| *count > 0);
        let better = |it: &ServerState| match unreachable {
            Some(_) => !it.is_outlier() && it.latency_stats().unreachable == Some(0),
            None => is_faster(it, leader),
        };
        let eligible = |it: &&ServerState| {
            self.safety.check_transfer(it).is_ok()
                && it.is_stable(now)
                && !overrides.is_blocked(&it.id, now)
                && better(it)
        };
        let mut targets: Vec<_> = state.servers.values().filter(eligible).collect();
        targets.sort_by(|a, b| {
            a.latency_stats().commit_time.cmp(&b.latency_stats().commit_time).then(server_order(a, b))
        });
        let Some(target) = targets.iter().find(|it| what_if::accepts_leader(self.input, self.policy, &it.id))
        else {
            let (promoter, text) =
                (self.policy.name().clone(), String::from("it would move leadership again"));
            let reason = if targets.is_empty() {
                Reason::NoSuccessor
            } else {
                Reason::KeptByPolicy { promoter, text }
            };
            return Candidate::refused(&leader.id, Action::Transfer, reason);
        };
        let why = match unreachable {
            Some(count) => format!("it cannot reach {count} of the members that {} reaches", target.id),
            None => slowness_text(leader, target),
        };
        let (step, reason) =
            (Step::Transfer { id: target.id.clone() }, Reason::Outlier { leader: leader.id.clone(), why });
        Candidate { server: target.id.clone(), action: Action::Transfer, result: Ok((step, reason)) }
    }
}

fn is_persistent_outlier(server: &ServerState) -> bool {
    server.health.healthy && server.latency_stats().outlier_for >= Some(OUTLIER_GRACE)
}

/// Returns whether `server` is no outlier and at least twice as fast as `other`, so that the move will not be reversed.
/// A server's `commit_time` is how long a write would take if it led.
fn is_faster(server: &ServerState, other: &ServerState) -> bool {
    let times = server.latency_stats().commit_time.zip(other.latency_stats().commit_time);
    !server.is_outlier() && times.is_some_and(|(time, other)| time.saturating_mul(2) < other)
}

fn slowness_text(slow: &ServerState, fast: &ServerState) -> String {
    let time = |server: &ServerState| short(server.latency_stats().commit_time.unwrap_or_default());
    format!("a sync and a round trip to a quorum take {}, and {} on {}", time(slow), time(fast), fast.id)
}
