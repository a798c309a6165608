//! Snapshots that race with a leader change, another snapshot, a panic or a shutdown.

use std::io::{self, Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use raft::core::{Entry, EntryKind, Features, Peer, Request, Response, SnapshotMeta};
use raft::storage::{DataDirectory, LogOptions, MemorySnapshots, SnapshotSink, SnapshotStore, StorageError};
use raft::transport::{Incoming, Responder, SnapshotState};
use raft::{Config, Configuration, EntryId, LogIndex, Raft, RestoreError, Role, SnapshotError, Term};
use tokio::sync::{mpsc, oneshot};
use tokio::time::sleep;

use crate::support::{
    Cluster, CommandRecorder, Gate, HookedTransport, RaftExt as _, Stores, TestServer, address,
    memory_builder, run_in_own_process, start_single, voters, wait_until, with_timeout,
};

/// Requests from forged peers.
impl HookedTransport {
    async fn request(&self, from: &str, request: Request) -> Option<Response> {
        let (responder, response) = Responder::new();
        // Like hashicorp/raft, the injected sender names no expected receiver.
        self.inject(Incoming::Request {
            from: Peer::new(from, address(from)),
            request,
            regard: None,
            responder,
        });
        with_timeout("the response", response).await.ok()
    }

    async fn append(&self, from: &str, term: u64, prev: EntryId, entries: Vec<Entry>, commit: u64) {
        let request = Request::Append { term: Term(term), prev, entries, commit: LogIndex(commit) };
        let response = self.request(from, request).await;
        assert!(matches!(response, Some(Response::Append { success: true, .. })), "{response:?}");
    }

    async fn heartbeat(&self, from: &str, term: u64) {
        self.request(from, Request::Heartbeat { term: Term(term), features: Features::default() }).await;
    }

    /// Sends a whole snapshot, and asserts that it is installed.
    async fn install_whole(&self, from: &str, term: u64, meta: &SnapshotMeta, state: &'static str) {
        let (chunks, response) = self.install(from, term, meta);
        chunks.send(Ok(Bytes::from_static(state.as_bytes()))).await.unwrap();
        drop(chunks);
        let response = with_timeout("the response", response).await.unwrap();
        assert!(matches!(response, Response::InstallSnapshot { success: true, .. }), "{response:?}");
    }

    /// Starts sending a snapshot. Returns the sender for its chunks and the receiver for the response.
    fn install(
        &self,
        from: &str,
        term: u64,
        meta: &SnapshotMeta,
    ) -> (mpsc::Sender<io::Result<Bytes>>, oneshot::Receiver<Response>) {
        let (responder, response) = Responder::new();
        let (chunks, state) = mpsc::channel(4);
        // The transfer is not resumable, so no resume offset is requested.
        self.inject(Incoming::Snapshot {
            from: Peer::new(from, address(from)),
            request: Request::InstallSnapshot { term: Term(term), meta: meta.clone() },
            regard: None,
            meta: meta.clone(),
            state,
            wanted: None,
            responder,
        });
        (chunks, response)
    }
}

/// An in-memory snapshot store that blocks, fails or panics on demand.
#[derive(Clone, Default)]
struct FaultySnapshots {
    inner: MemorySnapshots,
    finish_gate: Gate,
    remove_gate: Gate,
    panics: Arc<AtomicBool>,
    remove_fails: Arc<AtomicBool>,
    /// Makes stored snapshots unreadable until the next one is stored.
    damaged: Arc<AtomicBool>,
}

impl SnapshotStore for FaultySnapshots {
    fn create(&self, meta: &SnapshotMeta) -> Result<Box<dyn SnapshotSink>, StorageError> {
        assert!(!self.panics.load(Ordering::Relaxed), "injected panic");
        Ok(Box::new(FaultySink(self.inner.create(meta)?, self.clone())))
    }

    fn latest(&self) -> Result<Option<SnapshotMeta>, StorageError> {
        self.inner.latest()
    }

    fn open(&self, last: EntryId) -> Result<(SnapshotMeta, Box<dyn Read + Send>), StorageError> {
        if self.damaged.load(Ordering::Relaxed) {
            return Err(StorageError::NoSnapshot { last });
        }
        self.inner.open(last)
    }

    fn remove(&self, last: EntryId) -> Result<(), StorageError> {
        self.remove_gate.wait();
        if self.remove_fails.load(Ordering::Relaxed) {
            return Err(StorageError::io("remove", "a snapshot", io::Error::other("injected error")));
        }
        self.inner.remove(last)
    }
}

struct FaultySink(Box<dyn SnapshotSink>, FaultySnapshots);

impl Write for FaultySink {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

impl SnapshotSink for FaultySink {
    fn finish(self: Box<Self>) -> Result<SnapshotMeta, StorageError> {
        self.1.finish_gate.wait();
        self.1.damaged.store(false, Ordering::Relaxed);
        self.0.finish()
    }
}

fn cluster() -> Cluster {
    Cluster::in_memory(Config { trailing_logs: 0, ..Config::default() })
}

/// Starts a server with the log of `stores`. Also returns its transport and state machine.
async fn start(
    cluster: &Cluster,
    id: &'static str,
    stores: &Stores,
    snapshots: impl SnapshotStore,
) -> (Raft, HookedTransport, CommandRecorder) {
    let transport = HookedTransport::new(&cluster.network, id);
    let recorder = CommandRecorder::default();
    let builder = cluster.builder(id, stores, recorder.clone()).await.snapshots(snapshots);
    (builder.transport(transport.clone()).start().await.unwrap(), transport, recorder)
}

async fn start_follower(stores: &Stores) -> (Raft, HookedTransport, CommandRecorder) {
    start(&cluster(), "f", stores, stores.snapshots.clone()).await
}

/// Starts the only voter, `a`.
async fn start_leader(
    cluster: &Cluster,
    snapshots: &FaultySnapshots,
) -> (Raft, HookedTransport, CommandRecorder) {
    let server = start(cluster, "a", &Stores::default(), snapshots.clone()).await;
    server.0.bootstrap(voters(&["a"])).await.unwrap();
    server.0.wait_until_ready().await;
    server
}

fn latest(snapshots: &MemorySnapshots) -> Option<EntryId> {
    snapshots.latest().unwrap().map(|meta| meta.last)
}

/// The voters: the old leader `l`, the next leader `m`, and the follower under test `f`.
fn members() -> Configuration {
    voters(&["l", "m", "f"])
}

/// The first entries of a follower of `l` in term 5.
fn entries() -> Vec<Entry> {
    let bootstrap = Entry::new(EntryId::new(5, 1), EntryKind::Configuration(members()), Bytes::new());
    vec![bootstrap, command(5, 2)]
}

fn command(term: u64, index: u64) -> Entry {
    Entry::new(EntryId::new(term, index), EntryKind::Command, Bytes::from(format!("{index}@{term}")))
}

fn meta(term: u64, index: u64, state: &str) -> SnapshotMeta {
    SnapshotMeta {
        last: EntryId::new(term, index),
        configuration: members(),
        configuration_index: LogIndex(1),
        size: state.len() as u64,
        annex: Default::default(),
    }
}

/// An old leader's restored snapshot arrives after a new leader was elected. If it were kept, a restart would replace
/// the log with it.
#[tokio::test]
async fn late_snapshot_from_old_leader_is_removed() {
    let stores = Stores::default();
    let (raft, injector, recorder) = start_follower(&stores).await;
    injector.append("l", 5, EntryId::default(), entries(), 2).await;
    let (chunks, response) = injector.install("l", 5, &meta(5, 1000, "late\n"));
    chunks.send(Ok(Bytes::from_static(b"la"))).await.unwrap();
    injector.append("m", 6, EntryId::new(5, 2), vec![command(6, 3)], 3).await;
    chunks.send(Ok(Bytes::from_static(b"te\n"))).await.unwrap();
    drop(chunks);
    let response = with_timeout("the response", response).await.unwrap();
    assert!(matches!(response, Response::InstallSnapshot { success: false, .. }), "{response:?}");
    wait_until("the removal", || latest(&stores.snapshots).is_none()).await;
    // The new leader's snapshot is still installed.
    injector.install_whole("m", 6, &meta(6, 2000, "new\n"), "new\n").await;
    wait_until("the state", || recorder.commands() == ["new"]).await;
    raft.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn late_snapshot_stored_before_crash_is_skipped() {
    // The snapshot is contradicted by an entry before its last index, or by one at that index.
    for entries_after in [1, 2000] {
        let mut all = entries();
        all.extend((3..3 + entries_after).map(|index| command(6, index)));
        let last = all.last().unwrap().id;
        let stores = Stores::with_log(6, all);
        for (index, state) in [(2, "right\n"), (1000, "late\n")] {
            let mut sink = stores.snapshots.create(&meta(5, index, state)).unwrap();
            sink.write_all(state.as_bytes()).unwrap();
            sink.finish().unwrap();
        }
        let (raft, _, recorder) = start_follower(&stores).await;
        assert_eq!(raft.metrics().borrow().last, last, "acknowledged entries were lost");
        assert_eq!(recorder.commands(), ["right"]);
        assert_eq!(latest(&stores.snapshots), Some(EntryId::new(5, 2)));
        raft.shutdown().await;
    }
}

/// No other server has the restored state, and the new leader's log and snapshot end before it.
#[tokio::test]
async fn uncommitted_restore_yields_to_leader_state() {
    let stores = Stores::default();
    let (raft, injector, recorder) = start_follower(&stores).await;
    injector.append("l", 5, EntryId::default(), entries(), 2).await;
    raft.snapshot().await.unwrap();
    injector.install_whole("l", 6, &meta(6, 118, "restored\n"), "restored\n").await;
    wait_until("the restored state", || recorder.commands() == ["restored"]).await;

    let append = |commit| {
        let (prev, entries) = (EntryId::new(5, 2), vec![command(91, 3)]);
        Request::Append { term: Term(91), prev, entries, commit: LogIndex(commit) }
    };
    let response = injector.request("m", append(2)).await;
    let Some(Response::Append { success: false, features, .. }) = response else { panic!("{response:?}") };
    // The follower reports that it needs the leader's snapshot, even though that is older than its own.
    assert!(features.contains(Features::DIVERGED));
    injector.install_whole("m", 91, &meta(5, 2, "right\n"), "right\n").await;
    wait_until("the leader's state", || recorder.commands() == ["right"]).await;
    assert_eq!(raft.metrics().borrow().last, EntryId::new(5, 2));
    injector.append("m", 91, EntryId::new(5, 2), vec![command(91, 3)], 3).await;
    wait_until("the next command", || recorder.commands() == ["right", "3@91"]).await;
    raft.shutdown().await;

    let (raft, _, recorder) = start_follower(&stores).await;
    wait_until("the state after the restart", || recorder.commands() == ["right", "3@91"]).await;
    assert_eq!(latest(&stores.snapshots), Some(EntryId::new(5, 2)));
    raft.shutdown().await;
}

/// Returns a single-voter leader, its transport, a non-voter, and the reader of the snapshot being sent to the
/// non-voter.
async fn start_snapshot_transfer() -> (Raft, HookedTransport, TestServer, SnapshotState) {
    let cluster = cluster();
    let (raft, injector, _) = start_leader(&cluster, &FaultySnapshots::default()).await;
    injector.set_filter(|_, _, request| !matches!(request, Request::InstallSnapshot { .. }));
    raft.propose("x".repeat(1000)).await.unwrap();
    raft.snapshot().await.unwrap();
    let nonvoter = cluster.start("n", Stores::default()).await;
    raft.add_nonvoter("n".into(), address("n").into(), None).await.unwrap();
    wait_until("a snapshot", || !injector.dropped_snapshots.lock().unwrap().is_empty()).await;
    let mut state = injector.dropped_snapshots.lock().unwrap().remove(0);
    assert_eq!(state.read(&mut [0; 10]).unwrap(), 10);
    (raft, injector, nonvoter, state)
}

#[tokio::test(start_paused = true)]
async fn deposed_leader_aborts_outgoing_snapshots() {
    let (raft, injector, _nonvoter, mut state) = start_snapshot_transfer().await;
    let term = raft.metrics().borrow().term;
    injector.heartbeat("z", term.0 + 1).await;
    assert_eq!(raft.metrics().borrow().role, Role::Follower);
    let error = state.read(&mut [0; 10]).expect_err("the transfer should be aborted");
    assert_eq!(error.kind(), io::ErrorKind::ConnectionAborted);
    raft.shutdown().await;
}

/// Committing the restore may need the very server that is still receiving the old state.
#[tokio::test(start_paused = true)]
async fn restore_aborts_outgoing_snapshots() {
    let (raft, _injector, _nonvoter, mut state) = start_snapshot_transfer().await;
    let user_snapshot = meta(3, 500, "new\n");
    with_timeout("the restore", raft.restore(user_snapshot, &b"new\n"[..])).await.unwrap();
    let error = state.read(&mut [0; 10]).expect_err("the transfer should be aborted");
    assert_eq!(error.kind(), io::ErrorKind::ConnectionAborted);
    raft.shutdown().await;
}

struct PanickingReader;

impl Read for PanickingReader {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        panic!("injected panic");
    }
}

#[tokio::test]
async fn panic_while_storing_snapshot_is_recoverable() {
    let store = FaultySnapshots::default();
    let (raft, ..) = start_leader(&cluster(), &store).await;
    raft.propose("x").await.unwrap();
    let user_snapshot = SnapshotMeta { size: 5, ..SnapshotMeta::default() };
    let refused = with_timeout("the restore", raft.restore(user_snapshot.clone(), PanickingReader)).await;
    assert!(matches!(refused, Err(RestoreError::Storage(StorageError::Io { .. }))), "{refused:?}");
    with_timeout("a proposal", raft.propose("y")).await.expect("the server should keep accepting commands");

    store.panics.store(true, Ordering::Relaxed);
    let refused =
        with_timeout("the restore", raft.restore(user_snapshot.clone(), io::repeat(b'x').take(5))).await;
    assert!(matches!(refused, Err(RestoreError::Storage(_))), "{refused:?}");
    let refused = with_timeout("the snapshot", raft.snapshot()).await;
    assert!(matches!(refused, Err(SnapshotError::Storage(_))), "{refused:?}");
    with_timeout("a proposal", raft.propose("z")).await.expect("the server should keep accepting commands");
    store.panics.store(false, Ordering::Relaxed);
    with_timeout("the snapshot", raft.snapshot()).await.unwrap();
    raft.shutdown().await;

    let (raft, injector, _) = start(&cluster(), "f", &Stores::default(), store.clone()).await;
    store.panics.store(true, Ordering::Relaxed);
    let (_chunks, response) = injector.install("l", 50, &meta(50, 1000, "x"));
    assert!(with_timeout("the response", response).await.is_err());
    store.panics.store(false, Ordering::Relaxed);
    injector.install_whole("l", 50, &meta(50, 1000, "x"), "x").await;
    raft.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn server_with_panicked_task_reports_shutdown() {
    let (raft, injector, _) = start_leader(&cluster(), &FaultySnapshots::default()).await;
    injector.set_filter(|_, _, _| panic!("injected panic"));
    let result = raft.add_nonvoter("n".into(), address("n").into(), None);
    assert!(with_timeout("the change", result).await.is_err());
    wait_until("the shutdown", || raft.stats().to_map()["state"] == "Shutdown").await;
    with_timeout("the shutdown", raft.shutdown()).await;
}

/// A snapshot that is already being written lacks the commands acknowledged since it started, so it cannot be reused.
#[tokio::test]
async fn snapshot_includes_all_previously_acknowledged_commands() {
    let (raft, _, machine) = start_leader(&cluster(), &FaultySnapshots::default()).await;
    raft.propose("early").await.unwrap();
    machine.snapshot_gate.close();
    let first = raft.spawn(async |raft| raft.snapshot().await);
    machine.snapshot_gate.reached().await;
    let late = raft.propose("late").await.unwrap().id;
    let second = raft.spawn(async |raft| raft.snapshot().await);
    sleep(Duration::from_millis(50)).await;
    machine.snapshot_gate.open();
    let first = with_timeout("the first snapshot", first).await.unwrap().unwrap();
    let second = with_timeout("the second snapshot", second).await.unwrap().unwrap();
    assert!(first.last < late, "{first:?}");
    assert!(second.last >= late, "{second:?}");
    raft.shutdown().await;
}

#[tokio::test]
async fn pending_snapshot_request_ends_after_install() {
    let (raft, injector, recorder) = start_follower(&Stores::default()).await;
    let gate = &recorder.apply_gate;
    gate.close();
    injector.append("l", 5, EntryId::default(), entries(), 2).await;
    gate.reached().await;
    let snapshot_task = raft.spawn(async |raft| raft.snapshot().await);
    sleep(Duration::from_millis(50)).await;
    assert!(!snapshot_task.is_finished());
    injector.install_whole("l", 5, &meta(5, 1000, "new\n"), "new\n").await;
    gate.open();
    let result = with_timeout("the snapshot", snapshot_task).await.unwrap();
    assert!(matches!(result, Err(SnapshotError::NothingNew)), "{result:?}");
    wait_until("the state", || recorder.commands() == ["new"]).await;
    raft.shutdown().await;
}

/// A snapshot writer keeps the directory locked, but a remaining handle does not.
#[tokio::test]
async fn shutdown_releases_data_directory() {
    run_in_own_process!();
    let dir = tempfile::tempdir().unwrap();
    let mut directory = DataDirectory::open(dir.path()).unwrap();
    let machine = CommandRecorder::default();
    let builder = memory_builder("a", machine.clone()).snapshots(directory.snapshots(2).unwrap());
    let raft = start_single(builder.log_store(directory.log(LogOptions::default()).unwrap())).await;
    drop(directory);
    raft.propose("x").await.unwrap();
    machine.snapshot_gate.close();
    let snapshot_task = raft.spawn(async |raft| raft.snapshot().await);
    machine.snapshot_gate.reached().await;
    let stopping = raft.spawn(async |raft| raft.shutdown().await);
    sleep(Duration::from_millis(100)).await;
    assert!(!stopping.is_finished(), "shutdown should wait for the snapshot writer");
    machine.snapshot_gate.open();
    with_timeout("the shutdown", stopping).await.unwrap();
    assert!(matches!(snapshot_task.await.unwrap(), Err(SnapshotError::Stopped)));
    DataDirectory::open(dir.path()).expect("the directory should be unlocked");
    assert!(raft.open_snapshot(EntryId::new(1, 3)).await.is_err(), "a stopped server opened a snapshot");
}

/// The leader is deposed just as its restored state becomes durable. Until that state is removed, a restart would load
/// it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deposed_restore_fails_only_after_cleanup() {
    for removable in [true, false] {
        let store = FaultySnapshots::default();
        let (raft, injector, _) = start_leader(&cluster(), &store).await;
        raft.barrier().await.unwrap();
        raft.snapshot().await.unwrap();
        let previous = latest(&store.inner);
        store.finish_gate.close();
        store.remove_gate.close();
        store.remove_fails.store(!removable, Ordering::Relaxed);
        let user_snapshot = SnapshotMeta { size: 2, ..SnapshotMeta::default() };
        let restoring = raft.spawn(async move |raft| raft.restore(user_snapshot, &b"x\n"[..]).await);
        store.finish_gate.reached().await;
        let term = raft.metrics().borrow().term;
        injector.heartbeat("z", term.0 + 1).await;
        store.finish_gate.open();
        store.remove_gate.reached().await;
        assert_ne!(latest(&store.inner), previous);
        sleep(Duration::from_millis(20)).await;
        assert!(!restoring.is_finished(), "the restore returned before its snapshot was removed");
        store.remove_gate.open();
        let result = with_timeout("the restore", restoring).await.unwrap();
        if removable {
            assert!(matches!(result, Err(RestoreError::NotLeader { .. })), "{result:?}");
            assert_eq!(latest(&store.inner), previous);
        } else {
            assert!(matches!(result, Err(RestoreError::OutcomeUnknown)), "{result:?}");
            wait_until("the failure", || raft.metrics().borrow().storage_failed).await;
        }
        raft.shutdown().await;
    }
}

/// No commands are applied in between, so a snapshot would normally be skipped as redundant.
#[tokio::test(start_paused = true)]
async fn damaged_snapshot_is_retaken_for_follower() {
    let mut cluster = cluster();
    let store = FaultySnapshots::default();
    let machine = CommandRecorder::default();
    cluster.add_with("a", Stores::default(), machine, |builder| builder.snapshots(store.clone())).await;
    let cluster = cluster.with_voters(&["b", "c"]).await;
    cluster.network.isolate(address("c"));
    let leader = &cluster["a"].raft;
    for n in 0..10 {
        leader.propose(n.to_string()).await.unwrap();
    }
    let snapshot = leader.snapshot().await.unwrap();
    wait_until("the snapshot", || leader.metrics().borrow().snapshot_index == snapshot.last.index).await;
    // Otherwise the leader keeps the entries for c.
    leader.compact_log().await;
    store.damaged.store(true, Ordering::Relaxed);
    cluster.network.heal();
    cluster.wait_for("the state", |server| server.machine.count() == 10).await;
    assert!(!store.damaged.load(Ordering::Relaxed), "c caught up without a new snapshot");
}
