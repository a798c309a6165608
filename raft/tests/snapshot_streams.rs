//! Snapshot transfers over real sockets: rejected midway, interrupted at any point, concurrent with another leader's,
//! and repeated after a restart.
//!
//! The rest of a rejected snapshot must not be parsed as messages, and two transfers must never mix in one file (P10
//! and P15 in `tests/simulation/catalogue.md`).

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use raft::internals::wire::{
    self, AppendEntriesRequest, Call, FrameBuffer, Header, InstallSnapshotRequest, Limits, RequestFrame,
    RequestPreVoteRequest, ResponseBody, ResponseFrame, TimeFormat,
};
use raft::storage::{DataDirectory, LogOptions};
use raft::transport::{TcpOptions, TcpTransport};
use raft::{Config, LogIndex, RaftBuilder, Term};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::sleep;

use crate::support::{
    NEVER, RaftExt as _, Stores, TestServer, bootstrap_all, read_to_end, restartable_address,
    run_in_own_process, tcp_options, wait_until, with_timeout,
};

/// Starts a server with real files and a real socket. Peers dial `advertise` if it is given.
async fn start(id: &'static str, dir: &Path, bind: &str, advertise: Option<String>) -> TestServer {
    let mut directory = DataDirectory::open(dir.join(id)).unwrap();
    let log = directory.log(LogOptions::default()).unwrap();
    let snapshots = directory.snapshots(2).unwrap();
    let options = TcpOptions { advertise: advertise.map(Into::into), ..tcp_options() };
    let transport = TcpTransport::bind(bind, options).await.unwrap();
    let config = Config { trailing_logs: 0, disk_stall_limit: NEVER, ..Config::default() };
    let configure = |builder: RaftBuilder| {
        builder.config(config).log_store(log).snapshots(snapshots).transport(transport)
    };
    TestServer::start(id, Stores::default(), configure).await
}

/// Starts a single-voter cluster.
async fn start_leader(id: &'static str, dir: &Path) -> TestServer {
    let server = start(id, dir, "127.0.0.1:0", None).await;
    bootstrap_all(std::slice::from_ref(&server)).await;
    server
}

/// Retries a snapshot until it is installed, as a leader does. A server that is receiving another one does not respond.
async fn install(server: &TestServer, head: &[u8], state: &str) {
    let retry = async {
        loop {
            let (responses, trailing) =
                exchange(server, &[head, state.as_bytes()], &[Call::InstallSnapshot]).await;
            assert_eq!(trailing, 0);
            match install_result(&responses) {
                Some((success, _)) => return assert!(success, "the snapshot was rejected"),
                None => sleep(Duration::from_millis(5)).await,
            }
        }
    };
    with_timeout("the installation", retry).await;
}

/// The snapshot of a `CommandRecorder` that has applied `count` commands, each starting with `name`.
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

/// Encodes the head of a snapshot: the request that precedes its data. `last` is the term and index of its last entry.
/// Its configuration has the voters `a` and `c`, and `to` as a non-voter.
fn snapshot(from: &str, to: &str, term: u64, last: (u64, u64), size: usize) -> Bytes {
    snapshot_with_header(header(from, to), from, to, term, last, size)
}

