//! Tests what the promotion policies propose and report, and how they respect operator overrides.

use std::time::Duration;

use autopilot::core::{Inputs, Round, RoundBuffers};
use autopilot::health::NodeType;
use autopilot::overrides::OverrideRequest;
use autopilot::plan::{Action, Verdict};
use autopilot::testing::Situation;
use autopilot::{Changes, NodeStatus, Promoter, PromoterInput, ServerId, ServerState, StablePromoter, Step};
use promoter_plugins::{
    LeaderPreference, Policies, ReadReplicas, Selector, Upgrade, UpgradeMode, UpgradeStatus, Zones,
};

fn zones() -> Policies {
    Policies::from(Zones::by("zone"))
}

/// Six servers in three zones. n1, n2 and n3 vote, and each has a standby.
fn six_servers() -> Situation {
    let situation = Situation::new("n1").voter("n2").voter("n3").nonvoter("n4").nonvoter("n5").nonvoter("n6");
    let zones = [("n1", "a"), ("n2", "b"), ("n3", "c"), ("n4", "a"), ("n5", "b"), ("n6", "c")];
    zones.into_iter().fold(situation, |situation, (id, zone)| situation.meta(id, "zone", zone))
}

/// Puts the servers that `is_new` selects on version 1.4.0, and the others on 1.3.0.
fn versions(is_new: fn(&str) -> bool) -> impl Fn(&mut Inputs) + Copy {
    move |inputs| {
        for (id, server) in &mut inputs.known.servers {
            server.version = if is_new(id.as_str()) { "1.4.0" } else { "1.3.0" }.into();
        }
    }
}

fn step(situation: &Situation, promoter: &dyn Promoter) -> Option<Step> {
    situation.round(promoter).plan.step.map(|planned| planned.step)
}

fn transfer(server: &str) -> Option<Step> {
    Some(Step::Transfer { id: server.into() })
}

fn types(round: &Round) -> Vec<&str> {
    round.state.servers.values().map(|server| server.node_type.as_str()).collect()
}

/// Whether no step is planned and no proposed change is refused.
fn is_converged(round: &Round) -> bool {
    let proposals = round.plan.decisions.iter().filter(|decision| decision.action != Action::Remove);
    round.plan.step.is_none()
        && proposals.filter(|decision| decision.verdict == Verdict::Refused).count() == 0
}

#[test]
fn empty_policies_match_default_promoter() {
    for situation in [six_servers(), six_servers().failed("n3"), six_servers().failed("n5")] {
        let expected = situation.ask(&StablePromoter, |input| StablePromoter.changes(input));
        let actual = situation.ask(&Policies::default(), |input| Policies::default().changes(input));
        let ids = |changes: &Changes| {
            changes.promotions.iter().map(|change| change.server.clone()).collect::<Vec<_>>()
        };
        assert_eq!((ids(&expected), expected.demotions), (ids(&actual), actual.demotions));
    }
}

#[test]
fn node_types_match_hashicorp_autopilot() {
    let round = six_servers().round(&zones());
    assert!(is_converged(&round));
    let (voter, standby) = ("zone-voter", "zone-standby");
    assert_eq!(types(&round), [voter, voter, voter, standby, standby, standby]);
    let extra =
        six_servers().voter("n7").meta("n7", "zone", "b").voter("n8").nonvoter("n9").meta("n9", "zone", "d");
    let round = extra.meta("n9", "read_replica", "true").round(&zones());
    assert_eq!(types(&round)[6..], ["zone-extra-voter", "voter", voter], "zone d has no voter");
    let replica = Situation::new("n1").meta("n1", "read_replica", "true");
    let state = replica.state(&Policies::from(ReadReplicas::default()));
    assert_eq!(state.servers[&ServerId::from("n1")].node_type, NodeType::READ_REPLICA);
    assert!(state.details.contains_key("warning.no-voters"));
}

