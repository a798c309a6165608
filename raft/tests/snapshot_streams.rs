//! Snapshot transfers over real sockets: rejected midway, interrupted at any point, concurrent with another leader's, and
//! repeated after a restart (catalogue P10, P15).

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use raft::storage::{DataDirectory, LogOptions};
use raft::transport::wire::{
    self, AppendEntriesRequest, Call, FrameBuffer, Header, InstallSnapshotRequest, Limits, RequestFrame,
    RequestPreVoteRequest, ResponseBody, ResponseFrame, TimeFormat,
};
use raft::transport::{TcpOptions, TcpTransport};
use raft::{Config, Configuration, LogIndex, Raft, Server, Term};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};

use crate::cluster_support::{Journal, KEPT_PORT};

/// Nothing here takes this long; a test that waits for it fails.
const PATIENCE: Duration = Duration::from_secs(60);

struct Node {
    raft: Raft,
    journal: Journal,
}

impl Node {
    /// A server over real files and a real socket; the others dial `advertise`, if it is given.
    async fn start(id: &str, folder: &Path, at: &str, advertise: Option<String>) -> Self {
        let journal = Journal::default();
        let mut directory = DataDirectory::open(folder.join(id)).expect("the directory should be unlocked");
        let options = TcpOptions { advertise: advertise.map(Into::into), ..TcpOptions::default() };
        let config = Config { trailing_logs: 0, ..Config::default() };
        let raft = Raft::builder(id, journal.clone())
            .config(config)
            .log_store(directory.log(LogOptions::default()).unwrap())
            .snapshots(directory.snapshots(2).unwrap())
            .transport(TcpTransport::bind(at, options).await.unwrap())
            .start()
            .await
            .unwrap();
        Self { raft, journal }
    }

    async fn leading_alone(id: &str, folder: &Path) -> Self {
        let node = Self::start(id, folder, "127.0.0.1:0", None).await;
        let one = Configuration::new(vec![Server::voter(id, node.raft.address().clone())]);
        node.raft.bootstrap(one).await.unwrap();
        node.until("it leads", |metrics| metrics.ready).await;
        node
    }

    async fn until(&self, what: &str, holds: impl FnMut(&Arc<raft::Metrics>) -> bool) {
        let mut metrics = self.raft.metrics();
        let waited = timeout(PATIENCE, metrics.wait_for(holds)).await;
        waited.unwrap_or_else(|_| panic!("{what}: never")).unwrap();
    }

    /// Sends a snapshot until it is taken, as a leader does: while another one comes in there is no answer.
    async fn install(&self, head: &[u8], state: &str) {
        let sending = async {
            loop {
                let parts = [head, state.as_bytes()];
                let (answers, more) = talk(&self.address(), &parts, &[Call::InstallSnapshot]).await;
                assert_eq!(more, 0);
                match installed(&answers) {
                    Some((success, _)) => return assert!(success, "it is refused"),
                    None => sleep(Duration::from_millis(5)).await,
                }
            }
        };
        timeout(PATIENCE, sending).await.unwrap();
    }

    fn lines(&self) -> Vec<String> {
        self.journal.0.lock().unwrap().iter().map(crate::cluster_support::text).collect()
    }

    fn address(&self) -> String {
        self.raft.address().to_string()
    }
}

/// A state as a journal writes it: `count` lines that begin with `name`.
fn state(name: &str, count: usize) -> String {
    (0..count).map(|n| format!("{name} {n} {}\n", "x".repeat(500))).collect()
}

fn header(from: &str, to: &str) -> Header {
    let text = |text: &str| Some(Bytes::from(text.to_owned()));
    let addr = text(&format!("{from}:1"));
    Header { protocol_version: 3, id: text(from), addr, to: text(to), ..Header::default() }
}

fn encoded(frame: &RequestFrame) -> Bytes {
    let mut out = BytesMut::new();
    frame.encode(TimeFormat::Legacy, &mut out);
    out.freeze()
}

/// The request head of a snapshot whose configuration has the voters `a` and `c`, and `to` as a non-voter.
fn snapshot(from: &str, to: &str, term: u64, last: (u64, u64), size: usize) -> Bytes {
    snapshot_of(header(from, to), from, to, term, last, size)
}

