//! Bad input against running servers: whatever arrives on the Raft port, nothing panics, memory stays bounded, and the
//! cluster commits.
//!
//! Every test starts three servers over TCP with a client that keeps proposing, sends bad input to each of them, and
//! then waits for more commits. Each has its own process, so that memory growth can be attributed to it.

mod load;
mod message;

use std::io::Write as _;
use std::net::SocketAddr;
use std::time::Duration;

use raft::core::SnapshotMeta;
use raft::internals::wire::{
    Call, FrameBuffer, InstallSnapshotResponse, Limits, ResponseBody, ResponseFrame,
};
use raft::storage::SnapshotStore as _;
use raft::transport::TcpOptions;
use raft::{ChangeError, Config, EntryId, ProposeError};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::support::{ClosedPort, TIMEOUT, logs, no_elections, read_to_end, run_in_own_process, tcp_options};
use load::{LoadedCluster, exchange};
use message::{
    APPEND_ENTRIES, CALLS, INSTALL_SNAPSHOT, Message, REQUEST_PRE_VOTE, REQUEST_VOTE, TIMEOUT_NOW,
};

/// The allowed memory growth: twice the largest message.
const MEMORY_LIMIT: u64 = 2 * (64 << 20);

/// Sends each input on its own connection, 16 at a time, and returns the responses in order.
async fn exchange_all(address: SocketAddr, inputs: Vec<Vec<u8>>) -> Vec<Vec<u8>> {
    let mut inputs = inputs.into_iter().enumerate();
    let mut open = JoinSet::new();
    let mut responses = Vec::new();
    loop {
        while open.len() < 16
            && let Some((number, input)) = inputs.next()
        {
            open.spawn(async move { (number, exchange(address, &input).await) });
        }
        let Some(done) = open.join_next().await else { break };
        responses.push(done.unwrap());
    }
    responses.sort_unstable_by_key(|(number, _)| *number);
    responses.into_iter().map(|(_, response)| response).collect()
}

