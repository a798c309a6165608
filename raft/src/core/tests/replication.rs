//! Log replication, commits and flow control.

use super::*;

#[test]
fn single_voter_commits_only_synced_entries() {
    let mut cluster = Cluster::new(&["a"], &[]);
    cluster.advance(100);
    cluster.disk_stalled.push("a".into());
    cluster.propose("a");
    let core = cluster.core("a");
    assert_eq!(core.commit_index(), core.last().index.previous());
    for (id, through) in std::mem::take(&mut cluster.writes) {
        cluster.queue.push_back((id, Input::Persisted { through }));
    }
    cluster.run();
    assert_eq!(cluster.core("a").commit_index(), cluster.core("a").last().index);
}

#[test]
fn leader_counts_itself_only_after_sync() {
    let mut cluster = Cluster::new(&["a", "b", "c"], &[]);
    cluster.advance(200);
    cluster.disk_stalled.push("a".into());
    cluster.isolated.push("c".into());
    cluster.propose("a");
    let core = cluster.core("a");
    assert_eq!(core.follower(&"b".into()).expect("a leader").matched, core.last());
    assert_eq!(core.commit_index(), core.last().index.previous());
}

#[test]
fn follower_acknowledges_only_synced_entries() {
    let mut cluster = Cluster::new(&["a", "b"], &[]);
    cluster.advance(200);
    cluster.disk_stalled.push("b".into());
    cluster.propose("a");
    cluster.advance(100);
    assert_eq!(cluster.core("b").last(), cluster.core("a").last());
    assert_eq!(cluster.core("a").commit_index(), cluster.core("a").last().index.previous());
}

#[test]
fn restarted_follower_learns_commit_index_from_idle_leader() {
    let mut cluster = Cluster::new(&["a", "b"], &[]);
    cluster.advance(200);
    cluster.propose("a");
    let old = cluster.core("b");
    let persisted = Persisted {
        hard_state: old.hard_state().clone(),
        entries: old.entries(LogIndex(1), old.last().index, usize::MAX),
        ..Persisted::default()
    };
    let me = old.me().clone();
    let core = RaftCore::restore(me, &Config::default(), 9, cluster.now, persisted, &mut Vec::new());
    cluster.cores.insert("b".into(), core.expect("a complete log"));
    assert_eq!(cluster.core("b").commit_index(), LogIndex(0));
    cluster.advance(100);
    assert_eq!(cluster.core("b").commit_index(), cluster.core("a").commit_index());
}

#[test]
fn staleness_grows_without_leader_contact() {
    let mut cluster = Cluster::new(&["a", "b", "c"], &[]);
    let age = |cluster: &Cluster, id| cluster.core(id).fresh_as_of().map(|at| cluster.now.since(at));
    assert_eq!(age(&cluster, "c"), None);
    cluster.advance(300);
    let fresh = |age: Option<Duration>| age.is_some_and(|age| age <= Duration::from_millis(100));
    for id in ["a", "b", "c"] {
        assert!(fresh(age(&cluster, id)), "{id} in an idle cluster: {:?}", age(&cluster, id));
    }
    // Isolate the leader too, which then steps down.
    let leader = cluster.leader();
    cluster.isolated = vec![leader.as_str().into(), "c".into()];
    cluster.advance(2000);
    assert!(
        age(&cluster, &leader).is_some_and(|age| age >= Duration::from_millis(1900)),
        "{:?}",
        age(&cluster, &leader)
    );
    assert!(
        age(&cluster, "c").is_some_and(|age| age >= Duration::from_millis(1900)),
        "{:?}",
        age(&cluster, "c")
    );
    cluster.isolated.clear();
    cluster.advance(2000);
    assert!(["a", "b", "c"].into_iter().all(|id| fresh(age(&cluster, id))));
}

#[test]
fn follower_with_full_log_rejects_new_entries() {
    let mut cluster = Cluster::new(&["a", "b"], &[]);
    cluster.advance(200);
    cluster.propose("a");
    cluster.advance(10);
    let full = cluster.core("b").log_bytes();
    let config = Config { log_bytes_max: full, snapshot_threshold_bytes: full / 2, ..Config::default() };
    let b = ServerId::from("b");
    cluster.cores.get_mut(&b).expect("a server").reload(&config);
    let last = cluster.core("b").last();
    cluster.propose("a");
    cluster.advance(500);
    assert_eq!((cluster.core("b").last(), cluster.core("b").log_bytes()), (last, full));
    assert_eq!(cluster.core("b").commit_index(), last.index, "stored entries should still commit");
    let larger = Config { log_bytes_max: 2 * full, ..config };
    cluster.cores.get_mut(&b).expect("a server").reload(&larger);
    cluster.advance(200);
    assert_eq!(cluster.core("b").last(), cluster.core("a").last());
    assert_eq!(cluster.core("a").commit_index(), cluster.core("a").last().index);
}

