//! Tests the rules that the simulations reach rarely or not at all.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_types::{ClusterId, Configuration, EntryId, History, LogIndex, Server, Term, Time};

use super::*;
use crate::core::SnapshotMeta;
use crate::digest::Digest;

const VERIFY_INTERVAL: Duration = Duration::from_secs(300);

#[test]
fn rebuild_alternates_between_sources_and_waits_longer_for_a_slow_one() {
    let mut repair = Repair::new(VERIFY_INTERVAL, Record::default(), EntryId::default());
    let mut attempts = Vec::new();
    let verdict = Verdict {
        index: LogIndex(5),
        digest: 1,
        sources: vec!["slow".into(), "down".into()],
        ..Verdict::default()
    };
    assert!(!repair.judged(verdict.clone(), None, &mut Vec::new()) && repair.quarantine().is_none());
    repair.judged(verdict, Some(1), &mut Vec::new());
    for minute in 0..4 {
        let mut effects = Vec::new();
        repair.observe(View { now: Time::from_millis(minute * 60_000), ..View::default() }, &mut effects);
        let Some(Effect::Rebuild { source, patience }) = effects.pop() else { panic!("no attempt") };
        repair.rebuilt(
            Err(Failure { text: String::new(), timed_out: source.as_str() == "slow" }),
            &mut effects,
        );
        attempts.push(format!("{source} {patience:?}"));
    }
    assert_eq!(attempts, ["slow 20s", "down 20s", "slow 40s", "down 20s"]);
}

#[test]
fn long_digest_stretches_the_interval() {
    for (pause_ms, scan_s, interval_s) in [(10, 1, 300), (2000, 1, 1000), (10, 30, 1500)] {
        let mut repair = Repair::new(VERIFY_INTERVAL, Record::default(), EntryId::default());
        let verifies = |second: &u64| {
            let now = Time::from_millis(second * 1000);
            let digest_pause = Duration::from_millis(pause_ms);
            let mut effects = Vec::new();
            repair.observe(
                View {
                    now,
                    digest_pause,
                    digest_scan: Duration::from_secs(scan_s),
                    members: Some(BTreeMap::new()),
                    ..View::default()
                },
                &mut effects,
            );
            effects.contains(&Effect::Verify).then(|| repair.verified(true)).is_some()
        };
        assert_eq!(Vec::from_iter((0..2000).filter(verifies).take(2)), [30, 30 + interval_s]);
    }
}

#[test]
fn snapshot_of_unknown_origin_is_a_copy() {
    let (own, mut effects) = (EntryId::new(1, 5), Vec::new());
    Repair::new(VERIFY_INTERVAL, Record::default(), EntryId::default())
        .observe(View { snapshot: own, ..View::default() }, &mut effects);
    let [Effect::Store(record)] = &effects[..] else { panic!("{effects:?}") };
    let is_copy = |snapshot| Repair::new(VERIFY_INTERVAL, record.clone(), snapshot).is_copy(LogIndex::ZERO);
    assert_eq!([own, EntryId::new(1, 9)].map(is_copy), [false, true]);
    let mut record = record.clone();
    record.forget_origin();
    assert!(Repair::new(VERIFY_INTERVAL, record, own).is_copy(LogIndex::ZERO));
}

#[test]
fn operator_decides_only_without_a_majority() {
    let ids = ["a", "b", "c"];
    let configuration = Configuration::new(ids.map(|id| Server::voter(id, id)).to_vec());
    let sources = |states: &[u64]| {
        let digests: BTreeMap<_, _> =
            ids.iter().zip(states).map(|(id, state)| ((*id).into(), Digest::new(0, *state))).collect();
        let comparison =
            Comparison::new(&"a".into(), &configuration, LogIndex(1), &digests, Some(&"c".into())).ok()?;
        Some(comparison.verdicts.into_values().map(|verdict| verdict.sources).collect::<Vec<_>>())
    };
    assert_eq!(sources(&[1, 2, 3]), Some(vec![vec!["c".into()], vec!["c".into()], vec![]]));
    assert_eq!((sources(&[1, 1, 3]), sources(&[1, 2])), (None, None));
}

