//! What becomes of snapshots when something else happens meanwhile: another leader, another snapshot, a panic, a stop.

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
    /// Snapshots that were to be sent, where the test keeps them back.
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
        let inbox = self.inbox.lock().expect("not poisoned").clone().expect("started");
        assert!(inbox.try_send(incoming).is_ok(), "there is room");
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

    /// Sends a snapshot, which is taken.
    async fn installed(&self, from: &str, term: u64, meta: &SnapshotMeta, state: &'static str) {
        let (chunks, answer) = self.install(from, term, meta);
        chunks.send(Ok(Bytes::from_static(state.as_bytes()))).await.expect("it is read");
        drop(chunks);
        let answer = in_time("the answer", answer).await.expect("it is answered");
        assert!(matches!(answer, Response::InstallSnapshot { success: true, .. }), "{answer:?}");
    }

    /// Begins to send a snapshot. Gives what takes its state, and its answer.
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
        *self.inbox.lock().expect("not poisoned") = Some(inbox.clone());
        self.inner.start(local, inbox);
    }

    fn local_address(&self) -> ServerAddress {
        self.inner.local_address()
    }

    fn send(&self, to: &Peer, sequence: Sequence, request: Request, regard: ExpectedPeer) {
        assert!(!self.panics.load(Ordering::Relaxed), "told to");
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
            self.states.lock().expect("not poisoned").push(state);
        } else {
            self.inner.send_snapshot(to, sequence, request, regard, state, checksum);
        }
    }

    fn retain(&self, members: &[ServerId]) {
        self.inner.retain(members);
    }

    fn shutdown(&self) {
        *self.inbox.lock().expect("not poisoned") = None;
        self.inner.shutdown();
    }
}

/// Snapshots in memory that wait, fail and panic when a test wants it.
#[derive(Clone, Default)]
struct Moody {
    inner: MemorySnapshots,
    finishing: Gate,
    removing: Gate,
    panics: Arc<AtomicBool>,
    removes_nothing: Arc<AtomicBool>,
    /// A snapshot is whole and about to be durable.
    ending: Arc<AtomicBool>,
    /// What is there cannot be read until something is stored.
    damaged: Arc<AtomicBool>,
}

impl Moody {
    fn latest_index(&self) -> Option<LogIndex> {
        self.inner.latest().expect("memory").map(|meta| meta.last.index)
    }
}

