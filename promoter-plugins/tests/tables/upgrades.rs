//! The size, the phase and the canary of an upgrade.

use autopilot::{HealthReason, NodeStatus, ServerState, Time};

use super::*;

const TO_1: &str = r#""upgrade": {"target_version": "1"}"#;

fn size(policies: &Policies, cluster: &Situation) -> usize {
    cluster.state(policies).voters_wanted().unwrap()
}

fn phase(policies: &Policies, cluster: &Situation) -> &'static str {
    policies.upgrade(&cluster.state(policies)).unwrap().status.as_str()
}

fn needs(policies: &Policies, cluster: &Situation) -> String {
    policies.upgrade(&cluster.state(policies)).unwrap().needs.unwrap_or_default()
}

#[test]
fn size_is_estimated_if_nothing_is_remembered() {
    check(
        size,
        &[
            // The stable size counts, unless it includes both versions in full.
            (&[UPGRADE], "V1 V1 V1 V2 V2 S2 =5", 5),
            (&[UPGRADE], "V1 V1 V1 V2 V2 V2 =7", 7),
            (&[UPGRADE], "V1 V1 V1 V2 V2 V2 =6", 3),
            // A new leader has counted the last old voter before the demoted servers were stable.
            (&[UPGRADE], "V2 V2 V2 V1 S1 S1 =4", 3),
            // Without it: a cutover is promoting, or demoting.
            (&[UPGRADE], "V1 V1 V1 V2 V2 S2", 3),
            (&[UPGRADE], "V1 V1 V2 V2 V2 S1", 3),
            // The servers are replaced one by one.
            (&[UPGRADE], "V1 V1 V1 V1 V2 S2", 5),
            (&[UPGRADE], "V1 V1 V2 V2 V2", 5),
            (&[UPGRADE], "V1 V1 V1 V2", 4),
            // A canary makes the number of voters even.
            (&[CANARY], "V1 V1 V1 V2", 3),
            (&[CANARY], "V1 V1 V1 V1 V2", 5),
            // No cluster is taken below three voters.
            (&[UPGRADE], "V1 V1 V2 S2", 3),
            (&[UPGRADE], "V1 V2", 3),
            (&[UPGRADE], "V1 V2 S2 S2", 3),
            (&[CANARY], "V1 V2 S2 S2", 3),
        ],
    );
}

#[test]
fn half_upgraded_cluster_of_six_states_seven_for_a_leader_without_the_memory() {
    check(
        size,
        &[
            (&[UPGRADE], "V1 V1 V1 V2 V2 V2", 7),
            (&[UPGRADE], "V1 V1 V1 v1 V2 V2 =6", 7),
            (&[UPGRADE], "V1 V2 V2 V2 V2 V2 =7", 6),
            (&[UPGRADE], "V1 V1 V1 V1 V2 V2 =5", 5),
            (&[UPGRADE], "V1 V1 V1 V1 V2 V2 S1 =6", 6),
        ],
    );
}

#[test]
fn size_grows_with_the_version_in_service_or_a_pending_replacement() {
    check(
        size,
        &[
            (&[UPGRADE], "V1 V1 V1 S1 S1 S2 =3", 5),
            (&[UPGRADE], "V1 V1 V1 V1 S2 =3", 4),
            (&[UPGRADE], "V1 V1 V1 V2 S1 S1 =3", 3),
            (&[UPGRADE], "V2 V2 V2 S1 S1 S3 =3", 3),
            (&[UPGRADE], "V1 V1 V2 V2 S2 =4", 5),
            (&[UPGRADE], "V1 V1 V2 V2 S1 =4", 4),
            (&[UPGRADE], "V1 V1 V2 V2 =4", 4),
            (&[UPGRADE], "V2 V2 V2 V2 S2 s1 =4", 4),
        ],
    );
}

