//! Tests of follower reads.

use std::time::Duration;

use raft_types::{Configuration, EntryId, Server, Term};

use crate::Config;
use crate::core::{Entry, EntryKind, HardState, Input, Persisted, SnapshotMeta};

use super::*;

/// Server `b` of three voters, in term 5. It has two entries, and knows that the first is committed.
struct Follower {
    core: RaftCore,
    now: Time,
    /// The last reply token that was issued, one for each incoming request.
    tokens: u64,
}

impl Follower {
    fn new() -> Self {
        let members = ["a", "b", "c"].map(|id| Server::voter(id, format!("{id}:1"))).to_vec();
        let entry = |index, kind| Entry::new(EntryId::new(5, index), kind, bytes::Bytes::new());
        let persisted = Persisted {
            hard_state: HardState { term: Term(5), ..HardState::default() },
            snapshot: None,
            base: EntryId::default(),
            entries: vec![
                entry(1, EntryKind::Configuration(Configuration::new(members))),
                entry(2, EntryKind::Noop),
            ],
            commit: LogIndex::ZERO,
        };
        let (me, config) = (Peer::new("b", "b:1"), Config::default());
        let core = RaftCore::restore(me, &config, 1, Time::ZERO, persisted, &mut Vec::new());
        let mut follower =
            Self { core: core.expect("valid persisted state"), now: Time::from_millis(1), tokens: 0 };
        follower.heartbeat("a", 5, Features::OURS);
        follower.learn_commit(1);
        follower
    }

    fn step(&mut self, input: Input) -> Vec<Effect> {
        let mut effects = Vec::new();
        self.core.step(self.now, input, &mut effects);
        let write = effects.iter().find_map(|effect| match effect {
            Effect::Persist(write) => Some(write.id),
            _ => None,
        });
        if let Some(through) = write {
            self.core.step(self.now, Input::Persisted { through }, &mut effects);
        }
        effects
    }

    fn receive(&mut self, from: &str, request: Request) -> Vec<Effect> {
        self.tokens += 1;
        let reply = ReplyToken(self.tokens);
        let from = Peer::new(from, format!("{from}:1"));
        self.step(Input::request(from, request, reply, None))
    }

    fn heartbeat(&mut self, leader: &str, term: u64, features: Features) -> Vec<Effect> {
        self.receive(leader, Request::Heartbeat { term: Term(term), features })
    }

    /// Delivers an empty append that carries the commit index.
    fn learn_commit(&mut self, commit: u64) -> Vec<Effect> {
        let (prev, commit) = (EntryId::new(5, 2), LogIndex(commit));
        self.receive("a", Request::Append { term: Term(5), prev, entries: Vec::new(), commit })
    }

    fn read(&mut self, request: u64) -> Vec<Effect> {
        self.step(Input::Read { request: RequestId(request) })
    }

    fn respond(&mut self, sequence: Sequence, index: Option<u64>) -> Vec<Effect> {
        let response = Response::ReadIndex { term: Term(5), index: index.map(LogIndex) };
        self.step(Input::Response { from: "a".into(), sequence, response })
    }
}

fn sent_request(effects: &[Effect]) -> Option<Sequence> {
    effects.iter().find_map(|effect| match effect {
        Effect::Send { to, sequence, request: Request::ReadIndex, .. } => {
            assert_eq!(to.id, "a".into(), "the request should go to the leader");
            Some(*sequence)
        }
        _ => None,
    })
}

fn resolved(effects: &[Effect]) -> Vec<(u64, Outcome)> {
    let outcome = |effect: &Effect| match effect {
        Effect::Resolve { request, outcome } => Some((request.0, outcome.clone())),
        _ => None,
    };
    effects.iter().filter_map(outcome).collect()
}

fn served(request: u64, index: u64) -> (u64, Outcome) {
    (request, Outcome::Read { index: LogIndex(index) })
}

fn refused(request: u64, refusal: Refusal) -> (u64, Outcome) {
    (request, Outcome::Refused(refusal))
}

#[test]
fn read_waits_for_local_commit_of_read_index() {
    let mut follower = Follower::new();
    let sequence = sent_request(&follower.read(1)).expect("a read index request");
    assert_eq!(resolved(&follower.respond(sequence, Some(2))), [], "index 2 is not committed here yet");
    assert_eq!(resolved(&follower.learn_commit(2)), [served(1, 2)]);
    assert_eq!(resolved(&follower.respond(sequence, Some(2))), [], "a duplicate response is ignored");
}

