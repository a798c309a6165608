//! Tests the plans for recovery from quorum loss.

use raft_types::{ClusterId, EntryId, Incarnation};

use super::*;
use crate::recovery::RECOVERY_TERMS;

/// Builds a server's report. Each letter of `members` is a member, and an upper-case one votes. `cluster` is the
/// cluster id, and `last` the term and index of the last entry.
fn report(id: char, members: &str, cluster: u64, last: (u64, u64)) -> Report {
    let server = |letter: char| {
        let id = letter.to_ascii_lowercase().to_string();
        if letter.is_ascii_uppercase() { Server::voter(&*id, &*id) } else { Server::nonvoter(&*id, &*id) }
    };
    Report {
        id: id.to_string().into(),
        address: id.to_string().into(),
        last: EntryId::new(last.0, last.1),
        configuration: Configuration::new(members.chars().map(server).collect()).with_raw_cluster_id(cluster),
        incarnation: Incarnation::BOOTSTRAP,
        leader: None,
        is_quarantined: false,
        is_superseded: false,
        has_conflict: false,
        records_ancestor: true,
        names: BTreeMap::new(),
    }
}

fn responses(reports: &[Report]) -> BTreeMap<ServerId, Response> {
    let listed = reports.iter().flat_map(|report| report.configuration.all_servers());
    let unreachable = listed.map(|server| (server.id.clone(), Response::Unreachable));
    unreachable
        .chain(reports.iter().map(|report| (report.id.clone(), Response::Report(report.clone().into()))))
        .collect()
}

/// The first report is from the server that receives the request.
fn plan(reports: &[Report], declared_lost: &[&str]) -> Result<Plan, String> {
    decide(&reports[0].id, &responses(reports), declared_lost)
}

/// Describes a plan. The voters of a new configuration are upper-case.
fn summary(plan: &Plan) -> String {
    let letter = |server: &Server| {
        if plan.members.is_voter(&server.id) {
            server.id.as_str().to_uppercase()
        } else {
            server.id.to_string()
        }
    };
    let members: String = plan.members.servers().iter().filter(|_| !plan.resumes).map(letter).collect();
    let joining: String = plan.stages()[1].iter().map(|(report, _)| report.id.as_str()).collect();
    format!("source {}, members {members}, joining {joining}", plan.source.id)
}

fn refusal(reports: &[Report], declared_lost: &[&str]) -> String {
    plan(reports, declared_lost).unwrap_err()
}

#[test]
fn most_complete_log_wins_even_on_non_voter() {
    let reports = [
        report('a', "ABCde", 1, (2, 90)),
        report('d', "ABCde", 1, (3, 80)),
        report('e', "ABCde", 1, (3, 79)),
    ];
    let plan = plan(&reports, &[]).unwrap();
    assert_eq!(summary(&plan), "source d, members ADe, joining ae");
    assert_eq!(plan.lost.iter().map(|lost| lost.id.as_str()).collect::<Vec<_>>(), ["b", "c"]);
}

#[test]
fn quorum_prevents_recovery_unless_disks_were_replaced() {
    let mut reports = [report('a', "ABC", 1, (2, 9)), report('b', "ABC", 1, (2, 8))];
    assert!(refusal(&reports, &[]).contains("a quorum of the voters responds"));
    reports[1].incarnation = Incarnation(7);
    assert_eq!(summary(&plan(&reports, &[]).unwrap()), "source a, members AB, joining b");
    reports[1].leader = Some("c".into());
    assert!(refusal(&reports, &[]).contains("b reports c as the leader"));
}

#[test]
fn declared_lost_servers_must_match_unreachable_ones() {
    let reports = [report('a', "ABCDE", 1, (2, 9)), report('b', "ABCDE", 1, (2, 9))];
    plan(&reports, &["c", "d", "e"]).unwrap();
    assert!(refusal(&reports, &["b", "c", "d", "e"]).contains("b is named as lost, but it responds"));
    assert!(refusal(&reports, &["c", "d"]).contains("e does not respond, and is not named"));
    assert!(refusal(&reports, &["x"]).contains("no survivor knows"));
    let mut frozen = responses(&reports);
    frozen.insert("c".into(), Response::Running("frozen"));
    assert!(decide(&"a".into(), &frozen, &[]).unwrap_err().contains("c is still running"));
}

#[test]
fn repeated_recovery_resumes_from_any_survivor() {
    let mut recovered = report('a', "AB", 2, (2 + RECOVERY_TERMS, 10));
    let straggler = report('b', "ABCDE", 1, (2, 9));
    for reports in [[recovered.clone(), straggler.clone()], [straggler.clone(), recovered.clone()]] {
        assert_eq!(summary(&plan(&reports, &["c", "d", "e"]).unwrap()), "source a, members AB, joining b");
    }
    recovered.leader = Some("a".into());
    assert_eq!(summary(&plan(&[straggler, recovered], &[]).unwrap()), "source a, members , joining b");
}

