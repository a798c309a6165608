//! A server that a restore left behind, and a leader who lacks it.

use super::*;

const RESTORED: EntryId = EntryId::new(6, 118);

struct Alone {
    core: RaftCore,
    effects: Vec<Effect>,
}

impl Alone {
    /// One of three servers, after a restart: all it has is the restore, and an entry after it that nobody
    /// committed.
    fn restored() -> Self {
        let servers = ["a", "b", "c"].map(|id| Server::voter(id, format!("{id}:1")));
        let configuration = Configuration::new(servers.to_vec());
        let snapshot =
            SnapshotMeta { last: RESTORED, configuration, configuration_index: LogIndex(1), size: 0 };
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
        Self { core: core.expect("a disk"), effects }
    }

    fn step(&mut self, input: Input) {
        self.effects.clear();
        self.core.step(Time::ZERO, input, &mut self.effects);
    }

    /// Asks it something, and makes durable what it writes.
    fn ask(&mut self, from: &str, request: Request, held: u64) -> Option<Response> {
        let regard = ExpectedPeer { held: LogIndex(held), ..ExpectedPeer::default() };
        let from = Peer::new(from, format!("{from}:1"));
        self.step(Input::Request { from, request, reply: ReplyToken(1), regard: Some(regard) });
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

fn short(term: u64) -> Request {
    let core = Alone::restored().core;
    let configuration = core.configuration().clone();
    let meta = SnapshotMeta {
        last: EntryId::new(term, 50),
        configuration,
        configuration_index: LogIndex(1),
        size: 0,
    };
    Request::InstallSnapshot { term: Term(91), meta }
}

fn granted(response: Option<Response>) -> bool {
    matches!(response, Some(Response::Vote { granted: true, .. }))
}

#[test]
fn a_snapshot_of_a_newer_term_shows_by_itself_that_a_restore_before_it_is_over() {
    let mut server = Alone::restored();
    // Of the restore's own term it says nothing: it may have been taken before.
    server.ask("a", short(6), 0);
    assert!(!server.is_restored());
    assert!(server.core.should_roll_back(EntryId::new(7, 50)), "its state is worth being stored");
    server.ask("a", short(7), 0);
    assert!(server.is_restored());
    assert_eq!((server.core.last(), server.core.commit_index()), (EntryId::new(7, 50), LogIndex(50)));
    assert!(!server.core.is_abandoning_restore(), "it is newer than the restore");
}

#[test]
fn who_leaves_a_restore_for_something_older_compares_candidates_with_the_restore_and_believes_no_loss() {
    let mut server = Alone::restored();
    let noop = Entry::new(EntryId::new(91, 61), EntryKind::Noop, Bytes::new());
    let append = |prev, entries| Request::Append { term: Term(91), prev, entries, commit: LogIndex(50) };
    let refusal = server.ask("a", append(EntryId::new(5, 60), vec![noop.clone()]), 0);
    let Some(Response::Append { success: false, features, .. }) = refusal else { panic!("{refusal:?}") };
    assert!(features.contains(Features::DIVERGED));
    server.ask("a", short(5), 0);
    assert!(server.is_restored() && server.core.is_abandoning_restore());
    let old = |term| Request::Vote { term: Term(term), last: EntryId::new(6, 117), transfer: false };
    // It held more before the restore, and will again.
    assert!(!granted(server.ask("c", old(92), 100)));
    assert!(server.core.incarnation().is_bootstrap());
    server.step(Input::Campaign);
    assert_eq!(server.core.role(), Role::Follower);
    let restored = Request::Vote { term: Term(93), last: EntryId::new(6, 119), transfer: false };
    assert!(granted(server.ask("c", restored, 100)));
    // The rest of the leader's log: from its own entry on the restore is nothing to this server any more.
    let mut entries: Vec<Entry> =
        (51..=60).map(|index| Entry::new(EntryId::new(5, index), EntryKind::Noop, Bytes::new())).collect();
    let own = Entry::new(EntryId::new(94, 61), EntryKind::Noop, Bytes::new());
    entries.push(own.clone());
    let request =
        Request::Append { term: Term(94), prev: EntryId::new(5, 50), entries, commit: LogIndex(50) };
    let answer = server.ask("a", request, 50);
    assert!(matches!(answer, Some(Response::Append { success: true, .. })), "{answer:?}");
    assert!(!server.core.is_abandoning_restore() && server.core.last() == own.id);
}

#[test]
fn who_begins_a_new_life_asks_for_no_votes_in_the_name_of_the_old_one() {
    let mut server = Alone::restored();
    server.core.config.pre_vote = false;
    server.step(Input::Campaign);
    let term = server.core.term();
    let [Effect::Persist(campaign)] =
        &server.effects.iter().filter(|e| matches!(e, Effect::Persist(_))).cloned().collect::<Vec<_>>()[..]
    else {
        panic!("{:?}", server.effects)
    };
    let through = campaign.id;
    let heartbeat = Request::Heartbeat { term, features: Features::OURS };
    let regard = Some(ExpectedPeer { held: LogIndex(1000), ..ExpectedPeer::default() });
    let from = Peer::new("a", "a:1");
    server.step(Input::Request { from, request: heartbeat, reply: ReplyToken(1), regard });
    assert!(!server.core.incarnation().is_bootstrap());
    let begins = WriteId(through.0 + 1);
    server.step(Input::Persisted { through: begins });
    let asks = |effect: &Effect| matches!(effect, Effect::Send { .. });
    assert!(!server.effects.iter().any(asks), "{:?}", server.effects);
}