#[test]
fn reused_buffers_keep_no_stale_descriptions() {
    let mut policies = zones();
    policies.read_replicas = true;
    policies.target = Some(3);
    let replica = six_servers().meta("n4", "read_replica", "true");
    let situations = [
        six_servers(),
        six_servers().voter("n7"),
        replica,
        six_servers().meta("n4", "zone", ""),
        six_servers().meta("n4", "zone", "b"),
    ];
    for (before, after) in
        situations.iter().flat_map(|before| situations.iter().map(move |after| (before, after)))
    {
        let mut buffers = RoundBuffers { state: before.state(&policies), ..RoundBuffers::default() };
        let state = Round::decide_in(&mut buffers, &after.inputs, &policies).state;
        for server in state.servers.values() {
            let expected = (policies.node_type(server, &state), policies.server_details(server, &state));
            assert_eq!((&server.node_type, &server.details), (&expected.0, &expected.1), "{}", server.id);
        }
    }
}

#[test]
fn zones_are_reported_as_data_and_text() {
    let state = six_servers().failed("n6").state(&zones());
    assert!(Policies::default().zones(&state).is_empty());
    let report = zones().zones(&state);
    assert_eq!(report.keys().collect::<Vec<_>>(), ["a", "b", "c"]);
    assert_eq!(report["a"].servers, ["n1".into(), "n4".into()]);
    assert_eq!(report["a"].voters, ["n1".into()]);
    assert_eq!([report["a"].failure_tolerance, report["c"].failure_tolerance], [1, 0]);
    assert_eq!(state.details["zone.c"], "1 of 2 servers vote, failure tolerance 0");
    assert_eq!(state.servers[&ServerId::from("n4")].details["zone"], "a");
    // The optimistic tolerance assumes time to replace each failed voter, so the two healthy standbys add to it.
    assert_eq!(state.optimistic_failure_tolerance, 1 + 2);
    assert_eq!(state.domain_tolerance.unwrap().worst, 1);
}

#[test]
fn overrides_are_respected() {
    let swap = |standby: &str| {
        let address = format!("{standby}.test:8300").into();
        Some(Step::Swap { id: standby.into(), address, out: "n3".into(), class: None })
    };
    assert_eq!(step(&six_servers().failed("n3"), &zones()), swap("n6"));
    // n4 is in the leader's zone, which would take the majority along if it is the one that is failing.
    assert_eq!(step(&six_servers().failed("n3").cordoned("n6"), &zones()), swap("n5"));
    assert_eq!(step(&six_servers().drained("n3"), &zones()), swap("n6"));
    let mut in_maintenance = six_servers().failed("n3");
    in_maintenance.apply_override(OverrideRequest::Schedule {
        server: Some("n3".into()),
        starts_in: Duration::ZERO,
        lasts: Duration::from_secs(600),
        why: String::from("disk"),
    });
    assert!(is_converged(&in_maintenance.round(&zones())), "a voter in maintenance is not replaced");
}

#[test]
fn leader_of_unknown_status_is_kept() {
    let round = six_servers().status("n1", NodeStatus::Unknown).round(&zones());
    assert!(is_converged(&round), "{:?}", round.plan);
}

#[test]
fn min_quorum_raises_voter_target() {
    let mut policies = zones();
    policies.target = Some(3);
    let five = six_servers().config(|config| config.min_quorum = 4).voter("n7").voter("n8");
    let round = five.round(&policies);
    assert!(is_converged(&round), "{:?}", round.plan);
}

#[test]
fn nonvoter_details_name_the_responsible_policy() {
    let mut policies = zones();
    policies.read_replicas = true;
    policies.target = Some(3);
    policies.upgrade = Some(Upgrade::default());
    let situation =
        six_servers().nonvoter("n7").meta("n5", "read_replica", "true").with(versions(|id| id == "n6"));
    let state = situation.state(&policies);
    let no_vote_reason =
        |id: &str| state.servers[&ServerId::from(id)].details.get("no-vote").map(String::as_str);
    assert_eq!(no_vote_reason("n3"), None);
    assert_eq!(no_vote_reason("n4"), Some("standby for n1 (zone a already has a voter)"));
    assert_eq!(no_vote_reason("n5"), Some("read replica (never votes)"));
    assert_eq!(no_vote_reason("n6"), Some("waiting for the upgrade to promote the new version"));
    assert_eq!(no_vote_reason("n7"), Some("standby (the voter target of 3 is met)"));
}

