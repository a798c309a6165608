//! Which cluster a server belongs to, and whom it listens to.

use raft_types::ClusterId;

use super::*;

const OURS: ClusterId = ClusterId::bootstrapped(0x1111_0000);
const THEIRS: ClusterId = ClusterId::bootstrapped(0x2222_0000);
const GIVEN: ClusterId = ClusterId::assigned(0x3333_0000);

fn members() -> Configuration {
    Configuration::new(["a", "b", "c"].map(|id| Server::voter(id, format!("{id}:1"))).to_vec())
}

/// A server that starts with this first configuration, a no-op after it, and so much of it committed.
fn started(epoch: u64, commit: u64) -> RaftCore {
    let configuration = EntryKind::Configuration(members().with_raw_cluster_id(epoch));
    let entries = vec![
        Entry::new(EntryId::new(1, 1), configuration, Bytes::new()),
        Entry::new(EntryId::new(2, 2), EntryKind::Noop, Bytes::new()),
    ];
    let hard_state = HardState { term: Term(2), ..HardState::default() };
    let persisted = Persisted { hard_state, entries, commit: LogIndex(commit), ..Persisted::default() };
    let (me, mut effects) = (Peer::new("a", "a:1"), Vec::new());
    RaftCore::restore(me, &Config::default(), 1, Time::ZERO, persisted, &mut effects).expect("a whole disk")
}

fn hears(core: &RaftCore, from: &str, epoch: u64) -> bool {
    core.accepts_sender(&from.into(), Some(ExpectedPeer { epoch, ..ExpectedPeer::default() }))
}

/// What a leader with this id sends in term 3: all of its log from the beginning, or what follows `prev`.
fn append(
    core: &mut RaftCore,
    epoch: Option<u64>,
    prev: EntryId,
    entries: Vec<Entry>,
) -> Option<(bool, LogIndex)> {
    let regard = epoch.map(|epoch| ExpectedPeer { epoch, ..ExpectedPeer::default() });
    let request = Request::Append { term: Term(3), prev, entries, commit: LogIndex(0) };
    let (mut effects, mut answer) = (Vec::new(), None);
    let input = Input::Request { from: Peer::new("b", "b:1"), request, reply: ReplyToken(1), regard };
    core.step(Time::from_millis(1), input, &mut effects);
    while let Some(effect) = (!effects.is_empty()).then(|| effects.remove(0)) {
        match effect {
            Effect::Persist(write) => {
                core.step(Time::from_millis(1), Input::Persisted { through: write.id }, &mut effects);
            }
            Effect::Respond { response: Response::Append { success, last_log, .. }, .. } => {
                answer = Some((success, last_log));
            }
            _ => {}
        }
    }
    answer
}

#[test]
fn a_server_of_another_cluster_is_ignored_whatever_its_name() {
    let core = started(OURS.0, 2);
    assert!(hears(&core, "b", OURS.0) && hears(&core, "unheard-of", OURS.0));
    for stranger in ["b", "unheard-of"] {
        for epoch in [0, THEIRS.0, GIVEN.0] {
            assert!(!hears(&core, stranger, epoch), "{stranger} of {epoch:x}");
        }
    }
    assert!(core.accepts_sender(&"b".into(), None), "hashicorp/raft says nothing of it");
}

#[test]
fn a_cluster_without_an_id_takes_one_from_its_members_alone() {
    let core = started(0, 2);
    assert!(hears(&core, "b", 0) && hears(&core, "b", GIVEN.0));
    assert!(!hears(&core, "unheard-of", GIVEN.0), "a stranger");
    assert!(!hears(&core, "b", THEIRS.0), "a cluster that was founded with it, and an old disk here");
    assert!(!hears(&core, "b", ClusterId::recovered(7).0), "it was recovered, and this server was not");
}

/// The leader may have drawn it and die before it is committed; the next leader knows none, and is to be
/// heard.
#[test]
fn an_id_that_a_leader_is_about_to_give_counts_for_no_follower_before_it_is_in_its_log() {
    let mut core = started(0, 2);
    assert!(append(&mut core, Some(GIVEN.0), EntryId::new(2, 2), Vec::new()).is_some());
    assert_eq!(core.cluster(), None);
    assert!(hears(&core, "c", 0));
}

