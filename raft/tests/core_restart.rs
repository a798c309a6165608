//! Restarting the Raft core from the state that an interrupted write left. Most cases were found by the simulator.

use bytes::Bytes;
use raft::core::{
    Effect, Entry, EntryKind, ExpectedPeer, HardState, Input, Peer, Persisted, RaftCore, ReplyToken, Request,
    SnapshotMeta, WriteId,
};
use raft::{Config, EntryId, Incarnation, LogIndex, Term, Time};

use crate::support::voters;

/// A leader's snapshot was durable, but the reset of the older log was not. Simulator seed 4188, 20,000 events.
#[test]
fn configuration_in_superseded_log_is_ignored() {
    let (committed, stale) = (voters(&["a", "b", "c"]), voters(&["a", "b", "c", "d"]));
    let entry = |index| {
        let kind = if index == 601 { EntryKind::Configuration(stale.clone()) } else { EntryKind::Noop };
        Entry::new(EntryId::new(91, index), kind, Bytes::new())
    };
    let snapshot = SnapshotMeta {
        last: EntryId::new(127, 712),
        configuration: committed.clone(),
        configuration_index: LogIndex(273),
        size: 0,
        annex: Default::default(),
    };
    let persisted = Persisted {
        hard_state: HardState { term: Term(126), ..HardState::default() },
        snapshot: Some(snapshot.clone()),
        base: EntryId::new(91, 587),
        entries: (588..=610).map(entry).collect(),
        commit: LogIndex(605),
    };
    let me = Peer { id: "d".into(), address: "d:1".into() };
    let mut effects = Vec::new();
    let core = RaftCore::restore(me, &Config::default(), 1, Time::ZERO, persisted, &mut effects).unwrap();
    assert_eq!((core.last(), core.commit_index()), (snapshot.last, snapshot.last.index));
    assert_eq!((core.configuration_index(), core.configuration()), (LogIndex(273), &committed));
    let resets =
        |effect: &Effect| matches!(effect, Effect::Persist(write) if write.reset_to == Some(snapshot.last));
    assert!(effects.iter().any(resets), "the old log should be reset");
}

/// hashicorp/raft's `RestoreCommittedLogs`: a server applies the entries known to be committed without contacting a
/// peer.
#[test]
fn persisted_commit_index_is_applied_on_restart() {
    let restarted = |commit| {
        let entry = |index, kind| Entry::new(EntryId::new(1, index), kind, Bytes::new());
        let mut entries = vec![entry(1, EntryKind::Configuration(voters(&["a", "b", "c"])))];
        entries.extend((2..=6).map(|index| entry(index, EntryKind::Command)));
        let hard_state = HardState { term: Term(1), ..HardState::default() };
        let persisted = Persisted { hard_state, entries, commit: LogIndex(commit), ..Persisted::default() };
        let mut effects = Vec::new();
        let me = Peer::new("a", "a:1");
        let core = RaftCore::restore(me, &Config::default(), 1, Time::ZERO, persisted, &mut effects).unwrap();
        let commit_effect = effects.iter().find_map(|effect| match effect {
            Effect::Commit { through } => Some(through.0),
            _ => None,
        });
        (core.commit_index().0, commit_effect)
    };
    assert_eq!(restarted(4), (4, Some(4)));
    assert_eq!(restarted(0), (0, None), "a store without a commit index should commit nothing");
    assert_eq!(restarted(9), (6, Some(6)), "the commit index should be clamped to the log");
}

/// A server restored from an old copy of its disk detects the data loss while its vote is being written. It starts a
/// new incarnation. Simulator seed 5888, 20,000 events.
#[test]
fn vote_of_previous_incarnation_is_not_sent() {
    let entry =
        Entry::new(EntryId::new(1, 1), EntryKind::Configuration(voters(&["a", "b", "c"])), Bytes::new());
    let hard_state = HardState { term: Term(1), ..HardState::default() };
    let persisted = Persisted { hard_state, entries: vec![entry], ..Persisted::default() };
    let mut effects = Vec::new();
    let config = Config::default();
    let mut core =
        RaftCore::restore(Peer::new("a", "a:1"), &config, 1, Time::ZERO, persisted, &mut effects).unwrap();
    let now = Time::ZERO + config.election_timeout;
    let request_input = |request, from, match_index, reply| Input::Request {
        from: Peer::new(from, format!("{from}:1")),
        request,
        reply: ReplyToken(reply),
        regard: Some(ExpectedPeer {
            incarnation: Incarnation::BOOTSTRAP,
            held: LogIndex(match_index),
            epoch: 0,
        }),
    };
    let last = EntryId::new(1, 9);
    core.step(
        now,
        request_input(Request::Vote { term: Term(2), last, transfer: false }, "b", 0, 1),
        &mut effects,
    );
    assert_eq!(core.hard_state().voted_for, Some("b".into()));
    core.step(
        now,
        request_input(Request::Vote { term: Term(3), last, transfer: false }, "c", 5, 2),
        &mut effects,
    );
    assert!(!core.incarnation().is_bootstrap(), "the lost entries should start a new incarnation");
    core.step(now, Input::Persisted { through: WriteId(2) }, &mut effects);
    let responses = |token: u64| {
        effects
            .iter()
            .filter(move |effect| matches!(effect, Effect::Respond { reply, .. } if reply.0 == token))
            .count()
    };
    let ignored = |effect: &Effect| matches!(effect, Effect::Ignore { reply } if reply.0 == 1);
    assert_eq!((responses(1), effects.iter().filter(|effect| ignored(effect)).count()), (0, 1));
}