#[test]
fn upgrade_reports_servers_by_version() {
    let versions = versions(|id| id >= "n4");
    let policies = Policies::from(Upgrade::default());
    let state = six_servers().with(versions).meta("n6", "read_replica", "true").state(&policies);
    let info = policies.upgrade(&state).unwrap();
    assert_eq!(info.status, UpgradeStatus::Promoting);
    assert_eq!(info.target_version.as_deref(), Some("1.4.0"));
    assert_eq!((info.other.voters.len(), info.target.nonvoters.len()), (3, 3));
    let mut policies = policies;
    policies.read_replicas = true;
    let info = policies.upgrade(&state).unwrap();
    assert_eq!(info.status, UpgradeStatus::AwaitNewVoters);
    assert_eq!(info.target.read_replicas, ["n6".into()]);
    assert_eq!(info.needs.as_deref(), Some("1 more healthy server on version 1.4.0"));

    let joined = ["n4", "n5", "n6"].into_iter();
    let joined =
        joined.fold(six_servers().with(versions), |six, id| six.healthy_for(id, Duration::from_secs(1)));
    let info = policies.upgrade(&joined.state(&policies)).unwrap();
    assert_eq!(
        info.needs.as_deref(),
        Some("3 more healthy servers on version 1.4.0"),
        "no server has restarted"
    );
}

#[test]
fn rolling_upgrade_keeps_configured_tolerance() {
    let mut upgrade = Upgrade::default();
    upgrade.mode = UpgradeMode::Rolling;
    let versions = versions(|id| id == "n2");
    let next_and_needs = |upgrade: &Upgrade, situation: Situation| {
        let policies = Policies::from(upgrade.clone());
        let info = policies.upgrade(&situation.with(versions).state(&policies)).unwrap();
        (info.next.map(|id| id.to_string()), info.needs.unwrap_or_default())
    };
    let three = Situation::new("n1").voter("n2").voter("n3");
    let with_standby = three.clone().nonvoter("n4");
    assert_eq!(
        next_and_needs(&upgrade, with_standby.clone()).0.as_deref(),
        Some("n4"),
        "restarting a standby costs no tolerance"
    );
    assert_eq!(next_and_needs(&upgrade, three.clone()).0.as_deref(), Some("n3"));
    assert_eq!(
        next_and_needs(&upgrade, three.clone().failed("n2")),
        (None, "n2 must be healthy first".to_owned())
    );
    upgrade.tolerance = 1;
    let needs = "the failure tolerance is 1, and must be above 1 for n3 to restart";
    assert_eq!(next_and_needs(&upgrade, three), (None, needs.to_owned()));
    assert_eq!(next_and_needs(&upgrade, with_standby).0.as_deref(), Some("n4"));
}

#[test]
fn every_transfer_passes_over_an_avoided_server() {
    let mut leader = LeaderPreference::default();
    leader.avoided = vec![Selector::Server("n2".into())];
    let policies = Policies::from(leader);
    let step = |situation: Situation| step(&situation, &policies);
    let three = Situation::new("n1").voter("n2").voter("n3");
    let hung = three.clone().report("n1", autopilot::health::MemberReport::not_ready("apply hangs"));
    assert_eq!(step(three.drained("n1")), transfer("n3"));
    assert_eq!(step(hung.clone()), transfer("n3"));
    assert_eq!(step(hung.cordoned("n3")), transfer("n2"));
}