#[test]
fn a_founder_gives_up_its_log_for_the_first_leaders_until_something_is_committed() {
    let mut founder = started(OURS.0, 0);
    assert!(hears(&founder, "b", THEIRS.0) && !hears(&founder, "unheard-of", THEIRS.0));
    // The logs look the same at the entry before.
    let next = Entry::new(EntryId::new(3, 2), EntryKind::Noop, Bytes::new());
    let refused = append(&mut founder, Some(THEIRS.0), EntryId::new(1, 1), vec![next.clone()]);
    assert_eq!(refused, Some((false, LogIndex(0))), "all of the leader's log is wanted");
    let first = EntryKind::Configuration(members().with_raw_cluster_id(THEIRS.0));
    let all = vec![Entry::new(EntryId::new(1, 1), first, Bytes::new()), next];
    assert_eq!(append(&mut founder, Some(THEIRS.0), EntryId::default(), all), Some((true, LogIndex(2))));
    assert_eq!(founder.cluster(), Some(THEIRS));

    let mut member = started(OURS.0, 1);
    assert_eq!(append(&mut member, Some(THEIRS.0), EntryId::default(), Vec::new()), None, "it is ignored");
    assert_eq!((member.cluster(), member.term()), (Some(OURS), Term(2)));
}

#[test]
fn an_id_outlives_leaders_that_keep_none() {
    let mut core = started(OURS.0, 2);
    let changed = EntryKind::Configuration(members().with(Server::nonvoter("c", "c:1")));
    let entry = Entry::new(EntryId::new(3, 3), changed, Bytes::new());
    assert_eq!(append(&mut core, None, EntryId::new(2, 2), vec![entry]), Some((true, LogIndex(3))));
    assert_eq!(core.cluster(), Some(OURS));
    // A server that got its state from such a leader learns the id from a member that leads.
    let mut joined = started(ClusterId::UNKNOWN.0, 2);
    assert_eq!(joined.cluster(), None);
    assert!(hears(&joined, "b", OURS.0) && hears(&joined, "b", 0) && !hears(&joined, "unheard-of", OURS.0));
    assert!(append(&mut joined, Some(OURS.0), EntryId::new(2, 2), Vec::new()).is_some());
    assert_eq!(joined.cluster(), Some(OURS));
    assert!(hears(&joined, "unheard-of", OURS.0) && !hears(&joined, "b", THEIRS.0));
}

/// A member that was away has an older log, so it cannot lead, and does not listen to who can.
#[test]
fn who_knows_no_id_takes_that_of_a_member_that_refuses_it() {
    let mut joined = started(ClusterId::UNKNOWN.0, 2);
    assert!(!joined.learn_from_refusal(&"unheard-of".into(), Some(OURS)), "a stranger");
    assert!(!joined.learn_from_refusal(&"b".into(), None) && joined.cluster().is_none());
    assert!(joined.learn_from_refusal(&"b".into(), Some(OURS)) && joined.cluster() == Some(OURS));
    assert!(!joined.learn_from_refusal(&"b".into(), Some(THEIRS)), "it is of another cluster");
    for epoch in [0, OURS.0] {
        let mut core = started(epoch, 2);
        assert!(!core.learn_from_refusal(&"b".into(), Some(THEIRS)), "{epoch:x} became another");
    }
}

/// The leader may have joined after the id was given, while this server was away.
#[test]
fn a_candidate_without_an_id_accepts_the_id_that_a_member_reports() {
    let mut core = started(0, 2);
    assert!(!core.learn_from_refusal(&"b".into(), Some(GIVEN)), "it is not a candidate");
    core.step(Time::from_millis(60_000), Input::Tick, &mut Vec::new());
    assert_eq!(core.role(), Role::Candidate);
    assert!(!core.learn_from_refusal(&"unheard-of".into(), Some(GIVEN)), "not a member");
    assert!(!core.learn_from_refusal(&"b".into(), Some(THEIRS)), "another cluster was founded with it");
    assert!(!hears(&core, "unheard-of", GIVEN.0) && !hears(&core, "unheard-of", THEIRS.0));

    assert!(core.learn_from_refusal(&"b".into(), Some(GIVEN)));
    assert!(hears(&core, "unheard-of", GIVEN.0));
    assert!(!hears(&core, "unheard-of", ClusterId::assigned(0x4444_0000).0));
    assert_eq!(core.cluster(), None, "the id comes from the log only");
    assert!(hears(&core, "c", 0));
}

/// The restored snapshot would make the id permanent here, although the others may never commit it.
#[test]
fn a_restore_waits_until_the_cluster_id_is_committed() {
    let mut net = Net::new(&["a", "b", "c"], &[]);
    net.pass(200);
    let leader = net.leader();
    let core = net.cores.get_mut(&ServerId::from(leader.as_str())).expect("a server");
    core.start_change(core.configuration().clone().with_raw_cluster_id(GIVEN.0));
    let (request, mut effects) = (RequestId(u64::MAX), Vec::new());
    core.step(core.now, Input::BeginRestore { request, above: LogIndex(0) }, &mut effects);
    let refused = Outcome::Refused(Refusal::ChangeInProgress { index: core.configuration_index() });
    let refuses = |effect: &Effect| matches!(effect, Effect::Resolve { outcome, .. } if *outcome == refused);
    assert!(effects.iter().any(refuses), "{effects:?}");
}
