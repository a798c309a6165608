//! Marks, conflicts and rivals: how a server keeps its log apart from one that has forked from it.

use raft_types::History;

use super::scripted::*;
use super::*;
use crate::fence::{Contact, Side};

/// A leader's first entry, with its mark and that of the previous term.
fn first_entry(term: u64, index: u64, mark: u32, previous: u32) -> Entry {
    Entry { kind: EntryKind::Noop, extensions: landmark::encode_marks(mark, previous), ..entry(term, index) }
}

/// Its entries 2 and 3 are from term 2, with mark 7.
fn marked_follower(commit: u64) -> Scripted {
    let mut disk = disk(three_voters(), &[2, 2], commit);
    disk.entries[1] = first_entry(2, 2, 7, 0);
    Scripted::start(disk)
}

/// A heartbeat of term 5, with the mark of term 2.
fn heartbeat(mark: u32) -> Request {
    Request::Heartbeat { term: Term(5), features: Features::OURS.with_mark(Term(5), Some((Term(2), mark))) }
}

#[test]
fn append_needs_the_mark_of_the_term_that_it_follows() {
    for (term, prev, entry, is_accepted, conflict) in [
        (4, (2, 3), first_entry(4, 4, 9, 7), true, None),
        (4, (2, 3), first_entry(4, 4, 9, 8), false, Some(2)),
        (4, (1, 1), first_entry(2, 2, 8, 0), false, Some(2)),
        // A leader of an earlier release has no mark in its first entry.
        (4, (2, 3), entry(4, 4), true, None),
        (4, (2, 3), entry(3, 4), false, None),
        (2, (2, 3), entry(2, 4), false, None),
    ] {
        let (mut server, id) = (marked_follower(1), entry.id);
        assert_eq!(server.append(term, prev, &[entry]).unwrap().0, is_accepted, "{id}");
        assert_eq!(
            (server.has_reported(Features::UNCONFIRMED), server.core.conflict()),
            (!is_accepted, conflict.map(LogIndex))
        );
    }
}

#[test]
fn heartbeat_confirms_or_contradicts_a_mark() {
    for (cluster, mark, response) in
        [(CLUSTER, 7, Some((true, 3))), (CLUSTER, 8, None), (OTHER_CLUSTER, 8, Some((false, 0)))]
    {
        let mut server = marked_follower(0);
        server.expected_peer = Some(ExpectedPeer::in_cluster(cluster.0));
        server.receive("b", heartbeat(mark));
        assert_eq!(server.append(5, (2, 3), &[]), response, "{cluster} {mark}");
    }
}

#[test]
fn snapshot_replaces_neither_a_committed_entry_nor_a_reused_term() {
    for (commit, term, mark, is_accepted) in
        [(3, 2, 7, true), (1, 3, 8, true), (3, 3, 8, false), (1, 2, 8, false)]
    {
        assert_eq!(
            marked_follower(commit).core.accepts_snapshot(&marked_snapshot(term, mark, 9)),
            is_accepted,
            "{commit} {term}"
        );
    }
}

#[test]
fn p12_p13_old_snapshot_without_a_history_is_acknowledged_only_if_its_term_fits() {
    let snapshot =
        |term, last| SnapshotMeta { configuration: three_voters(), ..marked_snapshot(term, 0, last) };
    for (term, last, conflict) in [(2, 3, None), (2, 6, None), (3, 3, Some(LogIndex(3)))] {
        let mut server = Scripted::with_snapshot(snapshot(2, 5), 6);
        let response =
            server.receive("b", Request::InstallSnapshot { term: Term(3), meta: snapshot(term, last) });
        assert_eq!(
            matches!(response, Some(Response::InstallSnapshot { success: true, .. })),
            conflict.is_none()
        );
        assert_eq!((server.core.conflict(), server.core.restored_index()), (conflict, LogIndex::ZERO));
    }
    assert_eq!(
        [5, 6].map(|last| Scripted::with_snapshot(snapshot(2, 5), last).core.history().is_tentative()),
        [true, false]
    );
}

#[test]
fn forked_leader_is_no_candidate_until_its_log_changes_or_it_is_forgotten() {
    let mut server = marked_follower(3);
    server.receive("b", heartbeat(8));
    assert_eq!(server.receive("b", Request::PreVote { term: Term(7), last: EntryId::new(5, 9) }), None);
    assert!(server.grants_pre_vote("b", 7, (6, 9)) && server.grants_pre_vote("c", 7, (5, 9)));
    server.heartbeat("c", 7);
    assert!(!server.core.side().has_leader, "the conflict remains");
    for (millis, expected) in [(9_999, (1, true)), (10_000, (0, false))] {
        let core = server.tick_at(millis);
        assert_eq!((core.rivals().len(), core.is_contested()), expected);
    }
}

#[test]
fn rivals_are_bounded() {
    let mut server = Scripted::leader();
    for count in (1..=34).chain([34]) {
        assert_eq!(server.heartbeat(&format!("r{count:02}"), 2), None);
        assert_eq!(server.core.rivals().len(), count.min(32));
    }
}

