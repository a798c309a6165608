//! The proposed changes, their reasons, and the other results that autopilot asks a promoter for.

use autopilot::health::NodeType;
use autopilot::membership::DeadClass;
use autopilot::overrides::OverrideRequest;
use autopilot::promoter::Requirements;
use autopilot::{Eligibility, NodeStatus, Promoter, PromoterExt, PromoterInput};
use promoter_plugins::{ReadReplicas, Selector, Spread};

use super::*;

fn proposed(promoter: &impl Promoter, cluster: &Situation) -> String {
    let changes = cluster.ask(promoter, |input| promoter.changes(input));
    let groups = [
        ("promote", changes.promotions),
        ("demote", changes.demotions),
        ("transfer to", Vec::from_iter(changes.leader)),
    ];
    let words =
        groups.iter().flat_map(|(verb, group)| group.iter().map(move |it| format!("{verb} {}", it.server)));
    words.collect::<Vec<_>>().join(", ")
}

fn first_reason(promoter: &impl Promoter, cluster: &Situation) -> String {
    let changes = cluster.ask(promoter, |input| promoter.changes(input));
    changes.promotions.into_iter().chain(changes.demotions).next().unwrap().reason
}

#[test]
fn number_of_voters_follows_the_policy() {
    check(
        proposed,
        &[
            (&[ZONES], "Va Vb Vc S S", "promote n4, promote n5"),
            (&[SPREAD], "V V V S S", ""),
            (&[REPLICAS], "V* V* V*", ""),
            // A fourth voter is not added, and goes only if it has failed and was replaced.
            (&[FIVE], "V V V S", ""),
            (&[FIVE], "V V S", "promote n3"),
            (&[FIVE], "V V V V =3", ""),
            (&[FIVE], "V V V v =4", ""),
            (&[FIVE], "V V V v =3", "demote n4"),
            // Without a target, the failed voter is the only record of the size.
            (&[ZERO], "V V v S", "promote n4"),
            // Autopilot itself demotes a drained server.
            (&[THREE], "V V V- V", ""),
            (&[THREE], "V- V V V", ""),
        ],
    );
}

#[test]
fn outliers_vote_last_and_suspects_are_skipped_only_in_a_repair() {
    check(
        proposed,
        &[
            (&[THREE], "V V S~ S", "promote n4"),
            (&[THREE], "V V~ V V", "demote n2"),
            (&[THREE], "V V S? S", "promote n3"),
            (&[THREE], "V V? v S? S", "promote n5, demote n3"),
            (&[THREE], "V V v S? s", "promote n4, demote n3"),
        ],
    );
}

#[test]
fn vacancy_goes_to_the_current_version_then_the_new_then_a_retired_then_an_untried_one() {
    check(
        proposed,
        &[
            (&[UPGRADE], "V2 V2 v2 S1 S3 S2 =3", "promote n6, demote n3"),
            (&[UPGRADE], "V2 V2 v2 S1 S3 =3", "promote n5, demote n3"),
            (&[CANARY], "V2 V2 v2 V3 V3 S3 S1 =5", "promote n7, demote n3"),
            (&[CANARY], "V2 V2 V2 v2 v2 S3 S1 =5", "promote n7, demote n5"),
            (&[HALTED_3], "V2 V2 v2 V3 S1 =3", "promote n5, demote n3"),
            // The canary is an extra voter. Once it votes, no retired server is brought back.
            (&[CANARY], "V2 V2 v2 S3 S1 =3", "promote n5, promote n4, demote n3"),
            (&[CANARY], "V2 V2 v2 V3 S2 =3", "promote n5, demote n3"),
            (&[CANARY], "V2 V2 v2 V3 S1 =3", "demote n3"),
        ],
    );
}

#[test]
fn interrupted_cutover_keeps_its_voters() {
    check(
        proposed,
        &[
            (&[UPGRADE, THREE], "V1 V1 V1 V2 =3", ""),
            (&[UPGRADE, ZONES], "V1a V1b V1c V2a V2b =3", ""),
            (&[CANARY, ZONES], "V1a V1b V2c V2a =3", ""),
            // These surplus voters are no sign of a cutover.
            (&[UPGRADE, THREE], "V1 V1 V1 V1 S2 =3", "demote n4"),
            (&[UPGRADE, ZONES], "V1a V1b V1c V2a =3", "demote n4"),
        ],
    );
}

