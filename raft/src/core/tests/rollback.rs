//! A server that has diverged because it restored a user snapshot that was never committed, under a leader that
//! lacks the snapshot.
//!
//! It rolls back to the leader's snapshot. That is not data loss, so it keeps its incarnation.

use super::*;

const RESTORED: EntryId = EntryId::new(6, 118);

struct TestServer {
    core: RaftCore,
    effects: Vec<Effect>,
}

impl TestServer {
    /// One of three servers after a restart. It holds only the restored snapshot and one uncommitted entry.
    fn restored() -> Self {
        let servers = ["a", "b", "c"].map(|id| Server::voter(id, format!("{id}:1")));
        let configuration = Configuration::new(servers.to_vec());
        let snapshot = SnapshotMeta {
            last: RESTORED,
            configuration,
            configuration_index: LogIndex(1),
            size: 0,
            annex: Default::default(),
        };
        let next = EntryId::new(6, 119);
        let persisted = Persisted {
            hard_state: HardState { term: Term(6), ..HardState::default() },
            snapshot: Some(snapshot),
            base: RESTORED,
            entries: vec![Entry::new(next, EntryKind::Noop, Bytes::new())],
            ..Persisted::default()
        };
        let (me, mut effects) = (Peer::new("b", "b:1"), Vec::new());
        let core = RaftCore::restore(me, &Config::default(), 1, Time::ZERO, persisted, &mut effects);
        Self { core: core.expect("valid persisted state"), effects }
    }

    fn step(&mut self, input: Input) {
        self.effects.clear();
        self.core.step(Time::ZERO, input, &mut self.effects);
    }

    /// Delivers a request, completes the resulting write, and returns the response. `match_index` is how much of the
    /// log the sender believes this server has acknowledged.
    fn handle(&mut self, from: &str, request: Request, match_index: u64) -> Option<Response> {
        let expected_peer = ExpectedPeer::new(Incarnation::BOOTSTRAP, LogIndex(match_index), 0);
        let from = Peer::new(from, format!("{from}:1"));
        self.step(Input::request(from, request, ReplyToken(1), Some(expected_peer)));
        let mut all = std::mem::take(&mut self.effects);
        let through = all.iter().find_map(|effect| match effect {
            Effect::Persist(write) => Some(write.id),
            _ => None,
        });
        if let Some(through) = through {
            self.step(Input::Persisted { through });
            all.append(&mut self.effects);
        }
        self.effects = all;
        self.effects.iter().find_map(|effect| match effect {
            Effect::Respond { response, .. } => Some(*response),
            _ => None,
        })
    }

    fn is_restored(&self) -> bool {
        self.effects.iter().any(|effect| matches!(effect, Effect::Restore { .. }))
    }
}

fn install_snapshot(term: u64) -> Request {
    let core = TestServer::restored().core;
    let configuration = core.configuration().clone();
    let meta = SnapshotMeta {
        last: EntryId::new(term, 50),
        configuration,
        configuration_index: LogIndex(1),
        size: 0,
        annex: Default::default(),
    };
    Request::InstallSnapshot { term: Term(91), meta }
}

fn granted(response: Option<Response>) -> bool {
    matches!(response, Some(Response::Vote { granted: true, .. }))
}

#[test]
fn higher_term_snapshot_rolls_back_restore() {
    let mut server = TestServer::restored();
    // A snapshot of the restore's own term proves nothing: it may predate the restore.
    server.handle("a", install_snapshot(6), 0);
    assert!(!server.is_restored());
    assert!(server.core.should_roll_back(EntryId::new(7, 50)), "the snapshot should be accepted");
    server.handle("a", install_snapshot(7), 0);
    assert!(server.is_restored());
    assert_eq!((server.core.last(), server.core.commit_index()), (EntryId::new(7, 50), LogIndex(50)));
    assert!(!server.core.is_abandoning_restore(), "the snapshot is newer than the restore");
}

#[test]
fn rollback_keeps_election_restriction_and_incarnation() {
    let mut server = TestServer::restored();
    let noop = Entry::new(EntryId::new(91, 61), EntryKind::Noop, Bytes::new());
    let append = |prev, entries| Request::Append { term: Term(91), prev, entries, commit: LogIndex(50) };
    let refusal = server.handle("a", append(EntryId::new(5, 60), vec![noop.clone()]), 0);
    let Some(Response::Append { success: false, features, .. }) = refusal else { panic!("{refusal:?}") };
    assert!(features.contains(Features::DIVERGED));
    server.handle("a", install_snapshot(5), 0);
    assert!(server.is_restored() && server.core.is_abandoning_restore());
    let stale_vote = |term| Request::Vote { term: Term(term), last: EntryId::new(6, 117), transfer: false };
    // Entries acknowledged before the restore are missing only temporarily, so this is not data loss.
    assert!(!granted(server.handle("c", stale_vote(92), 100)));
    assert!(server.core.incarnation().is_bootstrap());
    server.step(Input::Campaign);
    assert_eq!(server.core.role(), Role::Follower);
    let restored = Request::Vote { term: Term(93), last: EntryId::new(6, 119), transfer: false };
    assert!(granted(server.handle("c", restored, 100)));
    // Send the rest of the leader's log. An entry of the leader's term ends the rollback.
    let mut entries: Vec<Entry> =
        (51..=60).map(|index| Entry::new(EntryId::new(5, index), EntryKind::Noop, Bytes::new())).collect();
    let own = Entry::new(EntryId::new(94, 61), EntryKind::Noop, Bytes::new());
    entries.push(own.clone());
    let request =
        Request::Append { term: Term(94), prev: EntryId::new(5, 50), entries, commit: LogIndex(50) };
    let response = server.handle("a", request, 50);
    assert!(matches!(response, Some(Response::Append { success: true, .. })), "{response:?}");
    assert!(!server.core.is_abandoning_restore() && server.core.last() == own.id);
}

#[test]
fn new_incarnation_drops_pending_vote_requests() {
    let mut server = TestServer::restored();
    server.core.config.pre_vote = false;
    server.step(Input::Campaign);
    let term = server.core.term();
    let [Effect::Persist(campaign)] =
        &server.effects.iter().filter(|e| matches!(e, Effect::Persist(_))).cloned().collect::<Vec<_>>()[..]
    else {
        panic!("{:?}", server.effects)
    };
    let through = campaign.id;
    // A heartbeat with all supported features, whose match index shows that this server has lost entries.
    let heartbeat = Request::Heartbeat { term, features: Features::OURS };
    let expected_peer = Some(ExpectedPeer::new(Incarnation::BOOTSTRAP, LogIndex(1000), 0));
    let from = Peer::new("a", "a:1");
    server.step(Input::request(from, heartbeat, ReplyToken(1), expected_peer));
    assert!(!server.core.incarnation().is_bootstrap());
    let incarnation_write = WriteId(through.0 + 1);
    server.step(Input::Persisted { through: incarnation_write });
    let is_send = |effect: &Effect| matches!(effect, Effect::Send { .. });
    assert!(!server.effects.iter().any(is_send), "{:?}", server.effects);
}