#[test]
fn operator_overrules_the_majority_of_another_program() {
    let configuration = Configuration::new(["a", "b", "c"].map(|id| Server::voter(id, id)).to_vec());
    let (new, old) = (Digest::new(2, 20), Digest::new(1, 10));
    let digests = [("a".into(), new), ("b".into(), new), ("c".into(), old)].into();
    let comparison =
        Comparison::new(&"a".into(), &configuration, LogIndex(1), &digests, Some(&"c".into())).unwrap();
    let sources: Vec<_> = comparison.verdicts.into_values().map(|verdict| verdict.sources).collect();
    assert_eq!(sources, [vec!["c".into()], vec!["c".into()], vec![]]);
}

#[test]
fn quarantined_leader_retries_the_transfer_and_is_then_rebuilt() {
    let mut repair = Repair::new(VERIFY_INTERVAL, Record::default(), EntryId::default());
    repair.judged(
        Verdict { index: LogIndex(5), digest: 1, sources: vec!["b".into()], ..Verdict::default() },
        Some(1),
        &mut Vec::new(),
    );
    let actions = [0, 1, 5, 10].map(|second| {
        let (now, mut effects) = (Time::from_millis(second * 1000), Vec::new());
        repair.observe(View { now, members: Some(BTreeMap::new()), ..View::default() }, &mut effects);
        let rebuilds = effects.iter().any(|effect| matches!(effect, Effect::Rebuild { .. }));
        (effects.contains(&Effect::TransferLeadership), rebuilds)
    });
    assert_eq!(actions, [(true, false), (false, false), (true, true), (true, false)]);
}

/// The others need its snapshot before they could lead or be its source, and it sends none during a quarantine.
#[test]
fn restore_of_a_backup_ends_the_quarantine_of_a_leader() {
    for (restored, is_released) in [(4, false), (9, true)] {
        let mut repair = Repair::new(VERIFY_INTERVAL, Record::default(), EntryId::default());
        let verdict =
            Verdict { index: LogIndex(5), digest: 1, sources: vec!["b".into()], ..Verdict::default() };
        repair.judged(verdict, Some(1), &mut Vec::new());
        let mut effects = Vec::new();
        let view = View { restored: LogIndex(restored), members: Some(BTreeMap::new()), ..View::default() };
        repair.observe(view, &mut effects);
        assert_eq!(effects.contains(&Effect::Quarantine(false)), is_released);
        assert_eq!(repair.quarantine().is_none(), is_released);
    }
}

#[test]
fn quarantine_and_release_are_stored_before_they_are_reported() {
    let mut repair = Repair::new(VERIFY_INTERVAL, Record::default(), EntryId::default());
    for sources in [vec!["b".into()], Vec::new()] {
        let (is_diverged, mut effects) = (!sources.is_empty(), Vec::new());
        repair.judged(
            Verdict { index: LogIndex(5), digest: 1, sources, ..Verdict::default() },
            Some(1),
            &mut effects,
        );
        let [Effect::Quarantine(_), Effect::Store(record), Effect::Report(_)] = &effects[..] else {
            panic!("{effects:?}")
        };
        let restarted = Repair::new(VERIFY_INTERVAL, record.clone(), EntryId::default());
        assert_eq!(restarted.quarantine().is_some(), is_diverged);
    }
}

