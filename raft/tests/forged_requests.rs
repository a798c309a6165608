//! Forged requests, mostly from non-members, sent to a follower that has a live leader.

use bytes::Bytes;
use raft::core::{
    Effect, Entry, EntryKind, ExpectedPeer, Features, HardState, Input, Peer, Persisted, RaftCore,
    ReplyToken, Request, SnapshotMeta,
};
use raft::{Config, Configuration, EntryId, LogIndex, Server, Term, Time};

/// `b` of three voters, in term 5 with two entries, right after a heartbeat of `a`.
fn follower() -> RaftCore {
    let members = ["a", "b", "c"].map(|id| Server::voter(id, format!("{id}:1"))).to_vec();
    let configuration = EntryKind::Configuration(Configuration::new(members));
    let persisted = Persisted {
        hard_state: HardState { term: Term(5), ..HardState::default() },
        entries: vec![
            Entry::new(EntryId::new(1, 1), configuration, Bytes::new()),
            Entry::new(EntryId::new(5, 2), EntryKind::Noop, Bytes::new()),
        ],
        ..Persisted::default()
    };
    let me = Peer::new("b", "b:1");
    let mut effects = Vec::new();
    let mut core = RaftCore::restore(me, &Config::default(), 1, Time::ZERO, persisted, &mut effects).unwrap();
    deliver(&mut core, "a", Request::Heartbeat { term: Term(5), features: Features(0) });
    assert_eq!(core.leader(), Some(&Peer::new("a", "a:1")));
    core
}

fn deliver(core: &mut RaftCore, from: &str, request: Request) -> Vec<Effect> {
    deliver_expecting(core, from, request, None)
}

fn deliver_expecting(
    core: &mut RaftCore,
    from: &str,
    request: Request,
    expected_peer: Option<ExpectedPeer>,
) -> Vec<Effect> {
    let mut effects = Vec::new();
    let from = Peer::new(from, format!("{from}:1"));
    let input = Input::Request { from, request, reply: ReplyToken(1), regard: expected_peer };
    core.step(Time::ZERO, input, &mut effects);
    effects
}

/// Claims that the receiver holds the log through `match_index`. If its log is shorter, it has lost data.
fn data_loss_claim(match_index: LogIndex) -> ExpectedPeer {
    ExpectedPeer { held: match_index, ..ExpectedPeer::default() }
}

/// A follower with a live leader ignores vote requests, except in a leadership transfer. That exception must apply only
/// to a request from a voter for the next term.
#[test]
fn unknown_peer_claiming_transfer_cannot_raise_term() {
    let mut core = follower();
    let last = EntryId::new(1 << 61, 1 << 61);
    deliver(&mut core, "unknown", Request::Vote { term: Term(1 << 62), last, transfer: true });
    assert_eq!(core.term(), Term(5));
}

/// No election can follow the highest term that the wire format allows, so adopting it would halt the cluster.
#[test]
fn single_message_cannot_exhaust_terms() {
    for from in ["unknown", "a"] {
        let mut core = follower();
        deliver(&mut core, from, Request::Heartbeat { term: Term((1 << 63) - 1), features: Features(0) });
        assert!(core.term() < Term(1 << 62), "{from} raised the term to {}", core.term());
    }
}

/// Entries from a second leader would conflict with the real leader's under the same term and index.
#[test]
fn second_leader_in_same_term_is_ignored() {
    let mut core = follower();
    let forged = Entry::new(EntryId::new(5, 3), EntryKind::Command, Bytes::from_static(b"forged"));
    let prev = EntryId::new(5, 2);
    let commit = LogIndex(3);
    deliver(&mut core, "impostor", Request::Append { term: Term(5), prev, entries: vec![forged], commit });
    assert_eq!(core.last(), prev, "the forged entry was appended");
    assert_eq!(core.leader(), Some(&Peer::new("a", "a:1")));
}

/// Every server that believed the claim would start a new incarnation, leaving the cluster without voters.
#[test]
fn data_loss_claim_from_untrusted_sender_is_ignored() {
    let last = EntryId::new(1 << 61, 1 << 61);
    let claim = data_loss_claim(LogIndex(1 << 62));
    for (from, request) in [
        ("unknown", Request::PreVote { term: Term(6), last }),
        ("a", Request::PreVote { term: Term(6), last }),
        ("unknown", Request::Vote { term: Term(6), last, transfer: true }),
        ("impostor", Request::Heartbeat { term: Term(5), features: Features(0) }),
        ("a", Request::Heartbeat { term: Term(4), features: Features(0) }),
        ("unknown", Request::TimeoutNow { term: Some(Term(5)) }),
    ] {
        let mut core = follower();
        let before = core.hard_state().clone();
        let effects = deliver_expecting(&mut core, from, request.clone(), Some(claim));
        assert_eq!(core.hard_state(), &before, "{from}: {request:?}");
        assert!(!effects.iter().any(|effect| matches!(effect, Effect::Persist(_))), "{from}: {request:?}");
    }
}

/// An installed snapshot becomes the state from which this server always restarts.
#[test]
fn snapshot_with_impossible_metadata_is_rejected() {
    let mut core = follower();
    let voters = core.configuration().clone();
    let valid = SnapshotMeta {
        last: EntryId::new(5, 9),
        configuration: voters,
        configuration_index: LogIndex(1),
        size: 0,
        annex: Default::default(),
    };
    let mut nonvoters = valid.configuration.servers().to_vec();
    nonvoters.iter_mut().for_each(|server| server.suffrage = raft::Suffrage::Nonvoter);
    for meta in [
        SnapshotMeta { last: EntryId::new(6, 9), ..valid.clone() },
        SnapshotMeta { configuration_index: LogIndex(10), ..valid.clone() },
        SnapshotMeta { last: EntryId::new(5, 0), configuration_index: LogIndex(0), ..valid.clone() },
        SnapshotMeta { configuration: Configuration::default(), ..valid.clone() },
        SnapshotMeta { configuration: Configuration::new(nonvoters), ..valid.clone() },
    ] {
        assert!(!meta.is_valid_in(Term(5)));
        deliver(&mut core, "a", Request::InstallSnapshot { term: Term(5), meta: meta.clone() });
        assert_eq!(core.snapshot(), None, "{meta:?}");
    }
    assert!(valid.is_valid_in(Term(5)));
    deliver(&mut core, "a", Request::InstallSnapshot { term: Term(5), meta: valid.clone() });
    assert_eq!(core.snapshot(), Some(&valid));
}