/// By default, a leader that the policy would rather avoid is replaced only after it has led for ten minutes.
#[test]
fn leader_preference_waits_between_transfers() {
    let mut leader = LeaderPreference::default();
    leader.avoided = vec![Selector::Server("n1".into())];
    let policies = Policies::from(leader);
    let led_for = |minutes: u64, situation: &Situation| {
        let situation = situation.clone().with(|inputs| {
            // The first state dates from the election.
            inputs.history.first_state_at = Some(inputs.now - Duration::from_secs(60 * minutes));
        });
        step(&situation, &policies)
    };
    let three = Situation::new("n1").voter("n2").voter("n3");
    assert_eq!(led_for(9, &three), None);
    assert_eq!(led_for(10, &three), transfer("n2"));
    assert_eq!(led_for(10, &three.clone().cordoned("n2")), transfer("n3"));
    assert_eq!(led_for(10, &three.cordoned("n2").cordoned("n3")), None);
}

#[test]
fn selector_matches_server_id_or_name() {
    let named = |inputs: &mut Inputs| {
        inputs.known.servers.get_mut(&ServerId::from("n1")).unwrap().name = "alpha".into();
    };
    let state = Situation::new("n1").voter("n2").with(named).state(&Policies::default());
    let match_count = |selector: &str| {
        let selector = Selector::Server(selector.into());
        state.servers.values().filter(|server| selector.matches(server)).count()
    };
    assert_eq!(["n1", "alpha", "beta"].map(match_count), [1, 1, 0]);
}

/// Adds an eligibility rule to the policies.
struct NoSpot(Policies);

impl Promoter for NoSpot {
    fn name(&self) -> &str {
        "no-spot"
    }

    fn changes(&self, input: &PromoterInput<'_>) -> Changes {
        self.0.changes(input)
    }

    fn may_vote(&self, server: &ServerState) -> bool {
        !server.meta.contains_key("spot")
    }
}

#[test]
fn wrapper_eligibility_rule_is_respected() {
    let next = |situation: Situation| {
        let round = situation.with(|inputs| inputs.capabilities.atomic = true).round(&NoSpot(zones()));
        round.plan.step.unwrap().step.id().to_string()
    };
    let seven = six_servers().nonvoter("n7").meta("n7", "zone", "c").meta("n6", "spot", "yes");
    assert_eq!(next(seven.clone().failed("n3")), "n7");
    assert_eq!(next(seven.meta("n3", "spot", "yes")), "n7", "an ineligible voter is replaced");
}

#[test]
fn settings_deserialize_to_the_same_policies() {
    let text = r#"{"zones": {}, "target": 5, "spread": {"levels": ["rack"]},
        "upgrade": {"mode": "blue-green", "canary": "1h"},
        "leader": {"preferred": [{"server": "n1"}], "settle": "90s"}}"#;
    let policies: Policies = serde_json::from_str(text).unwrap();
    assert_eq!(policies.upgrade.as_ref().unwrap().canary, Some(Duration::from_secs(3_600)));
    assert_eq!(serde_json::from_str::<Policies>(&policies.settings().unwrap()).unwrap(), policies);
    for wrong in [r#"{"targt": 3}"#, r#"{"upgrade": {"canary": "5M"}}"#] {
        assert!(serde_json::from_str::<Policies>(wrong).is_err(), "{wrong}");
    }
}

#[test]
fn drained_servers_are_not_reported_as_being_promoted() {
    let mut upgrade = Upgrade::default();
    upgrade.tag = Some("ver".into());
    let policies = Policies::from(upgrade);
    let old = ["n1", "n2", "n3"].iter().fold(six_servers(), |six, id| six.meta(id, "ver", "1"));
    let state =
        ["n4", "n5", "n6"].iter().fold(old, |six, id| six.meta(id, "ver", "2").drained(id)).state(&policies);
    assert_eq!(state.details["upgrade.status"], "await-new-voters");
    assert!(policies.upgrade(&state).unwrap().needs.unwrap().contains("keeps n4, n5, n6 from voting"));
}

fn target(voters: usize) -> Policies {
    let mut policies = Policies::default();
    policies.target = Some(voters);
    policies
}

#[test]
fn recommended_settings_are_not_reported() {
    let mut leader = LeaderPreference::default();
    leader.preferred = vec![Selector::Server("n2".into())];
    leader.settle = Duration::MAX;
    for policies in [zones(), target(3), Policies::from(leader)] {
        assert_eq!(policies.warnings(&six_servers().state(&policies)), []);
    }
}