impl SnapshotStore for Moody {
    fn create(&self, meta: &SnapshotMeta) -> Result<Box<dyn SnapshotSink>, StorageError> {
        assert!(!self.panics.load(Ordering::Relaxed), "told to");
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
            return Err(StorageError::io("remove", "a snapshot", io::Error::other("told to")));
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
        .expect("a server starts")
}

async fn lead(raft: &Raft, ids: &[&str]) {
    let members = ids.iter().map(|id| Server::voter(*id, address(id))).collect();
    raft.bootstrap(Configuration::new(members)).await.expect("a fresh cluster");
    in_time("the election", raft.metrics().wait_for(|metrics| metrics.ready)).await.expect("running");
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
    journal.0.lock().expect("not poisoned").iter().map(text).collect()
}

/// The snapshot of a leader that restored something while another one was elected: a restart would drop the log for it.
#[tokio::test]
async fn a_snapshot_that_came_too_late_leaves_nothing_behind() {
    let (log, snapshots, journal) = (MemoryLog::new(), MemorySnapshots::default(), Journal::default());
    let network = MemoryNetwork::new();
    let tapped = Tapped::new(&network, "f");
    let raft = start("f", journal.clone(), log.clone(), snapshots.clone(), tapped.clone()).await;
    tapped.append("l", 5, EntryId::default(), entries(), 2).await;
    let (chunks, answer) = tapped.install("l", 5, &meta(5, 1000, "late\n"));
    chunks.send(Ok(Bytes::from_static(b"la"))).await.expect("it is read");
    tapped.append("m", 6, EntryId::new(5, 2), vec![command(6, 3)], 3).await;
    chunks.send(Ok(Bytes::from_static(b"te\n"))).await.expect("it is read");
    drop(chunks);
    let answer = in_time("the answer", answer).await.expect("it is answered");
    assert!(matches!(answer, Response::InstallSnapshot { success: false, .. }), "{answer:?}");
    until("the removal", || snapshots.latest().expect("memory").is_none()).await;
    // The newer leader's is taken all the same.
    let (chunks, answer) = tapped.install("m", 6, &meta(6, 2000, "new\n"));
    chunks.send(Ok(Bytes::from_static(b"new\n"))).await.expect("it is read");
    drop(chunks);
    let answer = in_time("the answer", answer).await.expect("it is answered");
    assert!(matches!(answer, Response::InstallSnapshot { success: true, .. }), "{answer:?}");
    until("the state", || lines(&journal) == ["new"]).await;
    raft.shutdown().await;
}

#[tokio::test]
async fn a_snapshot_that_came_too_late_before_a_crash_is_passed_over() {
    // Stale by an entry before its last one, and by one in its place.
    for entries_after in [1, 2000] {
        let (mut log, snapshots) = (MemoryLog::new(), MemorySnapshots::default());
        let mut all = entries();
        all.extend((3..3 + entries_after).map(|index| command(6, index)));
        let last = all.last().expect("some").id;
        let hard_state = HardState { term: Term(6), ..HardState::default() };
        let write = raft::core::Write {
            id: WriteId(1),
            hard_state: Some(hard_state),
            entries: all,
            ..raft::core::Write::default()
        };
        log.write(&[write]).expect("memory");
        let stored = [meta(5, 2, "right\n"), meta(5, 1000, "late\n"), meta(5, 1001, "later\n")];
        for (meta, state) in stored.iter().zip(["right\n", "late\n", "later\n"]).take(2) {
            let mut sink = snapshots.create(meta).expect("memory");
            sink.write_all(state.as_bytes()).expect("memory");
            sink.finish().expect("memory");
        }
        let journal = Journal::default();
        let tapped = Tapped::new(&MemoryNetwork::new(), "f");
        let raft = start("f", journal.clone(), log, snapshots.clone(), tapped).await;
        assert_eq!(raft.metrics().borrow().last, last, "what was acknowledged is there");
        assert_eq!(lines(&journal), ["right"]);
        assert_eq!(snapshots.latest().expect("memory").map(|meta| meta.last), Some(EntryId::new(5, 2)));
        raft.shutdown().await;
    }
}

/// A restore that nobody else has now, and a leader whose log and snapshot end before it.
#[tokio::test]
async fn a_restore_that_was_never_decided_is_left_for_the_leaders_shorter_state() {
    let (log, snapshots) = (MemoryLog::new(), MemorySnapshots::default());
    let (journal, network) = (Journal::default(), MemoryNetwork::new());
    let tapped = Tapped::new(&network, "f");
    let raft = start("f", journal.clone(), log.clone(), snapshots.clone(), tapped.clone()).await;
    tapped.append("l", 5, EntryId::default(), entries(), 2).await;
    raft.snapshot().await.expect("something new");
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
    until("what follows", || lines(&journal) == ["right", "3@91"]).await;
    raft.shutdown().await;

    let journal = Journal::default();
    let raft = start("f", journal.clone(), log, snapshots.clone(), Tapped::new(&network, "f")).await;
    until("the same after a restart", || lines(&journal) == ["right", "3@91"]).await;
    assert_eq!(snapshots.latest().expect("memory").map(|meta| meta.last), Some(EntryId::new(5, 2)));
    raft.shutdown().await;
}

#[tokio::test]
async fn a_newer_leaders_snapshot_does_not_wait_for_an_older_ones() {
    let (snapshots, journal) = (MemorySnapshots::default(), Journal::default());
    let tapped = Tapped::new(&MemoryNetwork::new(), "f");
    let raft = start("f", journal.clone(), MemoryLog::new(), snapshots.clone(), tapped.clone()).await;
    let (older, no_answer) = tapped.install("l", 5, &meta(5, 1000, "old\n"));
    older.send(Ok(Bytes::from_static(b"o"))).await.expect("it is read");
    let (newer, answer) = tapped.install("m", 6, &meta(6, 900, "new\n"));
    newer.send(Ok(Bytes::from_static(b"new\n"))).await.expect("it is read");
    drop(newer);
    let answer = in_time("the answer", answer).await.expect("it is answered");
    assert!(matches!(answer, Response::InstallSnapshot { success: true, .. }), "{answer:?}");
    assert!(in_time("the end", no_answer).await.is_err());
    assert!(older.is_closed());
    until("the state", || lines(&journal) == ["new"]).await;
    assert_eq!(snapshots.latest().expect("memory").map(|meta| meta.last), Some(EntryId::new(6, 900)));
    raft.shutdown().await;
}

/// A leader that is its own quorum, a learner, and the state of the snapshot that is on its way there.
async fn sending() -> (Raft, Tapped, Raft, SnapshotState) {
    let network = MemoryNetwork::new();
    let tapped = Tapped { keeps: true, ..Tapped::new(&network, "a") };
    let raft =
        start("a", Journal::default(), MemoryLog::new(), MemorySnapshots::default(), tapped.clone()).await;
    lead(&raft, &["a"]).await;
    raft.propose("x".repeat(1000)).await.expect("a leader");
    raft.snapshot().await.expect("something new");
    let learner = start(
        "n",
        Journal::default(),
        MemoryLog::new(),
        MemorySnapshots::default(),
        network.transport(address("n")),
    )
    .await;
    raft.add_nonvoter("n".into(), address("n").into(), None).await.expect("a leader");
    until("a snapshot", || !tapped.states.lock().expect("not poisoned").is_empty()).await;
    let mut state = tapped.states.lock().expect("not poisoned").remove(0);
    assert_eq!(state.read(&mut [0; 10]).expect("memory"), 10);
    (raft, tapped, learner, state)
}

#[tokio::test]
async fn a_leader_that_is_deposed_ends_the_snapshots_on_their_way() {
    let (raft, tapped, _learner, mut state) = sending().await;
    let term = raft.metrics().borrow().term;
    tapped.heartbeat("z", term.0 + 1).await;
    assert_eq!(raft.metrics().borrow().role, Role::Follower);
    let error = state.read(&mut [0; 10]).expect_err("nobody wants the rest");
    assert_eq!(error.kind(), io::ErrorKind::ConnectionAborted);
    raft.shutdown().await;
}

/// What is restored may wait for the very server that is busy with the old state.
#[tokio::test]
async fn a_restore_ends_the_snapshots_on_their_way() {
    let (raft, _tapped, _learner, mut state) = sending().await;
    let outside = meta(3, 500, "new\n");
    in_time("the restore", raft.restore(outside, &b"new\n"[..])).await.expect("it leads");
    let error = state.read(&mut [0; 10]).expect_err("nobody wants the rest");
    assert_eq!(error.kind(), io::ErrorKind::ConnectionAborted);
    raft.shutdown().await;
}

struct Panics;

impl Read for Panics {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        panic!("told to");
    }
}