#[test]
fn phase_follows_the_votes() {
    check(
        phase,
        &[
            (&[ROLLING], "V1 V1 V1", "idle"),
            (&[UPGRADE], "V1 V1 S1 V2 V2 V2 =3", "demoting"),
            (&[UPGRADE], "V1 S1 S1 V2 V2 V2 =3", "leader-transfer"),
            (&[UPGRADE], "V2 V2 v2 S1 =3", "await-new-servers"),
            (&[UPGRADE], "V2 V2 V2 S1 S1 S1 S1 =3", "await-new-servers"),
            (&[UPGRADE, REPLICAS], "V2 V2 V2 S1* =3", "await-new-servers"),
            (&[CANARY], "V2 V2 V2 S2 S1 S1 S1 S1 =3", "await-server-removal"),
            // A halt applies only on the way to its version.
            (&[HALTED_3], "V2 V2 V2 S3", "halted"),
            (&[HALTED_3], "V3 V3 V3", "idle"),
            (&[r#""upgrade": {"halted_version": "3", "target_version": "2"}"#], "V2 V2 V2", "idle"),
        ],
    );
}

#[test]
fn upgrade_says_what_it_waits_for() {
    check(
        needs,
        &[
            (&[UPGRADE, ZERO], "V1 V1 V1 S2 =3", "2 more healthy servers on version 2"),
            (&[UPGRADE, ZERO], "V1 V1 v1 S2 =3", "2 more healthy servers on version 2"),
            (&[UPGRADE, ZONES], "V1a V1b V1c S2a S2b", "1 more healthy server on version 2 in zone c"),
            (&[TO_1], "V2 V V2 S1", "the version of n2 must be known"),
            // With a majority on the new version, a failure no longer halts the upgrade.
            (&[CANARY], "V1 V2 v2", "n2 must be healthy for 7200s first"),
            (&[ROLLING], "V1 S2", "another voter must be able to lead while the leader restarts"),
            (&[ROLLING, REPLICAS], "V2 S1 S1*", "n3 may restart on the new version"),
        ],
    );
}

#[test]
fn old_standby_says_why_it_does_not_vote() {
    let why = |upgrade, text| {
        cluster(text).state(&policies(&[upgrade])).servers[&"n2".into()].details["no-vote"].clone()
    };
    assert_eq!(why(UPGRADE, "V2 S1"), "superseded by voters on a newer version");
    assert_eq!(why(TO_1, "V1 S2"), "not running the target version of the upgrade");
}

#[test]
fn target_version_selects_the_new_servers() {
    for (target, first, second, new) in [
        ("", "build-9", "build-10", &["n2"][..]),
        ("", "1.0", "build-10", &["n1"]),
        ("1.0", "1.0+a", "1.0+b", &["n1", "n2"]),
        ("1.0+a", "1.0+a", "1.0+b", &["n1"]),
        ("1.0-1-gaaaa", "1.0-1-gaaaa", "1.0-1-gbbbb", &["n1"]),
    ] {
        let policies = policies(&[&format!(r#""upgrade": {{"target_version": "{target}"}}"#)]);
        let state = with_version(with_version(cluster("V V"), "n1", first), "n2", second).state(&policies);
        let voters = policies.upgrade(&state).unwrap().target.voters;
        assert_eq!(Vec::from_iter(voters.iter().map(|id| id.as_str())), new, "{first} and {second}");
    }
}

#[test]
fn canary_fails_only_on_evidence() {
    // The canary is alive, and has been unhealthy for this many seconds. The stabilization time is ten.
    let has_failed = |canary: &str, seconds, edit: fn(&mut ServerState)| {
        let policies = policies(&[CANARY]);
        let mut state = cluster(&format!("V1 V1 V1 {canary} =3")).ask(&policies, |input| input.state.clone());
        let canary = state.servers.get_mut(&"n4".into()).unwrap();
        canary.node_status = NodeStatus::Alive;
        canary.health.stable_since = state.at - Duration::from_secs(seconds);
        edit(canary);
        policies.upgrade(&state).unwrap().failed_canary.is_some()
    };
    assert!(has_failed("v2", 11, |_| {}));
    assert!(has_failed("s2", 1, |it| it.flaps = 1_000));
    assert!(has_failed("v2", 1, |it| (it.known, it.node_status) = (false, NodeStatus::Left)));
    assert!(!has_failed("v2", 10, |it| it.flaps = 1_000));
    assert!(!has_failed("s2", 1, |_| {}));
    assert!(!has_failed("s2-", 11, |_| {}));
    assert!(!has_failed("v2", 11, |it| it.node_status = NodeStatus::Left));
    assert!(!has_failed("s2", 11, |it| it.joining_until = Some(Time::NEVER)));
    assert!(!has_failed("v2", 11, |it| it.health.reasons =
        vec![HealthReason::RecentMisses { bad: 2, of: 3, limit: 2 }]));
}

#[test]
fn old_servers_are_not_called_removable_while_the_replicas_differ() {
    let mut report = autopilot::health::MemberReport::default();
    report.distinct_states = vec![["n4".into(), "n5".into(), "n6".into()].into()];
    let needs = needs(&policies(&[UPGRADE]), &cluster("V2 V2 V2 S1 S1 S1 =3").report("n1", report));
    assert!(needs.starts_with("the replicas differ: choose the state"), "{needs}");
}