#[test]
fn l09_l13_reads_share_next_request_while_one_is_pending() {
    let mut follower = Follower::new();
    let first = sent_request(&follower.read(1)).expect("a read index request");
    assert_eq!(sent_request(&follower.read(2)), None);
    assert_eq!(sent_request(&follower.read(3)), None);
    let effects = follower.respond(first, Some(1));
    assert_eq!(resolved(&effects), [served(1, 1)]);
    let second = sent_request(&effects).expect("one request for both reads");
    assert_eq!(resolved(&follower.respond(first, Some(1))), [], "a stale response confirms nothing");
    assert_eq!(resolved(&follower.respond(second, Some(1))), [served(2, 1), served(3, 1)]);
}

#[test]
fn read_fails_if_leader_lacks_read_index_support() {
    let mut follower = Follower::new();
    follower.heartbeat("a", 5, Features(0));
    let effects = follower.read(1);
    assert_eq!(sent_request(&effects), None);
    let leader = Peer::new("a", "a:1");
    assert_eq!(resolved(&effects), [refused(1, Refusal::ReadNotSpoken { leader })]);
    // The previous leader's features do not carry over to the next.
    let mut follower = Follower::new();
    let term = Term(6);
    let prev = EntryId::new(5, 2);
    follower.receive("c", Request::Append { term, prev, entries: Vec::new(), commit: LogIndex(1) });
    let leader = Peer::new("c", "c:1");
    assert_eq!(sent_request(&follower.read(1)), None);
    assert_eq!(
        resolved(&follower.heartbeat("c", 6, Features(0))),
        [refused(1, Refusal::ReadNotSpoken { leader })]
    );
}

#[test]
fn read_fails_on_rejection_send_failure_or_leader_change() {
    let unconfirmed = Refusal::ReadUnconfirmed;
    let mut follower = Follower::new();
    let sequence = sent_request(&follower.read(1)).expect("a read index request");
    follower.read(2);
    let effects = follower.respond(sequence, None);
    assert_eq!(resolved(&effects), [refused(1, unconfirmed.clone())]);
    let sequence = sent_request(&effects).expect("a separate request for the second read");
    let effects = follower.step(Input::SendFailed { to: "a".into(), sequence });
    assert_eq!((resolved(&effects), sent_request(&effects)), (vec![refused(2, unconfirmed)], None));

    let sequence = sent_request(&follower.read(3)).expect("a read index request");
    let effects = follower.heartbeat("c", 6, Features::OURS);
    assert_eq!(resolved(&effects), [refused(3, Refusal::NotLeader { leader: None })]);
    assert_eq!(resolved(&follower.respond(sequence, Some(1))), [], "the read was already rejected");
}

#[test]
fn read_times_out_without_response_or_entries() {
    let mut follower = Follower::new();
    let sequence = sent_request(&follower.read(1)).expect("a read index request");
    follower.respond(sequence, Some(9));
    follower.now = follower.now + Duration::from_millis(100);
    let lost = sent_request(&follower.read(2)).expect("a read index request");
    let limit = Config::default().election_timeout * 2;
    let mut outcomes = Vec::new();
    // The leader sends only heartbeats.
    for _ in 0..100 {
        follower.now = follower.now + limit / 40;
        outcomes.extend(resolved(&follower.heartbeat("a", 5, Features::OURS)));
    }
    assert_eq!(outcomes, [refused(1, Refusal::ReadUnconfirmed), refused(2, Refusal::ReadUnconfirmed)]);
    let sequence = sent_request(&follower.read(3)).expect("a new request after the lost one");
    assert_eq!(resolved(&follower.respond(lost, Some(1))), [], "the expired request is ignored");
    assert_eq!(resolved(&follower.respond(sequence, Some(1))), [served(3, 1)]);
}

#[test]
fn next_wake_includes_read_deadline() {
    let mut follower = Follower::new();
    let sequence = sent_request(&follower.read(1)).expect("a read index request");
    follower.respond(sequence, Some(9));
    for _ in 0..100 {
        follower.now = follower.core.next_wake();
        let outcomes = resolved(&follower.step(Input::Tick));
        if !outcomes.is_empty() {
            assert_eq!(outcomes, [refused(1, Refusal::ReadUnconfirmed)]);
            assert!(follower.now <= Time::from_millis(1) + Config::default().election_timeout * 2);
            return;
        }
    }
    panic!("the read never timed out");
}