#[test]
fn unreadable_members_are_rebuilt_one_at_a_time_and_only_from_a_sound_peer() {
    let ids = ["a", "b", "c"];
    let configuration = Configuration::new(ids.map(|id| Server::voter(id, id)).to_vec());
    // A digit is a state. `x` is unreadable, and `y` is unreadable under another program. b leads.
    let rebuilt = |states: &str, quarantined: &[&str]| {
        let (mut digests, mut unreadable) = (BTreeMap::new(), BTreeMap::new());
        for (id, state) in ids.into_iter().zip(states.chars()) {
            match state.to_digit(10) {
                Some(state) => _ = digests.insert(id.into(), Digest::new(0, state.into())),
                None => _ = unreadable.insert(id.into(), u64::from(state == 'y')),
            }
        }
        let quarantined = quarantined.iter().map(|id| (*id).into()).collect();
        let comparison = Comparison::new(&"b".into(), &configuration, LogIndex(1), &digests, None).unwrap();
        let comparison = comparison.with_unreadable(
            &"b".into(),
            &configuration,
            LogIndex(1),
            &digests,
            &unreadable,
            &quarantined,
        );
        let verdicts = comparison.verdicts.into_iter().filter(|(_, verdict)| !verdict.sources.is_empty());
        verdicts.map(|(id, _)| id.to_string()).collect::<String>()
    };
    assert_eq!(
        ["x11", "xx1", "xxx", "y11", "x12"].map(|states| rebuilt(states, &[])),
        ["a", "b", "", "", ""]
    );
    assert_eq!([rebuilt("xx1", &["a"]), rebuilt("xx1", &["c"])], ["a", ""]);
}

#[test]
fn only_voter_keeps_serving_although_it_is_unreadable() {
    let configuration = Configuration::new(vec![Server::voter("a", "a"), Server::nonvoter("b", "b")]);
    let digests = [("b".into(), Digest::new(0, 1))].into();
    let unreadable = [("a".into(), 0)].into();
    // b leads while its own demotion is not committed.
    for leader in ["a".into(), "b".into()] {
        let comparison = Comparison::new(&leader, &configuration, LogIndex(1), &digests, None).unwrap();
        let comparison = comparison.with_unreadable(
            &leader,
            &configuration,
            LogIndex(1),
            &digests,
            &unreadable,
            &[].into(),
        );
        assert!(comparison.verdicts.is_empty(), "{leader} leads");
    }
}

#[test]
fn blocked_server_keeps_copying_for_a_tenth_of_the_time() {
    let mut repair = Repair::new(VERIFY_INTERVAL, Record::default(), EntryId::default());
    let copies = |second: &u64| {
        let view = View {
            now: Time::from_millis(second * 1000),
            blocked: Some(vec!["b".into()]),
            ..View::default()
        };
        let mut effects = Vec::new();
        repair.observe(view, &mut effects);
        let has_begun = matches!(effects.pop(), Some(Effect::Rebuild { .. }));
        if !has_begun {
            repair.rebuilt(Ok(()), &mut effects);
        }
        has_begun
    };
    assert_eq!((0..45).filter(copies).collect::<Vec<_>>(), [0, 10, 20, 30, 40]);
}

#[test]
fn blocked_server_retries_every_second() {
    let mut repair = Repair::new(Duration::from_secs(600), Record::default(), EntryId::default());
    for second in 0..100 {
        let now = Time::from_millis(second * 1000);
        assert!(starts_rebuild(
            &mut repair,
            View { now, blocked: Some(vec!["b".into()]), ..View::default() }
        ));
        repair.rebuilt(Err(failure("it is down")), &mut Vec::new());
    }
}

/// Decides on the server `a` of three voters, for an entry of term 2. `c` leads in `term`, and no other leader is known.
fn decide(doubt: &Doubt, term: u64, others: &[Option<Statement>; 2], is_loss_accepted: bool) -> Decision {
    let ids = ["a", "b", "c"];
    let mut inquiry = Inquiry {
        configuration: Configuration::new(ids.map(|id| Server::voter(id, id)).to_vec()),
        leaders: [(Term(term), "c".into())].into(),
        is_loss_accepted,
        ..Inquiry::default()
    };
    let own = Some(Statement::new(doubt.result(), Term(term)));
    for (id, statement) in ids.into_iter().zip([own, others[0], others[1]]) {
        inquiry.statements.extend(statement.map(|it| (id.into(), it)));
    }
    doubt.decide(&"a".into(), &inquiry)
}

fn says(result: MemberResult) -> Option<Statement> {
    Some(Statement::new(result, Term(2)))
}