fn snapshot_of(header: Header, from: &str, to: &str, term: u64, last: (u64, u64), size: usize) -> Bytes {
    let member = |id: &str, suffrage| wire::Server {
        suffrage,
        id: Bytes::from(id.to_owned()),
        address: Bytes::from(format!("{id}:1")),
        incarnation: 0,
    };
    let members = vec![member("a", 0), member("c", 0), member(to, 1)];
    let configuration = wire::Configuration { servers: Some(members), ..wire::Configuration::default() };
    encoded(&RequestFrame::InstallSnapshot(InstallSnapshotRequest {
        header,
        snapshot_version: 1,
        term,
        leader: Some(Bytes::from(format!("{from}:1"))),
        last_log_term: last.0,
        last_log_index: last.1,
        peers: Some(wire::encode_peers(Some(&[]))),
        configuration: Some(configuration.encode()),
        configuration_index: 1,
        size: i64::try_from(size).unwrap(),
        checksum: None,
    }))
}

/// A stale request that changes nothing but still gets a response.
fn stale_pre_vote(header: Header) -> Bytes {
    encoded(&RequestFrame::RequestPreVote(RequestPreVoteRequest {
        header,
        term: 1,
        last_log_index: 1,
        last_log_term: 1,
    }))
}

async fn dial(address: &str) -> TcpStream {
    TcpStream::connect(address).await.unwrap()
}

/// Everything that comes up to the end of a connection.
async fn rest_of(stream: &mut TcpStream) -> BytesMut {
    let mut got = BytesMut::new();
    // A connection closed with unread bytes ends in a reset, which is as good an end.
    let reading = async { while matches!(stream.read_buf(&mut got).await, Ok(read) if read > 0) {} };
    timeout(PATIENCE, reading).await.expect("the connection should be closed");
    got
}

/// Sends this on a connection of its own, half-closes it and gives back what was answered to these calls, and how many bytes
/// came after that.
async fn talk(address: &str, parts: &[&[u8]], calls: &[Call]) -> (Vec<ResponseFrame>, usize) {
    let mut stream = dial(address).await;
    for part in parts {
        // The server may close the connection during the write.
        let _ = stream.write_all(part).await;
    }
    let _ = stream.shutdown().await;
    answers(&mut stream, calls).await
}

async fn answers(stream: &mut TcpStream, calls: &[Call]) -> (Vec<ResponseFrame>, usize) {
    let got = rest_of(stream).await;
    let mut frames = FrameBuffer::new(Limits::default());
    frames.space().extend_from_slice(&got);
    let mut answers = Vec::new();
    for call in calls {
        match frames.take_response(*call).unwrap() {
            Some(answer) => answers.push(answer),
            None => break,
        }
    }
    (answers, frames.len())
}

fn installed(answers: &[ResponseFrame]) -> Option<(bool, u64)> {
    match answers.first()?.body.as_ref()? {
        ResponseBody::InstallSnapshot(body) => Some((body.success, body.term)),
        other => panic!("expected an InstallSnapshot response: {other:?}"),
    }
}

/// The body of the rejected snapshot consists of valid requests. None may be parsed as one: the server either drains the body
/// completely or closes the connection.
#[tokio::test]
async fn p10_rejected_snapshot_does_not_break_framing() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::leading_alone("b", folder.path()).await;
    let named =
        Header { epoch: node.raft.configuration().configuration.raw_cluster_id(), ..header("x", "b") };
    let command = stale_pre_vote(named.clone());
    // A hashicorp/raft server does not name the receiver, and reads no response until it has written everything.
    let other = Header { to: None, ..named.clone() };
    let (some, much) = ((10 << 20) / command.len(), (20 << 20) / command.len());
    for (header, copies, drained) in [
        (&named, 1, true),
        (&named, 2_000, true),
        (&named, some, true),
        (&named, much, false),
        (&other, much, true),
    ] {
        let body = command.repeat(copies);
        let head = snapshot_of(header.clone(), "x", "b", 0, (0, 1 << 40), body.len());
        let calls = [Call::InstallSnapshot, Call::RequestPreVote];
        let (answers, more) = talk(&node.address(), &[&head, &body, &command], &calls).await;
        assert_eq!(more, 0, "{copies} copies: expected one response per request");
        if drained {
            assert_eq!(answers.len(), 2, "{copies} copies: the connection should stay open");
            assert!(matches!(installed(&answers), Some((false, _))), "{:?}", answers[0]);
            let refused =
                matches!(&answers[1].body, Some(ResponseBody::RequestPreVote(body)) if !body.granted);
            assert!(refused, "{copies} copies: {:?}", answers[1]);
        } else {
            assert!(
                answers.len() <= 1,
                "{copies} copies: too large to drain, so the connection should close"
            );
            assert!(!matches!(installed(&answers), Some((true, _))));
        }
        node.raft.propose(format!("after {copies}")).await.unwrap();
    }
    assert_eq!(node.lines().len(), 5, "part of a snapshot body was applied");
    assert_eq!(node.raft.stats().last_snapshot.index, LogIndex(0));
    node.raft.shutdown().await;
}

