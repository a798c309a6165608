//! Snapshots, log compaction, and the entries that are retained for lagging followers.

use super::*;

#[test]
fn incremental_compaction_pauses_unless_log_is_full() {
    for (log_bytes_max, pauses) in [(usize::MAX, true), (1000, false)] {
        let mut cluster = Cluster::new(&["a"], &[]);
        cluster.advance(100);
        let commands = vec![Default::default(); 10_000];
        cluster.request("a", |request| Input::Propose { request, commands });
        let core = cluster.cores.values_mut().next().expect("one server");
        core.config.trailing_logs = 0;
        core.config.log_bytes_max = log_bytes_max;
        let (now, last) = (core.now, core.last());
        let (configuration, configuration_index) = (core.configuration().clone(), core.configuration_index());
        let meta =
            SnapshotMeta { last, configuration, configuration_index, size: 0, annex: Default::default() };
        for input in [Input::SnapshotTaken { meta }, Input::Tick, Input::Tick] {
            core.step(now, input, &mut Vec::new());
        }
        assert_eq!(core.log.base() < last, pauses);
        for _ in 0..5 {
            core.step(core.next_wake(), Input::Tick, &mut Vec::new());
        }
        assert_eq!(core.log.base(), last);
    }
}

#[test]
fn log_is_retained_during_snapshot_transfer() {
    let mut cluster = Cluster::new(&["a"], &["n"]);
    cluster.advance(100);
    for core in cluster.cores.values_mut() {
        core.config.trailing_logs = 0;
    }
    cluster.propose("a");
    let first = take_snapshot(&mut cluster);
    cluster.hold_snapshots = true;
    cluster.change("a", ConfigurationChange::AddNonvoter { id: "n".into(), address: "n:1".into() });
    assert!(cluster.core("a").follower(&"n".into()).expect("a leader").snapshotting);
    for _ in 0..5 {
        cluster.propose("a");
    }
    let second = take_snapshot(&mut cluster);
    assert!(second > first);
    assert!(
        cluster.core("a").term_at(first.next()).is_some(),
        "entries after the first snapshot should be retained"
    );
}

/// Compaction must not overtake a follower that is slowly catching up after its snapshot.
#[test]
fn log_is_retained_for_slow_follower() {
    for (reachable, limit) in [(true, usize::MAX), (true, 300), (false, usize::MAX)] {
        let mut cluster = Cluster::new(&["a"], &["n"]);
        cluster.advance(100);
        for core in cluster.cores.values_mut() {
            core.config.trailing_logs = 0;
            core.config.inflight_max = 1;
            core.config.append_entries_max = 2;
        }
        cluster.change("a", ConfigurationChange::AddNonvoter { id: "n".into(), address: "n:1".into() });
        let matched = cluster.core("a").follower(&"n".into()).expect("a leader").matched.index;
        // Its disk is slow: it responds to heartbeats but acknowledges no entries.
        cluster.disk_stalled.push("n".into());
        if !reachable {
            cluster.isolated.push("n".into());
            cluster.advance(1000);
        }
        for _ in 0..5 {
            cluster.propose("a");
        }
        cluster.cores.get_mut(&"a".into()).expect("a server").config.log_bytes_max = limit;
        let end = take_snapshot(&mut cluster);
        assert!(end > matched.next());
        let kept = cluster.core("a").term_at(matched.next()).is_some();
        assert_eq!(kept, reachable && limit == usize::MAX, "{reachable} {limit}");
        assert_eq!(cluster.core("a").bytes_since_snapshot(), 0);
    }
}

/// If they did, a backlog of such entries would trigger one snapshot after another, and so never shrink.
#[test]
fn unapplied_entries_do_not_trigger_snapshot() {
    let mut cluster = Cluster::new(&["a", "b"], &[]);
    cluster.advance(200);
    take_snapshot(&mut cluster);
    cluster.isolated.push("b".into());
    for _ in 0..5 {
        cluster.propose("a");
    }
    assert_eq!(cluster.core("a").bytes_since_snapshot(), 0);
    cluster.isolated.clear();
    cluster.advance(100);
    let entry = Entry::new(EntryId::default(), EntryKind::Command, Bytes::from_static(b"x"));
    assert_eq!(cluster.core("a").bytes_since_snapshot(), 5 * entry.size());
    take_snapshot(&mut cluster);
    assert_eq!(cluster.core("a").bytes_since_snapshot(), 0);
}

/// The follower was offline when the term began, and lacks a few entries. A hashicorp/raft follower would replace
/// its state with the older snapshot, and never match the log again.
#[test]
fn briefly_offline_follower_gets_entries_not_snapshot() {
    let mut cluster = Cluster::new(&["a", "b", "c"], &[]);
    cluster.advance(200);
    for core in cluster.cores.values_mut() {
        core.config.trailing_logs = 0;
    }
    cluster.propose("a");
    take_snapshot(&mut cluster);
    cluster.propose("a");
    cluster.isolated.push("c".into());
    cluster.advance(10);
    // Start a new term, in which `c` has not responded to the leader yet.
    cluster.request("a", |request| Input::Transfer { request, to: Some("b".into()) });
    cluster.request("b", |request| Input::Transfer { request, to: Some("a".into()) });
    cluster.advance(200);
    assert_eq!(cluster.leader(), "a");
    cluster.hold_snapshots = true;
    cluster.isolated.clear();
    cluster.advance(200);
    assert!(cluster.held_requests.is_empty(), "no snapshot is sent");
    assert_eq!(cluster.core("c").last(), cluster.core("a").last());
}