#[test]
fn meeting_contests_the_cluster_id_only_if_the_logs_differ() {
    for (cluster, mark, is_contested) in
        [(CLUSTER, 7, false), (CLUSTER, 8, true), (CLUSTER.successor(0), 8, false)]
    {
        let mut core = marked_follower(3).core;
        core.meet(
            &Side::new(marked_snapshot(2, mark, 9).history().in_cluster(Some(cluster)), true),
            Contact::default(),
        );
        assert_eq!(core.is_contested(), is_contested);
    }
}

#[test]
fn refusal_by_a_successor_ends_one_campaign_and_fences_only_without_a_meeting() {
    let (mut server, successor) = (Scripted::follower(&[2], 2), Some(CLUSTER.successor(0)));
    server.core.set_meeting_timeout(millis(100));
    for (millis, role, fence) in [
        (0, Role::Follower, None),
        (99, Role::Candidate, None),
        (198, Role::Candidate, None),
        (298, Role::Follower, successor),
    ] {
        server.now = Time::from_millis(millis);
        server.step(Input::Campaign);
        server.core.learn_from_refusal(&"b".into(), successor);
        assert_eq!((server.core.role(), server.core.superseded_by()), (role, fence), "{millis}");
        server.core.meet(&Side::new(History::new(successor, EntryId::new(9, 9)), false), Contact::default());
    }
}

#[test]
fn recovered_cluster_withholds_its_id_from_the_original_until_it_has_had_a_leader() {
    let (own, mut history) = (CLUSTER.successor(0), marked_snapshot(2, 7, 5).history());
    history.recover(EntryId::new(9, 6), Vec::new(), false);
    let meta = SnapshotMeta::new(history, &three_voters().with_raw_cluster_id(own.0), LogIndex(6));
    for (last, sender, expected) in
        [(6, CLUSTER, None), (7, CLUSTER, Some(own)), (6, CLUSTER.successor(512), Some(own))]
    {
        assert_eq!(
            Scripted::with_snapshot(meta.clone(), last).core.cluster_for_refusal(Some(sender)),
            expected
        );
    }
}

#[test]
fn barrier_records_who_has_stored_the_log_and_who_has_left() {
    let record = |server: &mut Scripted| {
        let (extensions, mut effects) = (server.core.acknowledgements(&["z".into()]), Vec::new());
        server.core.step_barrier_with_extensions(server.now, RequestId(1), extensions, &mut effects);
        server.perform(effects);
    };
    let mut server = Scripted::follower(&[], 0);
    server.small_mtu = &["c"];
    server.elect();
    server.acknowledge(&["b", "c"]);
    record(&mut server);
    let history = server.core.history();
    let stored = |id: &str| {
        (0..=9)
            .rfind(|index| history.has_acknowledged(&(id.into(), Incarnation::BOOTSTRAP), LogIndex(*index)))
    };
    assert_eq!(["a", "b", "c", "z"].map(stored), [Some(2), Some(2), None, Some(9)]);
    server.step(Input::StorageFailed);
    record(&mut server);
    assert_eq!(server.outcomes.pop(), Some(Outcome::Refused(Refusal::StorageFailed)));
}

#[test]
fn summary_keeps_only_what_the_history_needs() {
    let mut disk = disk(three_voters(), &[2, 2, 2, 3, 3], 6);
    let barrier = |index, extensions| Entry { kind: EntryKind::Barrier, extensions, ..entry(2, index) };
    disk.entries[1] = first_entry(2, 2, 7, 0);
    disk.entries[2] = barrier(3, Scripted::leader().core.acknowledgements(&[]));
    disk.entries[3] = barrier(4, Bytes::new());
    let (expected, mut summary) = (Scripted::start(disk.clone()).core.history, LogSummary::default());
    while !disk.entries.is_empty() {
        summary.push(&disk.entries.remove(0));
        let prefix = Prefix { summary: summary.clone(), ..Prefix::default() };
        let history = Scripted::start_with(prefix, disk.clone()).core.history;
        assert_eq!((&history, history.writes_from(LogIndex(1))), (&expected, (2, 2)));
    }
    for (through, landmarks, last) in [(0, &[1, 2, 3, 5][..], Some(6)), (3, &[5], Some(6)), (6, &[], None)] {
        summary.compact_through(LogIndex(through));
        assert_eq!(Vec::from_iter(summary.landmarks.iter().map(|it| it.id.index.0)), landmarks);
        assert_eq!(summary.last().map(|it| it.index.0), last);
    }
}

