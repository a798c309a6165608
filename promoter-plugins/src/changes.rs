//! Turns the difference between the current and the desired voters into proposed changes, each with a reason.

use std::time::Duration;

use autopilot::health::server_order;
use autopilot::{Changes, NodeStatus, PromoterInput, ServerState};

use crate::desired_voters::{DesiredVoters, is_read_replica, never_votes};
use crate::rolling::{RollingStep, rolling_step};
use crate::selection::{Candidate, Size, VersionClass};
use crate::view::View;
use crate::{LeaderPreference, Policies};

/// Promotes first, then demotes failed voters, then healthy ones, so that failure tolerance is never lower
/// during the transition than at its end.
pub(crate) fn changes(policies: &Policies, input: &PromoterInput<'_>) -> Changes {
    let view = View::from(input);
    let versions = policies.upgrade.as_ref().map(|upgrade| upgrade.versions(view.state));
    let desired = DesiredVoters::new(policies, &view, versions.as_ref());
    let mut changes = Changes::default();
    if desired.chosen().next().is_none() {
        // No server could replace the current voters.
        return changes;
    }
    let reasons = Reasons { policies, view, desired: &desired };
    for candidate in desired.chosen().filter(|candidate| !candidate.server.is_voter()) {
        changes.promote(&candidate.server.id, reasons.promotion(candidate));
    }
    let no_promotions = changes.promotions.is_empty();
    // Without a configured number of voters, a failed voter is not demoted before its replacement is promoted: the
    // number of voters is then the only record of the intended size.
    let replaceable = matches!(desired.candidates.size, Size::Odd(_)) || desired.migration.is_some();
    let has_override = |voter: &ServerState| view.is_drained(voter) || view.is_in_maintenance(voter);
    let voters = input.state.voters.iter().rev().filter_map(|id| input.state.server(id));
    let surplus =
        voters.filter(|voter| !voter.is_leader() && !desired.contains(&voter.id) && !has_override(voter));
    let (healthy, failed): (Vec<_>, Vec<_>) = surplus.partition(|voter| voter.health.healthy);
    // An unhealthy leader, or a server in maintenance, keeps its vote. A healthy surplus voter then stays as well to
    // make up for it (`covers`), if the number of voters is odd, so that a demotion would not lower the quorum.
    let is_kept = |server: &ServerState| server.is_leader() || view.is_in_maintenance(server);
    let kept = view.state.servers.values().filter(|server| server.is_voter() && is_kept(server));
    let mut remaining = desired.chosen().map(|it| it.server).chain(kept);
    let covers = view.state.voters.len() % 2 == 1 && remaining.any(|server| !server.health.healthy);
    let to_demote = match (no_promotions, failed.is_empty()) {
        (true, true) if covers => Vec::new(),
        (true, true) => healthy,
        (false, _) if !replaceable => Vec::new(),
        _ => failed,
    };
    for voter in to_demote {
        changes.demote(&voter.id, reasons.demotion(voter));
    }
    if no_promotions {
        let rolling_step = versions.and_then(|versions| rolling_step(policies, &versions, view.state));
        propose_transfer(&mut changes, &reasons, rolling_step.as_ref());
    }
    changes
}

