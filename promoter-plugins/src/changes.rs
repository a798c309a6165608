//! Turns the difference between the current and the desired voters into proposed changes, each with a reason.

use autopilot::health::server_order;
use autopilot::{Changes, NodeStatus, PromoterInput, ServerState};

use crate::desired_voters::{DesiredVoters, is_read_replica, never_votes};
use crate::rolling::{RollingStep, rolling_step};
use crate::selection::{Candidate, Size};
use crate::view::{View, leader, voters};
use crate::{LeaderPreference, Policies};

/// Promotes first, then demotes failed voters, then healthy ones, so that failure tolerance is never lower
/// during the transition than at its end.
pub(crate) fn changes(policies: &Policies, input: &PromoterInput<'_>) -> Changes {
    let view = View::from(input);
    let versions = policies.upgrade.as_ref().map(|upgrade| upgrade.versions(view.state));
    let desired = DesiredVoters::new(policies, &view, versions.as_ref());
    let mut changes = Changes::default();
    // No server could replace the current voters.
    if desired.chosen().next().is_none() {
        return changes;
    }
    let reasons = Reasons { policies, view, desired: &desired };
    for candidate in desired.chosen().filter(|candidate| !candidate.server.is_voter()) {
        changes.promote(&candidate.server.id, reasons.promotion(candidate));
    }
    let is_promoting = !changes.promotions.is_empty();
    for voter in to_demote(&view, &desired, is_promoting) {
        changes.demote(&voter.id, reasons.demotion(voter));
    }
    // The best successor may be among the servers that are still to be promoted.
    if !is_promoting {
        let rolling_step = versions.and_then(|versions| rolling_step(policies, &versions, view.state));
        propose_transfer(&mut changes, &reasons, rolling_step.as_ref());
    }
    changes
}

/// The voters that are not desired and may lose their vote now, the least preferred first.
fn to_demote<'a>(view: &View<'a>, desired: &DesiredVoters<'_>, is_promoting: bool) -> Vec<&'a ServerState> {
    // Without a known number of voters, a failed voter is not demoted before its replacement is promoted: the number of
    // voters is then the only record of the intended size.
    let is_size_known = matches!(desired.candidates.size, Size::Odd(_)) || desired.migration.is_some();
    if is_promoting && !is_size_known {
        return Vec::new();
    }
    let mut healthy = Vec::new();
    let mut failed = Vec::new();
    let mut keeps_unhealthy_voter = false;
    for voter in voters(view.state).rev() {
        if voter.is_leader() || view.is_in_maintenance(voter) {
            // It keeps its vote even if it is unhealthy.
            keeps_unhealthy_voter |= !voter.health.healthy;
        } else if desired.contains(&voter.id) || view.is_drained(voter) {
            // It stays, or autopilot itself demotes it.
        } else if voter.health.healthy {
            healthy.push(voter);
        } else {
            failed.push(voter);
        }
    }
    // Healthy voters go last.
    if is_promoting || !failed.is_empty() {
        return failed;
    }
    // They make up for an unhealthy voter that stays, if their number is odd, so that a demotion would not lower the
    // quorum.
    if keeps_unhealthy_voter && view.state.voters.len() % 2 == 1 {
        return Vec::new();
    }
    healthy
}

