//! Asks the promoter which standbys should take a departing voter's place.

use std::collections::BTreeSet;

use raft_types::ServerId;

use super::departure::is_ready;
use super::what_if;
use crate::core::input::inputs::Inputs;
use crate::core::input::promoter::GuardedPromoter;
use crate::core::input::settings::Settings;
use crate::core::safety::checks::Safety;
use crate::core::safety::listing;
use crate::core::update::state::{mark_blocked, summarise};
use crate::model::{Overrides, State};

/// Returns the standbys that the promoter wants once the server is gone, best first.
pub(crate) fn wanted_without(
    server: &ServerId,
    inputs: &Inputs,
    config: &Settings,
    mut state: State,
    safety: &Safety<'_>,
    promoter: &mut GuardedPromoter<'_>,
) -> Vec<ServerId> {
    // A departure does not wait, so the promoter sees only the standbys that are ready, and all of them as stable.
    state.servers.retain(|_, it| it.is_voter() || is_ready(inputs, safety, it));
    for member in state.servers.values_mut().filter(|it| it.health.healthy) {
        member.stable_at = member.stable_at.min(inputs.now);
        member.health.stable_since = member.health.stable_since - config.server_stabilization_time;
    }

    let mut unreliable = BTreeSet::from([server]);
    for id in &state.voters {
        let voter = &state.servers[id];
        if !voter.is_undoubted_voter()
            || listing::is_listed(voter)
            || inputs.overrides.is_held(id, inputs.now)
        {
            unreliable.insert(id);
        }
    }
    let without_overrides = Inputs { overrides: Overrides::default(), ..inputs.clone() };
    // The promoter is asked four times, each time with these inputs and without these voters.
    let questions = [
        (inputs, BTreeSet::from([server])),
        // The voters that are down, listed or about to stop may have to be made up for too.
        (inputs, unreliable),
        // A promoter that keeps the number odd wants no second voter. It may have wanted the same server as a third.
        (inputs, BTreeSet::new()),
        // It does not count a drained voter either, which votes until it has a successor.
        (&without_overrides, BTreeSet::from([server])),
    ];
    let mut wanted = Vec::new();
    for (inputs, absent) in questions {
        let mut state = state.clone();
        state.servers.retain(|id, it| !(it.is_voter() && absent.contains(id)));
        state.leader.take_if(|id| !state.servers.contains_key(id));
        summarise(&mut state, safety.evidence);
        if let Some(leader) = state.voters.first().cloned() {
            what_if::set_leader(&mut state, &leader);
        }
        mark_blocked(inputs, config, &mut state, promoter);
        for promotion in promoter.changes(&inputs.promoter_input(config, &state)).promotions {
            let is_promotable =
                state.server(&promotion.server).is_some_and(|it| it.is_promotable(inputs.now));
            if is_promotable && !wanted.contains(&promotion.server) {
                wanted.push(promotion.server);
            }
        }
    }
    wanted
}

#[cfg(test)]
mod tests {
    use super::*;

    use crate::promoter::{PromoterExt, StablePromoter};
    use crate::testing::Situation;

    #[test]
    fn standby_of_the_departing_voter_precedes_that_of_a_dead_one() {
        // Wants a stable standby, such as b2, once its voter, b, is gone.
        let paired = StablePromoter.extend_with(|input, changes| {
            changes.promotions.retain(|it| {
                input.state.server(&it.server.as_str()[..1].into()).is_none()
                    && input.state.servers[&it.server].health.is_stable(input.stabilization(), input.now)
            });
        });
        let voters = Situation::new("a").voter("b").voter("c").failed("b");
        let situation = voters.nonvoter("a2").nonvoter("b2").nonvoter("c2").recovered("c2");
        let (inputs, state) = (&situation.inputs, situation.state(&paired));
        let config = Settings::of(inputs);
        let safety = Safety::new(inputs, &config, &state);
        let promoter = &mut GuardedPromoter::new(inputs, &paired);
        let wanted = wanted_without(&"c".into(), inputs, &config, state.clone(), &safety, promoter);
        assert_eq!(wanted, ["c2", "b2"].map(ServerId::from));
    }
}