/// Proposes a leadership transfer, if one is needed and a successor exists.
fn propose_transfer(changes: &mut Changes, reasons: &Reasons<'_>, rolling_step: Option<&RollingStep>) {
    let Reasons { policies, view, desired } = reasons;
    let Some(leader) = view.state.leader.as_ref().and_then(|id| view.state.server(id)) else { return };
    if view.is_drained(leader) {
        return;
    }
    let default_preference = LeaderPreference::default();
    let preference = policies.leader.as_ref().unwrap_or(&default_preference);
    let is_eligible = |server: &&ServerState| {
        server.is_undoubted_voter() && !server.is_leader() && !view.is_blocked(server)
    };
    let rank = |server: &ServerState| preference.rank(server);
    // Leadership never returns to an older version: the upgrade would move it again, in an endless loop.
    let is_new = |candidate: &&Candidate<'_>| candidate.version_class == VersionClass::New;
    let upgraded =
        desired.migration.is_some() && desired.chosen().filter(is_new).any(|new| new.server.id == leader.id);
    let successors = desired.chosen().filter(|candidate| !upgraded || is_new(candidate));
    let successors = successors.map(|candidate| candidate.server).filter(is_eligible);
    let best = successors.min_by(|a, b| {
        (a.is_outlier(), rank(a)).cmp(&(b.is_outlier(), rank(b))).then_with(|| server_order(a, b))
    });
    let Some(best) = best else { return };
    if !desired.contains(&leader.id) {
        let why = format!("leader {} is to be demoted ({})", leader.id, reasons.demotion(leader));
        changes.transfer_to(&best.id, why);
        return;
    }
    // Demotions come first, unless `min_quorum` forbids them.
    if !changes.is_empty() && view.state.voters.len() > view.min_quorum {
        return;
    }
    match rolling_step {
        Some(RollingStep::TransferLeadership) => {
            let why = format!("leader {} is the last server to upgrade", leader.id);
            changes.transfer_to(&best.id, why);
        }
        None if rank(best) < rank(leader) && !best.is_outlier() && led_for(view) >= preference.settle => {
            let why = if rank(leader) > 1 { "avoids" } else { "ranks another voter above" };
            changes.transfer_to(&best.id, format!("the leader preference {why} {}", leader.id));
        }
        // During a rolling upgrade, only the upgrade moves leadership.
        _ => {}
    }
}

/// How long this server has been the leader, which is how long this instance of autopilot has run.
fn led_for(view: &View<'_>) -> Duration {
    view.now.since(view.state.first_state_at)
}

/// Builds the reason texts of proposed changes.
struct Reasons<'a> {
    policies: &'a Policies,
    view: View<'a>,
    desired: &'a DesiredVoters<'a>,
}

impl Reasons<'_> {
    fn zone<'s>(&self, server: &'s ServerState) -> Option<&'s str> {
        self.policies.zones.as_ref()?.zone(server)
    }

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
        let server = candidate.server;
        if let Some(migration) =
            self.desired.migration.as_ref().filter(|_| candidate.version_class == VersionClass::New)
        {
            return match migration.ready {
                Ok(()) => format!("upgrading to version {}", migration.to),
                Err(_) => format!("fills a vacancy or is the canary for version {}", migration.to),
            };
        }
        let votes = |zone: &str| {
            let mut voters = self.view.state.voters.iter().filter_map(|id| self.view.state.server(id));
            voters.any(|voter| voter.is_healthy_voter() && self.zone(voter) == Some(zone))
        };
        match self.zone(server) {
            Some(zone) if !votes(zone) => format!("zone {zone} has no healthy voter"),
            _ if self.policies.sets_voter_count() => self.size(),
            _ => String::from("healthy for the stabilization time"),
        }
    }

    fn demotion(&self, server: &ServerState) -> String {
        if is_read_replica(self.policies, server) {
            return String::from("read replicas never vote");
        }
        if never_votes(self.policies, server) {
            return String::from("not eligible to vote");
        }
        let migration = self.desired.migration.as_ref().filter(|migration| migration.ready.is_ok());
        if let Some(migration) = migration {
            return format!("superseded by voters on version {}", migration.to);
        }
        if !server.health.healthy {
            let failed = server.node_status == NodeStatus::Failed;
            let zone = self.zone(server).map(|zone| format!(" in zone {zone}")).unwrap_or_default();
            return format!("{} voter{zone}", if failed { "failed" } else { "unhealthy" });
        }
        let elsewhere =
            |zone: &&str| self.desired.chosen().any(|other| self.zone(other.server) == Some(zone));
        match self.zone(server).filter(elsewhere) {
            Some(zone) => format!("zone {zone} has another voter"),
            None => format!("{} and other servers rank higher", self.size()),
        }
    }
}
