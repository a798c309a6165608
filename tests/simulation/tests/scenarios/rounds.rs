//! Membership automation, tested on single rounds. There is no cluster, only the inputs of a round, built with
//! `Situation`.

use autopilot::core::Round;
use autopilot::testing::Situation;
use autopilot::{Changes, Promoter, PromoterInput, StablePromoter, Step};
use simulation::mutant::Mutant;

/// Runs one round with this promotion policy, and with the planted defect that a mutation test has selected, if any.
fn round(situation: &Situation, promoter: &dyn Promoter) -> Round {
    Mutant::with_enabled(Mutant::from_env(), || situation.round(promoter))
}

/// Nothing is removed unless the live voters are a quorum. Then all dead voters are removed, down to `min_quorum`, and
/// never half of the voters or more.
#[test]
fn a02_removal_limit_matches_formula_for_small_clusters() {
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
                    view.configuration = planned.step.apply(&view.configuration).expect("a valid step");
                    removed += 1;
                }
                let dead = usize::try_from(dead.count_ones()).expect("a small number");
                let quorum = count - dead > count / 2;
                let allowed = if quorum { dead.min(count - min_quorum) } else { 0 };
                assert_eq!(removed, allowed, "{count} voters, {dead} dead, min_quorum {min_quorum}");
                assert!(removed <= (count - 1) / 2);
            }
        }
    }
}

/// Promotes the servers named `new`, and demotes the others once three of them vote. The leader is an old server.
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
        let new_voters = servers().filter(is_new).filter(|server| server.is_healthy_voter()).count();
        let old = servers().filter(|server| !is_new(server) && server.is_voter() && !server.is_leader());
        old.filter(|_| new_voters >= 3).for_each(|server| changes.demote(&server.id, "the old version"));
        changes
    }
}

/// Three servers are replaced by newer ones, and one server fails before any of the steps. The rest must be a quorum of
/// every configuration. Without a failure, the failure tolerance must always be at least one.
#[test]
fn a07_upgrade_tolerates_failure_at_every_step() {
    let names = ["new1", "new2", "new3", "old1", "old2"];
    let failures = (0..8).flat_map(|at_step| names.iter().map(move |name| Some((at_step, *name))));
    for failure in failures.chain([None]) {
        let mut situation = Situation::new("old0").voter("old1").voter("old2");
        for name in &names[..3] {
            situation = situation.nonvoter(name);
        }
        situation = situation.config(|config| *config = autopilot::Config::reference());
        let mut dead = None;
        for step in 0..12 {
            if let Some((_, name)) = failure.filter(|(at_step, _)| *at_step == step) {
                situation = situation.failed(name);
                dead = Some(name);
            }
            let view = &mut situation.inputs.view;
            let alive = |c: &raft::Configuration| c.voters().filter(|s| Some(s.id.as_str()) != dead).count();
            let tolerance = alive(&view.configuration).checked_sub(view.configuration.quorum());
            let required = if dead.is_some() { 0 } else { 1 };
            assert!(
                tolerance.is_some_and(|tolerance| tolerance >= required),
                "{failure:?}: {:?}",
                view.configuration
            );
            let Some(planned) = round(&situation, &Upgrade).plan.step else { break };
            let view = &mut situation.inputs.view;
            view.configuration = planned.step.apply(&view.configuration).expect("a valid step");
        }
        let view = &situation.inputs.view;
        assert_eq!(round(&situation, &Upgrade).plan.step, None, "{failure:?}: the upgrade must finish");
        if failure.is_none() {
            assert_eq!(view.configuration.voters_count(), 4, "expected three new voters and the leader");
        }
    }
}
