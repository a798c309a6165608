//! Which entries stay in memory and in the log, and how the others are fetched.

use super::scripted::*;
use super::*;
use crate::config::SnapshotSchedule;

fn read(core: &mut RaftCore, bytes: usize) -> usize {
    core.read_committed(Consumer::StateMachine, LogIndex(2), LogIndex(5), bytes).len()
}

/// A follower whose state machine waits for the entries 2 to 5, which are only on disk.
fn fetching() -> (Scripted, Fetch) {
    let mut server = Scripted::follower(&[2; 5], 5);
    server.core.set_cache_limit(0);
    assert_eq!(read(&mut server.core, 0), 0);
    let fetch = server.core.next_fetch().unwrap();
    (server, fetch)
}

#[test]
fn reads_respect_the_byte_limit_in_memory_and_after_a_fetch() {
    let (mut fetched, fetch) = fetching();
    fetched.core.fetched(fetch, Ok((2..=5).map(|index| entry(2, index)).collect())).unwrap();
    for mut server in [fetched, Scripted::follower(&[2; 5], 5)] {
        assert_eq!([0, 199, 200, 399, 400].map(|bytes| read(&mut server.core, bytes)), [1, 1, 2, 3, 4]);
    }
}

#[test]
fn fetch_that_returns_other_entries_is_damage() {
    for entries in
        [vec![], vec![entry(2, 3)], vec![entry(1, 2)], (2..=6).map(|index| entry(2, index)).collect()]
    {
        let (mut server, fetch) = fetching();
        assert_eq!(server.core.fetched(fetch, Ok(entries)), Err(LogDamage::Fatal));
    }
}

#[test]
fn one_fetch_runs_at_a_time_and_is_retried_after_a_heartbeat_interval() {
    let (mut server, fetch) = fetching();
    assert_eq!(server.core.next_fetch(), None);
    assert_eq!([5000, 5001].map(|millis| server.tick_at(millis).is_fetch_stalled()), [false, true]);
    server.core.fetched(fetch, Err(FetchError::Busy)).unwrap();
    for (millis, is_due) in [(5050, false), (5051, true)] {
        server.tick_at(millis);
        assert_eq!(server.core.next_fetch().is_some(), is_due);
    }
    server.receive("b", Request::InstallSnapshot { term: Term(2), meta: marked_snapshot(2, 0, 9) });
    assert!(!server.tick_at(20_000).is_fetch_stalled(), "the log that it reads was replaced");
    assert_eq!(server.writes.last().unwrap().compact_through, None, "the reset has dropped every entry");
}

#[test]
fn failed_fetch_of_a_compacted_entry_is_no_damage() {
    let (mut server, fetch) = fetching();
    server.core.config.trailing_logs = 0;
    server.take_snapshot(2, 0);
    assert_eq!(server.core.fetched(fetch, Err(FetchError::Corrupt)), Ok(()));
}

#[test]
fn cache_shrinks_to_just_below_its_limit_unless_it_is_pinned() {
    for (is_pinned, first) in [(true, 1), (false, 38)] {
        let mut core = Scripted::follower(&[2; 99], 100).core;
        core.pin_cache(is_pinned);
        core.set_cache_limit(6400);
        assert_eq!(core.first_cached_index(), LogIndex(first));
    }
}

#[test]
fn evicted_entries_still_count_towards_the_next_snapshot() {
    let mut server = Scripted::with_snapshot(marked_snapshot(2, 0, 5), 10);
    server.core.config.trailing_logs = 0;
    server.step(Input::Applied { index: LogIndex(8) });
    assert!(!server.core.has_evicted());
    server.core.evict_applied();
    assert!(server.tick_at(0).has_evicted());
    server.step(Input::Applied { index: LogIndex(9) });
    assert_eq!(server.core.bytes_since_snapshot(), 400);
}

