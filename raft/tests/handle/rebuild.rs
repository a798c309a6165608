//! Digests, quarantine, and the replacement of a state.

use std::io::{self, Read as _};
use std::sync::atomic::Ordering;
use std::time::Duration;

use raft::core::Peer;
use raft::internals::Repairs;
use raft::internals::repair::Blocked;
use raft::storage::MemorySnapshots;
use raft::testing::{Faults, Operation};
use raft::{
    DigestError, EntryId, LogIndex, ProposeError, ReadError, RepairError, RestoreError, SnapshotError,
};
use tokio::time::{Instant, sleep};

use super::scripted::{FailingReader, Scripted, ScriptedSnapshots, backup, start, wait_for_count};
use crate::support::logs::capture_thread;
use crate::support::{Counter, RaftExt as _, Stores, TestServer, memory_builder, start_single, with_timeout};

#[tokio::test(start_paused = true)]
async fn server_keeps_the_digest_of_the_latest_request() {
    let cluster = start(&["a"], Stores::default, Scripted::default).await;
    let TestServer { raft, machine, .. } = &cluster["a"];
    let digest = async |id: EntryId| with_timeout("the digest", raft.digest(id.index)).await;
    let (first, second, _) = tokio::join!(raft.request_digests(), raft.request_digests(), raft.barrier());
    assert_eq!(
        [digest(first.unwrap()).await, digest(second.unwrap()).await],
        [Err(DigestError::Skipped), Ok(2)]
    );
    assert_eq!(machine.calls_of("digest"), 1);
    for call in ["digest", "hash"] {
        machine.fail(call);
        let result = digest(raft.request_digests().await.unwrap()).await;
        assert!(matches!(result, Err(DigestError::Failed(text)) if text.contains("injected")));
    }
    let before_restore = raft.request_digests().await.unwrap();
    let (meta, state) = backup(raft).await;
    raft.restore(meta, state).await.unwrap();
    raft.barrier().await.unwrap();
    assert_eq!(digest(before_restore).await, Err(DigestError::Skipped));

    let plain = start_single(memory_builder("a", Counter::default())).await;
    assert_eq!(
        plain.digest(plain.request_digests().await.unwrap().index).await,
        Err(DigestError::Unsupported)
    );
}

