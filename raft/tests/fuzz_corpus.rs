//! Runs the fuzz targets on a stable compiler, over the committed corpus and small mutations of every file in it.
//!
//! `raft/fuzz/corpus/<target>/` holds seeds built from recorded messages and store output, and any inputs that a fuzzer
//! found. `FUZZ_SEEDS=write` regenerates the seeds; `FUZZ_ROUNDS` sets the number of mutations per file.

use std::collections::BTreeMap;
use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::{Bytes, BytesMut};
use raft::core::{Entry, EntryKind, SnapshotMeta};
use raft::internals::wire::{
    Header, InstallSnapshotRequest, InstallSnapshotResponse, ReadIndexRequest, ReadIndexResponse,
    RequestFrame, ResponseBody, ResponseFrame, TimeFormat,
};
use raft::sessions::SessionStateMachine;
use raft::storage::{DataDirectory, LogOptions};
use raft::stream;
use raft::testing::MemoryFileSystem;
use raft::{Configuration, EntryId, LogIndex, Server, StateMachine as _};
use serde_json::Value;

#[allow(unreachable_pub, reason = "the fuzz crate makes these public")]
#[path = "../fuzz/bodies.rs"]
mod bodies;

use crate::support::run_in_own_process;
use bodies::{Notes, Random, STATE, TARGETS, snapshot_of, waiting};

/// Mutations per file. Takes a second or two in total in a debug build.
const MUTATIONS: usize = 50;
/// Larger recorded messages are only covered by the `wire_vectors` tests.
const SEED_BYTES_MAX: usize = 1500;

type Corpus = BTreeMap<(&'static str, String), Vec<u8>>;

fn corpus_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz/corpus")
}

fn recorded(file: &str) -> Vec<(String, Value, Vec<u8>)> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/wire").join(file);
    let text = fs::read_to_string(&path).unwrap();
    let vectors = text.lines().map(|line| {
        let vector: Value = serde_json::from_str(line).unwrap();
        let bytes = vector.get("frame_base64").unwrap_or(&vector["data_base64"]);
        let bytes = STANDARD.decode(bytes.as_str().unwrap()).unwrap();
        (vector["name"].as_str().unwrap().to_owned(), vector, bytes)
    });
    vectors.filter(|(.., bytes)| bytes.len() <= SEED_BYTES_MAX).collect()
}

const CALLS: [(&str, &str); 5] = [
    ("AppendEntries", "append_entries"),
    ("RequestVote", "request_vote"),
    ("InstallSnapshot", "install_snapshot"),
    ("TimeoutNow", "timeout_now"),
    ("RequestPreVote", "request_pre_vote"),
];

/// Adds a recorded message to the seeds of the matching target.
fn add_message(seeds: &mut Corpus, name: &str, vector: &Value, bytes: &[u8]) {
    if vector["direction"] == "response" {
        let position = CALLS.iter().position(|(call, _)| vector["rpc"] == *call).unwrap();
        let call = u8::try_from(position).unwrap();
        seeds.insert(("response", format!("{}-{name}", CALLS[position].1)), [&[call], bytes].concat());
    } else if let Some((first, rest)) = bytes.split_first()
        && let Some((_, target)) = CALLS.get(usize::from(*first))
    {
        seeds.insert((target, name.to_owned()), rest.to_vec());
    }
}

