//! Runs the conformance suite for promoters on each policy, on combinations of them, and on the default promoter.

use std::time::Duration;

use autopilot::StablePromoter;
use autopilot::testing::promoter_conformance;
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
    let zone = |value: &str| Selector::Tagged { key: String::from("zone"), value: value.to_owned() };
    let mut leader = LeaderPreference::default();
    leader.preferred = vec![zone("b")];
    leader.avoided = vec![zone("a")];
    leader
}

#[test]
fn default_promoter_conforms() {
    promoter_conformance(&StablePromoter);
}

#[test]
fn read_replicas_conform() {
    promoter_conformance(&ReadReplicas::default());
}

#[test]
fn read_replicas_around_the_guides_policies_conform() {
    let mut policies = Policies::from(Zones::by("zone"));
    policies.upgrade = Some(Upgrade::default());
    policies.target = Some(5);
    promoter_conformance(&ReadReplicas::with_inner(policies));
}

#[test]
fn zones_conform() {
    promoter_conformance(&Policies::from(Zones::by("zone")));
}

#[test]
fn voter_target_conforms() {
    for voters in [0, 3] {
        promoter_conformance(&target(voters));
    }
}

#[test]
fn spread_conforms() {
    promoter_conformance(&Policies::from(Spread::over(["zone", "read_replica"])));
}

#[test]
fn upgrades_conform() {
    let mut canary = upgrade(UpgradeMode::BlueGreen);
    canary.canary = Some(Duration::from_secs(60));
    for upgrade in [upgrade(UpgradeMode::BlueGreen), upgrade(UpgradeMode::Rolling), canary] {
        promoter_conformance(&Policies::from(upgrade));
    }
}

#[test]
fn leader_preference_conforms() {
    promoter_conformance(&Policies::from(leader()));
}

#[test]
fn combined_policies_conform() {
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
