//! Recovery from quorum loss on running servers, and the return of those that it has left behind.

use raft::fence::{Contact, Side};
use raft::internals::Repairs;
use raft::storage::{LogStore as _, SnapshotStore as _};
use raft::testing::{Faults, Operation};
use raft::{Config, EntryId, Incarnation, LogIndex, Raft, RepairError, SnapshotSchedule};

use super::scripted::{Scripted, ScriptedSnapshots, backup, start, wait_for_count};
use crate::support::logs::capture_thread;
use crate::support::{Cluster, RaftExt as _, Stores, TestServer, memory_builder, retry, voters};

/// Two voters without a leader. Their stores have the faults.
async fn partitioned() -> (Cluster<Scripted>, Faults) {
    let (mut cluster, faults) = (start(&["a", "b"], Stores::default, Scripted::durable).await, Faults::new());
    cluster.network.isolate("b:1");
    cluster.shutdown().await;
    for TestServer { id, stores, machine, .. } in std::mem::take(&mut cluster.servers) {
        let log = faults.store(stores.log.clone());
        let snapshots = faults.store(ScriptedSnapshots(stores.snapshots.clone(), machine.clone()));
        cluster.add_with(id, stores, machine, |builder| builder.log_store(log).snapshots(snapshots)).await;
    }
    (cluster, faults)
}

fn last(raft: &Raft) -> EntryId {
    raft.current_metrics().last
}

#[tokio::test(start_paused = true)]
async fn survivor_joins_the_recovered_cluster_and_votes_only_as_an_initial_voter() {
    for is_initial_voter in [true, false] {
        let (cluster, _) = partitioned().await;
        let (a, b) = (&cluster["a"].raft, &cluster["b"].raft);
        Repairs(a).recover(last(a), voters(&["a", "b"])).await.unwrap();
        let (meta, state) = backup(a).await;
        Repairs(b).join_recovered(last(b), meta, state, is_initial_voter).await.unwrap();
        assert_eq!((last(b), cluster["b"].machine.calls_of("restore")), (last(a), 1));
        assert_eq!(b.current_metrics().incarnation == Incarnation::BOOTSTRAP, is_initial_voter);
    }
}

#[tokio::test(start_paused = true)]
async fn failure_in_the_middle_of_a_recovery_stops_the_server() {
    // What fails: a scripted call, or the write to the log after this many.
    for (call, failure) in [
        ("recover", Ok("commit")),
        ("recover", Err(0)),
        ("join", Ok("restore")),
        ("join", Ok("unmark")),
        ("join", Err(0)),
        ("join", Err(1)),
        ("rejoin", Ok("commit")),
        ("rejoin", Ok("restore")),
        ("rejoin", Ok("unmark")),
        ("rejoin", Ok("list")),
        ("rejoin", Err(0)),
        ("rejoin", Err(1)),
    ] {
        let (mut cluster, faults) = partitioned().await;
        let (a, b) = (cluster["a"].raft.clone(), cluster["b"].raft.clone());
        Repairs(&a).recover(last(&a), voters(&["a", "b"])).await.unwrap();
        let (meta, state) = backup(&a).await;
        a.shutdown().await;
        match failure {
            Ok(name) => cluster["b"].machine.fail(name),
            Err(writes) => faults.fail(Operation::Write, writes),
        }
        let result = match call {
            "recover" => Repairs(&b).recover(last(&b), voters(&["b"])).await,
            "join" => Repairs(&b).join_recovered(last(&b), meta, state, false).await,
            _ => Repairs(&b).rejoin(last(&b), meta, state).await,
        };
        assert!(matches!(result, Err(RepairError::Storage(_))), "{call} {failure:?}: {result:?}");
        assert!(b.current_metrics().storage_failed);
        b.shutdown().await;
        cluster.resume("b").await.unwrap();
        let metrics = cluster["b"].raft.current_metrics();
        // The old incarnation must not count in the new cluster.
        let has_joined = metrics.configuration.cluster() == a.stats().cluster;
        assert_eq!(has_joined, metrics.incarnation != Incarnation::BOOTSTRAP, "{call} {failure:?}");
        assert_eq!(cluster["b"].machine.counter.count(), 2);
    }
}

