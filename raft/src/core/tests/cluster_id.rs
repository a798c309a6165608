//! Cluster ids, and which senders a server accepts.

use raft_types::ClusterId;

use super::*;

const LOCAL_CLUSTER: ClusterId = ClusterId::bootstrapped(0x1111_0000);
const OTHER_CLUSTER: ClusterId = ClusterId::bootstrapped(0x2222_0000);
const ASSIGNED: ClusterId = ClusterId::assigned(0x3333_0000);

fn members() -> Configuration {
    Configuration::new(["a", "b", "c"].map(|id| Server::voter(id, format!("{id}:1"))).to_vec())
}

/// A server whose log holds a configuration with this cluster id and a no-op, committed through `commit`.
fn restored_core(cluster_id: u64, commit: u64) -> RaftCore {
    let configuration = EntryKind::Configuration(members().with_raw_cluster_id(cluster_id));
    let entries = vec![
        Entry::new(EntryId::new(1, 1), configuration, Bytes::new()),
        Entry::new(EntryId::new(2, 2), EntryKind::Noop, Bytes::new()),
    ];
    let hard_state = HardState { term: Term(2), ..HardState::default() };
    let persisted = Persisted { hard_state, entries, commit: LogIndex(commit), ..Persisted::default() };
    let (me, mut effects) = (Peer::new("a", "a:1"), Vec::new());
    RaftCore::restore(me, &Config::default(), 1, Time::ZERO, persisted, &mut effects)
        .expect("valid persisted state")
}

fn accepts(core: &RaftCore, from: &str, cluster_id: u64) -> bool {
    core.accepts_sender(&from.into(), Some(ExpectedPeer::in_cluster(cluster_id)))
}

/// Sends an append from a leader of term 3 with this cluster id. Returns `success` and `last_log` of the response.
fn append(
    core: &mut RaftCore,
    cluster_id: Option<u64>,
    prev: EntryId,
    entries: Vec<Entry>,
) -> Option<(bool, LogIndex)> {
    let expected_peer = cluster_id.map(ExpectedPeer::in_cluster);
    let request = Request::Append { term: Term(3), prev, entries, commit: LogIndex(0) };
    let (mut effects, mut result) = (Vec::new(), None);
    let input = Input::request(Peer::new("b", "b:1"), request, ReplyToken(1), expected_peer);
    core.step(Time::from_millis(1), input, &mut effects);
    while let Some(effect) = (!effects.is_empty()).then(|| effects.remove(0)) {
        match effect {
            Effect::Persist(write) => {
                core.step(Time::from_millis(1), Input::Persisted { through: write.id }, &mut effects);
            }
            Effect::Respond { response: Response::Append { success, last_log, .. }, .. } => {
                result = Some((success, last_log));
            }
            _ => {}
        }
    }
    result
}

#[test]
fn other_cluster_is_ignored_regardless_of_server_id() {
    let core = restored_core(LOCAL_CLUSTER.0, 2);
    assert!(accepts(&core, "b", LOCAL_CLUSTER.0) && accepts(&core, "unknown", LOCAL_CLUSTER.0));
    for sender in ["b", "unknown"] {
        for cluster_id in [0, OTHER_CLUSTER.0, ASSIGNED.0] {
            assert!(!accepts(&core, sender, cluster_id), "{sender} of {cluster_id:x}");
        }
    }
    assert!(core.accepts_sender(&"b".into(), None), "hashicorp/raft sends no cluster id");
}

#[test]
fn assigned_id_is_accepted_only_from_members() {
    let core = restored_core(0, 2);
    assert!(accepts(&core, "b", 0) && accepts(&core, "b", ASSIGNED.0));
    assert!(!accepts(&core, "unknown", ASSIGNED.0), "not a member");
    assert!(
        !accepts(&core, "b", OTHER_CLUSTER.0),
        "the sender was bootstrapped with an id, so this disk is of an older cluster"
    );
    assert!(
        !accepts(&core, "b", ClusterId::recovered(7).0),
        "the sender was recovered, and this server was not"
    );
}