#[test]
fn surprising_settings_are_reported() {
    let mut leader = LeaderPreference::default();
    leader.preferred = vec![Selector::Server("n4".into())];
    let mut with_leader = zones();
    with_leader.leader = Some(leader);
    for (policies, situation, code, text) in [
        (zones(), six_servers().meta("n4", "zone", "A"), "zone-similar", "A and a"),
        (
            zones(),
            six_servers().meta("n4", "zone", "eu-1").meta("n5", "zone", "eu_1"),
            "zone-similar",
            "eu_1",
        ),
        (zones(), six_servers().meta("n4", "read_replica", "true"), "read-replica-ignored", "n4 is"),
        (
            target(1),
            Situation::new("n1").nonvoter("n2").nonvoter("n3"),
            "policy-limits-tolerance",
            "target to 3",
        ),
        (with_leader, six_servers(), "leader-ignored", "only voters can lead"),
    ] {
        let warnings = policies.warnings(&situation.state(&policies));
        assert!(warnings.iter().any(|it| it.code == code && it.text.contains(text)), "{warnings:?}");
    }
    assert_eq!(zones().warnings(&six_servers().failed("n5").failed("n6").state(&zones())), []);
}

#[test]
fn upgrade_waits_for_min_quorum_new_servers() {
    let policies = Policies::from(Upgrade::default());
    let situation = six_servers().config(|config| config.min_quorum = 4).with(versions(|id| id >= "n4"));
    let state = situation.state(&policies);
    assert_eq!(state.details["upgrade.needs"], "1 more healthy server on version 1.4.0");
    assert_eq!(policies.upgrade(&state).unwrap().status, UpgradeStatus::AwaitNewVoters);
}

#[test]
fn refused_demotion_does_not_block_leader_preference() {
    let mut leader = LeaderPreference::default();
    leader.preferred = vec![Selector::Server("n2".into())];
    leader.settle = Duration::ZERO;
    let mut policies = Policies::from(leader);
    policies.read_replicas = true;
    let three = Situation::new("n1").voter("n2").voter("n3").meta("n3", "read_replica", "true");
    assert_eq!(step(&three.config(|config| config.min_quorum = 3), &policies), transfer("n2"));
}

#[test]
fn explanations_name_the_zone_and_the_replacement() {
    let explained = |situation: Situation, server: &str| {
        let round = situation.with(|inputs| inputs.capabilities.atomic = true).round(&zones());
        autopilot::internals::explain(&round.state, &round.plan, &server.into()).unwrap().to_string()
    };
    let standby = explained(six_servers(), "n4");
    assert!(standby.contains("Standby for n1 (zone a already has a voter)."), "{standby}");
    for server in ["n3", "n6"] {
        let text = explained(six_servers().failed("n3"), server);
        assert!(text.contains("Next step: replace failed voter n3 with standby n6 (zone c)."), "{text}");
    }
}

#[test]
fn drained_voter_does_not_stall_upgrade_in_promoting() {
    let mut policies = zones();
    policies.upgrade = Some(Upgrade::default());
    let situation =
        six_servers().voter("n4").drained("n2").drained("n5").drained("n6").nonvoter("n7").drained("n7");
    let situation = situation
        .config(|config| config.min_quorum = 4)
        .with(|inputs| inputs.history.stable_size = Some(3))
        .with(versions(|id| id != "n7"));
    let state = situation.meta("n4", "zone", "b").meta("n7", "zone", "a").state(&policies);
    assert_eq!(state.details["upgrade.status"], "await-server-removal");
    assert_eq!(policies.upgrade(&state).unwrap().status, UpgradeStatus::AwaitServerRemoval);
}