fn wire_seeds(seeds: &mut Corpus) {
    let mut stream = Vec::new();
    for (_, target) in CALLS {
        for direction in ["request", "response"] {
            let messages = recorded(&format!("{target}_{direction}.jsonl"));
            if direction == "request" {
                stream.extend_from_slice(&messages.first().unwrap().2);
            }
            for (name, vector, bytes) in &messages {
                add_message(seeds, name, vector, bytes);
            }
        }
    }
    for file in ["append_entries_newtime_request.jsonl", "decode_ok.jsonl", "decode_err.jsonl"] {
        for (name, vector, bytes) in recorded(file) {
            add_message(seeds, &name, &vector, &bytes);
        }
    }
    for file in ["configuration.jsonl", "peers.jsonl"] {
        for (name, _, bytes) in recorded(file) {
            seeds.insert(("configuration", name), bytes);
        }
    }
    let header = Header {
        protocol_version: 3,
        id: Some(Bytes::from_static(b"server-1")),
        addr: Some(Bytes::from_static(b"10.0.0.1:8300")),
        ..Header::default()
    };
    let mut bytes = BytesMut::new();
    RequestFrame::ReadIndex(ReadIndexRequest { header: header.clone() })
        .encode(TimeFormat::Legacy, &mut bytes);
    seeds.insert(("read_index", "request".to_owned()), bytes[1..].to_vec());
    for (name, index, success) in [("done", 1 << 40, true), ("refused", 0, false)] {
        let body = ReadIndexResponse { header: header.clone(), term: 7, index, success };
        let mut bytes = BytesMut::from(&[5_u8][..]);
        ResponseFrame::ok(ResponseBody::ReadIndex(body)).encode(&mut bytes);
        seeds.insert(("response", format!("read_index-{name}")), bytes.to_vec());
    }
    let resumable = InstallSnapshotRequest {
        header: header.clone(),
        snapshot_version: 1,
        term: 7,
        size: 1 << 40,
        checksum: Some(u64::MAX),
        ..InstallSnapshotRequest::default()
    };
    let mut bytes = BytesMut::new();
    RequestFrame::InstallSnapshot(resumable).encode(TimeFormat::Legacy, &mut bytes);
    seeds.insert(("install_snapshot", "with-a-checksum".to_owned()), bytes[1..].to_vec());
    let resume_response =
        InstallSnapshotResponse { offset: Some(1 << 39), ..InstallSnapshotResponse::default() };
    let mut bytes = BytesMut::from(&[2_u8][..]);
    ResponseFrame::ok(ResponseBody::InstallSnapshot(resume_response)).encode(&mut bytes);
    // A response that asks the sender to resume a snapshot at an offset.
    seeds.insert(("response", "install_snapshot-wanted-from".to_owned()), bytes.to_vec());
    for chunk_seed in [1_u64, 7] {
        let bytes = [&chunk_seed.to_le_bytes()[..], &stream].concat();
        seeds.insert(("frame_buffer", format!("all-calls-{chunk_seed}")), bytes);
    }
}

fn storage_seeds(seeds: &mut Corpus) {
    for sequence in 1..=3 {
        let bytes = bodies::base_segment(sequence);
        seeds.insert(("log_last_segment", format!("segment-{sequence}")), bytes.clone());
        seeds.insert(("log_middle_segment", format!("segment-{sequence}")), bytes);
    }
    // Returns the records of a log frame, which follow its 40-byte header.
    let body = |bytes: &[u8]| -> Vec<u8> {
        let length = u32::from_le_bytes(bytes[32..36].try_into().unwrap());
        bytes[40..40 + length as usize].to_vec()
    };
    let mut frames = 0;
    for sequence in 1..=3 {
        let bytes = bodies::base_segment(sequence);
        let starts = (16..bytes.len()).step_by(8).filter(|offset| bytes[*offset..].starts_with(b"LGFR"));
        for offset in starts {
            let records = body(&bytes[offset..]);
            // Skips segment-start records, which are invalid in the middle of a segment.
            if !records.is_empty() && records[0] != 0x05 {
                seeds.insert(("log_records", format!("frame-{frames}")), records);
                frames += 1;
            }
        }
    }
    assert!(frames >= 5, "the base log has {frames} frames with records");
    for (name, configuration) in [
        ("empty", Configuration::default()),
        ("three", Configuration::new(["a", "b<&>", "ü"].map(|id| Server::voter(id, "10.0.0.1:1")).to_vec())),
        ("standby", Configuration::new(vec![Server::voter("a", "a:1"), Server::nonvoter("b", "b:1")])),
    ] {
        let meta = SnapshotMeta {
            last: EntryId::new(3, 42),
            configuration,
            configuration_index: LogIndex(7),
            size: STATE.len() as u64,
            annex: Default::default(),
        };
        let bytes = bodies::store_snapshot(&MemoryFileSystem::new(), &meta);
        seeds.insert(("snapshot_meta", name.to_owned()), bytes);
    }
    // The length and checksum of a partial snapshot: empty, too long, and malformed.
    for (name, progress) in
        [("nothing", "0 0000000000000000"), ("too-much", "18446744073709551615 1"), ("odd", "x")]
    {
        seeds.insert(("snapshot_part", name.to_owned()), format!("{progress}\n").into_bytes());
    }
    // The identity file of a data directory, before and after it is bound to a server id.
    for bound in [false, true] {
        let fs = MemoryFileSystem::new();
        let mut directory = DataDirectory::open_on(std::sync::Arc::new(fs.clone()), "data").unwrap();
        if bound {
            directory.bind_id(&"server-1".into()).unwrap();
            directory.log(LogOptions::default()).unwrap();
        }
        let bytes = fs.content(Path::new("data/identity")).unwrap();
        seeds.insert(("identity", if bound { "bound" } else { "new" }.to_owned()), bytes);
    }
}