#[test]
fn uncommitted_entries_do_not_count_towards_log_limit() {
    let mut cluster = Cluster::new(&["a", "b"], &[]);
    cluster.advance(200);
    let b = ServerId::from("b");
    let limit = cluster.core("b").log_bytes() + 1;
    let config = Config { log_bytes_max: limit, snapshot_threshold_bytes: limit, ..Config::default() };
    cluster.cores.get_mut(&b).expect("a server").reload(&config);
    cluster.disk_stalled.push("b".into());
    cluster.propose("a");
    assert!(
        cluster.core("b").log_bytes() > limit
            && cluster.core("b").commit_index() < cluster.core("b").last().index
    );
    cluster.propose("a");
    assert_eq!(cluster.core("b").last(), cluster.core("a").last());
}

#[test]
fn status_reports_requests_in_flight() {
    let mut cluster = Cluster::new(&["a", "b", "c"], &[]);
    cluster.advance(200);
    let idle = cluster.core("a").status();
    assert_eq!((idle.role, idle.hard_state.voted_for), (Role::Leader, Some("a".into())));
    assert_eq!((idle.last.index, idle.commit, idle.applied), (LogIndex(2), LogIndex(2), LogIndex(2)));
    let b = idle.followers[&ServerId::from("b")];
    let has_responded = b.heard;
    assert!(b.replicating && has_responded && b.matched == idle.last && b.next == idle.last.index.next());
    assert_eq!((b.requests_in_flight, b.bytes_in_flight), (0, 0));
    cluster.disk_stalled.push("b".into());
    cluster.propose("a");
    let busy = cluster.core("a").status().followers[&ServerId::from("b")];
    assert!(busy.requests_in_flight >= 1 && busy.bytes_in_flight > 0, "{busy:?}");
    assert!(cluster.core("b").status().followers.is_empty());
}

#[test]
fn inflight_requests_are_limited_by_count_and_bytes() {
    for (count, bytes, requests) in [(3, usize::MAX, 3), (100, 100, 2)] {
        let mut cluster = Cluster::new(&["a", "b"], &[]);
        cluster.advance(200);
        let config = Config { inflight_max: count, inflight_bytes_max: bytes, ..Config::default() };
        cluster.cores.get_mut(&ServerId::from("a")).expect("a server").reload(&config);
        cluster.disk_stalled.push("b".into());
        for _ in 0..10 {
            // 51 bytes each.
            let commands = vec![(Bytes::from_static(b"abc"), Bytes::new())];
            cluster.request("a", |request| Input::Propose { request, commands });
        }
        let view = cluster.core("a").status().followers[&ServerId::from("b")];
        assert_eq!(view.requests_in_flight, requests, "{view:?}");
        for _ in 0..20 {
            for (id, through) in std::mem::take(&mut cluster.writes) {
                cluster.queue.push_back((id, Input::Persisted { through }));
            }
            cluster.run();
        }
        assert_eq!(cluster.core("a").commit_index(), cluster.core("a").last().index);
    }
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

#[cfg(not(all(windows, target_env = "gnu")))]
#[test]
fn allocations_are_independent_of_batch_size() {
    let mut cluster = Cluster::new(&["a", "b", "c"], &[]);
    cluster.advance(200);
    let mut allocations = |count: usize| {
        let commands = vec![(Bytes::from_static(b"command"), Bytes::new()); count];
        let before = cluster.core("a").commit_index();
        cluster.allocations = 0;
        cluster.request("a", |request| Input::Propose { request, commands });
        assert_eq!(cluster.core("a").commit_index().0, before.0 + count as u64);
        cluster.allocations
    };
    // The minimum is reached once the queues have their final capacity.
    let batch = (0..40).map(|_| allocations(500)).min().expect("several batches");
    let single = (0..20).map(|_| allocations(1)).min().expect("several batches");
    assert!((1..=60).contains(&single), "{single} allocations for one command");
    // The three logs may allocate new blocks.
    assert!(batch <= single + 6, "{batch} allocations for 500 commands, {single} for one");
}

#[test]
fn idle_follower_gets_about_one_request_per_heartbeat_interval() {
    let mut cluster = Cluster::new(&["a", "b"], &[]);
    cluster.advance(1000);
    let before = cluster.next;
    cluster.advance(4000);
    assert_eq!(cluster.next - before, 80 + 10);
}

#[test]
fn read_contacts_only_voters() {
    let mut cluster = with_two_nonvoters();
    let request = cluster.request("a", |request| Input::Read { request });
    assert!(matches!(cluster.outcomes[&request], Outcome::Read { .. }));
    assert_eq!(cluster.next - request.0, 1 + 2);
}

#[test]
fn leader_with_a_stalled_disk_limits_its_unsynced_entries() {
    let mut cluster = Cluster::new(&["a", "b", "c"], &[]);
    cluster.advance(200);
    cluster.cores.get_mut(&"a".into()).expect("a server").config.uncommitted_bytes_max = 200;
    cluster.disk_stalled.push("a".into());
    let last = (0..10).map(|_| cluster.propose("a")).max().expect("a request");
    assert_eq!(cluster.core("a").commit_index(), cluster.core("a").last().index);
    assert_eq!(cluster.outcomes[&last], Outcome::Refused(Refusal::Overloaded));
}