/// Every MessagePack header that can announce 2^32-1 bytes or items.
const HUGE_LENGTH_HEADERS: [&[u8]; 5] = [
    b"\xdb\xff\xff\xff\xff",
    b"\xc6\xff\xff\xff\xff",
    b"\xc9\xff\xff\xff\xff\x05",
    b"\xdd\xff\xff\xff\xff",
    b"\xdf\xff\xff\xff\xff",
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn huge_lengths_and_deep_nesting_are_rejected() {
    run_in_own_process!();
    let cluster = LoadedCluster::start(tcp_options(), no_elections()).await;
    let mut payloads = Vec::new();
    for (_, kind) in CALLS {
        for length_header in HUGE_LENGTH_HEADERS {
            for key in [&b"\xa1x"[..], b"\xa2ID", b"\xa7Entries", b"\xa4Term"] {
                payloads.push([&[kind, 0x81][..], key, length_header].concat());
            }
        }
        payloads.push([&[kind, 0x81][..], b"\xa1x", &vec![0x91; 1_000_000]].concat());
        payloads.push([&[kind][..], &vec![0x81; 1_000_000]].concat());
    }
    for address in cluster.addresses() {
        // Many connections announce a length within the limit and send no payload.
        let mut waiting = Vec::new();
        for _ in 0..100 {
            let mut stream = TcpStream::connect(address).await.unwrap();
            stream.write_all(b"\x00\x81\xa2ID\xdb\x03\xf0\x00\x00").await.unwrap();
            waiting.push(stream);
        }
        for response in exchange_all(address, payloads.clone()).await {
            assert_eq!(response, b"", "an oversized message got a response");
        }
        cluster.assert_still_commits().await;
    }
    cluster.finish(MEMORY_LIMIT).await;
}

/// One stale message per RPC: an old term and an already committed entry.
fn stale_messages() -> Vec<Message> {
    (0..CALLS.len()).map(|kind| Message::stale(kind, "x")).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn truncated_and_corrupted_messages_are_harmless() {
    run_in_own_process!();
    // A changed term can depose the leader.
    let cluster = LoadedCluster::start(tcp_options(), Config::default()).await;
    // Ensures that every one-byte index is below the commit index.
    cluster.commit(300).await;
    for (number, address) in cluster.addresses().into_iter().enumerate() {
        for message in stale_messages() {
            let bytes = message.encode();
            let truncated: Vec<_> = (0..bytes.len()).map(|end| bytes[..end].to_vec()).collect();
            for (end, response) in exchange_all(address, truncated).await.into_iter().enumerate() {
                assert_eq!(response, b"", "{message:?} got a response after {end} bytes");
            }
            // Each server gets different bit masks.
            let masks: &[u8] = [&[0x01, 0x80][..], &[0x20], &[0xff]][number];
            let flip = |position: usize, mask: u8| {
                let mut bytes = bytes.clone();
                bytes[position] ^= mask;
                bytes
            };
            let flipped =
                (0..bytes.len()).flat_map(|position| masks.iter().map(move |mask| flip(position, *mask)));
            exchange_all(address, flipped.collect()).await;
        }
        cluster.assert_still_commits().await;
    }
    cluster.finish(MEMORY_LIMIT).await;
}

/// Values of every MessagePack type. None is valid for every field.
const VALUES: [&[u8]; 16] = [
    b"\xc0",
    b"\xc3",
    b"\x00",
    b"\xff",
    b"\xcb\x3f\xf0\x00\x00\x00\x00\x00\x00",
    b"\xa4text",
    b"\xc4\x02ab",
    b"\x90",
    b"\x92\x01\xc0",
    b"\x81\x01\x01",
    b"\xd4\x05\x00",
    b"\xd6\xff\x00\x00\x00\x00",
    b"\xcf\x80\x00\x00\x00\x00\x00\x00\x00",
    b"\xcf\xff\xff\xff\xff\xff\xff\xff\xff",
    b"\xd3\x80\x00\x00\x00\x00\x00\x00\x00",
    b"\xa2\xff\xfe",
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mistyped_duplicate_unknown_and_missing_fields_are_harmless() {
    run_in_own_process!();
    // A changed term can depose the leader.
    let cluster = LoadedCluster::start(tcp_options(), Config::default()).await;
    cluster.commit(300).await;
    let mut inputs = Vec::new();
    for message in stale_messages() {
        for (position, (key, _)) in message.fields.iter().enumerate() {
            for value in VALUES {
                let mut wrong = message.clone();
                wrong.fields[position].1 = value.to_vec();
                inputs.push(wrong.encode());
            }
            let mut missing = message.clone();
            missing.fields.remove(position);
            inputs.push(missing.encode());
            let mut duplicate = message.clone();
            duplicate.fields.push((key, b"\xc0".to_vec()));
            inputs.push(duplicate.encode());
        }
        let mut unknown = message.clone();
        unknown.fields.push(("Unknown", [&b"\x93"[..], b"\x01", b"\xa1x", b"\x81\x01\x90"].concat()));
        inputs.push(unknown.encode());
        inputs.push([&[message.type_byte()][..], b"\xc0"].concat());
        inputs.push([&[message.type_byte()][..], b"\x80"].concat());
        inputs.push([&[message.type_byte()][..], b"\x9f", &[0xc0; 15]].concat());
    }
    for address in cluster.addresses() {
        exchange_all(address, inputs.clone()).await;
        cluster.assert_still_commits().await;
    }
    cluster.finish(MEMORY_LIMIT).await;
}

fn decode_response(kind: usize, response: Vec<u8>) -> Option<ResponseFrame> {
    let calls = [
        Call::AppendEntries,
        Call::RequestVote,
        Call::InstallSnapshot,
        Call::TimeoutNow,
        Call::RequestPreVote,
        Call::ReadIndex,
    ];
    (!response.is_empty())
        .then(|| ResponseFrame::decode(calls[kind], response.into(), &Limits::default()).unwrap())
}

/// Whether the server closed the connection without a response, returned an error, or rejected the request.
fn refused(kind: usize, response: Vec<u8>) -> bool {
    let Some(frame) = decode_response(kind, response) else { return true };
    !frame.error.is_empty()
        || match frame.body {
            Some(ResponseBody::AppendEntries(body)) => !body.success,
            Some(ResponseBody::RequestVote(body)) => !body.granted,
            Some(ResponseBody::RequestPreVote(body)) => !body.granted,
            Some(ResponseBody::InstallSnapshot(body)) => !body.success,
            Some(ResponseBody::ReadIndex(body)) => !body.success,
            Some(ResponseBody::TimeoutNow(_)) | None => false,
        }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn out_of_range_numbers_and_noncontiguous_entries_are_rejected() {
    run_in_own_process!();
    let cluster = LoadedCluster::start(tcp_options(), no_elections()).await;
    cluster.commit(300).await;
    let term = cluster.term();
    let mut forged = Vec::new();
    for message in stale_messages() {
        for (position, (key, _)) in message.fields.iter().enumerate() {
            if !["Term", "PrevLogEntry", "PrevLogTerm", "LeaderCommitIndex", "LastLogIndex", "LastLogTerm"]
                .contains(key)
            {
                continue;
            }
            for value in [1 << 63, u64::MAX] {
                let mut high = message.clone().with("Term", message::number(term));
                high.fields[position].1 = message::number(value);
                forged.push(high);
            }
        }
    }
    // The third argument is the entry type: 0 is a command, 2 a legacy membership change, and 5 a configuration.
    let entry = |index, entry_term| message::entry(index, entry_term, 0, b"forged");
    let append = |prev: u64, entries: Vec<Vec<u8>>| {
        Message::stale(APPEND_ENTRIES, "x")
            .with("Term", message::number(term))
            .with("PrevLogEntry", message::number(prev))
            .with("PrevLogTerm", message::number(term))
            .with("Entries", message::list(&entries))
    };
    forged.push(append((1 << 63) - 1, vec![entry(1 << 63, term)]));
    forged.push(append(u64::MAX, vec![entry(0, term)]));
    forged.push(append(5, vec![entry(6, term), entry(8, term)]));
    forged.push(append(5, vec![entry(5, term)]));
    forged.push(append(5, vec![entry(6, term), entry(6, term)]));
    forged.push(append(5, vec![entry(6, term + 1)]));
    forged.push(append(5, vec![entry(6, 0)]));
    forged.push(append(5, vec![message::entry(6, term, 2, b"old membership change")]));
    forged.push(append(5, vec![message::entry(6, term, 5, b"no configuration")]));
    for address in cluster.addresses() {
        let inputs = forged.iter().map(Message::encode).collect();
        for (message, response) in forged.iter().zip(exchange_all(address, inputs).await) {
            assert!(refused(message.kind, response.clone()), "{message:?} was accepted: {response:x?}");
        }
        cluster.assert_still_commits().await;
    }
    assert!(cluster.term() < term + 100, "a server adopted a forged term");
    cluster.finish(MEMORY_LIMIT).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn other_protocols_are_rejected() {
    run_in_own_process!();
    let cluster = LoadedCluster::start(tcp_options(), no_elections()).await;
    // Types 0 to 4 and 128 are the valid RPCs.
    let mut inputs: Vec<Vec<u8>> =
        (5..=u8::MAX).filter(|kind| *kind != 128).map(|kind| [&[kind][..], b"\x80"].concat()).collect();
    inputs.push(b"GET / HTTP/1.1\r\nHost: raft\r\n\r\n".to_vec());
    inputs.push(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec());
    inputs.push([&b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03"[..], &[7; 512]].concat());
    inputs.push(vec![0; 100_000]);
    inputs.push(vec![0xff; 100_000]);
    for address in cluster.addresses() {
        for (input, response) in inputs.iter().zip(exchange_all(address, inputs.clone()).await) {
            assert_eq!(response, b"", "{:x?} got a response", &input[..2]);
        }
        cluster.assert_still_commits().await;
    }
    cluster.finish(MEMORY_LIMIT).await;
}

/// Sends `head`, then one byte at a time until the server closes the connection.
async fn trickle(address: SocketAddr, head: Vec<u8>) {
    let mut stream = TcpStream::connect(address).await.unwrap();
    // The server may already have closed the connection.
    let _ = stream.write_all(&head).await;
    let trickling = async {
        while stream.write_all(b"\x00").await.is_ok() {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(TIMEOUT, trickling).await.expect("the slow connection should be closed");
}

/// On one thread, so that the servers accept between two connects. A full listen queue delays a connect by a second.
#[tokio::test]
async fn slow_idle_and_churning_connections_do_not_block() {
    run_in_own_process!();
    let options = TcpOptions {
        io_timeout: Duration::from_millis(500),
        rate_min: 1 << 20,
        connections_max: 100,
        ..tcp_options()
    };
    let cluster = LoadedCluster::start(options, no_elections()).await;
    let snapshot = Message::stale(INSTALL_SNAPSHOT, "x")
        .with("Term", message::number(cluster.term()))
        .with("Size", message::number(1 << 20));
    let mut slow = JoinSet::new();
    for address in cluster.addresses() {
        slow.spawn(trickle(address, Vec::new()));
        slow.spawn(trickle(address, b"\x00\x8f\xa4".to_vec()));
        slow.spawn(trickle(address, b"\x00\x81\xa2ID\xdb\x00\x10\x00\x00".to_vec()));
        slow.spawn(trickle(address, snapshot.encode()));
    }
    // More idle connections than `connections_max` on each server.
    let mut idle = Vec::new();
    for address in cluster.addresses() {
        for _ in 0..300 {
            idle.push(TcpStream::connect(address).await.unwrap());
        }
    }
    cluster.assert_still_commits().await;
    for address in cluster.addresses() {
        for _ in 0..1000 {
            drop(TcpStream::connect(address).await.unwrap());
        }
    }
    cluster.assert_still_commits().await;
    while let Some(done) = slow.join_next().await {
        done.expect("every slow connection should be closed");
    }
    for stream in idle {
        assert_eq!(read_to_end(stream).await, b"", "an idle connection should be closed without a response");
    }
    cluster.finish(MEMORY_LIMIT).await;
}

/// How many files this process may have open.
fn open_files_max() -> usize {
    let limits = std::fs::read_to_string("/proc/self/limits").unwrap_or_default();
    let line = limits.lines().find_map(|line| line.strip_prefix("Max open files"));
    let soft = line.and_then(|line| line.split_whitespace().next());
    // Falls back to the lowest common default.
    soft.map_or(256, |soft| soft.parse().unwrap_or(usize::MAX))
}

/// Opens 10,000 connections, or as many as the file limit allows, and prints the number. Both ends are in this process,
/// so a low limit also lowers the servers' `connections_max`.
#[tokio::test]
async fn ten_thousand_idle_connections_do_not_block() {
    run_in_own_process!();
    let files = open_files_max();
    let defaults = tcp_options();
    let connections_max = defaults.connections_max.min(files / 8);
    let count = (files - 3 * connections_max - 100).min(10_000);
    println!("{count} idle connections, of which each server holds {connections_max}");
    let cluster = LoadedCluster::start(TcpOptions { connections_max, ..defaults }, no_elections()).await;
    let mut idle = Vec::new();
    for address in cluster.addresses().into_iter().cycle().take(count) {
        idle.push(TcpStream::connect(address).await.unwrap());
    }
    cluster.assert_still_commits().await;
    for address in cluster.addresses() {
        let response = exchange(address, &Message::stale(APPEND_ENTRIES, "x").encode()).await;
        assert!(decode_response(APPEND_ENTRIES, response).is_some(), "a new request got no response");
    }
    cluster.finish(MEMORY_LIMIT).await;
    assert_eq!(idle.len(), count);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshots_with_invalid_size_or_version_are_rejected() {
    run_in_own_process!();
    let options = TcpOptions { io_timeout: Duration::from_millis(500), ..tcp_options() };
    let cluster = LoadedCluster::start(options, no_elections()).await;
    cluster.commit(50).await;
    let snapshot = |size: i64, version: i64, body: usize| {
        let message = Message::stale(INSTALL_SNAPSHOT, "x")
            .with("Term", message::number(cluster.term()))
            .with("LastLogIndex", message::number(1 << 40))
            .with("LastLogTerm", message::number(1))
            .with("Size", message::signed(size))
            .with("SnapshotVersion", message::signed(version));
        [message.encode(), vec![b'x'; body]].concat()
    };
    let inputs = vec![
        snapshot(1 << 62, 1, 1 << 20),
        snapshot(i64::MAX, 1, 10),
        snapshot(-1, 1, 10),
        snapshot(i64::MIN, 1, 10),
        snapshot(100, 1, 10),
        snapshot(1 << 20, 1, (1 << 20) - 1),
        snapshot(10, 2, 10),
        snapshot(10, -1, 100),
        // Bytes beyond the announced size of a rejected snapshot are parsed as the next request.
        snapshot(10, 7, 1000),
    ];
    for address in cluster.addresses() {
        for (number, response) in exchange_all(address, inputs.clone()).await.into_iter().enumerate() {
            assert!(refused(INSTALL_SNAPSHOT, response), "snapshot {number} was accepted");
        }
        cluster.assert_still_commits().await;
    }
    cluster.assert_no_snapshot_stored();
    // A complete snapshot from an old term is drained and rejected.
    let stale = Message::stale(INSTALL_SNAPSHOT, "x")
        .with("Term", message::number(0))
        .with("Size", message::number(3 << 20));
    for address in cluster.addresses() {
        let response = exchange(address, &[stale.encode(), vec![b'x'; 3 << 20]].concat()).await;
        assert!(refused(INSTALL_SNAPSHOT, response), "a snapshot of an old term was accepted");
    }
    cluster.finish(MEMORY_LIMIT).await;
}

/// The checksum that a sender announces for this state.
fn checksum(state: &[u8]) -> u64 {
    let (snapshots, last) = (load::empty_snapshots(), EntryId::new(1, 1));
    let mut sink = snapshots.create(&SnapshotMeta { last, ..SnapshotMeta::default() }).unwrap();
    sink.write_all(state).unwrap();
    sink.finish().unwrap();
    snapshots.checksum(last).unwrap().unwrap()
}

/// Announces a snapshot and sends `body` once the server requests it. Returns the final response, or `None` if the
/// server did not request the body.
async fn send_resumable_snapshot(address: SocketAddr, head: &Message, body: &[u8]) -> Option<Vec<u8>> {
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.write_all(&head.encode()).await.unwrap();
    let mut frames = FrameBuffer::new(Limits::default());
    let first_response = loop {
        if let Some(frame) = frames.take_response(Call::InstallSnapshot).unwrap() {
            break frame;
        }
        if stream.read_buf(frames.space()).await.unwrap_or(0) == 0 {
            return None;
        }
    };
    let Some(ResponseBody::InstallSnapshot(InstallSnapshotResponse { offset: Some(0), .. })) =
        first_response.body
    else {
        return None;
    };
    // The server may close the connection during the write.
    let _ = stream.write_all(body).await;
    let _ = stream.shutdown().await;
    Some(read_to_end(stream).await)
}

/// The snapshots carry the leader's id, so followers start storing them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshot_with_wrong_checksum_or_length_is_discarded() {
    run_in_own_process!();
    let cluster = LoadedCluster::start(tcp_options(), no_elections()).await;
    cluster.commit(50).await;
    let state = [7; 100_000];
    let (half, valid_checksum) = (&state[..50_000], checksum(&state));
    for (what, size, checksum, body) in [
        ("different state", state.len(), !valid_checksum, &state[..]),
        ("longer state", half.len(), valid_checksum, &state[..]),
        ("shorter state", state.len(), valid_checksum, half),
    ] {
        let send_to_follower = async {
            loop {
                let leader = cluster.leader().await;
                let head = Message::stale(INSTALL_SNAPSHOT, cluster.inner.servers[leader].raft.id().as_str())
                    .with("Term", message::number(cluster.term()))
                    .with("LastLogIndex", message::number(1 << 40))
                    .with("Size", message::number(size as u64))
                    .with("Checksum", message::number(checksum));
                // A follower receives one snapshot at a time, and the previous one may still be in progress.
                if let Some(response) =
                    send_resumable_snapshot(cluster.addresses()[(leader + 1) % 3], &head, body).await
                {
                    return response;
                }
                sleep(Duration::from_millis(5)).await;
            }
        };
        let response =
            timeout(TIMEOUT, send_to_follower).await.expect("a follower should request the snapshot");
        assert!(refused(INSTALL_SNAPSHOT, response), "{what} was accepted");
        cluster.assert_still_commits().await;
    }
    cluster.assert_no_snapshot_stored();
    cluster.finish(MEMORY_LIMIT).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unknown_peers_cannot_win_votes_or_depose_leader() {
    run_in_own_process!();
    let cluster = LoadedCluster::start(tcp_options(), no_elections()).await;
    let (leader, term) = (cluster.leader().await, cluster.term());
    let long_log = |message: Message| {
        message.with("LastLogIndex", message::number(1 << 40)).with("LastLogTerm", message::number(1 << 40))
    };
    let mut forged = Vec::new();
    for id in ["unknown", ""] {
        for claimed in [term + 1, 1 << 62, (1 << 63) - 1, 1 << 63, u64::MAX] {
            for kind in [REQUEST_VOTE, REQUEST_PRE_VOTE] {
                forged.push(long_log(Message::stale(kind, id)).with("Term", message::number(claimed)));
            }
        }
        forged.push(Message::stale(TIMEOUT_NOW, id));
        forged.push(Message::stale(TIMEOUT_NOW, id).with("Term", message::number(term)));
        // No id, and no address to fall back on.
        let anonymous = long_log(Message::stale(REQUEST_VOTE, "")).with("Addr", b"\xa0".to_vec());
        forged.push(anonymous.with("Candidate", b"\xa0".to_vec()).with("Term", message::number(1 << 62)));
    }
    for address in cluster.addresses() {
        let inputs = forged.iter().map(Message::encode).collect();
        for (message, response) in forged.iter().zip(exchange_all(address, inputs).await) {
            assert!(refused(message.kind, response), "{message:?} was granted");
        }
    }
    // A second leader in the same term contacts the real leader.
    let second_leader = Message::stale(APPEND_ENTRIES, "impostor")
        .with("Term", message::number(term))
        .with("PrevLogEntry", message::number(0))
        .with("PrevLogTerm", message::number(0))
        .with("Entries", message::list(&[message::entry(1, term, 0, b"forged")]));
    let response = exchange(cluster.addresses()[leader], &second_leader.encode()).await;
    assert!(refused(APPEND_ENTRIES, response), "the leader accepted a second leader in its term");
    cluster.assert_still_commits().await;
    assert_eq!((cluster.leader().await, cluster.term()), (leader, term), "the leader or term changed");
    cluster.finish(MEMORY_LIMIT).await;
}

/// The number of one-byte proposals, unless the `PROPOSALS` variable overrides it. Takes a few seconds in a debug
/// build.
const PROPOSALS: usize = 50_000;
const CLIENTS: usize = 1000;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn oversized_and_excess_proposals_are_rejected() {
    run_in_own_process!();
    let config = Config { proposal_queue: 256, ..no_elections() };
    let cluster = LoadedCluster::start(tcp_options(), config).await;
    let leader = cluster.inner.leader().await.raft.clone();
    let size = 100 << 20;
    let refused = leader.propose(vec![0_u8; size]).await;
    assert!(matches!(refused, Err(ProposeError::TooLarge { size: s, .. }) if s == size), "{refused:?}");
    let requested = std::env::var("PROPOSALS").ok().and_then(|text| text.parse().ok());
    let proposals = requested.unwrap_or(PROPOSALS);
    let mut clients = JoinSet::new();
    for _ in 0..CLIENTS {
        let raft = leader.clone();
        clients.spawn(async move {
            let (mut applied, mut overloaded) = (0, 0);
            for _ in 0..proposals / CLIENTS {
                match raft.propose(&b"x"[..]).await {
                    Ok(_) => applied += 1,
                    Err(ProposeError::Overloaded) => overloaded += 1,
                    Err(other) => panic!("{other}"),
                }
                tokio::task::yield_now().await;
            }
            (applied, overloaded)
        });
    }
    let (mut applied, mut overloaded) = (0, 0);
    while let Some(done) = clients.join_next().await {
        let (client_applied, client_overloaded) = done.unwrap();
        applied += client_applied;
        overloaded += client_overloaded;
    }
    assert!(applied >= 256, "{applied} of {proposals} proposals were applied");
    assert!(overloaded > 0, "{CLIENTS} clients did not fill a queue of 256");
    cluster.finish(MEMORY_LIMIT + size as u64).await;
}

/// Three names with line breaks or terminal control sequences, which must be escaped in logs, and one valid unusual
/// name.
const NAMES: [&str; 4] =
    ["a\n2026-01-01 ERROR forged", "b\r\x1b[2J\x1b[31m", "c\u{2028}\u{85}d", "ü漢 \"<&>"];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn server_names_cannot_inject_log_lines() {
    run_in_own_process!();
    let lines = logs::capture_all();
    let cluster = LoadedCluster::start(tcp_options(), no_elections()).await;
    let term = cluster.term();
    let long = "n".repeat(4096);
    let closed = ClosedPort::new();
    for name in NAMES.into_iter().chain([long.as_str()]) {
        let forged = |kind| {
            let message = Message::stale(kind, name).with("Addr", message::text(name));
            message.with("Term", message::number(term)).encode()
        };
        let mut inputs: Vec<_> = (0..CALLS.len()).map(forged).collect();
        let invalid_suffrage = Message::stale(APPEND_ENTRIES, name).with(
            "Entries",
            message::list(&[message::entry(1, 1, 5, &message::configuration(name, name, 9))]),
        );
        inputs.push(invalid_suffrage.encode());
        for address in cluster.addresses() {
            exchange_all(address, inputs.clone()).await;
        }
        // Such names must not become members either: the configuration entry could not be replicated.
        for (id, address) in [(name, closed.address().as_str()), ("d", name)] {
            let leader = &cluster.inner.leader().await.raft;
            let added = leader.add_nonvoter(id.into(), address.into(), None).await;
            if name == NAMES[3] {
                added.unwrap();
                leader.remove_server(id.into(), None).await.unwrap();
            } else {
                assert!(matches!(added, Err(ChangeError::Invalid(_))), "{added:?}");
            }
        }
        cluster.assert_still_commits().await;
    }
    cluster.finish(MEMORY_LIMIT).await;
    let lines = lines.take();
    assert!(!lines.is_empty(), "nothing was logged");
    for line in lines {
        let plain = |c: char| !c.is_control() && c != '\u{2028}';
        assert!(line.chars().all(plain), "a name was logged unescaped: {line:?}");
        assert!(line.len() < 6000, "a line of {} bytes", line.len());
    }
}

/// If it were stored, its high term would make it the newest snapshot: a restart would load it, and it would displace
/// the real ones.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshot_below_commit_index_is_not_stored() {
    run_in_own_process!();
    let cluster = LoadedCluster::start(tcp_options(), no_elections()).await;
    cluster.commit(50).await;
    let forged = Message::stale(INSTALL_SNAPSHOT, "x")
        .with("Term", message::number(cluster.term()))
        .with("LastLogIndex", message::number(1))
        .with("LastLogTerm", message::number(1 << 40))
        .with("Size", message::number(5));
    for address in cluster.addresses() {
        exchange(address, &[&forged.encode()[..], b"state"].concat()).await;
        cluster.assert_still_commits().await;
    }
    cluster.assert_no_snapshot_stored();
    cluster.finish(MEMORY_LIMIT).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn endless_snapshot_does_not_block_leader_snapshot() {
    run_in_own_process!();
    let cluster = LoadedCluster::start(tcp_options(), no_elections()).await;
    cluster.commit(50).await;
    let leader = cluster.leader().await;
    let leader_id = cluster.inner.servers[leader].raft.id().as_str();
    let follower_address = cluster.addresses()[(leader + 1) % 3];
    let snapshot = |id: &str, size: u64| {
        let message = Message::stale(INSTALL_SNAPSHOT, id).with("Term", message::number(cluster.term()));
        message.with("Size", message::number(size)).encode()
    };
    let mut endless = TcpStream::connect(follower_address).await.unwrap();
    endless.write_all(&[&snapshot("x", 1 << 62)[..], &[0; 1 << 17]].concat()).await.unwrap();
    sleep(Duration::from_millis(100)).await;
    let response = exchange(follower_address, &[&snapshot(leader_id, 5)[..], b"state"].concat()).await;
    assert!(decode_response(INSTALL_SNAPSHOT, response).is_some(), "the leader's snapshot got no response");
    drop(endless);
    cluster.finish(MEMORY_LIMIT).await;
}
