//! Log replication, commits and flow control.

use super::*;

pub(super) fn snapshot(cluster: &mut Cluster) -> LogIndex {
    let (index, configuration) = cluster.core("a").configuration_at(cluster.core("a").commit_index());
    let meta = SnapshotMeta {
        last: EntryId { term: cluster.core("a").term(), index: cluster.core("a").commit_index() },
        configuration: configuration.clone(),
        configuration_index: index,
        size: 0,
    };
    cluster.queue.push_back(("a".into(), Input::SnapshotTaken { meta: meta.clone() }));
    cluster.run();
    meta.last.index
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
        let end = snapshot(&mut cluster);
        assert!(end > matched.next());
        let kept = cluster.core("a").term_at(matched.next()).is_some();
        assert_eq!(kept, reachable && limit == usize::MAX, "{reachable} {limit}");
        assert_eq!(cluster.core("a").bytes_since_snapshot(), 0);
    }
}

/// Otherwise a backlog would trigger one snapshot after another, which would keep it from shrinking.
#[test]
fn unapplied_entries_do_not_trigger_snapshot() {
    let mut cluster = Cluster::new(&["a", "b"], &[]);
    cluster.advance(200);
    snapshot(&mut cluster);
    cluster.isolated.push("b".into());
    for _ in 0..5 {
        cluster.propose("a");
    }
    assert_eq!(cluster.core("a").bytes_since_snapshot(), 0);
    cluster.isolated.clear();
    cluster.advance(100);
    let entry = Entry::new(EntryId::default(), EntryKind::Command, Bytes::from_static(b"x"));
    assert_eq!(cluster.core("a").bytes_since_snapshot(), 5 * entry.size());
    snapshot(&mut cluster);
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
    snapshot(&mut cluster);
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

/// Under this load the follower always lags by more entries than fit in one request.
#[test]
fn wiped_voter_is_readmitted_under_load() {
    let mut cluster = Cluster::new(&["a", "b", "c"], &[]);
    cluster.advance(200);
    cluster.cores.get_mut(&"a".into()).expect("a server").config.append_entries_max = 2;
    let (me, empty) = (Peer::new("c", "c:1"), Persisted::default());
    let blank = RaftCore::restore(me, &Config::default(), 9, cluster.now, empty, &mut Vec::new());
    cluster.cores.insert("c".into(), blank.expect("an empty disk"));
    cluster.disk_stalled.push("c".into());
    for _ in 0..100 {
        let writes = std::mem::take(&mut cluster.writes);
        for _ in 0..5 {
            cluster.propose("a");
        }
        cluster.advance(10);
        for (id, through) in writes {
            cluster.queue.push_back((id, Input::Persisted { through }));
        }
        cluster.run();
    }
    let incarnation = cluster.core("c").incarnation();
    assert!(!incarnation.is_bootstrap(), "c should have a new incarnation");
    assert!(cluster.core("a").configuration().is_voter_as(&"c".into(), incarnation));
}

/// A server of another implementation restarts without its log under the same leader. Its responses carry no
/// incarnation that would reveal this.
#[test]
fn wiped_legacy_follower_is_probed_from_log_start() {
    let mut cluster = Cluster::new(&["a", "b", "c"], &[]);
    cluster.advance(200);
    cluster.propose("a");
    let mut core = cluster.cores.remove(&"a".into()).expect("a server");
    let mut effects = Vec::new();
    let commands = vec![(Bytes::from_static(b"x"), Bytes::new())];
    core.step(cluster.now, Input::Propose { request: RequestId(1), commands }, &mut effects);
    let mut probes = 0;
    loop {
        let sent = std::mem::take(&mut effects).into_iter().find_map(|effect| match effect {
            Effect::Send { to, sequence, request: Request::Append { prev, .. }, .. }
                if to.id.as_str() == "b" =>
            {
                Some((sequence, prev))
            }
            _ => None,
        });
        let Some((sequence, prev)) = sent else {
            // The next heartbeat is due.
            cluster.now = cluster.now + Duration::from_millis(50);
            core.step(cluster.now, Input::Tick, &mut effects);
            continue;
        };
        if prev.index == LogIndex(0) {
            break;
        }
        probes += 1;
        assert!(probes < 5, "the leader keeps repeating the same probe");
        let response = Response::Append {
            term: core.term(),
            success: false,
            last_log: LogIndex(0),
            features: Features(0),
            incarnation: Incarnation::BOOTSTRAP,
        };
        core.step(cluster.now, Input::Response { from: "b".into(), sequence, response }, &mut effects);
    }
}
