//! Restoring the cluster from an external snapshot.

use super::*;

fn restore(cluster: &mut Cluster, above: u64) -> (SnapshotMeta, RequestId) {
    let leader = cluster.leader();
    let begun = cluster.request(&leader, |request| Input::BeginRestore { request, above: LogIndex(above) });
    let Outcome::RestoreBegun { meta } = cluster.outcomes[&begun].clone() else {
        panic!("{:?}", cluster.outcomes[&begun]);
    };
    let last = meta.last;
    let request = cluster.request(&leader, |request| Input::RestoreStored { request, last, size: Some(7) });
    (meta, request)
}

/// A restore must reach every server (`d15` in `tests/simulation/catalogue.md`), and must not bring back the
/// membership of the backup (`p06`).
#[test]
fn d15_p06_restore_reaches_all_servers_and_keeps_configuration() {
    let mut cluster = Cluster::new(&["a", "b", "c"], &["n"]);
    cluster.advance(200);
    cluster.change("a", ConfigurationChange::AddNonvoter { id: "n".into(), address: "n:1".into() });
    for above in [0, 5_000] {
        let (before, configuration) = (cluster.core("a").last(), cluster.core("a").configuration_index());
        let (meta, request) = restore(&mut cluster, above);
        assert_eq!(meta.last.index, LogIndex(before.index.0.max(above) + 1));
        assert_eq!(cluster.outcomes[&request], Outcome::Restored { last: meta.last });
        cluster.propose("a");
        cluster.advance(200);
        for core in cluster.cores.values() {
            assert_eq!(core.snapshot().map(|s| s.last), Some(meta.last));
            assert_eq!(core.last().index, LogIndex(meta.last.index.0 + 2), "no gap");
            assert_eq!(core.commit_index(), core.last().index);
            assert_eq!(core.configuration_index(), configuration);
            assert_eq!(core.configuration().servers().len(), 4);
        }
    }
}

#[test]
fn restore_blocks_writes_reads_and_changes() {
    let mut cluster = Cluster::new(&["a", "b", "c"], &[]);
    cluster.advance(200);
    let last = cluster.core("a").last();
    let begun = cluster.request("a", |request| Input::BeginRestore { request, above: LogIndex(0) });
    let Outcome::RestoreBegun { meta } = cluster.outcomes[&begun].clone() else { panic!() };
    let refused = Outcome::Refused(Refusal::RestoreInProgress);
    let proposal = cluster.propose("a");
    let change = cluster.change("a", voter("x"));
    let transfer = cluster.request("a", |request| Input::Transfer { request, to: None });
    let again = cluster.request("a", |request| Input::BeginRestore { request, above: LogIndex(0) });
    for request in [proposal, change, transfer, again] {
        assert_eq!(cluster.outcomes[&request], refused);
    }
    let first = meta.last;
    let failed = cluster.request("a", |request| Input::RestoreStored { request, last: first, size: None });
    assert_eq!(cluster.outcomes[&failed], Outcome::Refused(Refusal::RestoreFailed));
    assert_eq!(cluster.core("a").last(), last, "a failed restore should not change the log");
    cluster.propose("a");

    let begun = cluster.request("a", |request| Input::BeginRestore { request, above: LogIndex(0) });
    let Outcome::RestoreBegun { meta: second } = cluster.outcomes[&begun].clone() else { panic!() };
    assert!(second.last > meta.last);
    cluster.hold_snapshots = true;
    let late = cluster.request("a", |request| Input::RestoreStored { request, last: first, size: Some(7) });
    assert_eq!(
        cluster.outcomes[&late],
        Outcome::Refused(Refusal::RestoreFailed),
        "the first restore already failed"
    );
    let last = second.last;
    let stored = cluster.request("a", |request| Input::RestoreStored { request, last, size: Some(7) });
    let read = cluster.request("a", |request| Input::Read { request });
    assert_eq!(
        (cluster.outcomes.get(&stored), cluster.outcomes.get(&read)),
        (None, None),
        "no quorum has the snapshot yet"
    );
    assert!(!cluster.core("a").is_ready());
}