#[test]
fn recorded_result_decides_every_kind_of_doubt() {
    use Decision::{Block, Stands};
    use DoubtKind::{Acceptance, Build, Data, Migration, Replay};
    use MemberResult::{Accepted, Behind, Passed, Rejected};
    for (others, expected) in [
        ([says(Rejected), says(Passed)], [Stands, Stands, Stands, Block, Block]),
        ([says(Rejected), says(Behind)], [Stands, Stands, Stands, Block, Block]),
        ([says(Passed), None], [Block, Block, Block, Stands, Block]),
        ([says(Accepted), says(Behind)], [Block, Block, Block, Stands, Block]),
    ] {
        for is_loss_accepted in [false, true] {
            let of = |kind| decide(&Doubt::new(kind, Term(2), true), 2, &others, is_loss_accepted);
            assert_eq!([Build, Data, Migration, Acceptance, Replay].map(of), expected, "{others:?}");
        }
    }
}

#[test]
fn without_a_result_every_server_that_may_have_acknowledged_must_respond() {
    use Decision::{Stands, Wait};
    use DoubtKind::{Acceptance, Build, Data, Migration, Replay};
    let missing = |ids: &[&str]| Decision::Missing(ids.iter().map(|id| (*id).into()).collect());
    let agrees = says(MemberResult::InDoubt { is_author: false });
    let (behind, unable) = (says(MemberResult::Behind), says(MemberResult::Unable));
    let forgetful = agrees.map(|it| Statement { may_have_forgotten: true, ..it });
    let in_later_term = agrees.map(|it| Statement { term: Term(3), ..it });
    let behind_with_same_build = behind.map(|it| Statement { is_same_build: true, ..it });
    let behind_with_meter = behind.map(|it| Statement { has_entry_meter: true, ..it });
    for (kind, is_author, term, others, expected) in [
        (Build, false, 2, [None, agrees], Stands),
        (Build, false, 2, [agrees, None], missing(&["c"])),
        (Build, false, 2, [None, in_later_term], missing(&["b"])),
        (Build, false, 3, [None, agrees], missing(&["b"])),
        (Build, true, 3, [None, agrees], Stands),
        (Build, true, 4, [None, agrees], missing(&["b"])),
        (Build, false, 4, [unable, agrees], Stands),
        (Build, false, 4, [forgetful, agrees], missing(&["b"])),
        (Build, true, 2, [None, None], missing(&["b", "c"])),
        (Build, true, 2, [behind_with_same_build, agrees], Wait),
        (Data, false, 4, [forgetful, agrees], Stands),
        (Data, false, 4, [None, agrees], missing(&["b"])),
        (Data, true, 2, [behind_with_same_build, agrees], Stands),
        (Data, true, 2, [behind, agrees], Wait),
        (Migration, true, 4, [None, agrees], Stands),
        (Migration, true, 2, [None, unable], missing(&["b"])),
        (Migration, true, 2, [unable, unable], Stands),
        (Migration, false, 4, [None, agrees], missing(&["b"])),
        (Acceptance, false, 2, [behind, behind_with_meter], Wait),
        (Acceptance, false, 2, [behind, None], Stands),
        (Replay, false, 2, [unable, unable], missing(&["a"])),
        (DoubtKind::UnprovenReplay, false, 2, [unable, unable], Stands),
    ] {
        let doubt = Doubt::new(kind, Term(2), is_author);
        assert_eq!(decide(&doubt, term, &others, false), expected, "{doubt:?} in term {term}: {others:?}");
        let after_acceptance = if expected == Wait { Wait } else { Stands };
        assert_eq!(decide(&doubt, term, &others, true), after_acceptance, "{doubt:?}: {others:?}");
    }
}

