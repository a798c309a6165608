//! Log replication, commits and flow control.

use super::*;

#[test]
fn r06_leader_counts_itself_only_after_sync() {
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
fn r21_inflight_requests_are_limited_by_count_and_bytes() {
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