#[test]
fn old_voter_covers_for_unhealthy_leader_during_upgrade() {
    let mut policies = zones();
    policies.upgrade = Some(Upgrade::default());
    let upgrading = Situation::new("n1").voter("n2").voter("n4").voter("n5").voter("n6");
    let zones = [("n1", "a"), ("n2", "b"), ("n4", "a"), ("n5", "b"), ("n6", "c")];
    let upgrading = zones
        .into_iter()
        .fold(upgrading, |it, (id, zone)| it.meta(id, "zone", zone))
        .with(|inputs| inputs.history.stable_size = Some(3))
        .with(versions(|id| id >= "n4"));
    let action = |situation: &Situation| situation.round(&policies).plan.step.map(|it| it.step.action());
    assert_eq!(action(&upgrading), Some(Action::Demote));
    assert_eq!(action(&upgrading.status("n1", NodeStatus::Failed)), Some(Action::Transfer));
}

#[test]
fn upgrade_finds_successors_in_as_many_racks() {
    let mut policies = zones();
    policies.spread = Some(promoter_plugins::Spread::over(["region", "rack"]));
    policies.upgrade = Some(Upgrade::default());
    // The digits are each server's region, rack and zone.
    let old = [("a1", "000"), ("a2", "011"), ("a3", "103"), ("a4", "110"), ("a5", "121")];
    let new = [("b1", "002"), ("b2", "112"), ("b3", "123"), ("b4", "000"), ("b5", "011"), ("b6", "022")];
    let voters = ["a2", "a3", "a4", "a5", "b1"].into_iter().fold(Situation::new("a1"), Situation::voter);
    let mut situation = ["b2", "b3", "b4", "b5", "b6"].into_iter().fold(voters, Situation::nonvoter);
    for (id, domains) in old.into_iter().chain(new) {
        situation = situation.meta(id, "region", &domains[..1]).meta(id, "rack", &domains[1..2]);
        situation = situation.meta(id, "zone", &domains[2..]);
    }
    let situation =
        situation.with(|inputs| inputs.history.stable_size = Some(5)).with(versions(|id| id >= "b"));
    let upgrade = policies.upgrade(&situation.round(&policies).state).expect("an upgrade");
    assert_eq!(upgrade.needs, None, "{:?}", upgrade.status);
}

#[test]
fn surplus_voters_cover_for_one_in_maintenance() {
    let mut policies = Policies::default();
    policies.target = Some(3);
    let five = ["n2", "n3", "n4", "n5"].into_iter().fold(Situation::new("n1"), Situation::voter);
    let mut in_maintenance = five.failed("n3");
    in_maintenance.apply_override(OverrideRequest::Schedule {
        server: Some("n3".into()),
        starts_in: Duration::ZERO,
        lasts: Duration::from_secs(600),
        why: String::from("disk"),
    });
    assert_eq!(in_maintenance.round(&policies).plan.step, None);
}

#[test]
fn read_replica_is_demoted_despite_permanently_failed_voter() {
    let mut policies = Policies::default();
    policies.read_replicas = true;
    let five = ["n2", "n3", "n4", "n5"].into_iter().fold(Situation::new("n1"), Situation::voter);
    let situation = five.meta("n2", ReadReplicas::META_KEY, "true").failed("n3");
    let situation = situation.config(|config| config.cleanup_dead_servers = false);
    let step = situation.round(&policies).plan.step.map(|it| it.step);
    assert_eq!(step, Some(Step::Demote { id: "n2".into() }));
}

#[test]
fn last_server_of_a_zone_is_kept_only_if_the_zones_set_the_number_of_voters() {
    let cluster = Situation::new("n1").voter("n2").voter("n3").nonvoter("n4").failed("n4");
    let cluster = cluster
        .meta("n1", "zone", "a")
        .meta("n2", "zone", "b")
        .meta("n3", "zone", "c")
        .meta("n4", "zone", "d");
    let is_kept = |policies: &Policies| {
        let decisions = cluster.round(policies).plan.decisions;
        decisions.iter().any(|it| it.reason.to_string().contains("last server in zone d"))
    };
    let mut policies = zones();
    assert!(is_kept(&policies));
    policies.target = Some(3);
    assert!(!is_kept(&policies));
}