#[tokio::test]
async fn what_panics_while_a_snapshot_is_stored_is_an_error_and_not_the_end() {
    let store = Moody::default();
    let network = MemoryNetwork::new();
    let raft =
        start("a", Journal::default(), MemoryLog::new(), store.clone(), network.transport("a:1")).await;
    lead(&raft, &["a"]).await;
    raft.propose("x").await.expect("a leader");
    let outside = SnapshotMeta { size: 5, ..SnapshotMeta::default() };
    let refused = in_time("the restore", raft.restore(outside.clone(), Panics)).await;
    assert!(matches!(&refused, Err(error) if error.to_string().contains("told to")), "{refused:?}");
    in_time("a proposal", raft.propose("y")).await.expect("it goes on");

    store.panics.store(true, Ordering::Relaxed);
    let refused = in_time("the restore", raft.restore(outside.clone(), io::repeat(b'x').take(5))).await;
    assert!(matches!(refused, Err(RestoreError::Storage(_))), "{refused:?}");
    let refused = in_time("the snapshot", raft.snapshot()).await;
    assert!(matches!(refused, Err(SnapshotError::Storage(_))), "{refused:?}");
    in_time("a proposal", raft.propose("z")).await.expect("it goes on");
    store.panics.store(false, Ordering::Relaxed);
    in_time("the snapshot", raft.snapshot()).await.expect("something new");
    raft.shutdown().await;

    let tapped = Tapped::new(&network, "f");
    let raft = start("f", Journal::default(), MemoryLog::new(), store.clone(), tapped.clone()).await;
    store.panics.store(true, Ordering::Relaxed);
    let (_chunks, answer) = tapped.install("l", 50, &meta(50, 1000, "x"));
    assert!(in_time("the answer", answer).await.is_err());
    store.panics.store(false, Ordering::Relaxed);
    let (chunks, answer) = tapped.install("l", 50, &meta(50, 1000, "x"));
    chunks.send(Ok(Bytes::from_static(b"x"))).await.expect("it is read");
    drop(chunks);
    let answer = in_time("the answer", answer).await.expect("it is answered");
    assert!(matches!(answer, Response::InstallSnapshot { success: true, .. }), "{answer:?}");
    raft.shutdown().await;
}

#[tokio::test]
async fn a_server_whose_task_ended_by_a_defect_counts_as_stopped() {
    let network = MemoryNetwork::new();
    let tapped = Tapped::new(&network, "a");
    let raft =
        start("a", Journal::default(), MemoryLog::new(), MemorySnapshots::default(), tapped.clone()).await;
    lead(&raft, &["a"]).await;
    tapped.panics.store(true, Ordering::Relaxed);
    let end = raft.add_nonvoter("n".into(), address("n").into(), None);
    assert!(in_time("the change", end).await.is_err());
    until("the end", || raft.stats().to_map()["state"] == "Shutdown").await;
    in_time("stopping", raft.shutdown()).await;
}