/// The leader may fail before the id is committed. The next leader then has none, and must be accepted.
#[test]
fn assigned_id_is_adopted_only_from_log() {
    let mut core = restored_core(0, 2);
    assert!(append(&mut core, Some(ASSIGNED.0), EntryId::new(2, 2), Vec::new()).is_some());
    assert_eq!(core.cluster(), None);
    assert!(accepts(&core, "c", 0));
}

#[test]
fn initial_voter_adopts_first_leaders_log_before_commit() {
    let mut initial_voter = restored_core(LOCAL_CLUSTER.0, 0);
    assert!(
        accepts(&initial_voter, "b", OTHER_CLUSTER.0) && !accepts(&initial_voter, "unknown", OTHER_CLUSTER.0)
    );
    // The logs appear to match at the previous entry.
    let next = Entry::new(EntryId::new(3, 2), EntryKind::Noop, Bytes::new());
    let refused = append(&mut initial_voter, Some(OTHER_CLUSTER.0), EntryId::new(1, 1), vec![next.clone()]);
    assert_eq!(refused, Some((false, LogIndex(0))), "should request the leader's whole log");
    let first = EntryKind::Configuration(members().with_raw_cluster_id(OTHER_CLUSTER.0));
    let all = vec![Entry::new(EntryId::new(1, 1), first, Bytes::new()), next];
    assert_eq!(
        append(&mut initial_voter, Some(OTHER_CLUSTER.0), EntryId::default(), all),
        Some((true, LogIndex(2)))
    );
    assert_eq!(initial_voter.cluster(), Some(OTHER_CLUSTER));

    let mut member = restored_core(LOCAL_CLUSTER.0, 1);
    assert_eq!(
        append(&mut member, Some(OTHER_CLUSTER.0), EntryId::default(), Vec::new()),
        None,
        "the request should be ignored"
    );
    assert_eq!((member.cluster(), member.term()), (Some(LOCAL_CLUSTER), Term(2)));
}

#[test]
fn cluster_id_survives_legacy_leaders() {
    let mut core = restored_core(LOCAL_CLUSTER.0, 2);
    let changed = EntryKind::Configuration(members().with(Server::nonvoter("c", "c:1")));
    let entry = Entry::new(EntryId::new(3, 3), changed, Bytes::new());
    assert_eq!(append(&mut core, None, EntryId::new(2, 2), vec![entry]), Some((true, LogIndex(3))));
    assert_eq!(core.cluster(), Some(LOCAL_CLUSTER));
    // A server that got its state from a leader without ids learns the id from the next leader.
    let mut joined = restored_core(ClusterId::UNKNOWN.0, 2);
    assert_eq!(joined.cluster(), None);
    assert!(
        accepts(&joined, "b", LOCAL_CLUSTER.0)
            && accepts(&joined, "b", 0)
            && !accepts(&joined, "unknown", LOCAL_CLUSTER.0)
    );
    assert!(append(&mut joined, Some(LOCAL_CLUSTER.0), EntryId::new(2, 2), Vec::new()).is_some());
    assert_eq!(joined.cluster(), Some(LOCAL_CLUSTER));
    assert!(accepts(&joined, "unknown", LOCAL_CLUSTER.0) && !accepts(&joined, "b", OTHER_CLUSTER.0));
}

/// A member that was offline has an older log, so it cannot lead, and it rejects the server that can.
#[test]
fn unknown_id_is_learned_from_member_rejection() {
    let mut joined = restored_core(ClusterId::UNKNOWN.0, 2);
    assert!(!joined.learn_from_refusal(&"unknown".into(), Some(LOCAL_CLUSTER)), "not a member");
    assert!(!joined.learn_from_refusal(&"b".into(), None) && joined.cluster().is_none());
    assert!(
        joined.learn_from_refusal(&"b".into(), Some(LOCAL_CLUSTER))
            && joined.cluster() == Some(LOCAL_CLUSTER)
    );
    assert!(
        !joined.learn_from_refusal(&"b".into(), Some(OTHER_CLUSTER)),
        "a known id should not be replaced"
    );
    for cluster_id in [0, LOCAL_CLUSTER.0] {
        let mut core = restored_core(cluster_id, 2);
        assert!(!core.learn_from_refusal(&"b".into(), Some(OTHER_CLUSTER)), "id {cluster_id:x} was replaced");
    }
}

