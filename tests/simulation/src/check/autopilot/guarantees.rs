//! Checks the guarantees that operators rely on across failovers. No step of autopilot violates an operator override.
//! Removal budgets and rate limits are not reset, a server removed on request does not rejoin by itself, and a server
//! approved to stop can stop safely.

use std::collections::BTreeSet;
use std::time::Duration;

use autopilot::core::Inputs;
use autopilot::ledger::Ledger;
use autopilot::{Config, NodeStatus, ServerId, Step};

use super::Observations;
use crate::check::{NamedVerdict, Verdict};
use crate::control_plane::operators::{Guarantee, GuaranteeKind, StoredLedger};

/// Whether a ledger's health history and limits can be trusted: the ledger is recent, from an earlier term, and not
/// ahead of the current configuration.
#[must_use]
pub fn can_trust_history(stored: &StoredLedger, inputs: &Inputs, age: Duration) -> bool {
    let recent = age <= Ledger::AGE_MAX;
    recent && stored.term < inputs.term && stored.configuration <= inputs.view.configuration_index
}

/// Checks a step against the guarantees that the current leader must honour (`binding`). A repair is exempt from
/// budgets and rate limits, but not from overrides.
///
/// # Errors
/// The first violated guarantee.
pub fn check_step(
    binding: &[Guarantee],
    observations: &Observations,
    inputs: &Inputs,
    step: &Step,
    repair: bool,
) -> NamedVerdict {
    // An unhealthy leader is replaced even during a pause or cluster-wide maintenance.
    let replaces_leader = repair && matches!(step, Step::Transfer { .. });
    let is_cluster_wide =
        |it: &Guarantee| matches!(it.kind, GuaranteeKind::Paused | GuaranteeKind::Maintenance(None));
    for guarantee in binding.iter().filter(|it| !(replaces_leader && is_cluster_wide(it))) {
        if violates(&guarantee.kind, inputs, step) {
            let given_at = guarantee.given_at.0;
            return Err((
                "a_overrides",
                format!("{step} violates {:?}, guaranteed at {given_at}", guarantee.kind),
            ));
        }
    }
    if let Some(remaining) = remaining_below_quorum(binding, observations, inputs, step) {
        return Err((
            "a_safe_to_stop",
            format!("{step} leaves {remaining} healthy voters once the approved servers stop"),
        ));
    }
    if repair {
        return Ok(());
    }
    let default = Config::default();
    let config = inputs.config.as_ref().unwrap_or(&default);
    let count = |kind: &GuaranteeKind| binding.iter().filter(|guarantee| guarantee.kind == *kind).count();
    let (removal, changes) = (&config.removal, &config.changes);
    let (removes, removes_voter) = match step {
        Step::Remove { class, .. } => (true, class.is_voter()),
        Step::Swap { class, .. } => (class.is_some(), class.is_some()),
        _ => (false, false),
    };
    let spent = count(&GuaranteeKind::RemovalBudgetUsed);
    if removes && removal.budget > 0 && spent >= removal.budget {
        return Err((
            "a_removal_budget",
            format!("{step}, after {spent} removals within {:?}", removal.window),
        ));
    }
    if removes_voter && count(&GuaranteeKind::RemovalCoolDown) > 0 {
        return Err((
            "a_removal_budget",
            format!("{step}, less than {:?} after removing another dead voter", removal.cool_down),
        ));
    }
    let steps = count(&GuaranteeKind::RateLimitUsed);
    if changes.max > 0 && steps >= changes.max {
        return Err(("a_rate_limit", format!("{step}, after {steps} steps within {:?}", changes.window)));
    }
    Ok(())
}

