//! Snapshots that race with a leader change, another snapshot, a panic or a shutdown.

use std::io::{self, Read, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use raft::core::{
    Entry, EntryKind, ExpectedPeer, Features, HardState, Peer, Request, Response, Sequence, SnapshotMeta,
    WriteId,
};
use raft::storage::{
    DataDirectory, LogOptions, LogStore, MemoryLog, MemorySnapshots, SnapshotSink, SnapshotStore,
    StorageError,
};
use raft::transport::{Inbox, Incoming, MemoryNetwork, MemoryTransport, Responder, SnapshotState, Transport};
use raft::{
    Config, Configuration, EntryId, Executor, LogIndex, Raft, RestoreError, Role, ServerAddress, ServerId,
    SnapshotError, SnapshotWriter, StateMachine, Term,
};
use tokio::sync::{mpsc, oneshot};
use tokio::time::sleep;

use crate::support::{
    CommandRecorder, Gate, RaftExt as _, address, steady_clock, voters, wait_until, with_timeout,
};

/// A transport through which a test injects requests from any peer.
#[derive(Clone)]
struct InjectingTransport {
    inner: MemoryTransport,
    inbox: Arc<Mutex<Option<Inbox>>>,
    /// Outgoing snapshots, collected here instead of being sent if `captures_snapshots` is set.
    captured_snapshots: Arc<Mutex<Vec<SnapshotState>>>,
    captures_snapshots: bool,
    panics: Arc<AtomicBool>,
}

impl InjectingTransport {
    fn new(network: &MemoryNetwork, id: &str) -> Self {
        Self {
            inner: network.transport(address(id)),
            inbox: Arc::default(),
            captured_snapshots: Arc::default(),
            captures_snapshots: false,
            panics: Arc::default(),
        }
    }

    fn inject(&self, incoming: Incoming) {
        let inbox = self.inbox.lock().unwrap().clone().unwrap();
        assert!(inbox.try_send(incoming).is_ok(), "the inbox is full");
    }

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

impl Transport for InjectingTransport {
    fn start(&self, local: Peer, inbox: Inbox) {
        *self.inbox.lock().unwrap() = Some(inbox.clone());
        self.inner.start(local, inbox);
    }

    fn local_address(&self) -> ServerAddress {
        self.inner.local_address()
    }

    fn send(&self, to: &Peer, sequence: Sequence, request: Request, expected_peer: ExpectedPeer) {
        assert!(!self.panics.load(Ordering::Relaxed), "injected panic");
        self.inner.send(to, sequence, request, expected_peer);
    }

    fn send_snapshot(
        &self,
        to: &Peer,
        sequence: Sequence,
        request: Request,
        expected_peer: ExpectedPeer,
        state: SnapshotState,
        checksum: Option<u64>,
    ) {
        if self.captures_snapshots {
            self.captured_snapshots.lock().unwrap().push(state);
        } else {
            self.inner.send_snapshot(to, sequence, request, expected_peer, state, checksum);
        }
    }

    fn retain(&self, members: &[ServerId]) {
        self.inner.retain(members);
    }

    fn shutdown(&self) {
        *self.inbox.lock().unwrap() = None;
        self.inner.shutdown();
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
    /// Set when a snapshot is fully written and about to become durable.
    finish_started: Arc<AtomicBool>,
    /// Makes stored snapshots unreadable until the next one is stored.
    damaged: Arc<AtomicBool>,
}

impl FaultySnapshots {
    fn latest_index(&self) -> Option<LogIndex> {
        self.inner.latest().unwrap().map(|meta| meta.last.index)
    }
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
        self.1.finish_started.store(true, Ordering::Relaxed);
        self.1.finish_gate.wait();
        self.1.damaged.store(false, Ordering::Relaxed);
        self.0.finish()
    }
}

/// A `CommandRecorder` whose snapshot writer blocks while the gate is closed.
#[derive(Clone, Default)]
struct SlowWriter {
    recorder: CommandRecorder,
    gate: Gate,
    snapshot_started: Arc<AtomicBool>,
}

impl StateMachine for SlowWriter {
    fn apply(&mut self, commands: &[Entry]) -> Vec<Bytes> {
        self.recorder.apply(commands)
    }

    fn snapshot(&self) -> SnapshotWriter {
        let (writer, gate) = (self.recorder.snapshot(), self.gate.clone());
        self.snapshot_started.store(true, Ordering::Relaxed);
        Box::new(move |out| {
            gate.wait();
            writer(out)
        })
    }

    fn restore(&mut self, state: &mut dyn Read) -> io::Result<()> {
        self.recorder.restore(state)
    }
}

async fn start(
    id: &str,
    machine: impl StateMachine,
    log: impl LogStore,
    snapshots: impl SnapshotStore,
    transport: impl Transport,
) -> Raft {
    Raft::builder(id, machine)
        .config(Config { trailing_logs: 0, ..Config::default() })
        .log_store(log)
        .snapshots(snapshots)
        .transport(transport)
        .executor(Executor::threads().with_clock(steady_clock()))
        .start()
        .await
        .unwrap()
}

async fn start_empty(id: &str, machine: impl StateMachine, transport: impl Transport) -> Raft {
    start(id, machine, MemoryLog::new(), MemorySnapshots::default(), transport).await
}

async fn bootstrap_and_lead(raft: &Raft, ids: &[&str]) {
    raft.bootstrap(voters(ids)).await.unwrap();
    raft.wait_until_ready().await;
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
    }
}

/// An old leader's restored snapshot arrives after a new leader was elected. If it were kept, a restart would replace
/// the log with it.
#[tokio::test]
async fn late_snapshot_from_old_leader_is_removed() {
    let (log, snapshots, recorder) =
        (MemoryLog::new(), MemorySnapshots::default(), CommandRecorder::default());
    let network = MemoryNetwork::new();
    let injector = InjectingTransport::new(&network, "f");
    let raft = start("f", recorder.clone(), log.clone(), snapshots.clone(), injector.clone()).await;
    injector.append("l", 5, EntryId::default(), entries(), 2).await;
    let (chunks, response) = injector.install("l", 5, &meta(5, 1000, "late\n"));
    chunks.send(Ok(Bytes::from_static(b"la"))).await.unwrap();
    injector.append("m", 6, EntryId::new(5, 2), vec![command(6, 3)], 3).await;
    chunks.send(Ok(Bytes::from_static(b"te\n"))).await.unwrap();
    drop(chunks);
    let response = with_timeout("the response", response).await.unwrap();
    assert!(matches!(response, Response::InstallSnapshot { success: false, .. }), "{response:?}");
    wait_until("the removal", || snapshots.latest().unwrap().is_none()).await;
    // The new leader's snapshot is still installed.
    injector.install_whole("m", 6, &meta(6, 2000, "new\n"), "new\n").await;
    wait_until("the state", || recorder.commands() == ["new"]).await;
    raft.shutdown().await;
}

#[tokio::test]
async fn late_snapshot_stored_before_crash_is_skipped() {
    // The snapshot is contradicted by an entry before its last index, or by one at that index.
    for entries_after in [1, 2000] {
        let (mut log, snapshots) = (MemoryLog::new(), MemorySnapshots::default());
        let mut all = entries();
        all.extend((3..3 + entries_after).map(|index| command(6, index)));
        let last = all.last().unwrap().id;
        let hard_state = HardState { term: Term(6), ..HardState::default() };
        let write = raft::core::Write {
            id: WriteId(1),
            hard_state: Some(hard_state),
            entries: all,
            ..raft::core::Write::default()
        };
        log.write(&[write]).unwrap();
        let stored = [meta(5, 2, "right\n"), meta(5, 1000, "late\n"), meta(5, 1001, "later\n")];
        for (meta, state) in stored.iter().zip(["right\n", "late\n", "later\n"]).take(2) {
            let mut sink = snapshots.create(meta).unwrap();
            sink.write_all(state.as_bytes()).unwrap();
            sink.finish().unwrap();
        }
        let recorder = CommandRecorder::default();
        let injector = InjectingTransport::new(&MemoryNetwork::new(), "f");
        let raft = start("f", recorder.clone(), log, snapshots.clone(), injector).await;
        assert_eq!(raft.metrics().borrow().last, last, "acknowledged entries were lost");
        assert_eq!(recorder.commands(), ["right"]);
        assert_eq!(snapshots.latest().unwrap().map(|meta| meta.last), Some(EntryId::new(5, 2)));
        raft.shutdown().await;
    }
}

/// No other server has the restored state, and the new leader's log and snapshot end before it.
#[tokio::test]
async fn uncommitted_restore_yields_to_leader_state() {
    let (log, snapshots) = (MemoryLog::new(), MemorySnapshots::default());
    let (recorder, network) = (CommandRecorder::default(), MemoryNetwork::new());
    let injector = InjectingTransport::new(&network, "f");
    let raft = start("f", recorder.clone(), log.clone(), snapshots.clone(), injector.clone()).await;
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

    let recorder = CommandRecorder::default();
    let raft =
        start("f", recorder.clone(), log, snapshots.clone(), InjectingTransport::new(&network, "f")).await;
    wait_until("the state after the restart", || recorder.commands() == ["right", "3@91"]).await;
    assert_eq!(snapshots.latest().unwrap().map(|meta| meta.last), Some(EntryId::new(5, 2)));
    raft.shutdown().await;
}

#[tokio::test]
async fn newer_leader_snapshot_preempts_older_transfer() {
    let (snapshots, recorder) = (MemorySnapshots::default(), CommandRecorder::default());
    let injector = InjectingTransport::new(&MemoryNetwork::new(), "f");
    let raft = start("f", recorder.clone(), MemoryLog::new(), snapshots.clone(), injector.clone()).await;
    let (older, older_response) = injector.install("l", 5, &meta(5, 1000, "old\n"));
    older.send(Ok(Bytes::from_static(b"o"))).await.unwrap();
    let (newer, response) = injector.install("m", 6, &meta(6, 900, "new\n"));
    newer.send(Ok(Bytes::from_static(b"new\n"))).await.unwrap();
    drop(newer);
    let response = with_timeout("the response", response).await.unwrap();
    assert!(matches!(response, Response::InstallSnapshot { success: true, .. }), "{response:?}");
    assert!(with_timeout("the older transfer to fail", older_response).await.is_err());
    assert!(older.is_closed());
    wait_until("the state", || recorder.commands() == ["new"]).await;
    assert_eq!(snapshots.latest().unwrap().map(|meta| meta.last), Some(EntryId::new(6, 900)));
    raft.shutdown().await;
}

/// Returns a single-voter leader, its transport, a non-voter, and the reader of the snapshot being sent to the
/// non-voter.
async fn start_snapshot_transfer() -> (Raft, InjectingTransport, Raft, SnapshotState) {
    let network = MemoryNetwork::new();
    let injector = InjectingTransport { captures_snapshots: true, ..InjectingTransport::new(&network, "a") };
    let raft = start_empty("a", CommandRecorder::default(), injector.clone()).await;
    bootstrap_and_lead(&raft, &["a"]).await;
    raft.propose("x".repeat(1000)).await.unwrap();
    raft.snapshot().await.unwrap();
    let nonvoter = start_empty("n", CommandRecorder::default(), network.transport(address("n"))).await;
    raft.add_nonvoter("n".into(), address("n").into(), None).await.unwrap();
    wait_until("a snapshot", || !injector.captured_snapshots.lock().unwrap().is_empty()).await;
    let mut state = injector.captured_snapshots.lock().unwrap().remove(0);
    assert_eq!(state.read(&mut [0; 10]).unwrap(), 10);
    (raft, injector, nonvoter, state)
}

#[tokio::test]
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
#[tokio::test]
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
    let network = MemoryNetwork::new();
    let raft =
        start("a", CommandRecorder::default(), MemoryLog::new(), store.clone(), network.transport("a:1"))
            .await;
    bootstrap_and_lead(&raft, &["a"]).await;
    raft.propose("x").await.unwrap();
    let user_snapshot = SnapshotMeta { size: 5, ..SnapshotMeta::default() };
    let refused = with_timeout("the restore", raft.restore(user_snapshot.clone(), PanickingReader)).await;
    assert!(matches!(&refused, Err(error) if error.to_string().contains("injected panic")), "{refused:?}");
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

    let injector = InjectingTransport::new(&network, "f");
    let raft =
        start("f", CommandRecorder::default(), MemoryLog::new(), store.clone(), injector.clone()).await;
    store.panics.store(true, Ordering::Relaxed);
    let (_chunks, response) = injector.install("l", 50, &meta(50, 1000, "x"));
    assert!(with_timeout("the response", response).await.is_err());
    store.panics.store(false, Ordering::Relaxed);
    injector.install_whole("l", 50, &meta(50, 1000, "x"), "x").await;
    raft.shutdown().await;
}