/// The leader may have joined after the id was assigned, while this server was offline.
#[test]
fn candidate_without_id_accepts_id_reported_by_member() {
    let mut core = restored_core(0, 2);
    assert!(!core.learn_from_refusal(&"b".into(), Some(ASSIGNED)), "not a candidate");
    core.step(Time::from_millis(60_000), Input::Tick, &mut Vec::new());
    assert_eq!(core.role(), Role::Candidate);
    assert!(!core.learn_from_refusal(&"unknown".into(), Some(ASSIGNED)), "not a member");
    assert!(
        !core.learn_from_refusal(&"b".into(), Some(OTHER_CLUSTER)),
        "the id of a separately bootstrapped cluster"
    );
    assert!(!accepts(&core, "unknown", ASSIGNED.0) && !accepts(&core, "unknown", OTHER_CLUSTER.0));

    assert!(core.learn_from_refusal(&"b".into(), Some(ASSIGNED)));
    assert!(accepts(&core, "unknown", ASSIGNED.0));
    assert!(!accepts(&core, "unknown", ClusterId::assigned(0x4444_0000).0));
    assert_eq!(core.cluster(), None, "the id comes from the log only");
    assert!(accepts(&core, "c", 0));
}

/// Restoring a backup would make the id permanent on this server, although the others may never commit it.
#[test]
fn restore_waits_until_cluster_id_is_committed() {
    let mut cluster = Cluster::new(&["a", "b", "c"], &[]);
    cluster.advance(200);
    let leader = cluster.leader();
    let core = cluster.cores.get_mut(&ServerId::from(leader.as_str())).expect("a server");
    core.start_change(core.configuration().clone().with_raw_cluster_id(ASSIGNED.0));
    let (request, mut effects) = (RequestId(u64::MAX), Vec::new());
    core.step(core.now, Input::BeginRestore { request, above: LogIndex(0) }, &mut effects);
    let refused = Outcome::Refused(Refusal::ChangeInProgress { index: core.configuration_index() });
    let refuses = |effect: &Effect| matches!(effect, Effect::Resolve { outcome, .. } if *outcome == refused);
    assert!(effects.iter().any(refuses), "{effects:?}");
}

/// Installs a snapshot without a cluster id, from a leader of term 4 with this cluster id.
fn install_snapshot(core: &mut RaftCore, cluster_id: Option<u64>, last: EntryId) {
    let meta = SnapshotMeta {
        last,
        configuration: members(),
        configuration_index: LogIndex(1),
        size: 0,
        annex: Default::default(),
    };
    let request = Request::InstallSnapshot { term: Term(4), meta };
    let expected_peer = cluster_id.map(ExpectedPeer::in_cluster);
    let input = Input::request(Peer::new("c", "c:1"), request, ReplyToken(2), expected_peer);
    core.step(Time::from_millis(2), input, &mut Vec::new());
    assert_eq!(core.commit_index(), last.index, "the snapshot should be installed");
}

/// A server whose log ends in an uncommitted entry, at index 3 of term 3, that assigns a cluster id.
fn core_with_uncommitted_id() -> RaftCore {
    let mut core = restored_core(0, 1);
    let assignment = EntryKind::Configuration(members().with_raw_cluster_id(ASSIGNED.0));
    let entry = Entry::new(EntryId::new(3, 3), assignment, Bytes::new());
    append(&mut core, Some(ASSIGNED.0), EntryId::new(2, 2), vec![entry]);
    assert_eq!(core.cluster(), Some(ASSIGNED));
    core
}

#[test]
fn snapshot_discards_uncommitted_id_with_log() {
    for index in [2, 3, 4] {
        let mut core = core_with_uncommitted_id();
        install_snapshot(&mut core, Some(0), EntryId::new(4, index));
        assert_eq!(core.cluster(), None, "snapshot at {index}");
        assert!(accepts(&core, "c", 0), "snapshot at {index}");
    }
}