/// How the proxy interrupts a snapshot transfer.
#[derive(Clone, Copy, Debug)]
enum Cut {
    /// Only this many bytes reach the receiver.
    After(u64),
    /// The whole snapshot arrives, but the final response is dropped.
    Answer,
}

/// The snapshot traffic that passed through the proxy.
#[derive(Default)]
struct Seen {
    /// The number of transfers started.
    begun: AtomicUsize,
    /// The number of bytes forwarded.
    bytes: AtomicU64,
}

/// Forwards connections to `target`, and applies `cuts` to the first snapshot transfers.
async fn proxy(listener: TcpListener, target: String, cuts: Vec<Cut>, seen: Arc<Seen>) {
    loop {
        let Ok((from, _)) = listener.accept().await else { return };
        let (target, cuts, seen) = (target.clone(), cuts.clone(), Arc::clone(&seen));
        tokio::spawn(async move {
            let Ok(mut to) = TcpStream::connect(&target).await else { return };
            let mut from = from;
            let mut kind = [0];
            if from.peek(&mut kind).await.is_err() {
                return;
            }
            // The type byte of InstallSnapshot. Each snapshot uses its own connection.
            let snapshot = kind[0] == 2;
            let cut = if snapshot { cuts.get(seen.begun.fetch_add(1, Ordering::SeqCst)) } else { None };
            let (mut reads, mut writes) = from.split();
            match cut {
                None => {
                    if let Ok((bytes, _)) = tokio::io::copy_bidirectional(&mut from, &mut to).await
                        && snapshot
                    {
                        seen.bytes.fetch_add(bytes, Ordering::SeqCst);
                    }
                }
                Some(Cut::After(bytes)) => {
                    // Lets the receiver's resume offset through.
                    let (mut answers, mut onward) = to.split();
                    let mut there = (&mut reads).take(*bytes);
                    tokio::select! {
                        sent = tokio::io::copy(&mut there, &mut onward) => {
                            seen.bytes.fetch_add(sent.unwrap_or(0), Ordering::SeqCst);
                        }
                        _ = tokio::io::copy(&mut answers, &mut writes) => {}
                    }
                }
                Some(Cut::Answer) => {
                    let (mut answers, mut onward) = to.split();
                    let mut answer = [0; 256];
                    // The first response carries the resume offset.
                    let second = async {
                        let length = answers.read(&mut answer).await?;
                        writes.write_all(&answer[..length]).await?;
                        answers.read(&mut answer).await
                    };
                    tokio::select! {
                        _ = tokio::io::copy(&mut reads, &mut onward) => {}
                        _ = second => {}
                    }
                    let _ = writes.shutdown().await;
                }
            }
        });
    }
}

