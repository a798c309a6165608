//! The watcher's promoter. It promotes conservatively, because etcd cannot demote a voter.

use autopilot::promoter::ProposedChange;
use autopilot::{Changes, NodeStatus, Promoter, PromoterInput, ServerState, StablePromoter};

use crate::cluster::ZONE;
use crate::versions::forbids_promotion;

/// See the fields of [`Settings`](crate::Settings).
pub(crate) struct Policy {
    pub(crate) voters: Option<usize>,
    pub(crate) leaders: Vec<String>,
}

pub(crate) fn is_called(server: &ServerState, name: &str) -> bool {
    *server.name == *name || server.id.as_str() == name
}

impl Promoter for Policy {
    fn name(&self) -> &str {
        "etcd"
    }

    fn failure_domain<'a>(&'a self, server: &'a ServerState) -> Option<&'a str> {
        server.meta.get(ZONE).map(String::as_str)
    }

    fn changes(&self, input: &PromoterInput<'_>) -> Changes {
        let servers = || input.state.servers.values();
        let has_been_so = |server: &ServerState, time| input.now.since(server.health.stable_since) >= time;
        // A voter that only restarts must not use up the standby.
        let after = input.config.removal.voter_after.unwrap_or(input.stabilization());
        let gone = |server: &ServerState| {
            server.node_status == NodeStatus::Failed
                && has_been_so(server, after)
                && server.stats.last_contact.is_none_or(|silence| silence >= after)
        };
        let voters = servers().filter(|server| server.is_voter() && !gone(server)).count();
        let needed = self.voters.is_none_or(|wanted| voters < wanted);
        let harmless = servers().all(|server| forbids_promotion(&server.version).is_none());
        let mut changes = if needed && harmless { StablePromoter.changes(input) } else { Changes::default() };
        if self.voters.is_some() {
            // Of several standbys, the one from the zone with the fewest voters restores the spread.
            let crowding = |wish: &ProposedChange| {
                let zone = self.failure_domain(input.state.server(&wish.server)?)?;
                Some(
                    servers()
                        .filter(|it| it.is_voter() && !gone(it) && self.failure_domain(it) == Some(zone))
                        .count(),
                )
            };
            let crowding = |wish: &ProposedChange| crowding(wish).unwrap_or(usize::MAX);
            let least = changes.promotions.iter().map(crowding).min();
            changes.promotions.retain(|wish| Some(crowding(wish)) == least);
        }

        let preferred = || servers().filter(|server| self.leaders.iter().any(|name| is_called(server, name)));
        let fit = |server: &&ServerState| {
            server.is_undoubted_voter()
                && !server.is_outlier()
                && server.is_stable(input.now)
                && has_been_so(server, input.stabilization())
        };
        if let Some(heir) = preferred().find(fit).filter(|_| !preferred().any(ServerState::is_leader)) {
            changes.transfer_to(&heir.id, "it is a preferred leader");
        }
        changes
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use autopilot::core::Round;
    use autopilot::testing::{Situation, promoter_conformance};

    use super::*;

    #[test]
    fn it_keeps_the_rules_for_promoters() {
        promoter_conformance(&Policy { voters: Some(3), leaders: Vec::new() });
    }

    #[test]
    fn the_standby_from_the_zone_with_the_fewest_voters_is_chosen() {
        let policy = Policy { voters: Some(3), leaders: Vec::new() };
        let inputs = Situation::new("a").voter("b").nonvoter("c").nonvoter("d").nonvoter("e").inputs;
        let (config, mut state) = (autopilot::Config::default(), Round::run(&inputs, &policy).state);
        for (server, zone) in state.servers.values_mut().zip(["east", "west", "east", "north"]) {
            std::sync::Arc::make_mut(&mut server.meta).insert(ZONE.to_owned(), zone.to_owned());
        }
        let input = PromoterInput {
            now: inputs.now + Duration::from_secs(60),
            config: &config,
            state: &state,
            hand: &inputs.hand,
        };
        let chosen: Vec<_> = policy.changes(&input).promotions.into_iter().map(|wish| wish.server).collect();
        assert_eq!(chosen, ["d".into()]);
    }

    #[test]
    fn a_standby_votes_only_for_a_voter_that_is_gone_and_on_a_harmless_version() {
        let policy = Policy { voters: Some(3), leaders: Vec::new() };
        let inputs = Situation::new("a").voter("b").voter("c").nonvoter("d").inputs;
        let (config, mut state) = (autopilot::Config::default(), Round::run(&inputs, &policy).state);
        for (dead_for, silent_for, version, promotions) in
            [(29, 30, "3.5.24", 0), (30, 29, "3.5.24", 0), (30, 30, "3.5.24", 1), (30, 30, "3.5.19", 0)]
        {
            let dead = state.servers.get_mut(&autopilot::ServerId::from("c")).expect("a member");
            (dead.node_status, dead.health.stable_since, dead.version) =
                (NodeStatus::Failed, inputs.now, version.into());
            dead.stats.last_contact = Some(Duration::from_secs(silent_for));
            let now = inputs.now + Duration::from_secs(dead_for);
            let input = PromoterInput { now, config: &config, state: &state, hand: &inputs.hand };
            assert_eq!(policy.changes(&input).promotions.len(), promotions, "{dead_for} s, {version}");
        }
    }
}