fn snapshot_with_header(
    header: Header,
    from: &str,
    to: &str,
    term: u64,
    last: (u64, u64),
    size: usize,
) -> Bytes {
    let member = |id: &str, suffrage| wire::Server {
        suffrage,
        id: Bytes::from(id.to_owned()),
        address: Bytes::from(format!("{id}:1")),
        incarnation: 0, // no disk id, as from hashicorp/raft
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
        annex: Default::default(),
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

async fn dial(server: &TestServer) -> TcpStream {
    TcpStream::connect(server.raft.address().as_str()).await.unwrap()
}

/// Sends `parts` on a new connection and half-closes it. Returns the responses to `calls`, and the number of trailing
/// bytes.
async fn exchange(server: &TestServer, parts: &[&[u8]], calls: &[Call]) -> (Vec<ResponseFrame>, usize) {
    let mut stream = dial(server).await;
    for part in parts {
        // The server may close the connection during the write.
        let _ = stream.write_all(part).await;
    }
    let _ = stream.shutdown().await;
    read_responses(&mut stream, calls).await
}

async fn read_responses(stream: &mut TcpStream, calls: &[Call]) -> (Vec<ResponseFrame>, usize) {
    let received = read_to_end(stream).await;
    let mut frames = FrameBuffer::new(Limits::default());
    frames.space().extend_from_slice(&received);
    let mut responses = Vec::new();
    for call in calls {
        match frames.take_response(*call).unwrap() {
            Some(response) => responses.push(response),
            None => break,
        }
    }
    (responses, frames.len())
}

fn install_result(responses: &[ResponseFrame]) -> Option<(bool, u64)> {
    match responses.first()?.body.as_ref()? {
        ResponseBody::InstallSnapshot(body) => Some((body.success, body.term)),
        other => panic!("expected an InstallSnapshot response: {other:?}"),
    }
}

/// The body of the rejected snapshot consists of valid requests. None may be parsed as one: the server either drains
/// the body completely or closes the connection.
#[tokio::test]
async fn p10_rejected_snapshot_does_not_break_framing() {
    let dir = tempfile::tempdir().unwrap();
    let server = start_leader("b", dir.path()).await;
    let addressed =
        Header { epoch: server.raft.configuration().configuration.raw_cluster_id(), ..header("x", "b") };
    let pre_vote = stale_pre_vote(addressed.clone());
    // A hashicorp/raft server does not name the receiver, and reads no response until it has written everything.
    let other = Header { to: None, ..addressed.clone() };
    let (drainable, too_many) = ((10 << 20) / pre_vote.len(), (20 << 20) / pre_vote.len());
    for (header, copies, drained) in [
        (&addressed, 1, true),
        (&addressed, 2_000, true),
        (&addressed, drainable, true),
        (&addressed, too_many, false),
        (&other, too_many, true),
    ] {
        let body = pre_vote.repeat(copies);
        let head = snapshot_with_header(header.clone(), "x", "b", 0, (0, 1 << 40), body.len());
        let calls = [Call::InstallSnapshot, Call::RequestPreVote];
        let (responses, trailing) = exchange(&server, &[&head, &body, &pre_vote], &calls).await;
        assert_eq!(trailing, 0, "{copies} copies: expected one response per request");
        if drained {
            assert_eq!(responses.len(), 2, "{copies} copies: the connection should stay open");
            assert!(matches!(install_result(&responses), Some((false, _))), "{:?}", responses[0]);
            let refused =
                matches!(&responses[1].body, Some(ResponseBody::RequestPreVote(body)) if !body.granted);
            assert!(refused, "{copies} copies: {:?}", responses[1]);
        } else {
            assert!(
                responses.len() <= 1,
                "{copies} copies: too large to drain, so the connection should close"
            );
            assert!(!matches!(install_result(&responses), Some((true, _))));
        }
        server.raft.propose(format!("after {copies}")).await.unwrap();
    }
    assert_eq!(server.commands().len(), 5, "part of a snapshot body was applied");
    assert_eq!(server.raft.stats().last_snapshot.index, LogIndex(0));
    server.raft.shutdown().await;
}

/// How the proxy interrupts a snapshot transfer.
#[derive(Clone, Copy, Debug)]
enum Cut {
    /// Only this many bytes reach the receiver.
    After(u64),
    /// The whole snapshot arrives, but the final response is dropped.
    FinalResponse,
}

/// The snapshot traffic that passed through the proxy.
#[derive(Default)]
struct ProxyStats {
    /// The number of transfers started.
    transfers: AtomicUsize,
    /// The number of bytes forwarded.
    bytes: AtomicU64,
}

/// Forwards connections to `target`, and applies `cuts` to the first snapshot transfers.
async fn proxy(listener: TcpListener, target: String, cuts: Vec<Cut>, stats: Arc<ProxyStats>) {
    loop {
        let Ok((from, _)) = listener.accept().await else { return };
        let (target, cuts, stats) = (target.clone(), cuts.clone(), Arc::clone(&stats));
        tokio::spawn(async move {
            let Ok(mut to) = TcpStream::connect(&target).await else { return };
            let mut from = from;
            let mut kind = [0];
            if from.peek(&mut kind).await.is_err() {
                return;
            }
            // The type byte of InstallSnapshot. Each snapshot uses its own connection.
            let snapshot = kind[0] == 2;
            let cut = if snapshot { cuts.get(stats.transfers.fetch_add(1, Ordering::SeqCst)) } else { None };
            let (mut reads, mut writes) = from.split();
            match cut {
                None => {
                    if let Ok((bytes, _)) = tokio::io::copy_bidirectional(&mut from, &mut to).await
                        && snapshot
                    {
                        stats.bytes.fetch_add(bytes, Ordering::SeqCst);
                    }
                }
                Some(Cut::After(bytes)) => {
                    // Lets the receiver's resume offset through.
                    let (mut responses, mut upstream) = to.split();
                    let mut limited = (&mut reads).take(*bytes);
                    tokio::select! {
                        sent = tokio::io::copy(&mut limited, &mut upstream) => {
                            stats.bytes.fetch_add(sent.unwrap_or(0), Ordering::SeqCst);
                        }
                        _ = tokio::io::copy(&mut responses, &mut writes) => {}
                    }
                }
                Some(Cut::FinalResponse) => {
                    let (mut responses, mut upstream) = to.split();
                    let mut response = [0; 256];
                    // The first response carries the resume offset.
                    let second = async {
                        let length = responses.read(&mut response).await?;
                        writes.write_all(&response[..length]).await?;
                        responses.read(&mut response).await
                    };
                    tokio::select! {
                        _ = tokio::io::copy(&mut reads, &mut upstream) => {}
                        _ = second => {}
                    }
                    let _ = writes.shutdown().await;
                }
            }
        });
    }
}

/// Starts a leader with a snapshot of 300 commands and 1.5 MB. Also returns the size of that snapshot.
async fn start_leader_with_snapshot(dir: &Path) -> (TestServer, u64) {
    let leader = start_leader("a", dir).await;
    let results = leader.raft.propose_all((0..300).map(|n| format!("{n} {}", "x".repeat(5_000)))).await;
    assert!(results.iter().all(Result::is_ok));
    let size = leader.raft.snapshot().await.unwrap().size;
    (leader, size)
}

/// Adds the non-voter `d` behind a proxy. Also returns the address to which `d` is bound.
async fn add_behind_proxy(
    leader: &TestServer,
    dir: &Path,
    cuts: &[Cut],
) -> (TestServer, String, Arc<ProxyStats>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let backend = restartable_address();
    let member = start("d", dir, &backend, Some(address.clone())).await;
    let stats = Arc::new(ProxyStats::default());
    tokio::spawn(proxy(listener, backend.clone(), cuts.to_vec(), Arc::clone(&stats)));
    leader.raft.add_nonvoter("d".into(), address.into(), None).await.unwrap();
    (member, backend, stats)
}

#[tokio::test]
async fn p10_interrupted_snapshot_is_retried_until_installed() {
    run_in_own_process!();
    let dir = tempfile::tempdir().unwrap();
    let (leader, _) = start_leader_with_snapshot(dir.path()).await;
    let cuts =
        [Cut::After(1), Cut::After(150), Cut::After(70_000), Cut::After(1_400_000), Cut::FinalResponse];
    let (member, _, stats) = add_behind_proxy(&leader, dir.path(), &cuts).await;
    let last = leader.raft.propose("the last").await.unwrap().id.index;
    member.raft.wait_for("catching up", |metrics| metrics.applied_index >= last).await;
    assert!(stats.transfers.load(Ordering::SeqCst) >= cuts.len(), "not every cut was applied");
    let expected = leader.commands();
    assert_eq!((member.commands(), expected.len()), (expected.clone(), 301));
    // The state also survives a restart.
    member.raft.shutdown().await;
    drop(member);
    let member = start("d", dir.path(), "127.0.0.1:0", None).await;
    member.raft.wait_for("the snapshot", |metrics| metrics.snapshot_index > LogIndex(0)).await;
    assert_eq!(member.commands()[..300], expected[..300]);
    for server in [&leader, &member] {
        server.raft.shutdown().await;
    }
}

/// Waits until the receiver has persisted the bytes that arrived before the cut, and so has a progress file (`held`).
async fn wait_for_partial_snapshot(snapshots: &Path) {
    let is_persisted = || {
        let names = std::fs::read_dir(snapshots).unwrap();
        names.flatten().any(|entry| entry.path().join("held").exists())
    };
    wait_until("the partial snapshot", is_persisted).await;
}

/// An interrupted transfer resumes at the cut, even if the receiver restarts in between. In total, barely more than the
/// snapshot's size is sent.
#[tokio::test]
async fn interrupted_snapshot_resumes_at_offset() {
    run_in_own_process!();
    for restarted in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let (leader, size) = start_leader_with_snapshot(dir.path()).await;
        assert!(size > 1_500_000);
        let (mut member, backend, stats) =
            add_behind_proxy(&leader, dir.path(), &[Cut::After(1_000_000)]).await;
        wait_until("the first cut", || stats.bytes.load(Ordering::SeqCst) > 0).await;
        if restarted {
            wait_for_partial_snapshot(&dir.path().join("d/snapshots")).await;
            member.raft.shutdown().await;
            let address = member.raft.address().to_string();
            member = start("d", dir.path(), &backend, Some(address)).await;
        }
        member.raft.wait_for("catching up", |m| m.applied_index >= LogIndex(301)).await;
        assert_eq!(member.commands().len(), 300);
        wait_until("the second transfer", || stats.bytes.load(Ordering::SeqCst) >= size).await;
        let transferred = stats.bytes.load(Ordering::SeqCst);
        assert!(
            transferred < size + 100_000,
            "{transferred} bytes for a snapshot of {size}, restarted: {restarted}"
        );
        let names = std::fs::read_dir(dir.path().join("d/snapshots")).unwrap();
        let remaining: Vec<_> = names.map(|entry| entry.unwrap().file_name()).collect();
        assert_eq!(remaining.len(), 1, "{remaining:?}");
        for server in [&leader, &member] {
            server.raft.shutdown().await;
        }
    }
}

/// Waits until `f` has begun to store a snapshot.
async fn wait_for_transfer(dir: &Path) {
    let is_partial = |entry: std::fs::DirEntry| entry.path().extension().is_some_and(|it| it == "tmp");
    wait_until("the transfer", || {
        std::fs::read_dir(dir.join("f/snapshots")).unwrap().flatten().any(is_partial)
    })
    .await;
}

/// Two leaders of different terms send complete snapshots concurrently. Each stream has its own connection, so their
/// chunks cannot be confused.
#[tokio::test]
async fn p15_concurrent_snapshot_streams_do_not_mix() {
    run_in_own_process!();
    let dir = tempfile::tempdir().unwrap();
    let server = start("f", dir.path(), "127.0.0.1:0", None).await;
    let (old, new) = (state("old", 900), state("new", 700));
    let (prefix, rest) = old.as_bytes().split_at(old.len() / 2);
    let mut older = dial(&server).await;
    older.write_all(&snapshot("a", "f", 5, (4, 50), old.len())).await.unwrap();
    older.write_all(prefix).await.unwrap();
    wait_for_transfer(dir.path()).await;
    let newer = snapshot("c", "f", 6, (6, 60), new.len());
    let calls = [Call::InstallSnapshot];
    let (early, trailing) = exchange(&server, &[&newer, new.as_bytes()], &calls).await;
    assert_eq!(trailing, 0);
    assert_eq!(
        install_result(&early),
        Some((true, 6)),
        "the newer snapshot should not wait for the older one"
    );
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
    exchange(&server, &[&heartbeat], &[Call::AppendEntries]).await;
    server.raft.wait_for("the newer term", |metrics| metrics.term == Term(6)).await;
    // The old leader installs nothing. Its connection may already be closed.
    let _ = older.write_all(rest).await;
    let _ = older.shutdown().await;
    let (late, trailing) = read_responses(&mut older, &calls).await;
    assert_eq!((install_result(&late), trailing), (None, 0));

    server.raft.wait_for("the restore", |metrics| metrics.applied_index == LogIndex(60)).await;
    assert_eq!(server.commands(), new.lines().collect::<Vec<_>>(), "expected only the newer state");
    // The old leader retries with a complete snapshot.
    let again = snapshot("a", "f", 5, (5, 90), old.len());
    let (responses, _) = exchange(&server, &[&again, old.as_bytes()], &calls).await;
    assert_eq!(install_result(&responses), Some((false, 6)));
    restart_and_check(server, dir.path(), 60, &new).await.raft.shutdown().await;
}

/// A receiver that stops in the middle of a snapshot without a checksum discards it. It then accepts only the whole
/// snapshot, not the remainder.
#[tokio::test]
async fn p15_stream_does_not_resume_after_restart() {
    run_in_own_process!();
    let dir = tempfile::tempdir().unwrap();
    let server = start("f", dir.path(), "127.0.0.1:0", None).await;
    let (first, second) = (state("first", 300), state("second", 900));
    let calls = [Call::InstallSnapshot];
    let head = snapshot("c", "f", 6, (6, 60), first.len());
    install(&server, &head, &first).await;

    let head = snapshot("c", "f", 6, (6, 80), second.len());
    let (prefix, rest) = second.as_bytes().split_at(second.len() / 3);
    let mut stream = dial(&server).await;
    stream.write_all(&head).await.unwrap();
    stream.write_all(prefix).await.unwrap();
    wait_for_transfer(dir.path()).await;
    let server = restart_and_check(server, dir.path(), 60, &first).await;
    let (done, trailing) = exchange(&server, &[rest], &calls).await;
    assert_eq!((done.len(), trailing), (0, 0), "the remainder of a snapshot was parsed as a request");
    // Resends the head, followed by only the remainder of the state.
    let (done, _) = exchange(&server, &[&head, rest], &calls).await;
    assert_eq!(install_result(&done), None, "an incomplete snapshot got a response");
    assert_eq!(server.commands(), first.lines().collect::<Vec<_>>());
    assert_eq!(server.raft.stats().last_snapshot.index, LogIndex(60));
    install(&server, &head, &second).await;
    server.raft.wait_for("the restore", |metrics| metrics.applied_index == LogIndex(80)).await;
    restart_and_check(server, dir.path(), 80, &second).await.raft.shutdown().await;
}

/// Restarts a server from its files, and asserts its applied index and state.
async fn restart_and_check(server: TestServer, dir: &Path, index: u64, state: &str) -> TestServer {
    let id = server.id;
    server.raft.shutdown().await;
    drop(server);
    let server = start(id, dir, "127.0.0.1:0", None).await;
    server.raft.wait_for("the restore", |metrics| metrics.applied_index == LogIndex(index)).await;
    assert_eq!(server.commands(), state.lines().collect::<Vec<_>>());
    server
}
