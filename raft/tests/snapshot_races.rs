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
    Config, Configuration, EntryId, Executor, LogIndex, Raft, RestoreError, Role, Server, ServerAddress,
    ServerId, SnapshotError, SnapshotWriter, StateMachine, Term,
};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, timeout};

use crate::cluster_support::{Gate, GatedMachine, Journal, address, steady_clock, text};

/// Ends a test that hangs; nothing is expected to take that long.
const PATIENCE: Duration = Duration::from_secs(30);

async fn in_time<T>(what: &str, future: impl Future<Output = T>) -> T {
    timeout(PATIENCE, future).await.unwrap_or_else(|_| panic!("{what} never ended"))
}

async fn until(what: &str, mut holds: impl FnMut() -> bool) {
    in_time(what, async {
        while !holds() {
            sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
}

/// Another server's network, by which a test speaks to this one in anybody's name.
#[derive(Clone)]
struct Tapped {
    inner: MemoryTransport,
    inbox: Arc<Mutex<Option<Inbox>>>,
    /// Outgoing snapshots, collected here instead of being sent if `holds_snapshots` is set.
    states: Arc<Mutex<Vec<SnapshotState>>>,
    keeps: bool,
    panics: Arc<AtomicBool>,
}

impl Tapped {
    fn new(network: &MemoryNetwork, id: &str) -> Self {
        Self {
            inner: network.transport(address(id)),
            inbox: Arc::default(),
            states: Arc::default(),
            keeps: false,
            panics: Arc::default(),
        }
    }

    fn put(&self, incoming: Incoming) {
        let inbox = self.inbox.lock().unwrap().clone().unwrap();
        assert!(inbox.try_send(incoming).is_ok(), "the inbox is full");
    }

    async fn ask(&self, from: &str, request: Request) -> Option<Response> {
        let (responder, answer) = Responder::new();
        self.put(Incoming::Request {
            from: Peer::new(from, address(from)),
            request,
            regard: None,
            responder,
        });
        in_time("the answer", answer).await.ok()
    }

    async fn append(&self, from: &str, term: u64, prev: EntryId, entries: Vec<Entry>, commit: u64) {
        let request = Request::Append { term: Term(term), prev, entries, commit: LogIndex(commit) };
        let answer = self.ask(from, request).await;
        assert!(matches!(answer, Some(Response::Append { success: true, .. })), "{answer:?}");
    }

    async fn heartbeat(&self, from: &str, term: u64) {
        self.ask(from, Request::Heartbeat { term: Term(term), features: Features::default() }).await;
    }

    /// Sends a whole snapshot, and asserts that it is installed.
    async fn installed(&self, from: &str, term: u64, meta: &SnapshotMeta, state: &'static str) {
        let (chunks, answer) = self.install(from, term, meta);
        chunks.send(Ok(Bytes::from_static(state.as_bytes()))).await.unwrap();
        drop(chunks);
        let answer = in_time("the answer", answer).await.unwrap();
        assert!(matches!(answer, Response::InstallSnapshot { success: true, .. }), "{answer:?}");
    }

    /// Starts sending a snapshot. Returns the sender for its chunks and the receiver for the response.
    fn install(
        &self,
        from: &str,
        term: u64,
        meta: &SnapshotMeta,
    ) -> (mpsc::Sender<io::Result<Bytes>>, oneshot::Receiver<Response>) {
        let (responder, answer) = Responder::new();
        let (chunks, state) = mpsc::channel(4);
        self.put(Incoming::Snapshot {
            from: Peer::new(from, address(from)),
            request: Request::InstallSnapshot { term: Term(term), meta: meta.clone() },
            regard: None,
            meta: meta.clone(),
            state,
            wanted: None,
            responder,
        });
        (chunks, answer)
    }
}

impl Transport for Tapped {
    fn start(&self, local: Peer, inbox: Inbox) {
        *self.inbox.lock().unwrap() = Some(inbox.clone());
        self.inner.start(local, inbox);
    }

    fn local_address(&self) -> ServerAddress {
        self.inner.local_address()
    }

    fn send(&self, to: &Peer, sequence: Sequence, request: Request, regard: ExpectedPeer) {
        assert!(!self.panics.load(Ordering::Relaxed), "injected panic");
        self.inner.send(to, sequence, request, regard);
    }

    fn send_snapshot(
        &self,
        to: &Peer,
        sequence: Sequence,
        request: Request,
        regard: ExpectedPeer,
        state: SnapshotState,
        checksum: Option<u64>,
    ) {
        if self.keeps {
            self.states.lock().unwrap().push(state);
        } else {
            self.inner.send_snapshot(to, sequence, request, regard, state, checksum);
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
struct Moody {
    inner: MemorySnapshots,
    finishing: Gate,
    removing: Gate,
    panics: Arc<AtomicBool>,
    removes_nothing: Arc<AtomicBool>,
    /// Set when a snapshot is fully written and about to become durable.
    ending: Arc<AtomicBool>,
    /// Makes stored snapshots unreadable until the next one is stored.
    damaged: Arc<AtomicBool>,
}

impl Moody {
    fn latest_index(&self) -> Option<LogIndex> {
        self.inner.latest().unwrap().map(|meta| meta.last.index)
    }
}

impl SnapshotStore for Moody {
    fn create(&self, meta: &SnapshotMeta) -> Result<Box<dyn SnapshotSink>, StorageError> {
        assert!(!self.panics.load(Ordering::Relaxed), "injected panic");
        Ok(Box::new(MoodySink(self.inner.create(meta)?, self.clone())))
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
        self.removing.pass();
        if self.removes_nothing.load(Ordering::Relaxed) {
            return Err(StorageError::io("remove", "a snapshot", io::Error::other("injected error")));
        }
        self.inner.remove(last)
    }
}

struct MoodySink(Box<dyn SnapshotSink>, Moody);

impl Write for MoodySink {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

impl SnapshotSink for MoodySink {
    fn finish(self: Box<Self>) -> Result<SnapshotMeta, StorageError> {
        self.1.ending.store(true, Ordering::Relaxed);
        self.1.finishing.pass();
        self.1.damaged.store(false, Ordering::Relaxed);
        self.0.finish()
    }
}

/// A journal whose snapshots are written behind a gate. Tells when one was begun.
#[derive(Clone, Default)]
struct SlowWriter(Journal, Gate, Arc<AtomicBool>);

impl StateMachine for SlowWriter {
    fn apply(&mut self, commands: &[Entry]) -> Vec<Bytes> {
        self.0.apply(commands)
    }

    fn snapshot(&self) -> SnapshotWriter {
        let (writer, gate) = (self.0.snapshot(), self.1.clone());
        self.2.store(true, Ordering::Relaxed);
        Box::new(move |out| {
            gate.pass();
            writer(out)
        })
    }

    fn restore(&mut self, state: &mut dyn Read) -> io::Result<()> {
        self.0.restore(state)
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

async fn lead(raft: &Raft, ids: &[&str]) {
    let members = ids.iter().map(|id| Server::voter(*id, address(id))).collect();
    raft.bootstrap(Configuration::new(members)).await.unwrap();
    in_time("the election", raft.metrics().wait_for(|metrics| metrics.ready)).await.unwrap();
}

fn members() -> Configuration {
    Configuration::new(["l", "m", "f"].map(|id| Server::voter(id, address(id))).to_vec())
}

/// The first entries of a follower of `l` in term 5.
fn entries() -> Vec<Entry> {
    let founding = Entry::new(EntryId::new(5, 1), EntryKind::Configuration(members()), Bytes::new());
    vec![founding, command(5, 2)]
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

fn lines(journal: &Journal) -> Vec<String> {
    journal.0.lock().unwrap().iter().map(text).collect()
}

/// The snapshot of a leader that restored something while another one was elected: a restart would drop the log for it.
#[tokio::test]
async fn late_snapshot_from_old_leader_is_removed() {
    let (log, snapshots, journal) = (MemoryLog::new(), MemorySnapshots::default(), Journal::default());
    let network = MemoryNetwork::new();
    let tapped = Tapped::new(&network, "f");
    let raft = start("f", journal.clone(), log.clone(), snapshots.clone(), tapped.clone()).await;
    tapped.append("l", 5, EntryId::default(), entries(), 2).await;
    let (chunks, answer) = tapped.install("l", 5, &meta(5, 1000, "late\n"));
    chunks.send(Ok(Bytes::from_static(b"la"))).await.unwrap();
    tapped.append("m", 6, EntryId::new(5, 2), vec![command(6, 3)], 3).await;
    chunks.send(Ok(Bytes::from_static(b"te\n"))).await.unwrap();
    drop(chunks);
    let answer = in_time("the answer", answer).await.unwrap();
    assert!(matches!(answer, Response::InstallSnapshot { success: false, .. }), "{answer:?}");
    until("the removal", || snapshots.latest().unwrap().is_none()).await;
    // The new leader's snapshot is still installed.
    let (chunks, answer) = tapped.install("m", 6, &meta(6, 2000, "new\n"));
    chunks.send(Ok(Bytes::from_static(b"new\n"))).await.unwrap();
    drop(chunks);
    let answer = in_time("the answer", answer).await.unwrap();
    assert!(matches!(answer, Response::InstallSnapshot { success: true, .. }), "{answer:?}");
    until("the state", || lines(&journal) == ["new"]).await;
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
        let journal = Journal::default();
        let tapped = Tapped::new(&MemoryNetwork::new(), "f");
        let raft = start("f", journal.clone(), log, snapshots.clone(), tapped).await;
        assert_eq!(raft.metrics().borrow().last, last, "acknowledged entries were lost");
        assert_eq!(lines(&journal), ["right"]);
        assert_eq!(snapshots.latest().unwrap().map(|meta| meta.last), Some(EntryId::new(5, 2)));
        raft.shutdown().await;
    }
}

/// No other server has the restored state, and the new leader's log and snapshot end before it.
#[tokio::test]
async fn uncommitted_restore_yields_to_leader_state() {
    let (log, snapshots) = (MemoryLog::new(), MemorySnapshots::default());
    let (journal, network) = (Journal::default(), MemoryNetwork::new());
    let tapped = Tapped::new(&network, "f");
    let raft = start("f", journal.clone(), log.clone(), snapshots.clone(), tapped.clone()).await;
    tapped.append("l", 5, EntryId::default(), entries(), 2).await;
    raft.snapshot().await.unwrap();
    tapped.installed("l", 6, &meta(6, 118, "restored\n"), "restored\n").await;
    until("the restored state", || lines(&journal) == ["restored"]).await;

    let append = |commit| {
        let (prev, entries) = (EntryId::new(5, 2), vec![command(91, 3)]);
        Request::Append { term: Term(91), prev, entries, commit: LogIndex(commit) }
    };
    let answer = tapped.ask("m", append(2)).await;
    let Some(Response::Append { success: false, features, .. }) = answer else { panic!("{answer:?}") };
    assert!(features.contains(Features::DIVERGED));
    tapped.installed("m", 91, &meta(5, 2, "right\n"), "right\n").await;
    until("the leader's state", || lines(&journal) == ["right"]).await;
    assert_eq!(raft.metrics().borrow().last, EntryId::new(5, 2));
    tapped.append("m", 91, EntryId::new(5, 2), vec![command(91, 3)], 3).await;
    until("the next command", || lines(&journal) == ["right", "3@91"]).await;
    raft.shutdown().await;

    let journal = Journal::default();
    let raft = start("f", journal.clone(), log, snapshots.clone(), Tapped::new(&network, "f")).await;
    until("the state after the restart", || lines(&journal) == ["right", "3@91"]).await;
    assert_eq!(snapshots.latest().unwrap().map(|meta| meta.last), Some(EntryId::new(5, 2)));
    raft.shutdown().await;
}

#[tokio::test]
async fn newer_leader_snapshot_preempts_older_transfer() {
    let (snapshots, journal) = (MemorySnapshots::default(), Journal::default());
    let tapped = Tapped::new(&MemoryNetwork::new(), "f");
    let raft = start("f", journal.clone(), MemoryLog::new(), snapshots.clone(), tapped.clone()).await;
    let (older, no_answer) = tapped.install("l", 5, &meta(5, 1000, "old\n"));
    older.send(Ok(Bytes::from_static(b"o"))).await.unwrap();
    let (newer, answer) = tapped.install("m", 6, &meta(6, 900, "new\n"));
    newer.send(Ok(Bytes::from_static(b"new\n"))).await.unwrap();
    drop(newer);
    let answer = in_time("the answer", answer).await.unwrap();
    assert!(matches!(answer, Response::InstallSnapshot { success: true, .. }), "{answer:?}");
    assert!(in_time("the older transfer to fail", no_answer).await.is_err());
    assert!(older.is_closed());
    until("the state", || lines(&journal) == ["new"]).await;
    assert_eq!(snapshots.latest().unwrap().map(|meta| meta.last), Some(EntryId::new(6, 900)));
    raft.shutdown().await;
}

/// Returns a single-voter leader, its transport, a non-voter, and the reader of the snapshot being sent to the non-voter.
async fn sending() -> (Raft, Tapped, Raft, SnapshotState) {
    let network = MemoryNetwork::new();
    let tapped = Tapped { keeps: true, ..Tapped::new(&network, "a") };
    let raft =
        start("a", Journal::default(), MemoryLog::new(), MemorySnapshots::default(), tapped.clone()).await;
    lead(&raft, &["a"]).await;
    raft.propose("x".repeat(1000)).await.unwrap();
    raft.snapshot().await.unwrap();
    let learner = start(
        "n",
        Journal::default(),
        MemoryLog::new(),
        MemorySnapshots::default(),
        network.transport(address("n")),
    )
    .await;
    raft.add_nonvoter("n".into(), address("n").into(), None).await.unwrap();
    until("a snapshot", || !tapped.states.lock().unwrap().is_empty()).await;
    let mut state = tapped.states.lock().unwrap().remove(0);
    assert_eq!(state.read(&mut [0; 10]).unwrap(), 10);
    (raft, tapped, learner, state)
}

#[tokio::test]
async fn deposed_leader_aborts_outgoing_snapshots() {
    let (raft, tapped, _learner, mut state) = sending().await;
    let term = raft.metrics().borrow().term;
    tapped.heartbeat("z", term.0 + 1).await;
    assert_eq!(raft.metrics().borrow().role, Role::Follower);
    let error = state.read(&mut [0; 10]).expect_err("the transfer should be aborted");
    assert_eq!(error.kind(), io::ErrorKind::ConnectionAborted);
    raft.shutdown().await;
}

/// Committing the restore may need the very server that is still receiving the old state.
#[tokio::test]
async fn restore_aborts_outgoing_snapshots() {
    let (raft, _tapped, _learner, mut state) = sending().await;
    let outside = meta(3, 500, "new\n");
    in_time("the restore", raft.restore(outside, &b"new\n"[..])).await.unwrap();
    let error = state.read(&mut [0; 10]).expect_err("the transfer should be aborted");
    assert_eq!(error.kind(), io::ErrorKind::ConnectionAborted);
    raft.shutdown().await;
}

struct Panics;

impl Read for Panics {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        panic!("injected panic");
    }
}

#[tokio::test]
async fn panic_while_storing_snapshot_is_recoverable() {
    let store = Moody::default();
    let network = MemoryNetwork::new();
    let raft =
        start("a", Journal::default(), MemoryLog::new(), store.clone(), network.transport("a:1")).await;
    lead(&raft, &["a"]).await;
    raft.propose("x").await.unwrap();
    let outside = SnapshotMeta { size: 5, ..SnapshotMeta::default() };
    let refused = in_time("the restore", raft.restore(outside.clone(), Panics)).await;
    assert!(matches!(&refused, Err(error) if error.to_string().contains("told to")), "injected panic");
    in_time("a proposal", raft.propose("y")).await.expect("the server should keep accepting commands");

    store.panics.store(true, Ordering::Relaxed);
    let refused = in_time("the restore", raft.restore(outside.clone(), io::repeat(b'x').take(5))).await;
    assert!(matches!(refused, Err(RestoreError::Storage(_))), "{refused:?}");
    let refused = in_time("the snapshot", raft.snapshot()).await;
    assert!(matches!(refused, Err(SnapshotError::Storage(_))), "{refused:?}");
    in_time("a proposal", raft.propose("z")).await.expect("the server should keep accepting commands");
    store.panics.store(false, Ordering::Relaxed);
    in_time("the snapshot", raft.snapshot()).await.unwrap();
    raft.shutdown().await;

    let tapped = Tapped::new(&network, "f");
    let raft = start("f", Journal::default(), MemoryLog::new(), store.clone(), tapped.clone()).await;
    store.panics.store(true, Ordering::Relaxed);
    let (_chunks, answer) = tapped.install("l", 50, &meta(50, 1000, "x"));
    assert!(in_time("the answer", answer).await.is_err());
    store.panics.store(false, Ordering::Relaxed);
    let (chunks, answer) = tapped.install("l", 50, &meta(50, 1000, "x"));
    chunks.send(Ok(Bytes::from_static(b"x"))).await.unwrap();
    drop(chunks);
    let answer = in_time("the answer", answer).await.unwrap();
    assert!(matches!(answer, Response::InstallSnapshot { success: true, .. }), "{answer:?}");
    raft.shutdown().await;
}

#[tokio::test]
async fn server_with_panicked_task_reports_shutdown() {
    let network = MemoryNetwork::new();
    let tapped = Tapped::new(&network, "a");
    let raft =
        start("a", Journal::default(), MemoryLog::new(), MemorySnapshots::default(), tapped.clone()).await;
    lead(&raft, &["a"]).await;
    tapped.panics.store(true, Ordering::Relaxed);
    let end = raft.add_nonvoter("n".into(), address("n").into(), None);
    assert!(in_time("the change", end).await.is_err());
    until("the shutdown", || raft.stats().to_map()["state"] == "Shutdown").await;
    in_time("stopping", raft.shutdown()).await;
}

/// A snapshot that is already being written lacks the commands acknowledged since it started, so it cannot be reused.
#[tokio::test]
async fn snapshot_includes_all_previously_acknowledged_commands() {
    let machine = SlowWriter::default();
    let network = MemoryNetwork::new();
    let raft = start(
        "a",
        machine.clone(),
        MemoryLog::new(),
        MemorySnapshots::default(),
        network.transport(address("a")),
    )
    .await;
    lead(&raft, &["a"]).await;
    raft.propose("early").await.unwrap();
    machine.1.set(true);
    let ask = || {
        let raft = raft.clone();
        tokio::spawn(async move { raft.snapshot().await })
    };
    let first = ask();
    until("the snapshot", || machine.2.load(Ordering::Relaxed)).await;
    let late = raft.propose("late").await.unwrap().id;
    let second = ask();
    sleep(Duration::from_millis(50)).await;
    machine.1.set(false);
    let first = in_time("the first snapshot", first).await.unwrap().unwrap();
    let second = in_time("the second snapshot", second).await.unwrap().unwrap();
    assert!(first.last < late, "{first:?}");
    assert!(second.last >= late, "{second:?}");
    raft.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pending_snapshot_request_ends_after_install() {
    let (journal, gate) = (Journal::default(), Gate::default());
    let tapped = Tapped::new(&MemoryNetwork::new(), "f");
    let machine = GatedMachine(journal.clone(), gate.clone());
    let raft = start("f", machine, MemoryLog::new(), MemorySnapshots::default(), tapped.clone()).await;
    gate.set(true);
    tapped.append("l", 5, EntryId::default(), entries(), 2).await;
    in_time("the commit", raft.metrics().wait_for(|m| m.commit_index == LogIndex(2))).await.unwrap();
    let asked = tokio::spawn({
        let raft = raft.clone();
        async move { raft.snapshot().await }
    });
    sleep(Duration::from_millis(50)).await;
    assert!(!asked.is_finished());
    let (chunks, answer) = tapped.install("l", 5, &meta(5, 1000, "new\n"));
    chunks.send(Ok(Bytes::from_static(b"new\n"))).await.unwrap();
    drop(chunks);
    in_time("the answer", answer).await.unwrap();
    gate.set(false);
    let end = in_time("the snapshot", asked).await.unwrap();
    assert!(matches!(end, Err(SnapshotError::NothingNew)), "{end:?}");
    until("the state", || lines(&journal) == ["new"]).await;
    raft.shutdown().await;
}

/// A snapshot writer keeps the directory locked, but a remaining handle does not.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shutdown_releases_data_directory() {
    let folder = tempfile::tempdir().unwrap();
    let mut directory = DataDirectory::open(folder.path()).unwrap();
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
    lead(&raft, &["a"]).await;
    raft.propose("x").await.unwrap();
    machine.1.set(true);
    let asked = tokio::spawn({
        let raft = raft.clone();
        async move { raft.snapshot().await }
    });
    until("the snapshot", || machine.2.load(Ordering::Relaxed)).await;
    let stopping = tokio::spawn({
        let raft = raft.clone();
        async move { raft.shutdown().await }
    });
    sleep(Duration::from_millis(100)).await;
    assert!(!stopping.is_finished(), "shutdown should wait for the snapshot writer");
    machine.1.set(false);
    in_time("stopping", stopping).await.unwrap();
    assert!(matches!(asked.await.unwrap(), Err(SnapshotError::Stopped)));
    DataDirectory::open(folder.path()).expect("the directory should be unlocked");
    assert!(raft.open_snapshot(EntryId::new(1, 3)).await.is_err(), "a stopped server opened a snapshot");
}

/// The leader is deposed just as its restored state becomes durable. Until that state is removed, a restart would load it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deposed_restore_fails_only_after_cleanup() {
    for removable in [true, false] {
        let store = Moody::default();
        let tapped = Tapped::new(&MemoryNetwork::new(), "a");
        let raft = start("a", Journal::default(), MemoryLog::new(), store.clone(), tapped.clone()).await;
        lead(&raft, &["a"]).await;
        store.finishing.set(true);
        store.removing.set(true);
        store.removes_nothing.store(!removable, Ordering::Relaxed);
        let restoring = tokio::spawn({
            let raft = raft.clone();
            let outside = SnapshotMeta { size: 2, ..SnapshotMeta::default() };
            async move { raft.restore(outside, &b"x\n"[..]).await }
        });
        until("the restore", || store.ending.load(Ordering::Relaxed)).await;
        let term = raft.metrics().borrow().term;
        tapped.heartbeat("z", term.0 + 1).await;
        store.finishing.set(false);
        until("the snapshot", || store.latest_index().is_some()).await;
        sleep(Duration::from_millis(100)).await;
        assert!(!restoring.is_finished(), "the restore returned before its snapshot was removed");
        store.removing.set(false);
        let end = in_time("the restore", restoring).await.unwrap();
        if removable {
            assert!(matches!(end, Err(RestoreError::NotLeader { .. })), "{end:?}");
            assert_eq!(store.latest_index(), None);
        } else {
            assert!(matches!(end, Err(RestoreError::OutcomeUnknown)), "{end:?}");
            until("the failure", || raft.metrics().borrow().storage_failed).await;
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
        let (store, journal) = (Moody::default(), Journal::default());
        let raft =
            start(id, journal.clone(), MemoryLog::new(), store.clone(), network.transport(address(id)));
        servers.push((raft.await, store, journal));
    }
    lead(&servers[0].0, &["a", "b", "c"]).await;
    network.isolate(address("c"));
    let leader = &servers[0].0;
    for n in 0..10 {
        leader.propose(n.to_string()).await.unwrap();
    }
    let taken = leader.snapshot().await.unwrap();
    until("the snapshot", || leader.metrics().borrow().snapshot_index == taken.last.index).await;
    servers[0].1.damaged.store(true, Ordering::Relaxed);
    network.heal();
    until("the state", || lines(&servers[2].2).len() == 10).await;
    for (raft, ..) in &servers {
        raft.shutdown().await;
    }
}