#[test]
fn leadership_moves_last_and_never_to_an_older_version() {
    check(
        proposed,
        &[
            (&[PREFER_N2, THREE], "V V V V", "demote n4"),
            (&[PREFER_N2, UPGRADE], "V1 V1 V2 =3", "transfer to n2"),
            (&[PREFER_N2, UPGRADE], "V2 V1 V1 =3", ""),
            (&[UPGRADE], "V1 V2 V2 =3", ""),
            (&[ROLLING], "V1 V2 V2", "transfer to n2"),
        ],
    );
    let policies = policies(&[PREFER_N2]);
    cluster("V V V").ask(&policies, |input| {
        let state = &mut input.state.clone();
        state.leader = None;
        assert!(policies.changes(&PromoterInput { state, ..*input }).is_empty());
        assert_eq!(policies.warnings(state), []);
    });
    let busy = policies.with_eligibility(|_, _| Eligibility::NoLeadership("busy".into()));
    assert_eq!(proposed(&busy, &cluster("V V V")), "");
}

#[test]
fn future_maintenance_does_not_protect_a_failed_voter() {
    let (mut cluster, lasts) = (cluster("V V v S"), Duration::from_secs(60));
    let (server, why) = (Some("n3".into()), String::new());
    cluster.apply_override(OverrideRequest::Schedule { server, starts_in: lasts, lasts, why });
    assert_eq!(proposed(&policies(&[THREE]), &cluster), "promote n4, demote n3");
}

#[test]
fn each_change_names_its_cause() {
    check(
        first_reason,
        &[
            (&[], "V S", "healthy for the stabilization time"),
            (&[THREE], "V V S", "the voter target calls for 3 voters"),
            (&[ZONES], "Va Vb Sb", "the zone policy calls for 3 voters"),
            (&[SPREAD], "Va Vb Sb", "the spread policy calls for 3 voters"),
            (&[ZONES], "Va Vb Vc vc", "failed voter in zone c"),
            (
                &[ZONES, THREE],
                "Va Vb Vc Vd",
                "the voter target calls for 3 voters and other servers rank higher",
            ),
        ],
    );
    let barred = Policies::default().with_eligibility(|_, it| match it.is_leader() {
        true => Eligibility::Full,
        false => Eligibility::NoVote("old".into()),
    });
    assert_eq!(first_reason(&barred, &cluster("V V")), "not eligible to vote");
}

#[test]
fn only_the_last_eligible_server_of_a_zone_is_kept_after_it_fails() {
    let policies = policies(&[ZONES, REPLICAS]);
    let dead = [(DeadClass::FailedNonvoter, ["n2".into()].into())].into();
    let is_kept = |it: Situation| it.ask(&policies, |input| !policies.keep_failed(input, &dead).is_empty());
    assert_eq!(
        ["Va sb", "Va sb Sb*", "Va sb Sb", "Va sb*"].map(cluster).map(is_kept),
        [true, true, false, false]
    );
    assert!(!is_kept(cluster("Va sb").status("n2", NodeStatus::Left)));
}

#[test]
fn healthy_voters_are_kept_during_an_upgrade() {
    let policies = policies(&[UPGRADE]);
    let veto =
        |text| cluster(text).ask(&policies, |it| policies.keep_voter(it, &it.state.servers[&"n2".into()]));
    assert_eq!(["V1 V2", "V1 v2", "V1 V1"].map(veto), [Some("an upgrade is in progress".into()), None, None]);
}

#[test]
fn leader_preference_ranks_the_servers_that_it_selects() {
    let policies =
        policies(&[r#""leader": {"preferred": [{"server": "n2"}], "avoided": [{"server": "n3"}]}"#]);
    cluster("V V V").ask(&policies, |input| {
        let ranks = input
            .voters()
            .map(|it| (policies.leader_rank(input, it), Selector::Server("n2".into()).matches(it)));
        assert_eq!(Vec::from_iter(ranks), [(0, false), (-1, true), (1, false)]);
    });
}

#[test]
fn requirements_have_the_odd_target_and_the_tags() {
    let voters = [ZERO, THREE, r#""target": 4"#].map(|target| policies(&[target]).requirements().voters);
    assert_eq!(voters, [None, Some(3), Some(5)]);
    let promoter = ReadReplicas::with_inner(Policies::from(Spread::over(["region", "rack"])));
    assert_eq!(promoter.requirements(), Requirements::default().with_tag("region").with_tag("read_replica"));
    assert_eq!(
        (promoter.name(), promoter.wrapped().map(Promoter::name)),
        ("read-replicas", Some("policies"))
    );
}

#[test]
fn read_replica_neither_votes_nor_counts_in_its_zone() {
    let policies = policies(&[ZONES, REPLICAS]);
    let state = cluster("Va Sa* Sa").state(&policies);
    let replica = &state.servers[&"n2".into()];
    assert!(!policies.may_vote(replica));
    assert_eq!(ReadReplicas::default().node_type(replica, &state), NodeType::READ_REPLICA);
    assert_eq!(state.details["zone.a"], "1 of 2 servers vote, failure tolerance 1");
}