#[tokio::test(start_paused = true)]
async fn quarantined_server_serves_neither_reads_nor_commands() {
    let cluster = start(&["a", "b"], Stores::default, Scripted::default).await;
    sleep(Duration::from_secs(1)).await;
    assert!(cluster["a"].raft.lease_read().await.unwrap().is_by_lease());
    for (id, leader) in [("a", None), ("b", Some(Peer::new("a", "a:1")))] {
        let raft = &cluster[id].raft;
        Repairs(raft).set_quarantined(true).await;
        assert!(raft.current_metrics().quarantined);
        assert_eq!(raft.lease_read().await.unwrap_err(), ReadError::Quarantined);
        assert_eq!(raft.linearizable_read().await, Err(ReadError::Quarantined));
        assert_eq!(raft.propose_all(["x"]).await, [Err(ProposeError::NotLeader { leader })]);
        Repairs(raft).set_quarantined(false).await;
        raft.linearizable_read().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn rebuild_replaces_a_state_that_has_diverged_or_is_blocked() {
    for is_blocked in [false, true] {
        let cluster = start(&["a", "b"], Stores::default, Scripted::default).await;
        let (leader, TestServer { raft, machine, .. }) = (&cluster["a"].raft, &cluster["b"]);
        if is_blocked {
            machine.fail_with("apply", io::Error::other(Blocked("unknown command".into())));
        }
        leader.propose("x").await.unwrap();
        sleep(Duration::from_millis(200)).await;
        assert_eq!(raft.current_metrics().quarantined, is_blocked);
        assert_eq!(matches!(raft.snapshot().await, Err(SnapshotError::StateMachineBusy)), is_blocked);
        machine.counter.count.store(99, Ordering::SeqCst);

        let rebuild = Repairs(raft).begin_rebuild().await.unwrap();
        assert!(matches!(Repairs(raft).begin_rebuild().await, Err(RepairError::Busy)));
        leader.propose("x").await.unwrap();
        sleep(Duration::from_millis(200)).await;
        assert_eq!(machine.counter.count(), 99);
        let (meta, state) = backup(leader).await;
        let cut_off = rebuild.finish(meta.last, FailingReader(Some(io::ErrorKind::UnexpectedEof))).await;
        assert!(matches!(cut_off, Err(RepairError::Storage(_))));
        with_timeout("the rebuild", Repairs(raft).begin_rebuild().await.unwrap().finish(meta.last, state))
            .await
            .unwrap();
        leader.propose("x").await.unwrap();
        wait_for_count(&cluster, 5).await;
        assert!(!raft.current_metrics().quarantined);

        let rebuild = Repairs(raft).begin_rebuild().await.unwrap();
        raft.shutdown().await;
        assert!(matches!(rebuild.finish(EntryId::new(9, 99), io::empty()).await, Err(RepairError::Stopped)));
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_durable_state_machine_waits_for_space_to_restore() {
    for (machine, kind, attempts) in [
        (Scripted::durable(), io::ErrorKind::StorageFull, 4),
        (Scripted::durable(), io::ErrorKind::InvalidData, 1),
        (Scripted::default(), io::ErrorKind::StorageFull, 1),
    ] {
        let logs = capture_thread();
        let raft = start_single(memory_builder("a", machine.clone())).await;
        (0..9).for_each(|_| machine.fail_with("restore", kind.into()));
        let (meta, state) = backup(&raft).await;
        // The load of the backup fails at once. It is the return to the previous state that has no alternative.
        raft.spawn(async move |raft| raft.restore(meta, state).await);
        // The attempts are at 0, 1, 3, 7 and 15 s.
        sleep(Duration::from_secs(8)).await;
        assert_eq!(
            [raft.current_metrics().storage_failed, logs.contains(&["the state machine failed"])],
            [attempts == 1; 2]
        );
        let start = Instant::now();
        raft.shutdown().await;
        assert!(start.elapsed() < Duration::from_secs(1));
        assert_eq!(machine.calls_of("restore"), 1 + attempts);
    }
}

#[tokio::test(start_paused = true)]
async fn restore_keeps_the_header_and_ends_fenced_proposals() {
    let (machine, faults) = (Scripted::default(), Faults::new());
    let raft = start_single(
        memory_builder("a", machine.clone()).snapshots(faults.store(MemorySnapshots::default())),
    )
    .await;
    let (mut meta, state) = backup(&raft).await;
    faults.fail(Operation::WriteSnapshot, 0);
    let failed = with_timeout("the restore", raft.restore(meta.clone(), state)).await;
    assert!(matches!(failed, Err(RestoreError::Write(_))));

    // The highest index that is allowed.
    meta.last.index = LogIndex(1 << 62);
    let state = [7, 7, 3][..].chain(FailingReader(Some(io::ErrorKind::Interrupted))).chain(&[0; 5][..]);
    let (_, restored) = tokio::join!(raft.propose("x"), raft.restore(meta, state));
    let EntryId { term, index } = restored.unwrap();
    let outdated =
        raft.propose(raft::Proposal::new("x").in_term(term).with_restored_index(LogIndex::ZERO)).await;
    assert!(matches!(outdated, Err(ProposeError::NotLeader { .. })));
    raft.propose(raft::Proposal::new("x").in_term(term).with_restored_index(index)).await.unwrap();
    assert_eq!(machine.counter.count(), 0x03_0002);
}

#[tokio::test(start_paused = true)]
async fn compaction_fails_with_the_state_machine_or_an_unsuitable_store() {
    let cluster = start(&["a", "b"], Stores::default, Scripted::durable).await;
    let TestServer { raft, machine, .. } = &cluster["a"];
    assert!(matches!(Repairs(raft).compact_to_checkpoint().await, Err(RepairError::Refused(_))));
    machine.fail("write");
    assert!(matches!(raft.snapshot().await, Err(SnapshotError::Storage(_))));
    machine.fail("commit");
    assert!(matches!(raft.snapshot().await, Err(SnapshotError::Stopped)));
    cluster["b"].machine.fail("commit");
    assert!(matches!(Repairs(&cluster["b"].raft).compact_to_checkpoint().await, Err(RepairError::Stopped)));
    cluster["b"].raft.wait_for("the failure", |metrics| metrics.storage_failed).await;
}

#[tokio::test]
async fn unsupported_rewrite_or_a_panic_while_opening_a_snapshot_fails_only_that_call() {
    let machine = Scripted::default();
    let snapshots = ScriptedSnapshots(MemorySnapshots::default(), machine.clone());
    let raft = start_single(memory_builder("a", machine.clone()).snapshots(snapshots)).await;
    assert!(matches!(Repairs(&raft).rewrite_log().await, Err(RepairError::Storage(_))));
    machine.fail("open");
    assert!(
        raft.open_snapshot(EntryId::default()).await.is_err_and(|error| error.to_string().contains("panic"))
    );
    raft.propose("x").await.unwrap();
}