/// Proposes a leadership transfer, if one is needed and a successor exists.
fn propose_transfer(changes: &mut Changes, reasons: &Reasons<'_>, rolling_step: Option<&RollingStep>) {
    let Reasons { policies, view, desired } = reasons;
    // Autopilot itself moves leadership away from a drained leader.
    let Some(leader) = leader(view.state).filter(|leader| !view.is_drained(leader)) else { return };
    let no_preference = LeaderPreference::default();
    let preference = policies.leader.as_ref().unwrap_or(&no_preference);
    let Some(best) = successor(view, desired, preference) else { return };

    // A leader cannot be demoted while it leads.
    if !desired.contains(&leader.id) {
        let why = format!("leader {} is to be demoted ({})", leader.label(), reasons.demotion(leader));
        return changes.transfer_to(&best.id, why);
    }
    // Demotions come first, unless `min_quorum` forbids them.
    if !changes.is_empty() && view.state.voters.len() > view.min_quorum {
        return;
    }
    // During a rolling upgrade, only the upgrade moves leadership.
    if let Some(step) = rolling_step {
        if *step == RollingStep::TransferLeadership {
            changes.transfer_to(&best.id, format!("leader {} is the last server to upgrade", leader.label()));
        }
        return;
    }
    // Autopilot starts when this server becomes the leader.
    let has_settled = view.now.since(view.state.first_state_at) >= preference.settle;
    if has_settled && preference.rank(best) < preference.rank(leader) && !best.is_outlier() {
        let why = if preference.rank(leader) > 1 { "avoids" } else { "ranks another voter above" };
        changes.transfer_to(&best.id, format!("the leader preference {why} {}", leader.label()));
    }
}

/// The best next leader among the desired voters: if possible no outlier, and then a preferred one.
fn successor<'a>(
    view: &View<'_>,
    desired: &DesiredVoters<'a>,
    preference: &LeaderPreference,
) -> Option<&'a ServerState> {
    let is_leader_upgraded = desired.chosen().any(|it| it.is_new() && it.server.is_leader());
    let mut successors = Vec::new();
    for candidate in desired.chosen() {
        // Leadership never returns to an older version: the upgrade would move it again, in an endless loop.
        if view.may_take_over(candidate.server) && (candidate.is_new() || !is_leader_upgraded) {
            successors.push(candidate.server);
        }
    }
    successors.into_iter().min_by(|a, b| {
        a.is_outlier()
            .cmp(&b.is_outlier())
            .then(preference.rank(a).cmp(&preference.rank(b)))
            .then(server_order(a, b))
    })
}

/// Builds the reason texts of proposed changes.
struct Reasons<'a> {
    policies: &'a Policies,
    view: View<'a>,
    desired: &'a DesiredVoters<'a>,
}

impl Reasons<'_> {
    /// Names the policy that sets the number of voters, and that number.
    fn size(&self) -> String {
        let target_count = self.desired.target_count;
        let plural = if target_count == 1 { "" } else { "s" };
        let policy = match self.policies {
            Policies { target: Some(_), .. } => "voter target",
            Policies { zones: Some(_), .. } => "zone policy",
            Policies { spread: Some(_), .. } => "spread policy",
            _ => "upgrade",
        };
        format!("the {policy} calls for {target_count} voter{plural}")
    }

    fn promotion(&self, candidate: &Candidate<'_>) -> String {
        if let Some(migration) = &self.desired.migration
            && candidate.is_new()
        {
            return match migration.ready {
                Ok(()) => format!("upgrading to version {}", migration.to),
                Err(_) => format!("fills a vacancy or is the canary for version {}", migration.to),
            };
        }
        if let Some(zone) = self.policies.zone(candidate.server)
            && !voters(self.view.state)
                .any(|it| it.is_healthy_voter() && self.policies.zone(it) == Some(zone))
        {
            return format!("zone {zone} has no healthy voter");
        }
        if self.policies.sets_voter_count() {
            return self.size();
        }
        String::from("healthy for the stabilization time")
    }

    fn demotion(&self, server: &ServerState) -> String {
        if is_read_replica(self.policies, server) {
            return String::from("read replicas never vote");
        }
        if never_votes(self.policies, server) {
            return String::from("not eligible to vote");
        }
        if let Some(migration) = &self.desired.migration
            && migration.ready.is_ok()
        {
            return format!("superseded by voters on version {}", migration.to);
        }
        let condition = if server.node_status == NodeStatus::Failed { "failed" } else { "unhealthy" };
        match self.policies.zone(server) {
            Some(zone) if !server.health.healthy => format!("{condition} voter in zone {zone}"),
            None if !server.health.healthy => format!("{condition} voter"),
            Some(zone) if self.desired.chosen().any(|it| self.policies.zone(it.server) == Some(zone)) => {
                format!("zone {zone} has another voter")
            }
            _ => format!("{} and other servers rank higher", self.size()),
        }
    }
}
