//! Restoring a snapshot from outside the cluster.

use std::io::{self, Read};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use raft::core::SnapshotMeta;
use raft::storage::SnapshotStore;
use raft::testing::{Faults, Operation};
use raft::{
    Config, EntryId, Executor, LogIndex, Operation as ExecutorOperation, ProposeError, Raft, RestoreError,
    SnapshotError,
};
use tokio::task::JoinHandle;

use super::start;
use crate::support::{
    Cluster, CommandRecorder, Gate, RaftExt as _, Stores, TIMEOUT, memory_builder, retry, start_single,
    with_timeout,
};

/// A snapshot from outside the cluster.
fn external_snapshot(index: u64, state: &str) -> (SnapshotMeta, io::Cursor<Vec<u8>>) {
    let meta =
        SnapshotMeta { last: EntryId::new(3, index), size: state.len() as u64, ..SnapshotMeta::default() };
    (meta, io::Cursor::new(state.as_bytes().to_vec()))
}

#[tokio::test(start_paused = true)]
async fn external_snapshot_is_restored_on_every_server() {
    let origin = Cluster::bootstrapped(&["x"], Config::default()).await;
    for n in 0..30 {
        origin.servers[0].raft.propose(format!("old {n}")).await.unwrap();
    }
    let snapshot = origin.servers[0].raft.snapshot().await.unwrap();
    let (meta, state) = origin.servers[0].raft.open_snapshot(snapshot.last).await.unwrap();

    let mut cluster = Cluster::bootstrapped(&["a", "b", "c"], Config::default()).await;
    let leader = cluster.leader().await;
    leader.raft.propose("gone").await.unwrap();
    let members = leader.raft.configuration();
    let restored = with_timeout("the restore", leader.raft.restore(meta.clone(), state)).await.unwrap();
    assert!(restored.index > meta.last.index);
    assert_eq!(restored.term, leader.raft.stats().term);
    assert_eq!(leader.raft.configuration(), members, "the restore changed the configuration");
    leader.raft.linearizable_read().await.unwrap();
    let applied = leader.raft.propose("new").await.unwrap();
    assert_eq!(
        applied.id.index,
        LogIndex(restored.index.0 + 2),
        "expected exactly one leader entry between the restore and the proposal"
    );
    let mut expected: Vec<String> = (0..30).map(|n| format!("old {n}")).collect();
    expected.push("new".to_owned());
    cluster.wait_for("the restore", |server| server.commands() == expected).await;
    cluster.wait_for("the snapshot", |server| server.raft.stats().last_snapshot == restored).await;
    cluster.restart_all().await;
    cluster.leader().await;
    cluster.wait_for("recovery", |server| server.commands() == expected).await;
    // Restores again, now from an index below the end of the log. Indexes keep increasing.
    let leader = cluster.leader().await;
    let before = leader.raft.stats().last.index;
    let (meta, state) = external_snapshot(2, "again\n");
    let restored = with_timeout("the restore", leader.raft.restore(meta, state)).await.unwrap();
    assert!(restored.index > before);
    cluster.wait_for("the restore", |server| server.commands() == ["again"]).await;
}

#[tokio::test(start_paused = true)]
async fn failed_restore_changes_nothing() {
    let cluster = Cluster::bootstrapped(&["a", "b", "c"], Config::default()).await;
    cluster.leader().await;
    cluster.wait_for("a leader", |server| server.raft.metrics().borrow().leader.is_some()).await;
    let (meta, state) = external_snapshot(9, "x\n");
    let refused = cluster["b"].raft.restore(meta, state).await;
    assert!(matches!(refused, Err(RestoreError::NotLeader { leader: Some(_) })), "{refused:?}");

    let faults = Faults::new();
    let stores = Stores::default();
    let recorder = CommandRecorder::default();
    let builder = stores.builder("a", recorder.clone());
    let raft = start_single(builder.snapshots(faults.store(stores.snapshots.clone()))).await;
    raft.propose("kept").await.unwrap();
    let (meta, _) = external_snapshot(9, "short\n");
    let refused = raft.restore(meta.clone(), io::empty()).await;
    assert!(matches!(refused, Err(RestoreError::WrongSize { expected: 6, read: 0 })), "{refused:?}");
    let refused = raft.restore(meta.clone(), io::repeat(b'x')).await;
    assert!(matches!(refused, Err(RestoreError::WrongSize { expected: 6, .. })), "{refused:?}");
    let broken = Read::chain(io::Cursor::new(b"sho".to_vec()), FailingReader);
    let refused = raft.restore(meta, broken).await;
    assert!(matches!(refused, Err(RestoreError::State(_))), "{refused:?}");
    let (meta, state) = external_snapshot(u64::MAX, "x\n");
    let refused = raft.restore(meta, state).await;
    assert!(matches!(refused, Err(RestoreError::Invalid)), "{refused:?}");
    for operation in [Operation::CreateSnapshot, Operation::WriteSnapshot, Operation::FinishSnapshot] {
        faults.fail(operation, 0);
        let (meta, state) = external_snapshot(9, "x\n");
        let refused = raft.restore(meta, state).await;
        let is_expected = match operation {
            // The snapshot of the present state is the first to be finished.
            Operation::FinishSnapshot => matches!(refused, Err(RestoreError::NotSaved(_))),
            _ => matches!(refused, Err(RestoreError::Write(_) | RestoreError::Storage(_))),
        };
        assert!(is_expected, "{refused:?}");
    }
    assert_eq!(faults.failed(), 3);
    raft.propose("and more").await.expect("the server should keep accepting commands");
    assert_eq!(recorder.commands(), ["kept", "and more"]);
    assert_eq!(stores.snapshots.latest().unwrap(), None);
    raft.shutdown().await;
    let (meta, state) = external_snapshot(9, "x\n");
    assert!(matches!(raft.restore(meta, state).await, Err(RestoreError::Stopped)));
}