#[test]
fn storage_failure_rejects_all_pending_reads() {
    let mut follower = Follower::new();
    let sequence = sent_request(&follower.read(1)).expect("a read index request");
    follower.respond(sequence, Some(9));
    follower.read(2);
    follower.read(3);
    let mut outcomes = resolved(&follower.step(Input::StorageFailed));
    outcomes.sort_by_key(|(request, _)| *request);
    assert_eq!(outcomes.iter().map(|(request, _)| *request).collect::<Vec<_>>(), [1, 2, 3]);
    assert!(outcomes.iter().all(|(_, outcome)| matches!(outcome, Outcome::Refused(_))));
}

#[test]
fn pending_reads_are_bounded() {
    let mut follower = Follower::new();
    for request in 0..READS_MAX as u64 {
        assert_eq!(resolved(&follower.read(request)), []);
    }
    assert_eq!(resolved(&follower.read(1 << 40)), [refused(1 << 40, Refusal::Overloaded)]);
}

#[test]
fn non_leader_rejects_read_index_request() {
    let mut follower = Follower::new();
    let effects = follower.receive("c", Request::ReadIndex);
    let is_rejection = |effect: &Effect| {
        matches!(effect, Effect::Respond { response: Response::ReadIndex { index: None, .. }, .. })
    };
    assert!(effects.iter().any(is_rejection), "{effects:?}");
    assert_eq!(follower.core.leader().map(|leader| leader.id.clone()), Some("a".into()));
}

/// The snapshot may be one that a user restored and that no quorum has, so a read index for the previous state does not
/// apply.
#[test]
fn installed_snapshot_rejects_reads_below_its_index() {
    let mut follower = Follower::new();
    let first = sent_request(&follower.read(1)).expect("a read index request");
    assert_eq!(resolved(&follower.respond(first, Some(2))), [], "index 2 is not committed here yet");
    let sequence = sent_request(&follower.read(2)).expect("a read index request");
    let meta = SnapshotMeta {
        last: EntryId::new(5, 9),
        configuration: follower.core.configuration().clone(),
        configuration_index: LogIndex(1),
        size: 1,
        annex: Default::default(),
    };
    let installed = follower.receive("a", Request::InstallSnapshot { term: Term(5), meta });
    assert_eq!(resolved(&installed), [refused(1, Refusal::ReadUnconfirmed)]);
    assert_eq!(resolved(&follower.respond(sequence, Some(2))), [refused(2, Refusal::ReadUnconfirmed)]);
    let sequence = sent_request(&follower.read(3)).expect("a read index request");
    assert_eq!(resolved(&follower.respond(sequence, Some(9))), [served(3, 9)]);
}

/// In a new term, the local state may come from an uncommitted user snapshot until an append proves that the logs
/// match.
#[test]
fn read_waits_for_log_match_in_new_term() {
    let mut follower = Follower::new();
    follower.learn_commit(2);
    follower.heartbeat("c", 6, Features::OURS);
    let effects = follower.read(1);
    let sequence = effects.iter().find_map(|effect| match effect {
        Effect::Send { sequence, request: Request::ReadIndex, .. } => Some(*sequence),
        _ => None,
    });
    let response = Response::ReadIndex { term: Term(6), index: Some(LogIndex(2)) };
    let sequence = sequence.expect("a read index request");
    let effects = follower.step(Input::Response { from: "c".into(), sequence, response });
    assert_eq!(resolved(&effects), []);
    let (prev, entries) = (EntryId::new(5, 2), Vec::new());
    let appended =
        follower.receive("c", Request::Append { term: Term(6), prev, entries, commit: LogIndex(2) });
    assert_eq!(resolved(&appended), [served(1, 2)]);
}

/// An append overtakes the new leader's first heartbeat, which advertises its features.
#[test]
fn read_waits_for_leaders_first_heartbeat() {
    for (features, supported) in [(Features::OURS, true), (Features(0), false)] {
        let mut follower = Follower::new();
        let (prev, commit) = (EntryId::new(5, 2), LogIndex(1));
        follower.receive("a", Request::Append { term: Term(6), prev, entries: Vec::new(), commit });
        let effects = follower.read(1);
        assert!(effects.is_empty(), "{effects:?}");
        let effects = follower.heartbeat("a", 6, features);
        assert_eq!(sent_request(&effects).is_some(), supported);
        let refused = effects.iter().any(|effect| {
            matches!(effect, Effect::Resolve { outcome: Outcome::Refused(Refusal::ReadNotSpoken { .. }), .. })
        });
        assert_eq!(refused, !supported);
    }
}