#[test]
fn only_a_newer_committed_snapshot_or_checkpoint_becomes_the_origin() {
    for (index, origin) in [(4, 5), (5, 5), (8, 8), (9, 5)] {
        let mut server = Scripted::with_snapshot(marked_snapshot(2, 0, 5), 8);
        server.core.compact_to_checkpoint(marked_snapshot(2, 0, index), LogIndex(5));
        assert_eq!(
            (server.core.checkpoint().is_some(), server.core.snapshot().is_some()),
            (origin > 5, true)
        );
        server.step(Input::SnapshotTaken { meta: marked_snapshot(2, 0, index) });
        assert_eq!(server.core.origin().index, LogIndex(origin));
    }
}

#[test]
fn large_state_exempts_its_size_and_a_quarter_from_the_log_limit() {
    use SnapshotSchedule::{Adaptive, Exact};
    for (schedule, size, backlog) in [(Adaptive, 400, 500), (Adaptive, 200, 1000), (Exact, 400, 1000)] {
        let mut core = Scripted::with_snapshot(SnapshotMeta { size, ..marked_snapshot(2, 0, 5) }, 15).core;
        core.config.snapshot_threshold_bytes = 200;
        core.set_snapshot_schedule(Some(schedule));
        core.set_cache_limit(0);
        assert_eq!(core.backlog_bytes(LogIndex(15)), backlog, "{schedule:?} {size}");
    }
}

#[test]
fn long_log_of_a_large_state_loses_its_trailing_entries() {
    for (size, applied, first) in [(5000, 19, 6), (5000, 20, 11), (500, 20, 6)] {
        let mut server = Scripted::follower(&[2; 19], 20);
        server.core.config.snapshot_threshold_bytes = 1000;
        server.core.set_snapshot_schedule(Some(SnapshotSchedule::Adaptive));
        server.core.set_cache_limit(usize::MAX);
        server.take_snapshot(10, size);
        server.step(Input::Applied { index: LogIndex(applied) });
        assert_eq!(server.core.first_index(), LogIndex(first), "{size} {applied}");
    }
}

#[test]
fn leader_keeps_an_eighth_of_the_log_limit_for_a_follower_with_a_known_match() {
    for (peers, first) in [(&["b", "c"][..], 13), (&["b"], 22)] {
        let mut server = Scripted::follower(&[], 0);
        (server.core.config.snapshot_threshold_bytes, server.core.config.log_bytes_max) = (200, 8000);
        server.elect();
        server.acknowledge(peers);
        server.propose(20);
        server.acknowledge(&["b"]);
        server.take_snapshot(22, 0);
        assert_eq!(server.core.first_index(), LogIndex(first));
    }
}

#[test]
fn failed_snapshot_is_sent_again_after_two_election_timeouts_and_keeps_its_entries() {
    let mut server = Scripted::with_snapshot(marked_snapshot(2, 0, 5), 8);
    server.core.config.trailing_logs = 0;
    server.elect();
    server.respond("c", server.append_response("c", false, 0));
    server.respond(
        "c",
        Response::InstallSnapshot { term: Term(3), success: false, incarnation: Incarnation::BOOTSTRAP },
    );
    server.run_until(750, &["b"]);
    server.core.compact_to_checkpoint(marked_snapshot(2, 0, 8), LogIndex::ZERO);
    assert_eq!((server.tick_at(750).first_index(), server.view("c").snapshotting), (LogIndex(6), false));
    server.tick_at(800);
    assert!(server.view("c").snapshotting);
}

#[test]
fn compaction_forgets_superseded_configurations() {
    let mut disk = disk(three_voters(), &[], 3);
    disk.entries.extend([
        configuration_entry(2, members(&["a", "b", "c"], &["d"])),
        configuration_entry(3, members(&["a", "b", "c", "d"], &[])),
    ]);
    let mut server = Scripted::start(disk);
    server.core.config.trailing_logs = 0;
    server.take_snapshot(2, 0);
    assert_eq!([1, 2, 3].map(|index| server.core.configuration_at(LogIndex(index)).0.0), [2, 2, 3]);
}