/// The server handles the stored snapshot and the request in the same iteration of its event loop.
#[tokio::test]
async fn snapshot_request_during_restore_does_not_stall() {
    let stores = Stores::default();
    let (raft, recorder) = start(Config::default(), &stores).await;
    let reader_gate = Gate::default();
    reader_gate.close();
    let restore = spawn_restore(&raft, 9, BlockingReader(reader_gate.clone()).chain(&b"r\n"[..]));
    propose_until_overloaded(&raft).await;
    reader_gate.open();
    let taken = with_timeout("the snapshot", raft.snapshot()).await;
    assert!(matches!(taken, Ok(_) | Err(SnapshotError::NothingNew)), "{taken:?}");

    with_timeout("the restore", restore).await.unwrap().unwrap();
    with_timeout("a proposal", raft.propose("next")).await.unwrap();
    assert_eq!(recorder.commands(), ["r", "next"]);
}

/// A restore whose reader blocks forever stops blocking proposals once it is cancelled, and returns on shutdown.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stalled_restore_can_be_cancelled() {
    let (raft, recorder) = start(Config::default(), &Stores::default()).await;
    let reader_gate = Gate::default();
    reader_gate.close();
    let restore = |index| spawn_restore(&raft, index, BlockingReader(reader_gate.clone()));
    let cancelled = restore(5);
    propose_until_overloaded(&raft).await;
    cancelled.abort();
    retry("a proposal", async || raft.propose("y").await).await;
    let waiting = restore(9);
    propose_until_overloaded(&raft).await;
    with_timeout("the shutdown", raft.shutdown()).await;
    let end = with_timeout("the response", waiting).await.unwrap();
    assert!(matches!(end, Err(RestoreError::OutcomeUnknown)), "{end:?}");
    assert!(recorder.commands().contains(&"y".to_owned()));
    reader_gate.open();
}

/// A cancelled restore stores nothing, however late its data arrives. The next start would load it as the newest
/// snapshot.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cancelled_restore_stores_nothing() {
    let stores = Stores::default();
    let (raft, recorder) = start(Config::default(), &stores).await;
    let reader_gate = Gate::default();
    reader_gate.close();
    let cancelled = spawn_restore(&raft, 5, Read::chain(&b"x\n"[..], BlockingReader(reader_gate.clone())));
    propose_until_overloaded(&raft).await;
    cancelled.abort();
    retry("a proposal", async || raft.propose("y").await).await;
    reader_gate.open();
    raft.shutdown().await;
    assert_eq!(stores.snapshots.latest().unwrap(), None);
    assert!(recorder.commands().contains(&"y".to_owned()));
}

