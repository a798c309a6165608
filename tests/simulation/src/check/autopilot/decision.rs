//! Checks the step that autopilot decides in one round. Safety is checked against the checker's own observations.
//! Convergence and determinism are checked by rerunning the round.
//!
//! The invariant ids (A1 to A16) and the checker names (such as `a1_quorum`) are defined in
//! `tests/simulation/README.md`.

use std::time::Duration;

use autopilot::core::Mode;
use autopilot::core::{Inputs, Round};
use autopilot::membership::{Configuration, Suffrage};
use autopilot::overrides::Actor;
use autopilot::plan::DryRunPlan;
use autopilot::plan::PlannedStep;
use autopilot::{Config, NodeStatus, Promoter, Reason, Server, ServerId, State, Step};
use raft::Time;

use super::observations::is_quorum;
use super::{RemovalPass, TaskChecks};
use crate::check::{NamedVerdict, Verdict, named};

/// Checks one round, whose inputs `checks` has already recorded.
///
/// # Errors
/// The first violated invariant.
pub fn check_round(checks: &mut TaskChecks, inputs: &Inputs, round: &Round) -> NamedVerdict {
    named("a15_tolerance", check_reported_tolerance(checks, inputs, round))?;
    let dead = checks.observations.dead_voters(&inputs.view.configuration);
    let voters = inputs.view.configuration.voters_count();
    if dead != checks.removal_pass.dead || voters > checks.removal_pass.voters {
        checks.removal_pass = RemovalPass { voters, dead, removed: 0 };
    }
    checks.removal_pass.voters = checks.removal_pass.voters.max(voters);
    if inputs.view.configuration_committed && checks.voter_count.is_none_or(|(count, _)| count != voters) {
        checks.voter_count = Some((voters, checks.voter_count.is_some_and(|(count, _)| count < voters)));
    }
    let Some(planned) = &round.plan.step else { return Ok(()) };
    let default = Config::default();
    let config = inputs.config.as_ref().unwrap_or(&default);
    let decision = Decision { checks, inputs, config, planned };
    named("a5_fencing", decision.check_fencing())?;
    named("a_disabled_features", decision.check_enabled())?;
    named("a1_quorum", decision.check_quorum(&round.state))?;
    named("a2_healthy_voters_stay", decision.check_healthy_voters_stay())?;
    named("a3_stabilization_time", decision.check_stabilization_time())?;
    named("a3_grace_period", decision.check_grace_period())?;
    named("a6_tolerance", decision.check_tolerance())?;
    named("a12_quorum_contact", decision.check_quorum_contact())?;
    named("a13_cool_down", decision.check_cool_down(&round.state))?;
    named("a14_unknown_status", decision.check_node_status())?;
    named("a9_configuration_order", decision.check_configuration_index())?;
    named("a11_removal_limit", decision.check_removal_budget())?;
    checks.decided_index = inputs.view.configuration_index;
    Ok(())
}

/// Updates the removal pass after Raft has accepted a membership change.
pub fn record_change(checks: &mut TaskChecks, step: &Step, configuration: &Configuration) {
    match step {
        Step::Remove { id, .. } if configuration.is_voter(id) => {
            checks.removal_pass.removed += 1;
            checks.removal_pass.dead.remove(id);
        }
        Step::Promote { .. } | Step::Swap { .. } => checks.removal_pass = RemovalPass::default(),
        _ => {}
    }
}

/// Whether the step is a repair: it replaces an unhealthy or lost voter, drops an already replaced one, or replaces an
/// unhealthy leader.
#[must_use]
pub fn is_repair(checks: &TaskChecks, state: &State, step: &Step) -> bool {
    let healthy = |id: &&ServerId| state.server(id).is_some_and(|server| server.health.healthy);
    let unhealthy: Vec<&ServerId> = state.voters.iter().filter(|id| !healthy(id)).collect();
    let voters = state.voters.len();
    let size = state.stable_size.unwrap_or(voters);
    match step {
        Step::Promote { .. } => !unhealthy.is_empty() || voters < size,
        Step::Swap { out, .. } => unhealthy.contains(&out),
        Step::Demote { id } | Step::Remove { id, .. } => {
            let sole_unhealthy_in_even_set =
                state.stable_size == Some(voters) && voters.is_multiple_of(2) && unhealthy.len() == 1;
            unhealthy.contains(&id)
                && (voters > size || checks.has_extra_voter() || sole_unhealthy_in_even_set)
        }
        Step::Transfer { .. } => state.leader.as_ref().is_some_and(|id| unhealthy.contains(&id)),
    }
}

