//! Every policy, several together, and the default one, in every small cluster.

use std::time::Duration;

use autopilot::testing::promoter_conformance;
use autopilot::{Changes, Promoter, PromoterInput, StablePromoter};
use promoter_plugins::{
    LeaderPreference, Policies, ReadReplicas, Selector, Spread, Upgrade, UpgradeMode, Zones,
};

fn target(voters: usize) -> Policies {
    let mut policies = Policies::default();
    policies.target = Some(voters);
    policies
}

fn upgrade(mode: UpgradeMode) -> Upgrade {
    let mut upgrade = Upgrade::default();
    upgrade.mode = mode;
    upgrade
}

fn leader() -> LeaderPreference {
    let place = |value: &str| Selector::Tagged { key: String::from("zone"), value: value.to_owned() };
    let mut leader = LeaderPreference::default();
    (leader.preferred, leader.avoided) = (vec![place("b")], vec![place("a")]);
    leader
}

#[test]
fn the_default_promoter_conforms() {
    promoter_conformance(&StablePromoter);
}

#[test]
fn read_replicas_conform() {
    promoter_conformance(&ReadReplicas::default());
}

#[test]
fn zones_conform() {
    promoter_conformance(&Policies::from(Zones::by("zone")));
}

#[test]
#[ignore = "slow"]
fn a_target_size_conforms() {
    for voters in [0, 3] {
        promoter_conformance(&target(voters));
    }
}

#[test]
#[ignore = "slow"]
fn spread_conforms() {
    promoter_conformance(&Policies::from(Spread::over(["zone", "read_replica"])));
}

#[test]
#[ignore = "slow"]
fn upgrades_conform() {
    let mut canary = upgrade(UpgradeMode::BlueGreen);
    canary.canary = Some(Duration::from_secs(60));
    for upgrade in [upgrade(UpgradeMode::BlueGreen), upgrade(UpgradeMode::Rolling), canary] {
        promoter_conformance(&Policies::from(upgrade));
    }
}

#[test]
#[ignore = "slow"]
fn leader_preference_conforms() {
    promoter_conformance(&Policies::from(leader()));
}

#[test]
#[ignore = "slow"]
fn all_together_conform() {
    for (mode, target) in [(UpgradeMode::BlueGreen, None), (UpgradeMode::Rolling, Some(3))] {
        let mut policies = Policies::from(upgrade(mode));
        policies.read_replicas = true;
        policies.target = target;
        policies.zones = Some(Zones::default());
        policies.spread = Some(Spread::over(["region", "rack"]));
        policies.leader = Some(leader());
        promoter_conformance(&policies);
    }
}

/// Takes the vote of whoever has one, and gives one to whoever has none.
struct Restless;

impl Promoter for Restless {
    fn name(&self) -> &str {
        "restless"
    }

    fn changes(&self, input: &PromoterInput<'_>) -> Changes {
        let mut changes = Changes::default();
        for server in input.state.servers.values().filter(|server| !server.is_leader()) {
            if server.is_voter() {
                changes.demote(&server.id, "it votes");
            } else if server.is_promotable(input.now) {
                changes.promote(&server.id, "it does not vote");
            }
        }
        changes
    }
}

#[test]
#[should_panic(expected = "does not converge")]
fn a_policy_that_undoes_its_own_work_is_noticed() {
    promoter_conformance(&Restless);
}