#[test]
fn rejection_by_the_data_waits_for_no_silent_member() {
    let ids = ["a", "b", "c", "d", "e"];
    // e was the leader. Each case has the other members that respond, and those that are silent.
    for (kind, responding, silent, stands) in [
        (DoubtKind::Data, "bcd", "", false),
        (DoubtKind::Data, "bcd", "e", true),
        (DoubtKind::Data, "bc", "e", false),
        (DoubtKind::Data, "bc", "de", true),
        (DoubtKind::Data, "b", "cde", false),
        (DoubtKind::Data, "be", "", true),
        (DoubtKind::Build, "bcd", "e", false),
    ] {
        let doubt = Doubt::new(kind, Term(2), false);
        let statement = Statement::new(doubt.result(), Term(2));
        let inquiry = Inquiry {
            configuration: Configuration::new(ids.map(|id| Server::voter(id, id)).to_vec()),
            leaders: [(Term(2), "e".into())].into(),
            statements: responding
                .chars()
                .chain(['a'])
                .map(|id| (id.to_string().into(), statement))
                .collect(),
            silent: silent.chars().map(|id| id.to_string().into()).collect(),
            ..Inquiry::default()
        };
        let decision = doubt.decide(&"a".into(), &inquiry);
        assert_eq!(decision == Decision::Stands, stands, "{kind:?} {responding} {silent}");
    }
}

#[test]
fn change_of_build_is_remembered_until_all_members_agree() {
    let has_changed = |record: &Record, build, has_data| {
        let mut repair = Repair::new(VERIFY_INTERVAL, record.clone(), EntryId::default());
        repair.started(build, has_data);
        repair.builds().has_changed
    };
    assert_eq!([false, true].map(|has_data| has_changed(&Record::default(), 1, has_data)), [false, true]);

    let mut repair = Repair::new(VERIFY_INTERVAL, Record::default(), EntryId::default());
    [1, 2, 1].into_iter().for_each(|build| repair.started(build, false));
    for (agreed, expected) in [(&[][..], true), (&[2], true), (&[1], false)] {
        let agreed = agreed.iter().copied().collect();
        let mut effects = Vec::new();
        repair.judged(Verdict { index: LogIndex(5), agreed, ..Verdict::default() }, Some(0), &mut effects);
        repair.observe(View::default(), &mut effects);
        assert_eq!(repair.builds().has_changed, expected);
        if let Some(Effect::Store(record)) = effects.pop() {
            assert_eq!([1, 2].map(|build| has_changed(&record, build, true)), [expected, true]);
        }
    }
}

#[test]
fn deploy_explains_a_difference_unless_the_builds_are_those_that_agreed() {
    let ids = ["a", "b", "c", "d", "e"];
    let configuration = Configuration::new(ids.map(|id| Server::voter(id, id)).to_vec());
    for (case, states, programs, agreed, has_changed, expected) in [
        ("damage", [1, 1, 1, 1, 2], [7; 5], &[7][..], false, false),
        ("damage in a new cluster", [1, 1, 1, 1, 2], [7; 5], &[], false, false),
        ("damage on one of two platforms", [1, 1, 1, 1, 2], [7, 7, 8, 8, 8], &[7, 8], false, false),
        ("no difference", [1; 5], [8; 5], &[7], true, false),
        ("a rollback", [1, 1, 1, 1, 2], [7; 5], &[7], true, true),
        ("the last old machine has left", [1, 1, 1, 1, 2], [8; 5], &[7, 8], false, true),
        ("a new machine has copied the old one", [1, 1, 1, 2, 2], [8, 8, 8, 8, 7], &[7, 8], false, true),
    ] {
        let digests = (0..5).map(|it| (ids[it].into(), Digest::new(programs[it], states[it]))).collect();
        let members = [Builds::default(), Builds { has_changed, agreed: agreed.iter().copied().collect() }];
        assert_eq!(Builds::may_explain(&configuration, &digests, &members), expected, "{case}");
    }
}

#[test]
fn only_the_leaders_since_the_entry_may_have_acknowledged_it() {
    let doubt = Doubt::new(DoubtKind::Data, Term(2), false);
    let mut inquiry = Inquiry {
        configuration: Configuration::new(["a", "b", "c"].map(|id| Server::voter(id, id)).to_vec()),
        leaders: [(1, "c"), (2, "b"), (4, "a")].map(|(term, id)| (Term(term), id.into())).into(),
        statements: [("a".into(), Statement::new(doubt.result(), Term(4)))].into(),
        ..Inquiry::default()
    };
    assert_eq!(doubt.witnesses(&inquiry).len(), 3);
    inquiry.idle_terms.insert(Term(3));
    assert_eq!(doubt.witnesses(&inquiry), ["a".into(), "b".into()].into());
}