/// A snapshot that is being written when another one is asked for lacks what was acknowledged since it was begun.
#[tokio::test]
async fn a_snapshot_holds_everything_acknowledged_before_it_was_asked_for() {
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
    raft.propose("early").await.expect("a leader");
    machine.1.set(true);
    let ask = || {
        let raft = raft.clone();
        tokio::spawn(async move { raft.snapshot().await })
    };
    let first = ask();
    until("the snapshot", || machine.2.load(Ordering::Relaxed)).await;
    let late = raft.propose("late").await.expect("a leader").id;
    let second = ask();
    sleep(Duration::from_millis(50)).await;
    machine.1.set(false);
    let first = in_time("the first", first).await.expect("no panic").expect("something new");
    let second = in_time("the second", second).await.expect("no panic").expect("something new");
    assert!(first.last < late, "{first:?}");
    assert!(second.last >= late, "{second:?}");
    raft.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_call_for_a_snapshot_ends_when_a_leaders_snapshot_takes_the_place_of_the_state() {
    let (journal, gate) = (Journal::default(), Gate::default());
    let tapped = Tapped::new(&MemoryNetwork::new(), "f");
    let machine = GatedMachine(journal.clone(), gate.clone());
    let raft = start("f", machine, MemoryLog::new(), MemorySnapshots::default(), tapped.clone()).await;
    gate.set(true);
    tapped.append("l", 5, EntryId::default(), entries(), 2).await;
    in_time("the commit", raft.metrics().wait_for(|m| m.commit_index == LogIndex(2))).await.expect("running");
    let asked = tokio::spawn({
        let raft = raft.clone();
        async move { raft.snapshot().await }
    });
    sleep(Duration::from_millis(50)).await;
    assert!(!asked.is_finished());
    let (chunks, answer) = tapped.install("l", 5, &meta(5, 1000, "new\n"));
    chunks.send(Ok(Bytes::from_static(b"new\n"))).await.expect("it is read");
    drop(chunks);
    in_time("the answer", answer).await.expect("it is answered");
    gate.set(false);
    let end = in_time("the snapshot", asked).await.expect("no panic");
    assert!(matches!(end, Err(SnapshotError::NothingNew)), "{end:?}");
    until("the state", || lines(&journal) == ["new"]).await;
    raft.shutdown().await;
}

/// The writer of a snapshot holds the directory; a handle that is left does not.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_that_has_stopped_has_let_go_of_its_directory() {
    let folder = tempfile::tempdir().expect("a directory");
    let mut directory = DataDirectory::open(folder.path()).expect("new");
    let machine = SlowWriter::default();
    let raft = start(
        "a",
        machine.clone(),
        directory.log(LogOptions::default()).expect("a log"),
        directory.snapshots(2).expect("snapshots"),
        MemoryNetwork::new().transport(address("a")),
    )
    .await;
    drop(directory);
    lead(&raft, &["a"]).await;
    raft.propose("x").await.expect("a leader");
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
    assert!(!stopping.is_finished(), "the snapshot is being written");
    machine.1.set(false);
    in_time("stopping", stopping).await.expect("no panic");
    assert!(matches!(asked.await.expect("no panic"), Err(SnapshotError::Stopped)));
    DataDirectory::open(folder.path()).expect("nobody uses it");
    assert!(raft.open_snapshot(EntryId::new(1, 3)).await.is_err(), "it has stopped");
}

/// The state of a restore is durable when its leader is deposed. Until it is gone, a restart would take it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_that_comes_too_late_is_refused_once_nothing_is_left_of_it() {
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
        assert!(!restoring.is_finished(), "a restart would still find it");
        store.removing.set(false);
        let end = in_time("the restore", restoring).await.expect("no panic");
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

/// Nothing is written meanwhile, so there is nothing new to take a snapshot of.
#[tokio::test]
async fn a_snapshot_that_is_damaged_is_taken_again_for_a_follower_that_needs_it() {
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
        leader.propose(n.to_string()).await.expect("a leader");
    }
    let taken = leader.snapshot().await.expect("something new");
    until("it is in force", || leader.metrics().borrow().snapshot_index == taken.last.index).await;
    servers[0].1.damaged.store(true, Ordering::Relaxed);
    network.heal();
    until("the state", || lines(&servers[2].2).len() == 10).await;
    for (raft, ..) in &servers {
        raft.shutdown().await;
    }
}
