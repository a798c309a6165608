//! Tests the rules that the simulations reach rarely or not at all.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_types::{Configuration, EntryId, LogIndex, Server, Time};

use super::*;
use crate::digest::Digest;

const VERIFY_INTERVAL: Duration = Duration::from_secs(300);

#[test]
fn rebuild_alternates_between_sources_and_waits_longer_for_a_slow_one() {
    let mut repair = Repair::new(VERIFY_INTERVAL, Record::default(), EntryId::default());
    let mut attempts = Vec::new();
    let verdict = Verdict { index: LogIndex(5), digest: 1, sources: vec!["slow".into(), "down".into()] };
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
fn quarantined_leader_retries_the_transfer_and_is_then_rebuilt() {
    let mut repair = Repair::new(VERIFY_INTERVAL, Record::default(), EntryId::default());
    repair.judged(
        Verdict { index: LogIndex(5), digest: 1, sources: vec!["b".into()] },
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

#[test]
fn quarantine_and_release_are_stored_before_they_are_reported() {
    let mut repair = Repair::new(VERIFY_INTERVAL, Record::default(), EntryId::default());
    for sources in [vec!["b".into()], Vec::new()] {
        let (is_diverged, mut effects) = (!sources.is_empty(), Vec::new());
        repair.judged(Verdict { index: LogIndex(5), digest: 1, sources }, Some(1), &mut effects);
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
fn only_a_confirmed_author_is_the_first_to_reject() {
    use MemberResult::{Behind, InDoubt, Passed, Rejected, Unable};
    use Resolution::{Block, Reject, Wait};
    let (author, other) = (InDoubt { is_author: true }, InDoubt { is_author: false });
    let ids = ["a", "b", "c"];
    let configuration = Configuration::new(ids.map(|id| Server::voter(id, id)).to_vec());
    for (results, expected) in [
        (&[author, author, author][..], Reject),
        (&[author, other], Reject),
        (&[author, Unable, Unable], Reject),
        (&[author], Wait),
        (&[author, Unable], Wait),
        (&[author, author, Behind], Wait),
        (&[author, author, Passed], Block),
        (&[other, other, other], Block),
        (&[other, other, author], Wait),
        (&[other, Behind], Wait),
        (&[other, Passed, Rejected], Reject),
    ] {
        let by_id = ids.into_iter().map(Into::into).zip(results.iter().copied()).collect();
        assert_eq!(Resolution::of(&"a".into(), &configuration, &by_id), expected, "{results:?}");
    }
}
