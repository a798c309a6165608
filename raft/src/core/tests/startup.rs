//! Rebuilding a core from its persistent state.

use super::scripted::*;
use super::*;

#[test]
fn startup_clears_vote_if_snapshot_has_higher_term() {
    let snapshot = SnapshotMeta { last: EntryId::new(5, 9), ..SnapshotMeta::default() };
    let hard_state = HardState { term: Term(3), voted_for: Some("b".into()), ..HardState::default() };
    let persisted = Persisted { hard_state, snapshot: Some(snapshot), ..Persisted::default() };
    let me = Peer::new("a", "a:1");
    let core = RaftCore::restore(me, &Config::default(), 1, Time::ZERO, persisted, &mut Vec::new());
    let hard_state = HardState { term: Term(5), ..HardState::default() };
    assert_eq!(core.expect("valid persisted state").hard_state(), &hard_state);
}

#[test]
fn startup_finishes_interrupted_compaction() {
    let entry = |index| Entry {
        id: EntryId::new(1, index),
        kind: EntryKind::Noop,
        data: Bytes::new(),
        extensions: Bytes::new(),
    };
    let snapshot = SnapshotMeta { last: EntryId::new(1, 10), ..SnapshotMeta::default() };
    let hard_state = HardState { term: Term(1), ..HardState::default() };
    let entries = (1..=12).map(entry).collect();
    let persisted = Persisted { hard_state, snapshot: Some(snapshot), entries, ..Persisted::default() };
    let config = Config { trailing_logs: 2, ..Config::default() };
    let mut effects = Vec::new();
    let core = RaftCore::restore(Peer::new("a", "a:1"), &config, 1, Time::ZERO, persisted, &mut effects);
    assert_eq!(core.expect("valid persisted state").first_index(), LogIndex(9));
    let base = Some(EntryId::new(1, 8));
    assert!(matches!(&effects[..], [Effect::Persist(write)] if write.compact_through == base), "{effects:?}");
}

/// The log starts at a backup that this server restored, but that was never committed. The disk also holds a snapshot
/// from the rest of the cluster, with a higher term and a lower index.
#[test]
fn startup_prefers_higher_term_snapshot_to_abandoned_restore() {
    let start = |term| {
        let snapshot = SnapshotMeta {
            last: EntryId::new(term, 861),
            configuration: Configuration::new(vec![Server::voter("a", "a:1"), Server::voter("b", "b:1")]),
            configuration_index: LogIndex(1),
            size: 1,
            annex: Default::default(),
        };
        let base = EntryId::new(25, 875);
        let entry = Entry::new(EntryId::new(25, 876), EntryKind::Noop, Bytes::new());
        let hard_state = HardState { term: Term(30), ..HardState::default() };
        let entries = vec![entry];
        let persisted =
            Persisted { hard_state, snapshot: Some(snapshot), base, entries, ..Persisted::default() };
        let mut effects = Vec::new();
        let me = Peer::new("a", "a:1");
        let core = RaftCore::restore(me, &Config::default(), 1, Time::ZERO, persisted, &mut effects);
        (core.map(|core| (core.last(), core.commit_index())), effects)
    };
    let (found, effects) = start(26);
    assert_eq!(found, Ok((EntryId::new(26, 861), LogIndex(861))));
    let resets =
        |effect: &Effect| matches!(effect, Effect::Persist(w) if w.reset_to == Some(EntryId::new(26, 861)));
    assert!(effects.iter().any(resets), "{effects:?}");
    assert!(start(25).0.is_err(), "entries are missing");
}

#[test]
fn restarted_member_has_the_state_once_it_has_replayed_what_was_committed() {
    let mut server = Scripted::follower(&[1, 1, 1], 3);
    server.step(Input::Applied { index: LogIndex(2) });
    assert!(!server.core.has_cluster_state());
    // A leader that is far ahead takes nothing away.
    let (term, prev) = (Term(1), EntryId::new(1, 4));
    server.receive("b", Request::Append { term, prev, entries: Vec::new(), commit: LogIndex(100) });
    server.step(Input::Applied { index: LogIndex(3) });
    assert!(server.core.has_cluster_state());
}

#[test]
fn beginning_of_a_copy_is_no_state_of_the_cluster() {
    let new = disk(members(&["b", "c"], &[]), &[1], 2);
    let mut wiped = disk(three_voters(), &[1], 2);
    wiped.hard_state.incarnation = Incarnation(7);
    for persisted in [new, wiped] {
        let mut server = Scripted::start(persisted);
        server.step(Input::Applied { index: LogIndex(2) });
        assert!(!server.core.has_cluster_state());
        for index in [3, 4] {
            let (prev, entries) = (EntryId::new(1, index - 1), vec![entry(1, index)]);
            server.receive("b", Request::Append { term: Term(1), prev, entries, commit: LogIndex(4) });
            server.step(Input::Applied { index: LogIndex(index) });
            assert_eq!(server.core.has_cluster_state(), index == 4);
        }
    }
}
