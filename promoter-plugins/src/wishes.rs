//! The difference between who votes and who should, as wishes. Each says whose it is and why.

use std::time::Duration;

use autopilot::{Changes, PromoterInput, ServerState, server_order};

use crate::choice::{Candidate, Generation, Size};
use crate::goal::{Goal, is_replica, never_votes};
use crate::rolling::{Turn, turn};
use crate::view::View;
use crate::{LeaderPreference, Policies};

/// Votes are given first, then taken from those who failed, then from healthy ones. So the cluster never
/// survives fewer failures on the way than at the end.
pub(crate) fn changes(policies: &Policies, input: &PromoterInput<'_>) -> Changes {
    let view = View::from(input);
    let versions = policies.upgrade.as_ref().map(|upgrade| upgrade.versions(view.state));
    let goal = Goal::new(policies, &view, versions.as_ref());
    let mut changes = Changes::default();
    if goal.chosen().next().is_none() {
        // Nobody could take over from whoever votes now.
        return changes;
    }
    let reasons = Reasons { policies, view, goal: &goal };
    for candidate in goal.chosen().filter(|candidate| !candidate.server.is_voter()) {
        changes.promote(&candidate.server.id, reasons.promotion(candidate));
    }
    let settled = changes.promotions.is_empty();
    // Where no number is wished, a failed voter still shows how many there should be until another one votes.
    let replaceable = matches!(goal.field.size, Size::Odd(_)) || goal.migration.is_some();
    let ordered = |voter: &ServerState| view.is_drained(voter) || view.is_maintained(voter);
    let voters = input.state.voters.iter().rev().filter_map(|id| input.state.server(id));
    let needless = voters.filter(|voter| !voter.is_leader() && !goal.votes(&voter.id) && !ordered(voter));
    let (healthy, failed): (Vec<_>, Vec<_>) = needless.partition(|voter| voter.health.healthy);
    // An unhealthy leader, or a server in maintenance, keeps its seat. A surplus voter covers for it, where its
    // demotion would not lower the quorum.
    let covers = view.state.voters.len() % 2 == 1 && goal.chosen().any(|it| !it.server.health.healthy);
    let losers = match (settled, failed.is_empty()) {
        (true, true) if covers => Vec::new(),
        (true, true) => healthy,
        (false, _) if !replaceable => Vec::new(),
        _ => failed,
    };
    for voter in losers {
        changes.demote(&voter.id, reasons.demotion(voter));
    }
    if settled {
        let turn = versions.and_then(|versions| turn(policies, &versions, view.state));
        lead(&mut changes, &reasons, turn.as_ref());
    }
    changes
}

/// Wishes for another leader, if there is one to wish for.
fn lead(changes: &mut Changes, reasons: &Reasons<'_>, turn: Option<&Turn>) {
    let Reasons { policies, view, goal } = reasons;
    let Some(leader) = view.state.leader.as_ref().and_then(|id| view.state.server(id)) else { return };
    if view.is_drained(leader) {
        return;
    }
    let none = LeaderPreference::default();
    let preference = policies.leader.as_ref().unwrap_or(&none);
    let fit = |server: &&ServerState| {
        server.is_undoubted_voter() && !server.is_leader() && !view.is_held_back(server)
    };
    let rank = |server: &ServerState| preference.rank(server);
    // Back on an older version it would return as soon as the upgrade goes on, and so in turns for ever.
    let is_new = |candidate: &&Candidate<'_>| candidate.generation == Generation::New;
    let upgraded =
        goal.migration.is_some() && goal.chosen().filter(is_new).any(|new| new.server.id == leader.id);
    let successors = goal.chosen().filter(|candidate| !upgraded || is_new(candidate));
    let successors = successors.map(|candidate| candidate.server).filter(fit);
    let best = successors.min_by(|a, b| rank(a).cmp(&rank(b)).then_with(|| server_order(a, b)));
    let Some(best) = best else { return };
    if !goal.votes(&leader.id) {
        changes.transfer_to(&best.id, reasons.demotion(leader));
        return;
    }
    // Demotions come first, unless `min_quorum` forbids them.
    if !changes.is_empty() && view.state.voters.len() > view.min_quorum {
        return;
    }
    match turn {
        Some(Turn::HandOver) => {
            let why = format!("upgrade: the leader {} is the last to restart on the new version", leader.id);
            changes.transfer_to(&best.id, why);
        }
        None if rank(best) < rank(leader) && led_for(view) >= preference.settle => {
            let why = if rank(leader) > 1 { "is avoided" } else { "is not preferred" };
            changes.transfer_to(&best.id, format!("leader: {} {why}", leader.id));
        }
        // While servers restart, leadership moves for that alone.
        _ => {}
    }
}

/// For how long this server has led: autopilot starts with leadership.
fn led_for(view: &View<'_>) -> Duration {
    view.now.since(view.state.first_state_at)
}

/// Says why, after the name of the policy behind it.
struct Reasons<'a> {
    policies: &'a Policies,
    view: View<'a>,
    goal: &'a Goal<'a>,
}

impl Reasons<'_> {
    fn zone<'s>(&self, server: &'s ServerState) -> Option<&'s str> {
        self.policies.zones.as_ref()?.zone(server)
    }

    /// The policy that says how many vote, and how many that are.
    fn size(&self) -> String {
        let seats = self.goal.seats;
        let are = if seats == 1 { " is" } else { "s are" };
        let policy = match self.policies {
            Policies { target: Some(_), .. } => "target",
            Policies { zones: Some(_), .. } => "zones",
            Policies { spread: Some(_), .. } => "spread",
            _ => "upgrade",
        };
        format!("{policy}: {seats} voter{are}")
    }

    fn promotion(&self, candidate: &Candidate<'_>) -> String {
        let server = candidate.server;
        if let Some(migration) =
            self.goal.migration.as_ref().filter(|_| candidate.generation == Generation::New)
        {
            return match migration.ready {
                Ok(()) => format!("upgrade: servers of {} take over", migration.to),
                Err(_) => format!("upgrade: it fills a vacancy or is the canary of {}", migration.to),
            };
        }
        let votes = |zone: &str| {
            let mut voters = self.view.state.voters.iter().filter_map(|id| self.view.state.server(id));
            voters.any(|voter| voter.is_healthy_voter() && self.zone(voter) == Some(zone))
        };
        match self.zone(server) {
            Some(zone) if !votes(zone) => format!("zones: zone {zone} has no healthy voter"),
            _ if self.policies.is_sized() => format!("{} wished, and it is the next", self.size()),
            _ => String::from("it is healthy for long enough"),
        }
    }

    fn demotion(&self, server: &ServerState) -> String {
        if is_replica(self.policies, server) {
            return String::from("read-replicas: it is declared a read replica");
        }
        if never_votes(self.policies, server) {
            return String::from("the promoter does not allow it to vote");
        }
        let migration = self.goal.migration.as_ref().filter(|migration| migration.ready.is_ok());
        if let Some(migration) = migration {
            return format!("upgrade: servers of {} have taken over", migration.to);
        }
        if !server.health.healthy {
            return format!("{} enough, and it is not healthy", self.size());
        }
        let elsewhere = |zone: &&str| self.goal.chosen().any(|other| self.zone(other.server) == Some(zone));
        match self.zone(server).filter(elsewhere) {
            Some(zone) => format!("zones: zone {zone} has another voter"),
            None => format!("{} enough, and others are better placed", self.size()),
        }
    }
}