#[tokio::test]
async fn server_with_panicked_task_reports_shutdown() {
    let network = MemoryNetwork::new();
    let injector = InjectingTransport::new(&network, "a");
    let raft = start_empty("a", CommandRecorder::default(), injector.clone()).await;
    bootstrap_and_lead(&raft, &["a"]).await;
    injector.panics.store(true, Ordering::Relaxed);
    let result = raft.add_nonvoter("n".into(), address("n").into(), None);
    assert!(with_timeout("the change", result).await.is_err());
    wait_until("the shutdown", || raft.stats().to_map()["state"] == "Shutdown").await;
    with_timeout("the shutdown", raft.shutdown()).await;
}

/// A snapshot that is already being written lacks the commands acknowledged since it started, so it cannot be reused.
#[tokio::test]
async fn snapshot_includes_all_previously_acknowledged_commands() {
    let machine = SlowWriter::default();
    let network = MemoryNetwork::new();
    let raft = start_empty("a", machine.clone(), network.transport(address("a"))).await;
    bootstrap_and_lead(&raft, &["a"]).await;
    raft.propose("early").await.unwrap();
    machine.gate.close();
    let request_snapshot = || {
        let raft = raft.clone();
        tokio::spawn(async move { raft.snapshot().await })
    };
    let first = request_snapshot();
    wait_until("the snapshot", || machine.snapshot_started.load(Ordering::Relaxed)).await;
    let late = raft.propose("late").await.unwrap().id;
    let second = request_snapshot();
    sleep(Duration::from_millis(50)).await;
    machine.gate.open();
    let first = with_timeout("the first snapshot", first).await.unwrap().unwrap();
    let second = with_timeout("the second snapshot", second).await.unwrap().unwrap();
    assert!(first.last < late, "{first:?}");
    assert!(second.last >= late, "{second:?}");
    raft.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pending_snapshot_request_ends_after_install() {
    let recorder = CommandRecorder::default();
    let injector = InjectingTransport::new(&MemoryNetwork::new(), "f");
    let gate = recorder.apply_gate.clone();
    let raft = start_empty("f", recorder.clone(), injector.clone()).await;
    gate.close();
    injector.append("l", 5, EntryId::default(), entries(), 2).await;
    raft.wait_for("the commit", |m| m.commit_index == LogIndex(2)).await;
    let snapshot_task = tokio::spawn({
        let raft = raft.clone();
        async move { raft.snapshot().await }
    });
    sleep(Duration::from_millis(50)).await;
    assert!(!snapshot_task.is_finished());
    let (chunks, response) = injector.install("l", 5, &meta(5, 1000, "new\n"));
    chunks.send(Ok(Bytes::from_static(b"new\n"))).await.unwrap();
    drop(chunks);
    with_timeout("the response", response).await.unwrap();
    gate.open();
    let result = with_timeout("the snapshot", snapshot_task).await.unwrap();
    assert!(matches!(result, Err(SnapshotError::NothingNew)), "{result:?}");
    wait_until("the state", || recorder.commands() == ["new"]).await;
    raft.shutdown().await;
}

/// A snapshot writer keeps the directory locked, but a remaining handle does not.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shutdown_releases_data_directory() {
    let dir = tempfile::tempdir().unwrap();
    let mut directory = DataDirectory::open(dir.path()).unwrap();
    let machine = SlowWriter::default();
    let raft = start(
        "a",
        machine.clone(),
        directory.log(LogOptions::default()).unwrap(),
        directory.snapshots(2).unwrap(),
        MemoryNetwork::new().transport(address("a")),
    )
    .await;
    drop(directory);
    bootstrap_and_lead(&raft, &["a"]).await;
    raft.propose("x").await.unwrap();
    machine.gate.close();
    let snapshot_task = tokio::spawn({
        let raft = raft.clone();
        async move { raft.snapshot().await }
    });
    wait_until("the snapshot", || machine.snapshot_started.load(Ordering::Relaxed)).await;
    let stopping = tokio::spawn({
        let raft = raft.clone();
        async move { raft.shutdown().await }
    });
    sleep(Duration::from_millis(100)).await;
    assert!(!stopping.is_finished(), "shutdown should wait for the snapshot writer");
    machine.gate.open();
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
        let injector = InjectingTransport::new(&MemoryNetwork::new(), "a");
        let raft =
            start("a", CommandRecorder::default(), MemoryLog::new(), store.clone(), injector.clone()).await;
        bootstrap_and_lead(&raft, &["a"]).await;
        store.finish_gate.close();
        store.remove_gate.close();
        store.remove_fails.store(!removable, Ordering::Relaxed);
        let restoring = tokio::spawn({
            let raft = raft.clone();
            let user_snapshot = SnapshotMeta { size: 2, ..SnapshotMeta::default() };
            async move { raft.restore(user_snapshot, &b"x\n"[..]).await }
        });
        wait_until("the restore", || store.finish_started.load(Ordering::Relaxed)).await;
        let term = raft.metrics().borrow().term;
        injector.heartbeat("z", term.0 + 1).await;
        store.finish_gate.open();
        wait_until("the snapshot", || store.latest_index().is_some()).await;
        sleep(Duration::from_millis(100)).await;
        assert!(!restoring.is_finished(), "the restore returned before its snapshot was removed");
        store.remove_gate.open();
        let result = with_timeout("the restore", restoring).await.unwrap();
        if removable {
            assert!(matches!(result, Err(RestoreError::NotLeader { .. })), "{result:?}");
            assert_eq!(store.latest_index(), None);
        } else {
            assert!(matches!(result, Err(RestoreError::OutcomeUnknown)), "{result:?}");
            wait_until("the failure", || raft.metrics().borrow().storage_failed).await;
        }
        raft.shutdown().await;
    }
}

/// No commands are applied in between, so a snapshot would normally be skipped as redundant.
#[tokio::test]
async fn damaged_snapshot_is_retaken_for_follower() {
    let network = MemoryNetwork::new();
    let mut servers = Vec::new();
    for id in ["a", "b", "c"] {
        let (store, recorder) = (FaultySnapshots::default(), CommandRecorder::default());
        let raft =
            start(id, recorder.clone(), MemoryLog::new(), store.clone(), network.transport(address(id)));
        servers.push((raft.await, store, recorder));
    }
    bootstrap_and_lead(&servers[0].0, &["a", "b", "c"]).await;
    network.isolate(address("c"));
    let leader = &servers[0].0;
    for n in 0..10 {
        leader.propose(n.to_string()).await.unwrap();
    }
    let snapshot = leader.snapshot().await.unwrap();
    wait_until("the snapshot", || leader.metrics().borrow().snapshot_index == snapshot.last.index).await;
    servers[0].1.damaged.store(true, Ordering::Relaxed);
    network.heal();
    wait_until("the state", || servers[2].2.commands().len() == 10).await;
    for (raft, ..) in &servers {
        raft.shutdown().await;
    }
}
