//! Membership automation (catalogue 1A) where rounds alone say everything: no cluster, only what a leader sees.

use autopilot::core::Round;
use autopilot::testing::Situation;
use autopilot::{Changes, Promoter, PromoterInput, StablePromoter, Step};
use simulation::mutant::Mutant;

/// A round, with the defect that was planted if there is one.
fn round(situation: &Situation, promoter: &dyn Promoter) -> Round {
    Mutant::with_enabled(Mutant::from_env(), || situation.round(promoter))
}

/// The written formula: with `dead` of `voters` dead nothing goes unless the others are a quorum, and then everybody who is
/// dead goes, down to `min_quorum`. Never half of the voters or more.
#[test]
fn a02_the_cap_on_removals_is_the_formula_for_every_small_cluster() {
    for count in 1..=7_usize {
        for dead in 0..1_u32 << (count - 1) {
            for min_quorum in 0..=count {
                let name = |number: usize| format!("n{number}");
                let mut situation = Situation::new("n0").config(|config| {
                    *config = autopilot::Config { min_quorum, ..autopilot::Config::reference() };
                });
                for number in 1..count {
                    situation = situation.voter(&name(number));
                    if dead >> (number - 1) & 1 == 1 {
                        let stale = number % 2 == 0;
                        situation = match stale {
                            true => situation.stale(&name(number)),
                            false => situation.failed(&name(number)),
                        };
                    }
                }
                let mut removed = 0;
                while let Some(planned) = round(&situation, &StablePromoter).plan.step {
                    assert!(matches!(planned.step, Step::Remove { .. }));
                    let view = &mut situation.inputs.view;
                    view.configuration = planned.step.apply(&view.configuration).expect("a valid one");
                    removed += 1;
                }
                let dead = usize::try_from(dead.count_ones()).expect("few");
                let quorum = count - dead > count / 2;
                let allowed = if quorum { dead.min(count - min_quorum) } else { 0 };
                assert_eq!(removed, allowed, "{count} voters, {dead} dead, min_quorum {min_quorum}");
                assert!(removed <= (count - 1) / 2);
            }
        }
    }
}

/// Servers named `new` vote as soon as three of them are there, and the others stop voting; the leader is one of the latter.
struct Upgrade;

impl Promoter for Upgrade {
    fn name(&self) -> &str {
        "upgrade"
    }

    fn changes(&self, input: &PromoterInput<'_>) -> Changes {
        let mut changes = Changes::default();
        let servers = || input.state.servers.values();
        let is_new = |server: &&autopilot::ServerState| server.id.as_str().starts_with("new");
        for server in servers().filter(is_new).filter(|server| server.is_promotable(input.now)) {
            changes.promote(&server.id, "the new version");
        }
        let votes = servers().filter(is_new).filter(|server| server.is_healthy_voter()).count();
        let old = servers().filter(|server| !is_new(server) && server.is_voter() && !server.is_leader());
        old.filter(|_| votes >= 3).for_each(|server| changes.demote(&server.id, "the old version"));
        changes
    }
}

/// Three servers are replaced by three newer ones, and one of the six dies before any of the steps: what is left is a quorum
/// of every configuration, and without a death one failure could be borne all the time.
#[test]
fn a07_an_upgrade_bears_a_death_at_each_of_its_steps() {
    let names = ["new1", "new2", "new3", "old1", "old2"];
    let deaths = (0..8).flat_map(|when| names.iter().map(move |name| Some((when, *name))));
    for death in deaths.chain([None]) {
        let mut situation = Situation::new("old0").voter("old1").voter("old2");
        for name in &names[..3] {
            situation = situation.nonvoter(name);
        }
        situation = situation.config(|config| *config = autopilot::Config::reference());
        let mut dead = None;
        for step in 0..12 {
            if let Some((_, name)) = death.filter(|(when, _)| *when == step) {
                situation = situation.failed(name);
                dead = Some(name);
            }
            let view = &mut situation.inputs.view;
            let alive = |c: &raft::Configuration| c.voters().filter(|s| Some(s.id.as_str()) != dead).count();
            let borne = alive(&view.configuration).checked_sub(view.configuration.quorum());
            let enough = if dead.is_some() { 0 } else { 1 };
            assert!(borne.is_some_and(|borne| borne >= enough), "{death:?}: {:?}", view.configuration);
            let Some(planned) = round(&situation, &Upgrade).plan.step else { break };
            let view = &mut situation.inputs.view;
            view.configuration = planned.step.apply(&view.configuration).expect("a valid one");
        }
        let view = &situation.inputs.view;
        assert_eq!(round(&situation, &Upgrade).plan.step, None, "{death:?}: it comes to rest");
        if death.is_none() {
            assert_eq!(view.configuration.voters_count(), 4, "three new ones and the leader");
        }
    }
}