/// A planned step and the context in which it was decided.
struct Decision<'a> {
    checks: &'a TaskChecks,
    inputs: &'a Inputs,
    config: &'a Config,
    planned: &'a PlannedStep,
}

impl Decision<'_> {
    fn step(&self) -> &Step {
        &self.planned.step
    }

    fn id(&self) -> &ServerId {
        self.step().id()
    }

    fn before(&self) -> &Configuration {
        &self.inputs.view.configuration
    }

    /// The server that the step removes from the configuration.
    fn removed_id(&self) -> Option<&ServerId> {
        match self.step() {
            Step::Remove { id, .. } | Step::Swap { out: id, class: Some(_), .. } => Some(id),
            _ => None,
        }
    }

    /// The server that the step promotes.
    fn promoted_id(&self) -> Option<&ServerId> {
        match self.step() {
            Step::Promote { id, .. } | Step::Swap { id, .. } => Some(id),
            _ => None,
        }
    }

    fn after(&self) -> Result<Configuration, String> {
        self.step()
            .apply(self.before())
            .map_err(|error| format!("{} cannot be applied: {error}", self.step()))
    }

    /// A task acts only as the leader of its own term, after committing an entry in that term (A5), and only on a
    /// committed configuration that is not joint (A4, A13).
    fn check_fencing(&self) -> Verdict {
        let view = &self.inputs.view;
        let is_ready_leader = view.is_leader && view.term == self.inputs.term && view.ready;
        let is_stable = view.configuration_committed && !view.configuration.is_joint();
        if is_ready_leader && is_stable {
            return Ok(());
        }
        Err(format!("{} is decided by the task of term {}, with {view:?}", self.step(), self.inputs.term))
    }

    /// The settings and the round's mode allow the step.
    fn check_enabled(&self) -> Verdict {
        let prune = self.inputs.mode == Mode::Prune;
        let enabled = self.inputs.config.is_some() && (self.inputs.reconciliation_enabled || prune);
        let cleanup_allowed = self.config.cleanup_dead_servers || prune || self.removed_id().is_none();
        let may_act = self.inputs.mode != Mode::Watch;
        if enabled && cleanup_allowed && may_act {
            Ok(())
        } else {
            Err(format!("{} is decided, but it is disabled", self.step()))
        }
    }

    /// The healthy voters are a quorum before and after the step, and the voters do not drop below `min_quorum`
    /// unless the step drops one that has been replaced (A1).
    fn check_quorum(&self, state: &State) -> Verdict {
        let after = self.after()?;
        let healthy = |id: &ServerId| self.checks.observations.is_healthy(id);
        if !is_quorum(self.before(), healthy) || !is_quorum(&after, healthy) {
            let step = self.step();
            let reason = &self.planned.reason;
            return Err(format!("{step} ({reason}) lacks a healthy quorum, before or after: {after:?}"));
        }
        let shrinks = after.voters_count() < self.before().voters_count();
        let is_replaced = self.config.removal.swap
            && !healthy(self.id())
            && (self.checks.has_extra_voter()
                || state.stable_size.is_some_and(|size| after.voters_count() >= size));
        if shrinks && !is_replaced && after.voters_count() < self.config.min_quorum {
            return Err(format!("{} leaves fewer than {} voters", self.step(), self.config.min_quorum));
        }
        Ok(())
    }

    /// A healthy voter is demoted only by the promotion policy or because an operator drains it, and the leader is
    /// never demoted (A2). Leadership is transferred only to a healthy voter.
    fn check_healthy_voters_stay(&self) -> Verdict {
        let subject = self.removed_id().unwrap_or_else(|| self.id());
        let healthy = self.checks.observations.is_healthy(subject);
        let drained = &self.inputs.overrides.drained;
        let is_drain = match self.step() {
            Step::Transfer { .. } => drained.contains_key(&self.inputs.view.id),
            step => step.demoted_or_removed().is_some_and(|id| drained.contains_key(id)),
        };
        let by_policy = matches!(self.planned.reason, Reason::Policy { .. })
            || (is_drain && matches!(self.planned.reason, Reason::Drained { .. }));
        let demotes_leader = self.step().demoted_or_removed() == Some(&self.inputs.view.id);
        let is_voter = self.before().is_voter(subject);
        // The library may count it as unhealthy one check earlier than this checker does.
        let is_down = matches!(self.planned.reason, Reason::Down { .. }) && self.is_silent(subject);
        let violated = demotes_leader
            || match self.step() {
                Step::Remove { .. } | Step::Swap { class: Some(_), .. } => healthy,
                Step::Demote { id } => !(by_policy || is_down || self.is_hung(id)) || !is_voter,
                Step::Transfer { .. } => !healthy || !is_voter || !(by_policy || self.leader_is_degraded()),
                _ => false,
            };
        if violated {
            Err(format!("{} is not justified (healthy: {healthy}, by policy: {by_policy})", self.step()))
        } else {
            Ok(())
        }
    }

    /// Whether autopilot gives "hung" as the reason for the demotion, and the voter really is running but lagging or
    /// unresponsive.
    fn is_hung(&self, id: &ServerId) -> bool {
        let view = &self.inputs.view;
        let behind = view.stats.get(id).is_some_and(|stats| stats.last_index < view.last.index);
        let is_alive = self.checks.observations.is_healthy(id)
            || self.inputs.known.servers.get(id).is_some_and(|known| known.node_status == NodeStatus::Alive)
            || self.responds(id);
        matches!(self.planned.reason, Reason::Hung { .. })
            && is_alive
            && (behind || !self.checks.observations.is_healthy(id) || self.cannot_serve(id))
    }

    fn is_silent(&self, id: &ServerId) -> bool {
        let contact = self.checks.observations.members.get(id).and_then(|it| it.sample?.0.last_contact);
        let limit = self.config.last_contact_threshold * self.config.health.recovery_percent / 100;
        contact.is_none_or(|time| time > limit)
    }

    fn responds(&self, id: &ServerId) -> bool {
        let last_contact = self.inputs.view.stats.get(id).and_then(|stats| stats.last_contact);
        last_contact.is_some_and(|time| time <= Duration::from_secs(1))
    }

    /// Whether the server reports that it is not ready, or another one that it cannot reach it.
    fn cannot_serve(&self, id: &ServerId) -> bool {
        let evidence = &self.checks.observations.evidence;
        let mut reports = self.before().servers().iter().filter_map(|server| evidence.report(&server.id));
        evidence.report(id).is_some_and(|report| report.not_ready.is_some())
            || reports.any(|report| report.round_trips.get(id) == Some(&None))
    }

    /// Whether the reason given for a leadership transfer is true. An unhealthy leader must have a lagging disk, or be
    /// unable to serve. An outlier must be marked as much slower than
    /// most voters.
    fn leader_is_degraded(&self) -> bool {
        let view = &self.inputs.view;
        let behind = view.stats.get(&view.id).is_some_and(|stats| stats.last_index < view.last.index);
        match self.planned.reason {
            Reason::LeaderUnhealthy { .. } => behind || self.cannot_serve(&view.id),
            Reason::Outlier { .. } => self.checks.observations.evidence.is_lasting_outlier(&view.id),
            _ => false,
        }
    }

    /// Whether autopilot demoted or removed this server earlier, and promoting it, alone or with other such servers, raises the
    /// failure tolerance.
    fn has_rejoined_and_is_needed(&self, id: &ServerId) -> bool {
        let tombstones = &self.inputs.history.tombstones;
        let removed = |id: &ServerId| {
            tombstones.get(id).is_some_and(|tombstone| tombstone.by == Actor::AUTOPILOT)
                || self.checks.observations.evidence.is_replaced(id)
        };
        let is_nonvoter = |member: &&Server| member.suffrage == Suffrage::Nonvoter;
        let nonvoters = self.before().servers().iter().filter(is_nonvoter);
        let returned =
            nonvoters.filter(|member| removed(&member.id) && self.checks.observations.is_healthy(&member.id));
        let even = self.before().voters_count().is_multiple_of(2);
        self.config.health.flap_limit > 0 && removed(id) && (even || returned.count() > 1)
    }

    /// A promoted server was healthy in every round of the stabilization time, including the time recorded by earlier
    /// leaders, unless it has returned after a demotion or removal and is needed (A3).
    fn check_stabilization_time(&self) -> Verdict {
        let Some(id) = self.promoted_id() else { return Ok(()) };
        let member = self.before().server(id);
        if member.is_none_or(|member| member.suffrage != Suffrage::Nonvoter) {
            return Err(format!("{id} is promoted, but it is not a non-voting member"));
        }
        let healthy_for = self.checks.healthy_duration(id, self.inputs.now);
        let required = self.config.server_stabilization_time;
        if healthy_for.is_some_and(|healthy_for| healthy_for >= required)
            || self.has_rejoined_and_is_needed(id)
        {
            return Ok(());
        }
        Err(format!("{id} is promoted after being healthy for {healthy_for:?}, but {required:?} is required"))
    }

    fn has_left(&self) -> bool {
        let known = self.removed_id().and_then(|id| self.inputs.known.servers.get(id));
        known.is_some_and(|known| known.node_status == NodeStatus::Left)
    }

    /// How long a member must be dead before it is removed. `replica_after` applies to members that may never vote.
    fn grace_period(&self, id: &ServerId) -> Duration {
        let removal = &self.config.removal;
        let default = self.config.server_stabilization_time;
        let nonvoter = removal.nonvoter_after.unwrap_or(default);
        match self.before().is_voter(id) {
            true => removal.voter_after.unwrap_or(default),
            false => nonvoter.min(removal.replica_after.unwrap_or(nonvoter)),
        }
    }

    /// A removed server was neither healthy nor in contact with the leader during the grace period, unless it left
    /// gracefully (A3; known failure modes A03, A08 in `tests/simulation/catalogue.md`).
    fn check_grace_period(&self) -> Verdict {
        let exempt = self.inputs.mode == Mode::Prune || self.has_left();
        let (Some(id), false) = (self.removed_id(), exempt) else { return Ok(()) };
        let required = self.grace_period(id);
        let Some(member) = self.checks.observations.members.get(id) else {
            return Err(format!("{id} is removed, but was never observed"));
        };
        let ago = |at: Time| self.inputs.now.since(at);
        let unhealthy_for = member.unhealthy_since.map_or(Duration::ZERO, ago);
        let silent_for = member.last_contact.map_or(Duration::MAX, ago);
        // A server that failed a single health check counts as healthy here, but the library may already count it as
        // unhealthy.
        if unhealthy_for + self.inputs.stats_age_max * 2 >= required && silent_for >= required {
            return Ok(());
        }
        Err(format!(
            "{id} is removed within {required:?}: unhealthy for {unhealthy_for:?}, silent for {silent_for:?}"
        ))
    }

    /// No promotion or removal lowers the failure tolerance (A6).
    fn check_tolerance(&self) -> Verdict {
        if !matches!(self.step(), Step::Promote { .. } | Step::Remove { .. } | Step::Swap { .. }) {
            return Ok(());
        }
        let before = self.checks.observations.tolerance(self.before());
        let after = self.checks.observations.tolerance(&self.after()?);
        if after >= before {
            return Ok(());
        }
        Err(format!("{} lowers the failure tolerance from {before} to {after}", self.step()))
    }

    /// A leader that removes a server has had quorum contact throughout the grace period, apart from the start of its
    /// term (A12).
    fn check_quorum_contact(&self) -> Verdict {
        let Some(removed_id) = self.removed_id() else { return Ok(()) };
        let required = match self.inputs.mode == Mode::Prune || self.has_left() {
            true => Duration::ZERO,
            false => self.grace_period(removed_id),
        };
        let since = self.checks.observations.quorum_since;
        let slack = self.inputs.stats_age_max;
        if since.is_some_and(|since| self.inputs.now.since(since) + slack >= required) {
            return Ok(());
        }
        Err(format!("{}, but the leader has had quorum contact only since {since:?}", self.step()))
    }

    /// The last failed step is not retried during its cool-down, unless it is a repair while a voter is unhealthy
    /// (A13).
    fn check_cool_down(&self, state: &State) -> Verdict {
        if is_repair(self.checks, state, self.step()) && state.healthy_voters_count() < state.voters.len() {
            return Ok(());
        }
        let last_failure = self.checks.last_failure.as_ref();
        match last_failure.filter(|(step, until)| step == self.step() && *until > self.inputs.now) {
            Some((step, until)) => Err(format!("{step} is retried at {}, before {until}", self.inputs.now)),
            None => Ok(()),
        }
    }

    /// An unknown node status justifies neither a removal nor a promotion (A14).
    fn check_node_status(&self) -> Verdict {
        let known = &self.inputs.known;
        let status = |id: &ServerId| known.servers.get(id).map(|server| server.node_status);
        let unreliable = !self.checks.application_responded
            || known.error.is_some()
            || !known.servers.contains_key(&self.inputs.view.id);
        let may_be_alive = |id| matches!(status(id), Some(NodeStatus::Unknown | NodeStatus::Alive));
        // A server that is reported as failed is alive all the same if it replicates.
        let is_alive = |id| match status(id) {
            Some(NodeStatus::Failed) => self.responds(id),
            status => status == Some(NodeStatus::Alive),
        };
        let violated = self.removed_id().is_some_and(|id| unreliable || may_be_alive(id))
            || self.promoted_id().is_some_and(|id| !is_alive(id));
        if violated {
            Err(format!(
                "{} is not justified by the node status (error: {:?}): {:?}",
                self.step(),
                known.error,
                known.servers
            ))
        } else {
            Ok(())
        }
    }

    /// A task never decides on an older configuration than before (A9).
    fn check_configuration_index(&self) -> Verdict {
        let index = self.inputs.view.configuration_index;
        if index >= self.checks.decided_index {
            return Ok(());
        }
        Err(format!(
            "{} is decided on configuration {index}, after a step on {}",
            self.step(),
            self.checks.decided_index
        ))
    }

    /// One pass removes fewer than half of its initial voters (A11).
    fn check_removal_budget(&self) -> Verdict {
        let is_voter = |id: &ServerId| self.before().is_voter(id);
        if !matches!(self.step(), Step::Remove { id, .. } if is_voter(id)) {
            return Ok(());
        }
        let removal_pass = &self.checks.removal_pass;
        if removal_pass.removed < removal_pass.voters.saturating_sub(1) / 2 {
            return Ok(());
        }
        Err(format!(
            "{}, after removing {} of {} voters in one pass",
            self.step(),
            removal_pass.removed,
            removal_pass.voters
        ))
    }
}