#[test]
fn state_is_replaced_only_by_a_newer_snapshot_of_a_committed_entry() {
    const OLD: Result<(), &str> = Err("the snapshot is not newer than this server's state");
    const FOREIGN: Result<(), &str> =
        Err("the snapshot does not end at a committed entry of this server's log");
    let mut server = Scripted::follower(&[2; 6], 6);
    server.take_snapshot(3, 0);
    for (term, index, dispatched, expected) in [
        (2, 4, 4, Ok(())),
        (2, 6, 4, Ok(())),
        (2, 4, 5, OLD),
        (2, 3, 0, OLD),
        (2, 7, 0, FOREIGN),
        (3, 5, 0, FOREIGN),
    ] {
        assert_eq!(
            server.core.check_replacement(EntryId::new(term, index), LogIndex(dispatched)),
            expected,
            "{index}"
        );
    }
    server.core.state_replaced(&marked_snapshot(2, 0, 3));
    assert_eq!((server.tick_at(0).first_index(), server.core.restored_index()), (LogIndex(4), LogIndex(3)));
}

/// A leader that has committed one command with these extensions.
fn leader_after_command(extensions: &'static str) -> Scripted {
    let mut server = Scripted::leader();
    server.step(Input::Propose { request: RequestId(1), commands: vec![("x".into(), extensions.into())] });
    server.acknowledge(&["b", "c"]);
    server
}

#[test]
fn refusal_fences_an_idle_leader_but_leaves_one_in_use_undecided_in_its_log() {
    let successor = CLUSTER.successor(0);
    for (extensions, is_in_use) in [("APLEDGR1", false), ("", true)] {
        let mut server = leader_after_command(extensions);
        server.core.learn_from_refusal(&"b".into(), Some(successor));
        assert_eq!(server.core.superseded_by().is_none(), is_in_use);
        assert_eq!(Vec::from_iter(server.core.undecided()), Vec::from_iter(is_in_use.then_some(successor)));
        let last = server.core.log.get(server.core.last().index).unwrap();
        assert_eq!(last.extensions() == &landmark::encode_undecided(successor)[..], is_in_use);
    }
    let mut follower = Scripted::follower(&[2], 2);
    let record =
        Entry { kind: EntryKind::Barrier, extensions: landmark::encode_undecided(successor), ..entry(2, 3) };
    follower.append(2, (2, 2), &[record]);
    follower.core.learn_from_refusal(&"c".into(), Some(successor));
    assert_eq!(follower.core.superseded_by(), None);
}

#[test]
fn write_shows_use_through_an_election_but_not_after_a_restart_or_without_a_quorum() {
    let mut server = leader_after_command("");
    let write = server.core.last().index;
    server.tick_at(2_000);
    server.core.become_follower(server.core.term(), None);
    for (millis, expected) in [(11_999, Some(write)), (12_000, None)] {
        let core = server.tick_at(millis);
        assert_eq!((core.leader(), core.recent_write()), (None, expected), "{millis}");
    }
    let mut restarted = Scripted::follower(&[2, 2], 3);
    restarted.heartbeat("b", 3);
    assert_eq!(
        (restarted.core.side().usage.last_write, restarted.core.recent_write()),
        (Some(LogIndex(3)), None)
    );
}

/// A recovery of the scripted cluster, whose leader has committed one command with these extensions.
fn other_side(extensions: &'static str) -> Side {
    let side = leader_after_command(extensions).core.side();
    let mut history = side.history.clone();
    history.truncate_after(EntryId::default());
    history.recover(EntryId::new(100, 1), Vec::new(), true);
    history.skip_to(EntryId::new(100, side.history.last().index.0));
    Side { history: history.in_cluster(Some(CLUSTER.successor(0))), ..side }
}

#[test]
fn side_beside_one_with_a_client_refuses_clients_and_tells_its_followers() {
    let mut server = leader_after_command("");
    server.core.meet(&other_side("APk1"), Contact::default());
    assert!(!server.core.awaits_choice(), "a leader task is no client");
    server.core.meet(&other_side(""), Contact::default());
    let record = server.core.log.get(server.core.last().index).unwrap().extensions().to_vec();

    let refused = Some(Outcome::Refused(Refusal::AwaitsChoice));
    for (extensions, is_refused) in [("", true), ("APk1", true), ("APLEDGR1", false)] {
        let outcome =
            server.ask(|request| Input::Propose { request, commands: vec![("x".into(), extensions.into())] });
        assert_eq!(outcome == refused, is_refused, "{extensions}");
    }
    assert_eq!(server.ask(|request| Input::Read { request }), refused);
    assert_eq!(server.ask(|request| Input::LeaseRead { request }), refused);
    assert_eq!(server.begin_restore(0), refused);

    let mut follower = Scripted::follower(&[2], 2);
    follower.append(
        2,
        (2, 2),
        &[Entry { kind: EntryKind::Barrier, extensions: record.into(), ..entry(2, 3) }],
    );
    assert_eq!(follower.core.fence_record().waits, server.core.fence_record().waits);
    let kept = server.core.side().kept(&[]);
    server.core.meet(&kept, Contact::default());
    assert!(follower.core.awaits_choice() && !server.core.awaits_choice());
}
