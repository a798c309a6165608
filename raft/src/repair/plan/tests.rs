//! Tests the plans for recovery from quorum loss.

use raft_types::{ClusterId, EntryId, History, Incarnation};

use super::*;
use crate::fence::{Contact, Side};
use crate::recovery::RECOVERY_TERMS;

const THREE: &[&str] = &["a", "b", "c"];
const FIVE: &[&str] = &["a", "b", "c", "d", "e"];

/// Builds a server's report. `cluster` is the cluster id, and `last` the term and index of the last entry.
fn report(id: &str, voters: &[&str], cluster: u64, last: (u64, u64)) -> Report {
    let voters = voters.iter().map(|id| Server::voter(*id, *id)).collect();
    Report {
        id: id.into(),
        address: id.into(),
        last: EntryId::new(last.0, last.1),
        configuration: Configuration::new(voters).with_raw_cluster_id(cluster),
        incarnation: Incarnation::BOOTSTRAP,
        leader: None,
        is_quarantined: false,
        is_superseded: false,
        has_conflict: false,
        records_ancestor: true,
        names: BTreeMap::new(),
        side: None,
    }
}

const ORIGIN: ClusterId = ClusterId::bootstrapped(7 << 32);

/// Builds a history from the term, the mark and the number of entries of each leader.
fn history(leaders: &[(u64, u32, u64)]) -> History {
    let mut history = History::default().in_cluster(Some(ORIGIN));
    for (term, mark, count) in leaders {
        for _ in 0..*count {
            history.append(EntryId::new(*term, history.last().index.0 + 1), *mark);
        }
    }
    history
}

fn after_recovery(mut history: History, hash: u64) -> History {
    let last = history.last();
    history.recover(EntryId::new(last.term.0 + RECOVERY_TERMS, last.index.0 + 1), Vec::new(), false);
    history.in_cluster(Some(ORIGIN.successor(hash << 8)))
}

/// The report of one of five voters, which knows that its whole log is committed.
fn holding(id: &str, history: History) -> Report {
    let (cluster, last) = (history.cluster().unwrap(), history.last());
    let mut side = Side::new(history, false);
    side.uncommitted = Some(0);
    Report { side: Some(side), ..report(id, FIVE, cluster.0, (last.term.0, last.index.0)) }
}

/// The two sides of a rollback. The second has the longer log.
fn branches() -> [History; 2] {
    [history(&[(1, 5, 10), (2, 6, 20)]), history(&[(1, 5, 10), (2, 7, 100)])]
}

fn fenced(report: Report) -> Report {
    Report { is_superseded: true, ..report }
}