#[test]
fn voter_that_was_removed_since_the_entry_must_respond_too() {
    let mut doubt = Doubt::new(DoubtKind::Build, Term(2), false);
    doubt.voters.insert("old".into());
    let agrees = says(MemberResult::InDoubt { is_author: false });
    assert_eq!(decide(&doubt, 3, &[agrees; 2], false), Decision::Missing(["old".into()].into()));
}

#[test]
fn blocked_error_is_recognized_and_keeps_its_text() {
    let error = std::io::Error::other(Blocked("unknown command".into()));
    assert_eq!((Blocked::is(&error), error.to_string().as_str()), (true, "unknown command"));
}

fn quarantine(repair: &mut Repair) {
    repair.judged(
        Verdict { index: LogIndex(5), digest: 1, sources: vec!["b".into()], ..Verdict::default() },
        Some(1),
        &mut Vec::new(),
    );
}

fn starts_rebuild(repair: &mut Repair, view: View) -> bool {
    let mut effects = Vec::new();
    repair.observe(view, &mut effects);
    matches!(effects.pop(), Some(Effect::Rebuild { .. }))
}

fn failure(text: &str) -> Failure {
    Failure { text: text.to_owned(), timed_out: false }
}

#[test]
fn fourth_rebuild_needs_another_day_or_another_build() {
    for (build, unix_ms, starts) in [(0, 86_399_999, false), (0, 86_400_000, true), (1, 0, true)] {
        let mut repair = Repair::new(VERIFY_INTERVAL, Record::default(), EntryId::default());
        quarantine(&mut repair);
        for _ in 0..3 {
            assert!(starts_rebuild(&mut repair, View::default()));
            repair.rebuilt(Ok(()), &mut Vec::new());
            quarantine(&mut repair);
        }
        repair.started(build, true);
        assert_eq!(starts_rebuild(&mut repair, View { unix_ms, ..View::default() }), starts);
    }
}

#[test]
fn failing_rebuild_backs_off_and_is_reported_once() {
    let (mut repair, mut effects) =
        (Repair::new(Duration::from_secs(1200), Record::default(), EntryId::default()), Vec::new());
    quarantine(&mut repair);
    let attempts = (0..400).filter(|second| {
        let starts =
            starts_rebuild(&mut repair, View { now: Time::from_millis(second * 1000), ..View::default() });
        repair.rebuilt(Err(failure("down")), &mut effects);
        starts
    });
    assert_eq!(Vec::from_iter(attempts), [0, 1, 3, 7, 15, 31, 63, 127, 247, 367]);
    assert_eq!(effects, [Effect::Report(Change::Stalled("its rebuild failed, and is retried: down".into()))]);
}

#[test]
fn during_a_rebuild_a_recovery_ends_the_quarantine_but_a_verdict_does_not() {
    let (mut repair, mut effects) =
        (Repair::new(VERIFY_INTERVAL, Record::default(), EntryId::default()), Vec::new());
    quarantine(&mut repair);
    assert!(starts_rebuild(&mut repair, View::default()));
    repair.judged(
        Verdict { index: LogIndex(6), digest: 1, sources: Vec::new(), ..Verdict::default() },
        Some(1),
        &mut effects,
    );
    assert_eq!(effects, []);
    repair.recovered(&mut effects);
    assert_eq!(effects, [Effect::Quarantine(false)]);
}

#[test]
fn copy_is_verified_early_and_a_failed_verification_is_repeated() {
    let mut repair = Repair::new(VERIFY_INTERVAL, Record::default(), EntryId::default());
    let verifications = (0..60).filter(|second| {
        let members =
            Some([("b".into(), MemberCondition { is_copy: true, ..MemberCondition::default() })].into());
        let mut effects = Vec::new();
        repair.observe(
            View { now: Time::from_millis(second * 1000), members, ..View::default() },
            &mut effects,
        );
        effects.contains(&Effect::Verify).then(|| repair.verified(false)).is_some()
    });
    assert_eq!(Vec::from_iter(verifications), [5, 35]);
}

