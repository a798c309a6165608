//! The promoter for etcd. It promotes conservatively, because etcd cannot demote a voter: learners beyond the target
//! number of voters stay standbys until a voter is dead.

use autopilot::promoter::{ProposedChange, Requirements};
use autopilot::{Changes, NodeStatus, Promoter, PromoterInput, ServerState, StablePromoter};

use crate::cluster::ZONE;
use crate::versions::forbids_promotion;

pub(crate) struct Policy {
    /// The target number of voters.
    pub(crate) voters: Option<usize>,
    /// The names or ids of the preferred leaders.
    pub(crate) leaders: Vec<String>,
}

pub(crate) fn has_name_or_id(server: &ServerState, name: &str) -> bool {
    *server.name == *name || server.id.as_str() == name
}

/// A promotion cannot be undone, so it waits for whatever the removal that must follow it would wait for.
fn may_be_removed(input: &PromoterInput<'_>, voter: &ServerState) -> bool {
    let overrides = input.overrides();
    let mut windows = overrides.windows.iter().filter(|it| it.is_open(input.now));
    input.config.cleanup_dead_servers
        && overrides.leaving.get(&voter.id).is_none_or(|until| *until <= input.now)
        && !windows.any(|it| it.server.as_ref().is_none_or(|id| *id == voter.id))
}

impl Promoter for Policy {
    fn name(&self) -> &str {
        "etcd"
    }

    fn failure_domain<'a>(&'a self, server: &'a ServerState) -> Option<&'a str> {
        server.meta.get(ZONE).map(String::as_str)
    }

    fn requirements(&self) -> Requirements {
        self.voters.into_iter().fold(Requirements::default(), Requirements::with_voters)
    }

    fn changes(&self, input: &PromoterInput<'_>) -> Changes {
        let servers = || input.state.servers.values();
        let unchanged_for =
            |server: &ServerState, duration| input.now.since(server.health.stable_since) >= duration;
        // A voter that only restarts must not use up the standby.
        let dead_after = input.config.removal.voter_after.unwrap_or(input.stabilization());
        let is_dead = |server: &ServerState| {
            server.node_status == NodeStatus::Failed
                && may_be_removed(input, server)
                && unchanged_for(server, dead_after)
                && server.stats.last_contact.is_none_or(|elapsed| elapsed >= dead_after)
        };
        let voters = servers().filter(|server| server.is_voter() && !is_dead(server)).count();
        let needed = self.voters.is_none_or(|target| voters < target);
        // No member may run an etcd version on which promotion is unsafe.
        let versions_are_safe = servers().all(|server| forbids_promotion(&server.version).is_none());
        let mut changes =
            if needed && versions_are_safe { StablePromoter.changes(input) } else { Changes::default() };
        if self.voters.is_some() {
            // Of several standbys, the one from the zone with the fewest voters restores the spread.
            let voters_in_zone = |promotion: &ProposedChange| {
                let zone = self.failure_domain(input.state.server(&promotion.server)?)?;
                Some(
                    servers()
                        .filter(|server| {
                            server.is_voter() && !is_dead(server) && self.failure_domain(server) == Some(zone)
                        })
                        .count(),
                )
            };
            let voters_in_zone = |promotion: &ProposedChange| voters_in_zone(promotion).unwrap_or(usize::MAX);
            let fewest = changes.promotions.iter().map(voters_in_zone).min();
            changes.promotions.retain(|promotion| Some(voters_in_zone(promotion)) == fewest);
        }

        let preferred =
            || servers().filter(|server| self.leaders.iter().any(|name| has_name_or_id(server, name)));
        let is_eligible = |server: &&ServerState| {
            server.is_undoubted_voter()
                && !server.is_outlier()
                && server.is_stable(input.now)
                && unchanged_for(server, input.stabilization())
        };
        if let Some(successor) =
            preferred().find(is_eligible).filter(|_| !preferred().any(ServerState::is_leader))
        {
            changes.transfer_to(&successor.id, "it is a preferred leader");
        }
        changes
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use autopilot::core::Round;
    use autopilot::overrides::{Actor, OverrideRequest};
    use autopilot::testing::{Situation, promoter_conformance};

    use super::*;

    #[test]
    fn policy_passes_promoter_conformance_suite() {
        promoter_conformance(&Policy { voters: Some(3), leaders: Vec::new() });
    }

    #[test]
    fn standby_is_chosen_from_zone_with_fewest_voters() {
        let policy = Policy { voters: Some(3), leaders: Vec::new() };
        let inputs = Situation::new("a").voter("b").nonvoter("c").nonvoter("d").nonvoter("e").inputs;
        let config = autopilot::Config::default();
        let mut state = Round::decide(&inputs, &policy).state;
        for (server, zone) in state.servers.values_mut().zip(["east", "west", "east", "north"]) {
            std::sync::Arc::make_mut(&mut server.meta).insert(ZONE.to_owned(), zone.to_owned());
        }
        let input = PromoterInput {
            now: inputs.now + Duration::from_secs(60),
            config: &config,
            state: &state,
            overrides: &inputs.overrides,
        };
        let chosen: Vec<_> =
            policy.changes(&input).promotions.into_iter().map(|promotion| promotion.server).collect();
        assert_eq!(chosen, ["d".into()]);
    }

    #[test]
    fn learner_waits_while_the_dead_voter_cannot_be_removed() {
        let policy = Policy { voters: Some(3), leaders: Vec::new() };
        let cluster = Situation::new("a").voter("b").voter("c").nonvoter("d").failed("c");
        let promotes = |it: &Situation| it.round(&policy).plan.step.is_some();
        assert!(promotes(&cluster));
        assert!(!promotes(&cluster.clone().config(|config| config.cleanup_dead_servers = false)));
        let mut held = cluster;
        let (server, lasts) = (Some("c".into()), Duration::from_secs(600));
        let window =
            OverrideRequest::Schedule { server, starts_in: Duration::ZERO, lasts, why: String::new() };
        held.inputs.overrides.apply(window, &Actor::REQUESTER, held.inputs.now).expect("a valid window");
        assert!(!promotes(&held));
    }

    #[test]
    fn promotion_needs_dead_voter_and_safe_version() {
        let policy = Policy { voters: Some(3), leaders: Vec::new() };
        let inputs = Situation::new("a").voter("b").voter("c").nonvoter("d").inputs;
        let config = autopilot::Config::default();
        let mut state = Round::decide(&inputs, &policy).state;
        for (dead_for, last_contact, version, promotions) in
            [(29, 30, "3.5.24", 0), (30, 29, "3.5.24", 0), (30, 30, "3.5.24", 1), (30, 30, "3.5.19", 0)]
        {
            let dead = state.servers.get_mut(&autopilot::ServerId::from("c")).expect("a member");
            dead.node_status = NodeStatus::Failed;
            dead.health.stable_since = inputs.now;
            dead.version = version.into();
            dead.stats.last_contact = Some(Duration::from_secs(last_contact));
            let now = inputs.now + Duration::from_secs(dead_for);
            let input = PromoterInput { now, config: &config, state: &state, overrides: &inputs.overrides };
            assert_eq!(policy.changes(&input).promotions.len(), promotions, "{dead_for} s, {version}");
        }
    }
}