/// The leader restores an external snapshot and is isolated before replicating it. The others elect a new leader.
#[test]
fn diverged_server_acknowledges_nothing_until_snapshot() {
    let mut cluster = Cluster::new(&["a", "b", "c"], &[]);
    cluster.advance(200);
    cluster.isolated.push("a".into());
    let (meta, request) = restore(&mut cluster, 20);
    cluster.advance(3000);
    assert_eq!(cluster.outcomes[&request], Outcome::Refused(Refusal::LeadershipLost));
    let leader = cluster.leader();
    assert_ne!(leader, "a");
    cluster.isolated.clear();
    for _ in 0..3 {
        cluster.propose(&leader);
        cluster.advance(100);
        assert_eq!(cluster.core(&leader).follower(&"a".into()).expect("a leader").matched.index, LogIndex(0));
    }
    assert_eq!((cluster.leader(), cluster.core("a").last().term), (leader.clone(), meta.last.term));
    assert!(cluster.core(&leader).wants_snapshot() && cluster.core(&leader).last().index < meta.last.index);
    let core = cluster.core(&leader);
    let snapshot = SnapshotMeta {
        last: core.last(),
        configuration: core.configuration().clone(),
        configuration_index: core.configuration_index(),
        size: 0,
        annex: Default::default(),
    };
    cluster.queue.push_back((leader.as_str().into(), Input::SnapshotTaken { meta: snapshot.clone() }));
    cluster.run();
    cluster.advance(1000);
    cluster.propose(&leader);
    cluster.advance(10);
    let (a, core) = (cluster.core("a"), cluster.core(&leader));
    assert_eq!(
        (a.snapshot(), a.last(), a.commit_index()),
        (Some(&snapshot), core.last(), core.commit_index())
    );
    assert_eq!(core.follower(&"a".into()).expect("a leader").matched, core.last());
}

/// A restart could load a snapshot that was stored after leadership was lost, and would then discard the log.
#[test]
fn server_acknowledges_nothing_until_late_restore_is_deleted() {
    let mut cluster = Cluster::new(&["a", "b", "c"], &[]);
    cluster.advance(200);
    let begun = cluster.request("a", |request| Input::BeginRestore { request, above: LogIndex(0) });
    let Outcome::RestoreBegun { meta } = cluster.outcomes[&begun].clone() else { panic!() };
    let last = cluster.core("a").last();
    cluster.isolated.push("a".into());
    cluster.advance(3000);
    cluster.isolated.clear();
    let leader = cluster.leader();
    assert_ne!(leader, "a");
    let assert_fenced = |cluster: &mut Cluster| {
        for _ in 0..10 {
            cluster.propose(&leader);
            cluster.advance(500);
            assert_eq!(
                cluster.core(&leader).follower(&"a".into()).expect("a leader").matched.index,
                LogIndex(0)
            );
            assert_eq!((cluster.core("a").last(), cluster.core("a").role()), (last, Role::Follower));
        }
    };
    assert_fenced(&mut cluster);
    let late =
        cluster.request("a", |request| Input::RestoreStored { request, last: meta.last, size: Some(7) });
    assert!(matches!(cluster.outcomes[&late], Outcome::Refused(Refusal::NotLeader { leader: Some(_) })));
    assert_fenced(&mut cluster);
    cluster
        .queue
        .push_back(("a".into(), Input::RestoreStored { request: late, last: meta.last, size: None }));
    cluster.run();
    cluster.advance(1000);
    assert_eq!(
        cluster.core("a").last(),
        cluster.core(&leader).last(),
        "replication should resume once the snapshot is deleted"
    );
}

#[test]
fn restore_waits_for_lease_reads_to_expire() {
    let entry = Entry::new(
        EntryId::new(1, 1),
        EntryKind::Configuration(Configuration::new(vec![Server::voter("a", "a:1")])),
        Bytes::new(),
    );
    let hard_state = HardState { term: Term(1), ..HardState::default() };
    let persisted = Persisted { hard_state, entries: vec![entry], ..Persisted::default() };
    let config = Config { lease_reads: true, ..Config::default() };
    let mut effects = Vec::new();
    let mut core = RaftCore::restore(Peer::new("a", "a:1"), &config, 1, Time::ZERO, persisted, &mut effects)
        .expect("valid persisted state");
    let mut step = |now: Time, input: Input| -> Vec<Outcome> {
        let mut effects = Vec::new();
        core.step(now, input, &mut effects);
        let mut outcomes = Vec::new();
        while let Some(effect) = (!effects.is_empty()).then(|| effects.remove(0)) {
            match effect {
                Effect::Persist(write) => {
                    core.step(now, Input::Persisted { through: write.id }, &mut effects);
                }
                Effect::Resolve { outcome, .. } => outcomes.push(outcome),
                _ => {}
            }
        }
        outcomes
    };
    let mut now = Time::ZERO;
    while now < Time::from_millis(5000) {
        now = now + Duration::from_millis(10);
        step(now, Input::Tick);
    }
    let [Outcome::LeaseRead { until, .. }] = step(now, Input::LeaseRead { request: RequestId(1) })[..] else {
        panic!("the only voter should hold a lease");
    };
    assert!(until > now);
    assert_eq!(step(now, Input::BeginRestore { request: RequestId(2), above: LogIndex(0) }), []);
    let read = step(now, Input::LeaseRead { request: RequestId(3) });
    assert!(matches!(read[..], [Outcome::Read { .. }]), "no new lease: {read:?}");
    let refused = step(now, Input::Barrier { request: RequestId(4) });
    assert_eq!(refused, [Outcome::Refused(Refusal::RestoreInProgress)]);
    assert_eq!(step(until - Duration::from_nanos(1), Input::Tick), []);
    let begun = step(until, Input::Tick);
    assert!(matches!(begun[..], [Outcome::RestoreBegun { .. }]), "{begun:?}");
}
