//! Explains why the failure tolerance is lower than the running servers could provide. Each cause, such as a standby
//! that is not promoted, is reported to the operator as a [`Finding`].

use std::time::Duration;

use raft_types::ServerId;

use crate::core::safety::voter_count::VOTERS_KEPT;
use crate::model::{Action, Decision, Finding, Plan, Reason, ServerState, State, Verdict};
use crate::notes;

/// A wait that ends within this time is part of normal operation and is not reported.
const SHORT_WAIT: Duration = Duration::from_secs(15);
/// The most servers for which a cause is reported.
const CAUSES_MAX: usize = 5;

/// Returns one finding, with cause and suggested fix, for each server that keeps failure tolerance low.
pub(super) fn findings(state: &State, plan: &Plan) -> Vec<Finding> {
    let voters = state.voters.len();
    let healthy = state.healthy_voters_count();
    let standbys = || {
        let healthy = state.servers.values().filter(|server| server.health.healthy);
        let blocked = healthy.filter_map(|server| Some((server, &server.blocked_by.as_ref()?.reason)));
        blocked.filter(|(_, reason)| !matches!(reason, Reason::NeverVotes { .. }))
    };
    // The promoter may limit the number of voters on purpose, so the standbys that it did not select
    // (`NotWanted`) only count for filling vacancies, and for tolerating one failure.
    let selected = standbys()
        .filter(|(_, reason)| !matches!(reason, Reason::NotWanted { .. } | Reason::Ineligible { .. }))
        .count();
    let usable = (healthy + standbys().count()).min((healthy + selected).max(voters | 1).max(VOTERS_KEPT));
    let possible = usable.saturating_sub(1) / 2;
    let could_vote = voters + standbys().count();
    if could_vote == 2 && state.leader.is_some() && state.is_health_known() {
        let who = if voters == 1 { "one server votes" } else { "two servers vote" };
        let text =
            format!("only {who}, so the cluster tolerates no failure; add a server, so that three can vote");
        return vec![Finding::new(notes::FEW_VOTERS, text)];
    }
    // What a broken link costs has a finding of its own.
    if possible <= healthy.saturating_sub(state.quorum) || state.leader.is_none() {
        return Vec::new();
    }
    let unhealthy = state.servers.values().filter(|server| server.is_voter() && !server.health.healthy);
    let mut causes: Vec<_> = standbys().map(|(server, reason)| (server, Some(reason))).collect();
    causes.extend(unhealthy.map(|server| (server, blocking_reason(plan, server))));
    let is_listed = |id: &ServerId| {
        causes.iter().any(|(it, reason)| it.id == *id && matches!(reason, Some(Reason::Listed { .. })))
    };
    let is_in_progress = |it: &Decision| {
        it.verdict == Verdict::Chosen
            || matches!(it.reason, Reason::NextRound | Reason::ChangeInProgress { .. })
    };
    // A server that waits because of its listing can only be the subject of a swap that the engine has refused before.
    let imminent = plan.decisions.iter().any(|it| is_in_progress(it) && !is_listed(&it.server));
    if imminent || causes.iter().any(|(_, reason)| reason.is_some_and(ends_soon)) {
        return Vec::new();
    }
    // The most specific causes come first.
    causes.sort_by_key(|(_, reason)| matches!(reason, Some(Reason::NotWanted { .. })));
    let finding = |(server, reason): (&ServerState, Option<&Reason>)| {
        let actual = state.failure_tolerance;
        let cause = cause(server, reason);
        let text = format!("failure tolerance is {actual} and could be {possible}: {cause}");
        Finding::new(notes::LOW_TOLERANCE, text).about(server.id.clone())
    };
    causes.into_iter().take(CAUSES_MAX).map(finding).collect()
}

/// Returns why the unhealthy voter is neither demoted nor removed, if either was considered.
fn blocking_reason<'a>(plan: &'a Plan, server: &ServerState) -> Option<&'a Reason> {
    let mut decisions = plan.decisions.iter().filter(|decision| decision.server == server.id);
    decisions.find(|it| matches!(it.action, Action::Demote | Action::Remove)).map(|decision| &decision.reason)
}

fn ends_soon(reason: &Reason) -> bool {
    matches!(reason, Reason::Probation { left, .. } | Reason::Grace { left, .. } if *left <= SHORT_WAIT)
}

fn cause(server: &ServerState, reason: Option<&Reason>) -> String {
    let name = server.label();
    match reason {
        Some(reason) if server.is_voter() => {
            format!("unhealthy voter {name} keeps its vote ({reason}); {}", hint(reason))
        }
        Some(reason) => format!("standby {name} is not promoted ({reason}); {}", hint(reason)),
        None => {
            let why = server.health.reasons.first().map(ToString::to_string).unwrap_or_default();
            format!("voter {name} is running but unhealthy ({why}); repair, drain or stop it")
        }
    }
}

fn hint(reason: &Reason) -> &'static str {
    match reason {
        Reason::Paused { .. } => "resume autopilot",
        Reason::Maintenance { .. } => "end the maintenance window",
        Reason::Cordoned { .. } | Reason::Leaving { .. } => "uncordon it",
        Reason::Drained { .. } => "end the drain (on the command line: uncordon it)",
        Reason::ReconciliationDisabled => "allow autopilot to make changes",
        Reason::CleanupDisabled => "enable cleanup_dead_servers, or remove it",
        Reason::Floor { .. } => "add a server, remove this one, or set min_quorum to permit its removal",
        Reason::MinQuorum { .. } => "add a server, or lower min_quorum",
        Reason::NotReplaced { .. } => "add a server, or remove this one",
        Reason::RemovalBudget { .. } | Reason::RemovalCoolDown { .. } | Reason::Grace { .. } => {
            "wait, add a server, or remove this one"
        }
        Reason::NotWanted { .. } | Reason::KeptByPolicy { .. } | Reason::PromoterFault { .. } => {
            "check the policy, and any cordon or drain of this server"
        }
        Reason::RaisesQuorum { .. } => "bring that voter back, remove it, or add another server",
        Reason::ReportedAlive => "wait until it is reported as failed, or remove it",
        Reason::BrokenLink { .. } => "repair that link",
        Reason::NoQuorum { .. } | Reason::QuorumAfter { .. } => "bring the unhealthy voters back",
        reason if reason.left().is_some() => "wait, or add a server",
        _ => "fix that cause, or replace the server",
    }
}