#[test]
fn only_a_leader_is_rebuilt_without_a_quorum() {
    assert_eq!(
        [false, true].map(|is_leader| RebuildPlan::new(is_leader, Err("no quorum")).err()),
        [Some("no quorum"), None]
    );
}

#[test]
fn rejoin_takes_only_a_snapshot_of_its_own_cluster() {
    for (log, keeps_log) in [(None, false), (Some((EntryId::default(), History::default())), true)] {
        let remains = Remains { log, committed: Vec::new(), disputed: None };
        let rejoin = Rejoin { remains, cluster: Some(ClusterId(1)), known: Vec::new() };
        let check = |id| {
            rejoin.check(&SnapshotMeta {
                configuration: Configuration::default().with_raw_cluster_id(id),
                ..SnapshotMeta::default()
            })
        };
        assert_eq!(
            ([1, 2].map(check), rejoin.keeps_log()),
            ([Ok(()), Err("it belongs to another cluster")], keeps_log)
        );
    }
}

#[test]
fn rejoin_pauses_after_a_failure_and_bounds_its_sources_and_errors() {
    let (mut attempts, at) = (RejoinAttempts::new(Time::ZERO), Time::from_millis);
    attempts.failed(at(20_000), &"slow", Failure { timed_out: true, ..failure("") });
    assert_eq!(attempts.next(at(20_040), &["new"], true), RejoinStep::Wait(Duration::from_millis(60)));
    assert!(
        matches!(attempts.next::<&str>(at(34_999), &[], true), RejoinStep::Wait(_)),
        "a timeout extends it"
    );
    for source in 0..1024 {
        assert!(matches!(attempts.next(at(36_000), &["new"], true), RejoinStep::Fetch { .. }));
        attempts.failed(at(35_000), &source, failure(&source.to_string()));
    }
    assert!(
        matches!(attempts.next(at(36_000), &["new"], true), RejoinStep::GiveUp { errors } if errors.len() == 32)
    );
}

#[test]
fn operator_cannot_overrule_the_only_voter() {
    let configuration = Configuration::new(vec![Server::voter("a", "a"), Server::nonvoter("b", "b")]);
    let digests = [("a".into(), Digest::new(0, 1)), ("b".into(), Digest::new(0, 2))].into();
    let keeps = |id: &str| {
        Comparison::new(&"a".into(), &configuration, LogIndex(1), &digests, Some(&id.into())).is_ok()
    };
    assert_eq!(["a", "b"].map(keeps), [true, false]);
}

#[test]
fn unreadable_member_copies_the_leader_last_and_waits_for_a_successor_or_a_diverged_member() {
    let voters = ["a", "b", "c"].map(|id| Server::voter(id, id));
    let configuration = Configuration::new(voters.to_vec()).with(Server::nonvoter("d", "d"));
    for (leader, states, sources) in [
        ("a", &[("a", 1), ("b", 1)][..], Some("ba")),
        ("a", &[("a", 1), ("b", 1), ("d", 2)], None),
        ("c", &[("d", 1)], None),
    ] {
        let digests = states.iter().map(|(id, state)| ((*id).into(), Digest::new(0, *state))).collect();
        let (leader, unreadable) = (leader.into(), [("c".into(), 0)].into());
        let comparison =
            Comparison::new(&leader, &configuration, LogIndex(1), &digests, Some(&states[0].0.into()))
                .unwrap();
        let comparison = comparison.with_unreadable(
            &leader,
            &configuration,
            LogIndex(1),
            &digests,
            &unreadable,
            &[].into(),
        );
        let verdict = comparison.verdicts.get(&raft_types::ServerId::from("c"));
        assert_eq!(
            verdict.map(|it| String::from_iter(it.sources.iter().map(|id| id.as_str()))).as_deref(),
            sources
        );
    }
}