/// If a step that demotes or removes a voter leaves no quorum, returns the number of healthy voters that remain.
/// Servers approved to stop do not count.
fn remaining_below_quorum(
    binding: &[Guarantee],
    observations: &Observations,
    inputs: &Inputs,
    step: &Step,
) -> Option<usize> {
    let before = &inputs.view.configuration;
    let after = step
        .apply(before)
        .ok()
        .filter(|_| step.demoted_or_removed().is_some_and(|id| before.is_voter(id)))?;
    let approved = |id: &ServerId| binding.iter().any(|g| g.kind == GuaranteeKind::StopApproved(id.clone()));
    let remaining =
        after.voters().filter(|voter| observations.is_healthy(&voter.id) && !approved(&voter.id)).count();
    (remaining < after.quorum()).then_some(remaining)
}

fn violates(kind: &GuaranteeKind, inputs: &Inputs, step: &Step) -> bool {
    let promoted = match step {
        Step::Promote { id, .. } | Step::Swap { id, .. } | Step::Transfer { id } => Some(id),
        Step::Demote { .. } | Step::Remove { .. } => None,
    };
    let demoted = match step {
        Step::Remove { id, .. } | Step::Demote { id } | Step::Swap { out: id, .. } => Some(id),
        Step::Promote { .. } | Step::Transfer { .. } => None,
    };
    // A maintenance window does not protect a drained server, which must lose its vote.
    let drained = |id: &ServerId| inputs.overrides.drained.contains_key(id);
    match kind {
        GuaranteeKind::Cordoned(id) | GuaranteeKind::Drained(id) => promoted == Some(id),
        GuaranteeKind::StopApproved(id) => {
            let removes = matches!(step, Step::Remove { .. } | Step::Swap { class: Some(_), .. });
            let has_left = inputs.known.servers.get(id).is_some_and(|it| it.node_status == NodeStatus::Left);
            promoted == Some(id) || (removes && demoted == Some(id) && !has_left)
        }
        GuaranteeKind::Paused | GuaranteeKind::Maintenance(None) => true,
        GuaranteeKind::Maintenance(Some(id)) => promoted == Some(id) || (demoted == Some(id) && !drained(id)),
        _ => false,
    }
}

/// Checks the admission of a server that no operator has readmitted. Its tombstone applies until the server restarts.
///
/// # Errors
/// A tombstone applies to it.
pub fn check_admission(binding: &[Guarantee], id: &ServerId, generation: Option<u64>) -> Verdict {
    let applies = |removed: Option<u64>| match (removed, generation) {
        (Some(removed), Some(current)) => current <= removed,
        _ => true,
    };
    let tombstone = binding
        .iter()
        .find(|g| matches!(&g.kind, GuaranteeKind::Tombstoned(other, at) if other == id && applies(*at)));
    match tombstone {
        Some(guarantee) => {
            Err(format!("{id} is admitted in generation {generation:?}, despite {guarantee:?}"))
        }
        None => Ok(()),
    }
}

/// Checks a safe-to-stop approval: the server is not the leader, no change is in progress, and the healthy voters are
/// a quorum without it and the servers already approved.
///
/// # Errors
/// Stopping it is not safe.
pub fn check_stop_approval(
    observations: &Observations,
    inputs: &Inputs,
    server: &ServerId,
    approved: &BTreeSet<ServerId>,
    drained: bool,
) -> Verdict {
    let view = &inputs.view;
    let Some(member) = view.configuration.server(server) else { return Ok(()) };
    let is_voter = member.suffrage == autopilot::membership::Suffrage::Voter;
    let stays = |id: &ServerId| id != server && !approved.contains(id) && observations.is_healthy(id);
    let remaining = view.configuration.voters().filter(|voter| stays(&voter.id)).count();
    let violations = [
        (view.is_leader && view.id == *server, "it is the leader"),
        (
            !view.configuration_committed || view.configuration.is_joint(),
            "a membership change is in progress",
        ),
        (is_voter && drained, "it is being drained and still votes"),
        (is_voter && remaining < view.configuration.quorum(), "the remaining voters are not a quorum"),
    ];
    match violations.iter().find(|(violated, _)| *violated) {
        Some((_, reason)) => Err(format!(
            "{server} is approved to stop, but {reason} ({remaining} remain): {:?}",
            view.configuration
        )),
        None => Ok(()),
    }
}