#[tokio::test]
async fn p10_interrupted_snapshot_is_retried_until_installed() {
    let folder = tempfile::tempdir().unwrap();
    let leader = Node::leading_alone("a", folder.path()).await;
    let mut expected = Vec::new();
    for n in 0..300 {
        let line = format!("{n} {}", "x".repeat(5_000));
        leader.raft.propose(line.clone()).await.unwrap();
        expected.push(line);
    }
    leader.raft.snapshot().await.unwrap();

    let front = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = front.local_addr().unwrap().to_string();
    let behind = TcpListener::bind(KEPT_PORT).await.and_then(|l| l.local_addr()).unwrap();
    let behind = behind.to_string();
    let member = Node::start("d", folder.path(), &behind, Some(address.clone())).await;
    let seen = Arc::new(Seen::default());
    let cuts = vec![Cut::After(1), Cut::After(150), Cut::After(70_000), Cut::After(1_400_000), Cut::Answer];
    let planned = cuts.len();
    tokio::spawn(proxy(front, behind, cuts, Arc::clone(&seen)));
    leader.raft.add_nonvoter("d".into(), address.into(), None).await.unwrap();
    expected.push("the last".to_owned());
    let last = leader.raft.propose("the last").await.unwrap().id.index;
    member.until("it has everything", |metrics| metrics.applied_index >= last).await;
    assert!(seen.begun.load(Ordering::SeqCst) >= planned, "not every cut was applied");
    assert_eq!(member.lines(), expected);
    // The state also survives a restart.
    member.raft.shutdown().await;
    drop(member);
    let member = Node::start("d", folder.path(), "127.0.0.1:0", None).await;
    member.until("it starts", |metrics| metrics.snapshot_index > LogIndex(0)).await;
    assert_eq!(member.lines()[..300], expected[..300]);
    for node in [&leader, &member] {
        node.raft.shutdown().await;
    }
}

/// Waits until the receiver has persisted the bytes that arrived before the cut.
async fn part_is_kept(snapshots: &Path) {
    let is_kept = || {
        let names = std::fs::read_dir(snapshots).unwrap();
        names.flatten().any(|entry| entry.path().join("held").exists())
    };
    let waiting = async {
        while !is_kept() {
            sleep(Duration::from_millis(1)).await;
        }
    };
    timeout(PATIENCE, waiting).await.unwrap();
}

/// An interrupted transfer resumes at the cut, even if the receiver restarts in between. In total, barely more than the
/// snapshot's size is sent.
#[tokio::test]
async fn interrupted_snapshot_resumes_at_offset() {
    for restarted in [false, true] {
        let folder = tempfile::tempdir().unwrap();
        let leader = Node::leading_alone("a", folder.path()).await;
        for n in 0..300 {
            leader.raft.propose(format!("{n} {}", "x".repeat(5_000))).await.unwrap();
        }
        let size = leader.raft.snapshot().await.unwrap().size;
        assert!(size > 1_500_000);

        let front = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = front.local_addr().unwrap().to_string();
        let behind = TcpListener::bind(KEPT_PORT).await.and_then(|l| l.local_addr()).unwrap();
        let behind = behind.to_string();
        let mut member = Node::start("d", folder.path(), &behind, Some(address.clone())).await;
        let seen = Arc::new(Seen::default());
        let cuts = vec![Cut::After(1_000_000)];
        tokio::spawn(proxy(front, behind.clone(), cuts, Arc::clone(&seen)));
        leader.raft.add_nonvoter("d".into(), address.clone().into(), None).await.unwrap();
        let first = async {
            while seen.bytes.load(Ordering::SeqCst) == 0 {
                sleep(Duration::from_millis(1)).await;
            }
        };
        timeout(PATIENCE, first).await.unwrap();
        if restarted {
            part_is_kept(&folder.path().join("d/snapshots")).await;
            member.raft.shutdown().await;
            drop(member);
            member = Node::start("d", folder.path(), &behind, Some(address)).await;
        }
        member.until("it has everything", |m| m.applied_index >= LogIndex(301)).await;
        assert_eq!(member.lines().len(), 300);
        let all = async {
            while seen.bytes.load(Ordering::SeqCst) < size {
                sleep(Duration::from_millis(1)).await;
            }
        };
        timeout(PATIENCE, all).await.unwrap();
        let came = seen.bytes.load(Ordering::SeqCst);
        assert!(came < size + 100_000, "{came} bytes for a snapshot of {size}, restarted: {restarted}");
        let names = std::fs::read_dir(folder.path().join("d/snapshots")).unwrap();
        let left: Vec<_> = names.map(|entry| entry.unwrap().file_name()).collect();
        assert_eq!(left.len(), 1, "{left:?}");
        for node in [&leader, &member] {
            node.raft.shutdown().await;
        }
    }
}