fn with_nonvoters(report: Report, ids: &[&str]) -> Report {
    let mut servers = report.configuration.servers().to_vec();
    servers.extend(ids.iter().map(|id| Server::nonvoter(*id, *id)));
    let configuration =
        Configuration::new(servers).with_raw_cluster_id(report.configuration.raw_cluster_id());
    Report { configuration, ..report }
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

/// Describes a plan. One that resumes a recovery has no new configuration.
fn summary(plan: &Plan) -> String {
    let mut parts = vec![format!("{} is the source", plan.source.id)];
    for server in plan.members.servers().iter().filter(|_| !plan.resumes) {
        let role = if plan.members.is_voter(&server.id) { "votes" } else { "is a non-voter" };
        parts.push(format!("{} {role}", server.id));
    }
    parts.extend(plan.stages()[1].iter().map(|(report, _)| format!("{} joins", report.id)));
    parts.join(", ")
}

fn refusal(reports: &[Report], declared_lost: &[&str]) -> String {
    plan(reports, declared_lost).unwrap_err()
}

#[test]
fn most_complete_log_wins_even_on_non_voter() {
    let reports = [
        with_nonvoters(report("a", THREE, 1, (2, 90)), &["d", "e"]),
        with_nonvoters(report("d", THREE, 1, (3, 80)), &["d", "e"]),
        with_nonvoters(report("e", THREE, 1, (3, 79)), &["d", "e"]),
    ];
    let plan = plan(&reports, &[]).unwrap();
    assert_eq!(summary(&plan), "d is the source, a votes, d votes, e is a non-voter, a joins, e joins");
    assert_eq!(plan.lost.iter().map(|lost| lost.id.as_str()).collect::<Vec<_>>(), ["b", "c"]);
}

#[test]
fn quorum_prevents_recovery_unless_disks_were_replaced() {
    let mut reports = [report("a", THREE, 1, (2, 9)), report("b", THREE, 1, (2, 8))];
    assert!(refusal(&reports, &[]).contains("a quorum of the voters responds"));
    reports[1].incarnation = Incarnation(7);
    assert_eq!(summary(&plan(&reports, &[]).unwrap()), "a is the source, a votes, b votes, b joins");
    reports[1].leader = Some("c".into());
    assert!(refusal(&reports, &[]).contains("b reports c as the leader"));
}

#[test]
fn declared_lost_servers_must_match_unreachable_ones() {
    let reports = [report("a", FIVE, 1, (2, 9)), report("b", FIVE, 1, (2, 9))];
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
    let mut recovered = report("a", &["a", "b"], 2, (2 + RECOVERY_TERMS, 10));
    let straggler = report("b", FIVE, 1, (2, 9));
    for reports in [[recovered.clone(), straggler.clone()], [straggler.clone(), recovered.clone()]] {
        assert_eq!(
            summary(&plan(&reports, &["c", "d", "e"]).unwrap()),
            "a is the source, a votes, b votes, b joins"
        );
    }
    recovered.leader = Some("a".into());
    assert_eq!(summary(&plan(&[straggler, recovered], &[]).unwrap()), "a is the source, b joins");
}

#[test]
fn returning_lost_server_cannot_recover_again() {
    let reports = [report("c", THREE, 1, (2, 12)), report("a", &["a"], 2, (2 + RECOVERY_TERMS, 10))];
    assert!(refusal(&reports, &[]).contains("recovered on a without this server"));
}

#[test]
fn other_cluster_with_same_ids_is_ignored() {
    let reports = [report("a", THREE, 1, (2, 9)), report("b", THREE, 5, (9, 900))];
    assert_eq!(summary(&plan(&reports, &[]).unwrap()), "a is the source, a votes");
}

#[test]
fn sound_survivor_is_preferred_and_removed_ones_take_part() {
    let quarantined = Report { is_quarantined: true, ..report("a", FIVE, 1, (2, 10)) };
    let reports =
        [quarantined, report("b", FIVE, 1, (2, 9)), report("f", &["a", "b", "c", "d", "f"], 1, (2, 3))];
    assert_eq!(
        summary(&plan(&reports, &[]).unwrap()),
        "b is the source, a votes, b votes, f is a non-voter, a joins, f joins"
    );
}

#[test]
fn separately_recovered_clusters_recognize_each_other() {
    let [low, high] = [1, 2].map(|hash| ClusterId::bootstrapped(7 << 32).successor(hash << 8));
    let interrupted = report("a", &["a", "b"], high.0, (3 + RECOVERY_TERMS, 12));
    let serving = Report { leader: Some("b".into()), ..report("b", &["b"], low.0, (3 + RECOVERY_TERMS, 10)) };
    assert!(refusal(&[interrupted, serving], &[]).contains("recovered on b without this server"));
}

#[test]
fn current_release_is_preferred_among_equal_logs() {
    let earlier = Report { records_ancestor: false, ..report("a", FIVE, 1, (2, 9)) };
    assert_eq!(plan(&[earlier, report("b", FIVE, 1, (2, 9))], &[]).unwrap().source.id.as_str(), "b");
}

#[test]
fn fenced_recovery_is_not_resumed() {
    let original = ClusterId::bootstrapped(7 << 32);
    let undone = Report {
        is_superseded: true,
        ..report("b", &["b"], original.successor(0).0, (3 + RECOVERY_TERMS, 10))
    };
    assert_eq!(
        plan(&[report("a", THREE, original.0, (3, 50)), undone], &[]).unwrap().source.id.as_str(),
        "a"
    );
}

#[test]
fn process_that_the_later_configuration_lists_keeps_its_id() {
    let member = report("a", THREE, 1, (2, 10));
    let elsewhere = |it: Report| Report { address: "elsewhere".into(), ..it };
    let mut outdated = elsewhere(report("a", THREE, 1, (2, 5)));
    outdated.configuration = outdated.configuration.with(Server::voter("a", "elsewhere"));
    let empty = report("a", &[], 0, (0, 0));
    let rejoined = Report { incarnation: Incarnation(7), ..elsewhere(report("a", THREE, 1, (2, 11))) };
    for (stays, exits) in [
        (member.clone(), elsewhere(member.clone())),
        (member.clone(), outdated),
        (member.clone(), rejoined),
        (elsewhere(member), empty.clone()),
        (empty, elsewhere(with_nonvoters(report("a", &["b", "c"], 1, (2, 10)), &["a"]))),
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
        let recovered = |id| report(id, FIVE, 2, (2 + RECOVERY_TERMS, 10));
        let plan =
            plan(&[Report { leader, ..recovered("a") }, recovered("b"), report("c", FIVE, 1, (2, 9))], &[])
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
    let own = Report { names: [("c".into(), "third".into())].into(), ..report("a", THREE, 1, (2, 9)) };
    for name in ["c", "third"] {
        assert_eq!(
            plan(&[own.clone(), report("b", &[], 0, (0, 0))], &[name]).unwrap().lost,
            [Server::voter("c", "c")]
        );
    }
}

#[test]
fn refusal_names_a_conflict_within_the_quorum() {
    let conflicting = Report { has_conflict: true, ..report("b", THREE, 1, (2, 9)) };
    assert!(
        refusal(&[report("a", THREE, 1, (2, 9)), conflicting], &[]).contains("may be on different sides")
    );
}

#[test]
fn fenced_server_is_not_the_source_of_the_side_that_was_kept() {
    let [kept, dropped] = branches();
    let recovery = |id, entries| holding(id, after_recovery(history(&[(1, 5, entries)]), entries));
    for reports in [
        [holding("a", kept), fenced(holding("b", dropped))],
        [recovery("a", 10), fenced(recovery("b", 20))],
        [report("a", FIVE, 1, (2, 30)), fenced(report("b", FIVE, 1, (2, 110)))],
    ] {
        for declared_lost in [&[][..], &["c", "d", "e"], &["b", "c", "d", "e"]] {
            let plan = plan(&reports, declared_lost).unwrap();
            assert_eq!(summary(&plan), "a is the source, a votes");
            assert_eq!(plan.fenced, [ServerId::from("b")]);
        }
    }
}

#[test]
fn fenced_side_is_recovered_from_its_own_history() {
    let [own, other] = branches();
    let reports = [holding("a", history(&[(1, 5, 10), (2, 6, 5)])), holding("b", own), holding("c", other)];
    assert_eq!(
        summary(&plan(&reports.map(fenced), &[]).unwrap()),
        "b is the source, a votes, b votes, a joins"
    );
}

#[test]
fn fenced_straggler_still_joins_an_interrupted_recovery() {
    let log = history(&[(1, 5, 10)]);
    let recovered = Report { leader: Some("a".into()), ..holding("a", after_recovery(log.clone(), 1)) };
    let straggler = fenced(holding("b", log));
    for reports in [[recovered.clone(), straggler.clone()], [straggler, recovered]] {
        assert_eq!(summary(&plan(&reports, &[]).unwrap()), "a is the source, b joins");
    }
}

#[test]
fn recovery_does_not_choose_between_two_sides() {
    let [short, long] = branches();
    let common = || history(&[(1, 5, 10)]);
    // After a crash, it does not know that its own entries are committed.
    let restarted = |term, index| Report { last: EntryId::new(term, index), ..holding("b", common()) };
    let with_conflict = Report { has_conflict: true, ..holding("a", short.clone()) };
    for reports in [
        vec![holding("a", short.clone()), holding("b", long.clone())],
        vec![holding("a", long.clone()), holding("b", short.clone())],
        vec![holding("c", common()), holding("a", short.clone()), holding("b", long)],
        vec![holding("a", short.clone()), restarted(3, 16)],
        vec![with_conflict.clone(), restarted(3, 40)],
        vec![restarted(2, 16), with_conflict],
        vec![holding("a", short), holding("b", after_recovery(common(), 1))],
    ] {
        assert!(
            refusal(&reports, &[]).contains("stop the servers whose data you do not want"),
            "{reports:?}"
        );
    }
}

#[test]
fn interrupted_recovery_of_the_same_history_is_repeated() {
    let recovered = holding("b", after_recovery(history(&[(1, 5, 10)]), 1));
    for own in [
        holding("a", history(&[(1, 5, 8)])),
        holding("a", after_recovery(history(&[(1, 5, 8)]), 2)),
        Report { is_quarantined: true, ..holding("a", history(&[(1, 5, 12)])) },
    ] {
        let plan = plan(&[own, recovered.clone()], &[]).unwrap();
        assert_eq!(summary(&plan), "b is the source, a votes, b votes, a joins");
    }
}

#[test]
fn server_that_a_choice_has_fenced_is_not_recovered() {
    let own = holding("a", history(&[(1, 5, 10)]));
    let chosen = Side::new(after_recovery(history(&[(1, 5, 8)]), 1), true).kept(own.side.as_slice());
    let side = own.side.clone().map(|it| it.after_meeting(&chosen, Contact::default()));
    assert!(refusal(&[Report { side, ..fenced(own) }], &[]).contains("operator raft detach"));
}