#[tokio::test(start_paused = true)]
async fn server_that_was_left_behind_is_fenced_until_it_rejoins() {
    let ((mut cluster, faults), logs) = (partitioned().await, capture_thread());
    let (a, b) = (cluster["a"].raft.clone(), cluster["b"].raft.clone());
    Repairs(&a).recover(last(&a), voters(&["a"])).await.unwrap();
    a.wait_until_ready().await;
    a.propose("x").await.unwrap();
    let side = b.meet(a.side().await.unwrap(), Contact::new(true, true)).await.unwrap();
    assert_eq!(side.fence().map(|fence| fence.continues), a.stats().cluster);
    assert!(
        logs.contains(&["this server is fenced"]) && !logs.contains(&["takes part in its cluster again"])
    );

    // Without the snapshot, the intent to rejoin has no effect.
    let (meta, state) = backup(&a).await;
    faults.fail(Operation::FinishSnapshot, 0);
    assert!(matches!(Repairs(&b).rejoin(last(&b), meta, state).await, Err(RepairError::Storage(_))));
    b.shutdown().await;
    cluster.resume("b").await.unwrap();
    let TestServer { raft: b, stores, .. } = &cluster["b"];
    assert_eq!(b.current_metrics().superseded_by, a.stats().cluster);

    // A snapshot of the old history must not remain the newest.
    let (meta, state) = backup(&a).await;
    let later = raft::core::SnapshotMeta { last: EntryId::new(u64::MAX / 4, 99), ..Default::default() };
    stores.snapshots.create(&later).unwrap().finish().unwrap();
    Repairs(b).rejoin(last(b), meta.clone(), state).await.unwrap();
    assert_eq!([last(b), stores.log.clone().recover().unwrap().base], [meta.last; 2]);
    assert_eq!(stores.snapshots.latest().unwrap(), Some(meta));
    cluster.network.heal();
    a.add_voter("b".into(), "b:1".into(), None).await.unwrap();
    wait_for_count(&cluster, 3).await;
    let recorded = a.record_acknowledgements(Vec::new()).await.unwrap();
    assert!(!a.entry(recorded.index).await.unwrap().extensions.is_empty());
}

#[tokio::test(start_paused = true)]
async fn server_that_has_rejoined_the_original_remembers_the_side_that_it_has_left() {
    let (mut cluster, _) = partitioned().await;
    let (a, b) = (cluster["a"].raft.clone(), cluster["b"].raft.clone());
    let (meta, state) = backup(&a).await;
    Repairs(&b).recover(last(&b), voters(&["b", "c"])).await.unwrap();
    let recovered = Side::new(b.side().await.unwrap().history, true);
    Repairs(&b).rejoin(last(&b), meta, state).await.unwrap();
    assert_eq!(b.meet(recovered.clone(), Contact::new(true, true)).await.unwrap().fence(), None);
    b.shutdown().await;
    cluster.resume("b").await.unwrap();
    assert_eq!(cluster["b"].raft.meet(recovered, Contact::new(true, true)).await.unwrap().fence(), None);
}

#[tokio::test(start_paused = true)]
async fn application_supersedes_only_the_cluster_that_it_names() {
    let cluster = start(&["a", "b"], Stores::default, Scripted::default).await;
    let own = cluster["a"].raft.stats().cluster.unwrap();
    let successor = own.successor(1);
    cluster.stop("b").await;
    cluster["a"].raft.supersede(successor).await;
    assert_eq!(cluster["a"].raft.current_metrics().superseded_by, Some(successor));
    for (old, expected) in [(own.successor(2), None), (own, Some(successor))] {
        let builder = cluster["b"].stores.builder("b", Scripted::default()).superseded(old, successor);
        assert_eq!(builder.start().await.unwrap().current_metrics().superseded_by, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn refused_recovery_changes_nothing() {
    let empty = memory_builder("a", Scripted::default()).start().await.unwrap();
    assert!(matches!(
        Repairs(&empty).recover(last(&empty), voters(&["a"])).await,
        Err(RepairError::Refused(_))
    ));

    let cluster = start(&["a", "b"], Stores::on_disk, Scripted::durable).await;
    let TestServer { raft, machine, .. } = &cluster["a"];
    assert!(matches!(Repairs(raft).recover(last(raft), voters(&["a"])).await, Err(RepairError::Refused(_))));
    assert_eq!(raft.current_metrics().snapshot_index, LogIndex::ZERO);
    // After a checkpoint, it needs a snapshot to fall back to.
    Repairs(raft).compact_to_checkpoint().await.unwrap();
    machine.fail("write");
    assert!(matches!(Repairs(raft).recover(last(raft), voters(&["a"])).await, Err(RepairError::Storage(_))));
    raft.propose("x").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn chosen_snapshot_schedule_outlasts_a_recovery() {
    let config = Config { snapshot_threshold: 1000, ..Config::default() };
    let builder = Stores::on_disk().builder("a", Scripted::durable()).config(config);
    let raft = builder.snapshot_schedule(SnapshotSchedule::Adaptive).start().await.unwrap();
    raft.bootstrap(voters(&["a", "b", "c"])).await.unwrap();
    retry("the recovery", async || Repairs(&raft).recover(last(&raft), voters(&["a", "b"])).await).await;
    Repairs(&raft).compact_to_checkpoint().await.expect("the adaptive schedule uses checkpoints");
}