/// Two leaders of different terms send complete snapshots concurrently. Each stream has its own connection, so their chunks
/// cannot be confused.
#[tokio::test]
async fn p15_concurrent_snapshot_streams_do_not_mix() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start("f", folder.path(), "127.0.0.1:0", None).await;
    let (old, new) = (state("old", 900), state("new", 700));
    let (begun, rest) = old.as_bytes().split_at(old.len() / 2);
    let mut older = dial(&node.address()).await;
    older.write_all(&snapshot("a", "f", 5, (4, 50), old.len())).await.unwrap();
    older.write_all(begun).await.unwrap();
    sleep(Duration::from_millis(100)).await;
    let newer = snapshot("c", "f", 6, (6, 60), new.len());
    let calls = [Call::InstallSnapshot];
    let (early, more) = talk(&node.address(), &[&newer, new.as_bytes()], &calls).await;
    assert_eq!(more, 0);
    assert_eq!(installed(&early), Some((true, 6)), "the newer snapshot should not wait for the older one");
    let heartbeat = AppendEntriesRequest {
        header: header("c", "f"),
        term: 6,
        leader: Some(Bytes::from_static(b"c:1")),
        prev_log_entry: 0,
        prev_log_term: 0,
        entries: None,
        leader_commit_index: 0,
        features: 0,
    };
    let heartbeat = encoded(&RequestFrame::AppendEntries(heartbeat));
    talk(&node.address(), &[&heartbeat], &[Call::AppendEntries]).await;
    node.until("it follows the newer leader", |metrics| metrics.term == Term(6)).await;
    // The old leader installs nothing. Its connection may already be closed.
    let _ = older.write_all(rest).await;
    let _ = older.shutdown().await;
    let (late, more) = answers(&mut older, &calls).await;
    assert_eq!((installed(&late), more), (None, 0));

    node.until("it is restored", |metrics| metrics.applied_index == LogIndex(60)).await;
    assert_eq!(node.lines(), new.lines().collect::<Vec<_>>(), "expected only the newer state");
    // The old leader retries with a complete snapshot.
    let again = snapshot("a", "f", 5, (5, 90), old.len());
    let (answers, _) = talk(&node.address(), &[&again, old.as_bytes()], &calls).await;
    assert_eq!(installed(&answers), Some((false, 6)));
    restarts_as(node, folder.path(), 60, &new).await.raft.shutdown().await;
}

/// A receiver that stops in the middle of a snapshot without a checksum discards it. It then accepts only the whole snapshot,
/// not the remainder.
#[tokio::test]
async fn p15_stream_does_not_resume_after_restart() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start("f", folder.path(), "127.0.0.1:0", None).await;
    let (first, second) = (state("first", 300), state("second", 900));
    let calls = [Call::InstallSnapshot];
    let head = snapshot("c", "f", 6, (6, 60), first.len());
    node.install(&head, &first).await;

    let head = snapshot("c", "f", 6, (6, 80), second.len());
    let (begun, rest) = second.as_bytes().split_at(second.len() / 3);
    let mut stream = dial(&node.address()).await;
    stream.write_all(&head).await.unwrap();
    stream.write_all(begun).await.unwrap();
    sleep(Duration::from_millis(100)).await;
    let node = restarts_as(node, folder.path(), 60, &first).await;
    let (done, more) = talk(&node.address(), &[rest], &calls).await;
    assert_eq!((done.len(), more), (0, 0), "the remainder of a snapshot was parsed as a request");
    // Resends the head, followed by only the remainder of the state.
    let (done, _) = talk(&node.address(), &[&head, rest], &calls).await;
    assert_eq!(installed(&done), None, "an incomplete snapshot got a response");
    assert_eq!(node.lines(), first.lines().collect::<Vec<_>>());
    assert_eq!(node.raft.stats().last_snapshot.index, LogIndex(60));
    node.install(&head, &second).await;
    node.until("it is restored", |metrics| metrics.applied_index == LogIndex(80)).await;
    restarts_as(node, folder.path(), 80, &second).await.raft.shutdown().await;
}

/// Restarts a server from its files, and asserts its applied index and state.
async fn restarts_as(node: Node, folder: &Path, index: u64, state: &str) -> Node {
    let id = node.raft.id().to_string();
    node.raft.shutdown().await;
    drop(node);
    let node = Node::start(&id, folder, "127.0.0.1:0", None).await;
    node.until("it is restored", |metrics| metrics.applied_index == LogIndex(index)).await;
    assert_eq!(node.lines(), state.lines().collect::<Vec<_>>());
    node
}