fn state_machine_seeds(seeds: &mut Corpus) {
    let mut add = |target, name: &str, bytes: Vec<u8>| seeds.insert((target, name.to_owned()), bytes);
    let header = bodies::session_header;
    // Bytes after the header are the application's own.
    add("session_command", "opens", header(0, 0, 0));
    add("session_command", "asks", header(1, 1, 1));
    add("session_command", "asks-with-more-beside", [header(1, 1, 2), b"beside".to_vec()].concat());
    add("session_command", "asks-in-no-session", header(1, 9, 1));
    add("session_command", "none", b"beside".to_vec());

    let entry = |index: u64, extensions: Vec<u8>| Entry {
        extensions: extensions.into(),
        ..Entry::new(EntryId::new(1, index), EntryKind::Command, Bytes::from(vec![b'x'; index as usize]))
    };
    let mut sessions = SessionStateMachine::new(Notes::default());
    add("session_snapshot", "empty", snapshot_of(&sessions));
    sessions.apply(&[entry(1, header(0, 0, 0)), entry(2, header(0, 0, 0)), entry(3, header(1, 1, 7))]);
    add("session_snapshot", "two-sessions", snapshot_of(&sessions));

    let (mut machine, mut stream) = stream::channel(8);
    add("stream_snapshot", "empty", snapshot_of(&machine));
    machine.apply(&[1, 2].map(|index| entry(index, Vec::new())));
    assert_eq!(waiting(&mut stream).len(), 2);
    let position = stream.position();
    machine.apply(&[3, 4].map(|index| entry(index, Vec::new())));
    add("stream_snapshot", "commands", snapshot_of(&machine));
    assert!(stream.compact(position, "one and two"));
    add("stream_snapshot", "capture-and-commands", snapshot_of(&machine));

    for (name, text) in [
        ("addresses", r#"["a", "10.0.0.2:8300"]"#),
        ("servers", r#"[{"id": "a", "address": "a:1", "non_voter": false}, {"id": "b", "address": "b:1"}]"#),
        ("standby", r#"[{"id":"a","address":"a:1"},{"id":"b\u00fc","address":"[::1]:1","non_voter":true}]"#),
        ("others", r#"[{"id": "c", "address": "c:1"}]"#),
    ] {
        add("peers_json", name, text.as_bytes().to_vec());
    }
}

fn committed_corpus() -> Corpus {
    let mut corpus = Corpus::new();
    for (target, _) in TARGETS {
        for entry in fs::read_dir(corpus_dir().join(target)).expect("every target should have a corpus") {
            let entry = entry.unwrap();
            let name = entry.file_name().into_string().unwrap();
            corpus.insert((target, name), fs::read(entry.path()).unwrap());
        }
    }
    corpus
}

#[test]
fn corpus_contains_seeds_and_stays_small() {
    let mut seeds = Corpus::new();
    wire_seeds(&mut seeds);
    storage_seeds(&mut seeds);
    state_machine_seeds(&mut seeds);
    if std::env::var("FUZZ_SEEDS").is_ok_and(|value| value == "write") {
        for ((target, name), bytes) in &seeds {
            let path = corpus_dir().join(target);
            fs::create_dir_all(&path).unwrap();
            fs::write(path.join(name), bytes).unwrap();
        }
    }
    let corpus = committed_corpus();
    for (key, bytes) in &seeds {
        assert!(corpus.get(key) == Some(bytes), "{key:?} is not current: run with FUZZ_SEEDS=write");
    }
    for (target, _) in TARGETS {
        assert!(corpus.keys().any(|(owner, _)| *owner == target), "{target} has no corpus");
    }
    let bytes: usize = corpus.values().map(Vec::len).sum();
    assert!(bytes < 300 << 10, "the corpus has {bytes} bytes");
}

/// Byte sequences that are significant in one of the formats: length markers and extreme numbers.
const INTERESTING_VALUES: [&[u8]; 12] = [
    b"\xff\xff\xff\xff",
    b"\xff\xff\xff\xff\xff\xff\xff\xff",
    b"\x7f\xff\xff\xff\xff\xff\xff\xff",
    b"\x00\x00\x00\x00\x00\x00\x00\x80",
    b"\x00\x00\x00\x00",
    b"\xdb\xff\xff\xff\xff",
    b"\xdd\xff\xff\xff\xff",
    b"\xdf\xff\xff\xff\xff",
    b"\xcf\xff\xff\xff\xff\xff\xff\xff\xff",
    b"\xd3\x80\x00\x00\x00\x00\x00\x00\x00",
    b"18446744073709551615",
    b"\xc0",
];

/// Applies one to four small mutations.
fn mutate(original: &[u8], other: &[u8], random: &mut Random) -> Vec<u8> {
    let mut bytes = original.to_vec();
    for _ in 0..=random.below(4) {
        let offset = random.below(bytes.len() + 1);
        let end = (offset + random.below(16)).min(bytes.len());
        match random.below(8) {
            0 => bytes.truncate(offset),
            1 | 2 if offset < bytes.len() => bytes[offset] ^= 1 << random.below(8),
            3 if offset < bytes.len() => bytes[offset] = random.next() as u8,
            4 => drop(bytes.drain(offset..end)),
            5 => {
                let duplicate = bytes[offset..end].to_vec();
                bytes.splice(offset..offset, duplicate);
            }
            6 => {
                let value = INTERESTING_VALUES[random.below(INTERESTING_VALUES.len())];
                let end = (offset + value.len() * random.below(2)).min(bytes.len());
                bytes.splice(offset..end, value.iter().copied());
            }
            _ => {
                let from = random.below(other.len() + 1);
                bytes.splice(offset.., other[from..].iter().copied());
            }
        }
    }
    bytes
}

fn run_target((target, body): (&str, bodies::Body), what: &str, bytes: &[u8]) {
    if let Err(panic) = catch_unwind(AssertUnwindSafe(|| body(bytes))) {
        eprintln!("{target} failed on {what}: {}", STANDARD.encode(bytes));
        resume_unwind(panic);
    }
}

/// The peak virtual memory size of this process in bytes, or `None` if the system does not report it.
fn address_space_peak() -> Option<u64> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find(|line| line.starts_with("VmPeak:"))?;
    line.split_whitespace().nth(1)?.parse::<u64>().ok().map(|kib| kib << 10)
}

#[test]
fn targets_survive_mutations_in_bounded_memory() {
    run_in_own_process!();
    let mutations = std::env::var("FUZZ_ROUNDS").ok().and_then(|text| text.parse().ok()).unwrap_or(MUTATIONS);
    let corpus = committed_corpus();
    let before = address_space_peak();
    for (number, target) in TARGETS.into_iter().enumerate() {
        let files: Vec<_> = corpus.iter().filter(|((owner, _), _)| *owner == target.0).collect();
        let mut random = Random(number as u64 + 1);
        for ((_, name), bytes) in &files {
            run_target(target, name, bytes);
            for mutation in 0..mutations {
                let other = files[random.below(files.len())].1;
                let input = mutate(bytes, other, &mut random);
                run_target(target, &format!("mutation {mutation} of {name}"), &input);
            }
        }
    }
    // Allocating for a bogus length of 2^32 shows up here even if the memory is never touched.
    if let (Some(before), Some(after)) = (before, address_space_peak()) {
        assert!(after - before < 1 << 30, "the address space grew by {} bytes", after - before);
    }
}