/// The reported tolerance does not exceed the observed one, and the reported quorum is the configuration's (A15).
fn check_reported_tolerance(checks: &TaskChecks, inputs: &Inputs, round: &Round) -> Verdict {
    let configuration = &inputs.view.configuration;
    if configuration.is_joint() {
        return Ok(());
    }
    let observed = checks.observations.tolerance(configuration);
    let state = &round.state;
    if state.failure_tolerance > observed
        || (state.quorum != configuration.quorum() && !configuration.is_empty())
    {
        return Err(format!(
            "tolerance {} and quorum {} are reported, but {observed} and {} were observed",
            state.failure_tolerance,
            state.quorum,
            configuration.quorum()
        ));
    }
    Ok(())
}

/// Rerunning the round gives the same result, and reordering the members gives the same step (A16).
///
/// # Errors
/// The results differ.
pub fn check_determinism(inputs: &Inputs, round: &Round, promoter: &dyn Promoter) -> NamedVerdict {
    let run = |inputs| Round::decide(inputs, promoter);
    let rerun = run(inputs);
    let mut reordered_inputs = inputs.clone();
    let view = &mut reordered_inputs.view;
    let (servers, outgoing) = (view.configuration.servers(), view.configuration.outgoing());
    let reversed = |list: &[Server]| list.iter().rev().cloned().collect::<Vec<_>>();
    view.configuration = Configuration::joint(reversed(servers), reversed(outgoing));
    let reordered = run(&reordered_inputs);
    if rerun == *round && reordered.plan.step == round.plan.step {
        return Ok(());
    }
    let (original, rerun, reordered) = (&round.plan.step, &rerun.plan.step, &reordered.plan.step);
    Err((
        "a16_determinism",
        format!("the rounds differ: {original:?}, rerun {rerun:?}, reordered {reordered:?}"),
    ))
}

/// Without new events, a dry run ends within `steps_per_server` steps per member, plus two (A7).
///
/// # Errors
/// It takes more steps, or does not end.
pub fn check_convergence(inputs: &Inputs, promoter: &dyn Promoter, steps_per_server: usize) -> NamedVerdict {
    // A server that is receiving a snapshot counts as joining, and in a dry run the snapshot never arrives.
    if !inputs.view.installing.is_empty() {
        return Ok(());
    }
    let dry_run = DryRunPlan::compute(inputs, promoter);
    let members = inputs.view.configuration.servers().len();
    let transfers = dry_run.steps.iter().any(|step| matches!(step.planned.step, Step::Transfer { .. }));
    if dry_run.steps.len() <= members * steps_per_server + 2 && (dry_run.complete || transfers) {
        return Ok(());
    }
    let decisions: Vec<String> =
        Round::decide(inputs, promoter).plan.decisions.iter().map(ToString::to_string).collect();
    Err((
        "a7_convergence",
        format!("the dry run with {members} members does not converge: {dry_run} {decisions:?}"),
    ))
}
