//! The warnings about settings that do not fit the cluster.

use super::*;

fn codes(policies: &Policies, cluster: &Situation) -> String {
    policies.warnings(&cluster.state(policies)).iter().map(|it| it.code).collect::<Vec<_>>().join(" ")
}

#[track_caller]
fn assert_warns(fields: &[&str], servers: &str, text: &str) {
    let policies = policies(fields);
    let warnings = policies.warnings(&cluster(servers).state(&policies));
    assert!(warnings.iter().any(|it| it.text.contains(text)), "{warnings:?}");
}

#[test]
fn each_problem_has_one_warning() {
    check(
        codes,
        &[
            (&[THREE, ZONES, SPREAD, UPGRADE], "V1a V1b V1c", ""),
            (&[], "V V V S S S S", ""),
            (&[], "V V V V V S S", ""),
            (&[REPLICAS], "V S*", ""),
            (&[FIVE], "V V V V S", ""),
            (&[r#""leader": {"preferred": [{"server": "n1"}]}"#], "V V V", ""),
            (&[r#""upgrade": {"mode": "disabled"}"#], "V1 V V", ""),
            (&[r#""upgrade": {"tag": "build"}"#], "V1 V1 V1", "version-unknown"),
            (&[UPGRADE], "V1 V1 V", "version-missing"),
            (&[SPREAD], "V V V", "spread-unknown"),
            (&[ZONES], "Va Vb V", "zone-missing"),
            (&[HALTED_3], "V2 V2 V2", "upgrade-halted"),
        ],
    );
    let numbered = cluster("Va V V").meta("n2", "zone", "1-11").meta("n3", "zone", "11-1");
    assert_eq!(codes(&policies(&[ZONES]), &numbered), "");
}

#[test]
fn limited_tolerance_names_the_policy() {
    assert_warns(&[UPGRADE], "V1 V1 V1 S2 S2", "fixed until all servers run one version");
    assert_warns(&[REPLICAS], "V S* S*", "could be 1 with 3 voters, but read replicas never vote");
}

#[test]
fn ignored_leader_preference_names_the_obstacle() {
    assert_warns(&[PREFER_N2], "V v V", "no preferred voter is healthy");
    assert_warns(&[PREFER_N2, UPGRADE], "V2 V1 V1", "the upgrade controls leadership");
    assert_warns(&[PREFER_N2], "V V V", "the transfer is pending");
}

#[test]
fn warning_names_the_version_or_at_most_five_servers() {
    assert_warns(&[HALTED_3], "V2", "the upgrade to 3.0 is halted because its canary failed");
    assert_warns(&[UPGRADE], "V V V V V", "n1, n2, n3, n4, n5 are missing");
    assert_warns(&[UPGRADE], "V V V V V V V", "n1, n2, n3, n4, n5 and 2 others are missing");
}