/// The same backup is restored again after a cancelled attempt. Both snapshots get the same id, and the first attempt's
/// cleanup runs after the second snapshot has been installed.
#[tokio::test(start_paused = true)]
async fn cancelled_restore_does_not_remove_retried_snapshot() {
    let stores = Stores::default();
    let slow = Arc::new(AtomicBool::new(true));
    let executor = {
        let slow = Arc::clone(&slow);
        Executor::tasks(move |operation| match operation {
            ExecutorOperation::Store if slow.load(Ordering::SeqCst) => TIMEOUT / 2,
            _ => Duration::ZERO,
        })
    };
    let raft = start_single(stores.builder("a", CommandRecorder::default()).executor(executor)).await;
    let cancelled = spawn_restore(&raft, 1000, io::empty());
    tokio::time::sleep(TIMEOUT / 8).await;
    cancel_restore(&raft, &cancelled).await;
    slow.store(false, Ordering::SeqCst);
    let (meta, state) = external_snapshot(1000, "x\n");
    let restored = with_timeout("the restore", raft.restore(meta, state)).await.unwrap();
    tokio::time::sleep(TIMEOUT).await;
    assert_eq!(stores.snapshots.latest().unwrap().map(|meta| meta.last), Some(restored));
    raft.propose("y").await.unwrap();
    raft.shutdown().await;
    let (raft, recorder) = start(Config::default(), &stores).await;
    raft.linearizable_read().await.unwrap();
    assert_eq!(recorder.commands(), ["x", "y"]);
}

/// A cancelled attempt finishes while the retry is still being stored. Writes must stay blocked, because a restart
/// would replace them with the restored snapshot.
#[tokio::test(start_paused = true)]
async fn cancelled_restore_does_not_unblock_writes_during_retry() {
    let store_times = Arc::new(Mutex::new(vec![TIMEOUT / 2, TIMEOUT / 4]));
    let executor = Executor::tasks(move |operation| match operation {
        ExecutorOperation::Store => store_times.lock().unwrap().pop().unwrap_or_default(),
        _ => Duration::ZERO,
    });
    let raft = start_single(memory_builder("a", CommandRecorder::default()).executor(executor)).await;
    let cancelled = spawn_restore(&raft, 1000, io::empty());
    tokio::time::sleep(TIMEOUT / 8).await;
    cancel_restore(&raft, &cancelled).await;
    let restored = spawn_restore(&raft, 1000, &b"x\n"[..]);
    // Lets the first attempt finish.
    tokio::time::sleep(TIMEOUT / 4).await;
    assert_eq!(raft.propose("y").await, Err(ProposeError::Overloaded));
    with_timeout("the restore", restored).await.unwrap().unwrap();
}

/// Cancels a running restore, and waits until the server accepts commands again.
async fn cancel_restore<T>(raft: &Raft, restore: &JoinHandle<T>) {
    assert_eq!(raft.propose("x").await, Err(ProposeError::Overloaded));
    restore.abort();
    retry("a proposal", async || raft.propose("gone").await).await;
}

/// Proposes until a running restore blocks proposals.
async fn propose_until_overloaded(raft: &Raft) {
    let propose =
        async || raft.propose("x").await.err().filter(|error| *error == ProposeError::Overloaded).ok_or(());
    retry("the restore to start", propose).await;
}

/// Starts to restore a snapshot of two bytes.
fn spawn_restore(
    raft: &Raft,
    index: u64,
    state: impl Read + Send + 'static,
) -> JoinHandle<Result<EntryId, RestoreError>> {
    raft.spawn(async move |raft| raft.restore(external_snapshot(index, "x\n").0, state).await)
}

/// A reader that blocks while its gate is closed, and then reports the end of the data.
struct BlockingReader(Gate);

impl Read for BlockingReader {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        self.0.wait();
        Ok(0)
    }
}

struct FailingReader;

impl Read for FailingReader {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        Err(io::Error::other("injected read error"))
    }
}

#[tokio::test]
async fn restore_waits_for_the_proposals_before_it() {
    let (raft, recorder) = start(Config::default(), &Stores::default()).await;
    raft.propose("first").await.unwrap();
    recorder.apply_gate.close();
    // The first command blocks in the state machine, and the second is queued behind it.
    let applying = raft.submit("applying").await.unwrap();
    recorder.apply_gate.reached().await;
    let waiting = raft.submit("waiting").await.unwrap();
    let index = waiting.id.index;
    raft.wait_for("the commit", |m| m.commit_index >= index).await;
    let (meta, state) = external_snapshot(0, "restored\n");
    let restoring = raft.spawn(async move |raft| raft.restore(meta, state).await);
    retry("a refusal", async || raft.submit("late").await.err().ok_or(())).await;
    recorder.apply_gate.open();
    applying.applied().await.unwrap();
    waiting.applied().await.unwrap();
    assert!(with_timeout("the restore", restoring).await.unwrap().unwrap().index > index);
    raft.barrier().await.unwrap();
    assert_eq!(recorder.commands(), ["restored"]);
}