#[test]
fn id_assigned_after_snapshot_stays_uncommitted() {
    let mut core = core_with_uncommitted_id();
    install_snapshot(&mut core, Some(0), EntryId::new(2, 2));
    assert!(accepts(&core, "c", 0) && accepts(&core, "b", ASSIGNED.0));
    core.truncate_from(LogIndex(3));
    assert_eq!(core.cluster(), None);
}

#[test]
fn cluster_id_survives_legacy_snapshots() {
    for commit in [0, 2] {
        let mut core = restored_core(LOCAL_CLUSTER.0, commit);
        install_snapshot(&mut core, None, EntryId::new(4, 9));
        assert_eq!(core.cluster(), Some(LOCAL_CLUSTER), "committed through {commit}");
    }
    // The first snapshot matches the log, and so commits the id. The second replaces the log.
    let mut core = core_with_uncommitted_id();
    for last in [EntryId::new(3, 3), EntryId::new(4, 9)] {
        install_snapshot(&mut core, None, last);
        assert_eq!(core.cluster(), Some(ASSIGNED), "snapshot at {last}");
    }
}

#[test]
fn server_stops_once_a_member_belongs_to_its_successor() {
    let cluster = ClusterId::bootstrapped(7 << 32).successor(1 << 8);
    let (mut core, successor) = (restored_core(cluster.0, 2), cluster.successor(0));
    let parent = ClusterId::bootstrapped(7 << 32);
    let sibling = ClusterId::bootstrapped(7 << 32).successor(2 << 8);
    for (from, id) in [("b", parent), ("b", sibling), ("b", OTHER_CLUSTER), ("stranger", successor)] {
        core.learn_from_refusal(&from.into(), Some(id));
    }
    assert_eq!(append(&mut core, Some(successor.0), EntryId::new(2, 2), vec![]), None);
    assert!(append(&mut core, Some(cluster.0), EntryId::new(2, 2), vec![]).is_some());

    core.learn_from_refusal(&"b".into(), Some(successor));
    assert_eq!(append(&mut core, Some(cluster.0), EntryId::new(2, 2), vec![]), None);
    assert_eq!((core.superseded_by(), core.leader(), core.may_campaign()), (Some(successor), None, false));
}

#[test]
fn server_keeps_committed_entries_that_the_leader_lacks() {
    let mut core = restored_core(LOCAL_CLUSTER.0, 2);
    let other = Entry::new(EntryId::new(3, 2), EntryKind::Noop, Bytes::new());
    append(&mut core, Some(LOCAL_CLUSTER.0), EntryId::new(1, 1), vec![other]);
    let meta = SnapshotMeta {
        last: EntryId::new(3, 9),
        configuration: members(),
        configuration_index: LogIndex(1),
        size: 0,
        annex: Default::default(),
    };
    let install = Input::request(
        Peer::new("b", "b:1"),
        Request::InstallSnapshot { term: Term(3), meta },
        ReplyToken(2),
        None,
    );
    core.step(Time::from_millis(1), install, &mut Vec::new());
    assert_eq!((core.conflict(), core.last()), (Some(LogIndex(2)), EntryId::new(2, 2)));

    assert_eq!(core.leader(), None);

    let append = Request::Append { term: Term(9), prev: core.last(), entries: vec![], commit: LogIndex(2) };
    core.step(
        Time::from_millis(2),
        Input::request(Peer::new("c", "c:1"), append, ReplyToken(3), None),
        &mut Vec::new(),
    );
    assert_eq!(core.conflict(), None);
}

#[test]
fn each_recovered_cluster_gets_its_own_time_for_a_meeting() {
    let cluster = ClusterId::bootstrapped(7 << 32);
    let mut core = restored_core(cluster.0, 2);
    core.set_meeting_timeout(Duration::from_secs(1));
    for (millis, hash, is_fenced) in
        [(0, 1, false), (900, 1, false), (1100, 2, false), (2000, 2, false), (2100, 2, true)]
    {
        core.step(Time::from_millis(millis), Input::Tick, &mut Vec::new());
        core.learn_from_refusal(&"b".into(), Some(cluster.successor(hash << 8)));
        assert_eq!(core.fence().is_some(), is_fenced, "at {millis} ms");
    }
}