#[test]
fn returning_lost_server_cannot_recover_again() {
    let reports = [report('c', "ABC", 1, (2, 12)), report('a', "A", 2, (2 + RECOVERY_TERMS, 10))];
    assert!(refusal(&reports, &[]).contains("recovered on a without this server"));
}

#[test]
fn other_cluster_with_same_ids_is_ignored() {
    let reports = [report('a', "ABC", 1, (2, 9)), report('b', "ABC", 5, (9, 900))];
    assert_eq!(summary(&plan(&reports, &[]).unwrap()), "source a, members A, joining ");
}

#[test]
fn sound_survivor_is_preferred_and_removed_ones_take_part() {
    let quarantined = Report { is_quarantined: true, ..report('a', "ABCDE", 1, (2, 10)) };
    let reports = [quarantined, report('b', "ABCDE", 1, (2, 9)), report('f', "ABCDF", 1, (2, 3))];
    assert_eq!(summary(&plan(&reports, &[]).unwrap()), "source b, members ABf, joining af");
}

#[test]
fn separately_recovered_clusters_recognize_each_other() {
    let [low, high] = [1, 2].map(|hash| ClusterId::bootstrapped(7 << 32).successor(hash << 8));
    let interrupted = report('a', "AB", high.0, (3 + RECOVERY_TERMS, 12));
    let serving = Report { leader: Some("b".into()), ..report('b', "B", low.0, (3 + RECOVERY_TERMS, 10)) };
    assert!(refusal(&[interrupted, serving], &[]).contains("recovered on b without this server"));
}

#[test]
fn current_release_is_preferred_among_equal_logs() {
    let earlier = Report { records_ancestor: false, ..report('a', "ABCDE", 1, (2, 9)) };
    assert_eq!(plan(&[earlier, report('b', "ABCDE", 1, (2, 9))], &[]).unwrap().source.id.as_str(), "b");
}

#[test]
fn fenced_recovery_is_not_resumed() {
    let original = ClusterId::bootstrapped(7 << 32);
    let undone =
        Report { is_superseded: true, ..report('b', "B", original.successor(0).0, (3 + RECOVERY_TERMS, 10)) };
    assert_eq!(
        plan(&[report('a', "ABC", original.0, (3, 50)), undone], &[]).unwrap().source.id.as_str(),
        "a"
    );
}

#[test]
fn process_that_the_later_configuration_lists_keeps_its_id() {
    let member = report('a', "ABC", 1, (2, 10));
    let elsewhere = |it: Report| Report { address: "elsewhere".into(), ..it };
    let mut outdated = elsewhere(report('a', "ABC", 1, (2, 5)));
    outdated.configuration = outdated.configuration.with(Server::voter("a", "elsewhere"));
    let empty = report('a', "", 0, (0, 0));
    let rejoined = Report { incarnation: Incarnation(7), ..elsewhere(report('a', "ABC", 1, (2, 11))) };
    for (stays, exits) in [
        (member.clone(), elsewhere(member.clone())),
        (member.clone(), outdated),
        (member.clone(), rejoined),
        (elsewhere(member), empty.clone()),
        (empty, elsewhere(report('a', "aBC", 1, (2, 10)))),
    ] {
        assert!(
            stays.compare_claims(&exits).is_gt() && exits.compare_claims(&stays).is_lt(),
            "{stays:?} {exits:?}"
        );
    }
}

#[test]
fn resumed_recovery_bootstraps_nothing_and_skips_those_that_have_joined() {
    for (leader, bootstraps, joining) in [(None, true, 2), (Some("a".into()), false, 1)] {
        let recovered = |id| report(id, "ABCDE", 2, (2 + RECOVERY_TERMS, 10));
        let plan = plan(
            &[Report { leader, ..recovered('a') }, recovered('b'), report('c', "ABCDE", 1, (2, 9))],
            &[],
        )
        .unwrap();
        let [first, second] = plan.stages();
        assert_eq!((first.len(), second.len()), (bootstraps.into(), joining));
        assert!(
            matches!(second[0].1, Action::Join { is_initial_member, .. } if is_initial_member == bootstraps)
        );
    }
}

#[test]
fn lost_server_may_be_declared_by_name_and_an_empty_one_is_not_lost() {
    let own = Report { names: [("c".into(), "third".into())].into(), ..report('a', "ABC", 1, (2, 9)) };
    for name in ["c", "third"] {
        assert_eq!(
            plan(&[own.clone(), report('b', "", 0, (0, 0))], &[name]).unwrap().lost,
            [Server::voter("c", "c")]
        );
    }
}

#[test]
fn refusal_names_a_conflict_within_the_quorum() {
    let conflicting = Report { has_conflict: true, ..report('b', "ABC", 1, (2, 9)) };
    assert!(refusal(&[report('a', "ABC", 1, (2, 9)), conflicting], &[]).contains("the log of b conflicts"));
}
