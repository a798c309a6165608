//! The bodies of the fuzz targets: one function each, which panics if a property is violated.
//!
//! The functions are safe Rust, so that `raft/tests/fuzz_corpus.rs` can run them on a stable compiler over the
//! committed corpus and small mutations of it.

use std::io::{self, Read, Write as _};
use std::path::Path;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};

use bytes::{Bytes, BytesMut};
use raft::core::{Entry, EntryKind, HardState, SnapshotMeta, Write};
use raft::internals::wire::{
    Call, Configuration, FrameBuffer, Limits, MsgpackError, RequestFrame, ResponseFrame, TimeFormat,
    WireError, decode_peers, encode_peers,
};
use raft::internals::{retell_request, retell_response};
use raft::recovery::{PEERS_FILE, RecoverError, recover_from_file};
use raft::sessions::SessionStateMachine;
use raft::storage::{
    DataDirectory, FileLog, FileSnapshots, FileSystem, LogOptions, LogStore, Recovered, SnapshotStore,
};
use raft::stream::{self, ApplyMessage, ApplyStream};
use raft::testing::MemoryFileSystem;
use raft::{EntryId, LogIndex, Server, SnapshotWriter, StateMachine, Suffrage, Term};

/// A fuzz target: takes arbitrary bytes, and panics if a property is violated.
pub type Body = fn(&[u8]);

/// Every target with its name.
pub const TARGETS: [(&str, Body); 19] = [
    ("append_entries", append_entries),
    ("request_vote", request_vote),
    ("install_snapshot", install_snapshot),
    ("timeout_now", timeout_now),
    ("request_pre_vote", request_pre_vote),
    ("read_index", read_index),
    ("response", response),
    ("configuration", configuration),
    ("frame_buffer", frame_buffer),
    ("log_last_segment", log_last_segment),
    ("log_middle_segment", log_middle_segment),
    ("log_records", log_records),
    ("snapshot_meta", snapshot_meta),
    ("snapshot_part", snapshot_part),
    ("identity", identity),
    ("peers_json", peers_json),
    ("session_command", session_command),
    ("session_snapshot", session_snapshot),
    ("stream_snapshot", stream_snapshot),
];

/// Small limits, so that short inputs reach them.
const LIMITS: Limits = Limits { frame_bytes_max: 1 << 20, items_max: 1024 };

/// An append request without its type byte.
pub fn append_entries(data: &[u8]) {
    request(0, data);
}

/// A vote request without its type byte.
pub fn request_vote(data: &[u8]) {
    request(1, data);
}

/// A request to install a snapshot, without its type byte.
pub fn install_snapshot(data: &[u8]) {
    request(2, data);
}

/// A TimeoutNow without its type byte.
pub fn timeout_now(data: &[u8]) {
    request(3, data);
}

/// A pre-vote request without its type byte.
pub fn request_pre_vote(data: &[u8]) {
    request(4, data);
}

/// A request for a read index without its type byte.
pub fn read_index(data: &[u8]) {
    request(128, data);
}

/// An accepted request survives an encoding round trip, and the frame buffer finds the same frame boundary.
fn request(kind: u8, data: &[u8]) {
    let frame = Bytes::from([&[kind], data].concat());
    let decoded = RequestFrame::decode(&frame, &LIMITS);
    let mut buffer = buffer_with(&frame);
    let buffered = buffer.take_request();
    assert_bounded(&buffer, frame.len());
    let Ok(request) = decoded else {
        if let Ok(Some(_)) = buffered {
            assert!(!buffer.is_empty(), "the buffer accepted a frame that the decoder rejects");
        }
        return;
    };
    if too_deep(&buffered) {
        return;
    }
    assert_eq!(buffered.as_ref(), Ok(&Some(request.clone())), "the buffer and the decoder should agree");
    assert!(buffer.is_empty(), "the buffer should consume the whole frame");
    for format in [TimeFormat::Legacy, TimeFormat::Timestamp] {
        let mut encoded = BytesMut::new();
        request.encode(format, &mut encoded);
        let second = RequestFrame::decode(&encoded.freeze(), &LIMITS).expect("a valid encoding");
        if format == TimeFormat::Legacy {
            assert_eq!(second, request, "the request should round-trip");
        }
    }
    check_request_conversion(request);
}

/// Converting a request to the core's type and back is idempotent, and yields only well-formed appends.
fn check_request_conversion(request: RequestFrame) {
    let Some(converted) = retell_request(request, &LIMITS) else { return };
    let request = RequestFrame::decode(&converted, &LIMITS).expect("a valid encoding");
    if let RequestFrame::AppendEntries(append) = &request {
        let entries = append.entries.as_deref().unwrap_or_default();
        // Without a sender address this is not a heartbeat, but it becomes one after the conversion.
        if entries.is_empty() && append.prev_log_entry == 0 {
            return;
        }
        for (entry, index) in entries.iter().zip(append.prev_log_entry + 1..) {
            assert_eq!(entry.index, index, "indexes should be consecutive");
            assert!((append.prev_log_term..=append.term).contains(&entry.term), "term out of range");
        }
    }
    assert_eq!(retell_request(request, &LIMITS), Some(converted), "conversion should be idempotent");
}

/// A response. The first byte selects the RPC.
pub fn response(data: &[u8]) {
    let calls = [
        Call::AppendEntries,
        Call::RequestVote,
        Call::InstallSnapshot,
        Call::TimeoutNow,
        Call::RequestPreVote,
        Call::ReadIndex,
    ];
    let Some((first, rest)) = data.split_first() else { return };
    let call = calls[usize::from(*first) % calls.len()];
    let frame = Bytes::copy_from_slice(rest);
    let decoded = ResponseFrame::decode(call, frame, &LIMITS);
    let mut buffer = buffer_with(rest);
    let buffered = buffer.take_response(call);
    assert_bounded(&buffer, rest.len());
    let Ok(response) = decoded else { return };
    if too_deep(&buffered) {
        return;
    }
    assert_eq!(buffered.as_ref(), Ok(&Some(response.clone())), "the buffer and the decoder should agree");
    let mut encoded = BytesMut::new();
    response.encode(&mut encoded);
    let second = ResponseFrame::decode(call, encoded.freeze(), &LIMITS).expect("a valid encoding");
    assert_eq!(second, response, "the response should round-trip");
    check_response_conversion(call, response);
}

/// Converting a response to the core's type and back is idempotent. The responses in the corpus come from `server-1`.
fn check_response_conversion(call: Call, response: ResponseFrame) {
    let pre_vote = (call == Call::RequestPreVote).then_some(Term(7));
    let convert = |frame| retell_response(frame, &"server-1".into(), pre_vote, 1 << 40);
    let Some(converted) = convert(response) else { return };
    let mut encoded = BytesMut::new();
    converted.encode(&mut encoded);
    let second = ResponseFrame::decode(call, encoded.freeze(), &LIMITS).expect("a valid encoding");
    assert_eq!(convert(second), Some(converted), "conversion should be idempotent");
}

/// A configuration and a list of peers.
pub fn configuration(data: &[u8]) {
    let bytes = Bytes::copy_from_slice(data);
    if let Ok(configuration) = Configuration::decode(bytes.clone(), &LIMITS) {
        let second = Configuration::decode(configuration.encode(), &LIMITS).expect("a valid encoding");
        assert_eq!(second, configuration);
    }
    if let Ok(peers) = decode_peers(bytes, &LIMITS) {
        let second = decode_peers(encode_peers(peers.as_deref()), &LIMITS).expect("a valid encoding");
        assert_eq!(second, peers);
    }
}

/// A stream of requests after an eight-byte seed for the chunk sizes. The frames must not depend on the chunking.
pub fn frame_buffer(data: &[u8]) {
    let Some((seed, stream)) = data.split_first_chunk::<8>() else { return };
    let mut whole = buffer_with(stream);
    let mut expected = Vec::new();
    let end = loop {
        match whole.take_request() {
            Ok(Some(frame)) => expected.push(frame),
            end => break end,
        }
    };
    let mut random = Random(u64::from_le_bytes(*seed));
    let mut buffer = FrameBuffer::new(LIMITS);
    let mut rest = stream;
    let mut actual = Vec::new();
    let actual_end = loop {
        match buffer.take_request() {
            Ok(Some(frame)) => actual.push(frame),
            Ok(None) if !rest.is_empty() => {
                let longest = rest.len().min(1 + random.below(64));
                let (chunk, later) = rest.split_at(1 + random.below(longest));
                buffer.space().extend_from_slice(chunk);
                rest = later;
            }
            end => break end,
        }
        assert_bounded(&buffer, stream.len());
    };
    assert_eq!(actual, expected);
    assert_eq!(actual_end, end);
    if end == Ok(None) {
        assert_eq!(buffer.take_bytes(usize::MAX), whole.take_bytes(usize::MAX));
    }
}

/// The buffer counts nesting depth from the start of the message, the decoder from the start of an unknown field.
fn too_deep<T>(buffered: &Result<T, WireError>) -> bool {
    matches!(buffered, Err(WireError::Malformed(MsgpackError::TooDeep)))
}

fn buffer_with(bytes: &[u8]) -> FrameBuffer {
    let mut buffer = FrameBuffer::new(LIMITS);
    buffer.space().extend_from_slice(bytes);
    buffer
}

/// Memory use depends on the bytes received, not on declared lengths.
fn assert_bounded(buffer: &FrameBuffer, arrived: usize) {
    assert!(buffer.capacity() <= 4 * arrived + (512 << 10), "{} for {arrived} bytes", buffer.capacity());
}

/// A seeded generator (xorshift64*), so that every run of an input is the same.
pub struct Random(pub u64);

impl Random {
    /// The next number.
    pub fn next(&mut self) -> u64 {
        // Zero would stay zero.
        self.0 |= u64::from(self.0 == 0);
        self.0 ^= self.0 >> 12;
        self.0 ^= self.0 << 25;
        self.0 ^= self.0 >> 27;
        self.0.wrapping_mul(0x2545_f491_4f6c_dd1d)
    }

    /// A number below `limit`, which is at least 1.
    pub fn below(&mut self, limit: usize) -> usize {
        (self.next() >> 16) as usize % limit.max(1)
    }
}

const LOG: &str = "log";

fn segment(sequence: u64) -> String {
    format!("{LOG}/{sequence:020}.log")
}

fn entries(term: u64, indexes: std::ops::RangeInclusive<u64>) -> Vec<Entry> {
    let entry = |index: u64| {
        let data = Bytes::from(vec![index as u8; (index % 50) as usize]);
        Entry::new(EntryId::new(term, index), EntryKind::Command, data)
    };
    indexes.map(entry).collect()
}

/// The log whose segments the targets replace. It has three segments and every kind of record.
pub fn base_log() -> MemoryFileSystem {
    let fs = MemoryFileSystem::new();
    fs.create_dir(Path::new(LOG)).expect("a new disk");
    let mut log = open_log(&fs, 600);
    log.recover().expect("a new log");
    let members = raft::Configuration::new(vec![Server::voter("a", "a:1"), Server::nonvoter("b", "b:1")]);
    let first = Entry {
        extensions: Bytes::from_static(b"beside"),
        ..Entry::new(EntryId::new(1, 1), EntryKind::Configuration(members), Bytes::new())
    };
    let vote = |term, id: &str| {
        Some(HardState { term: Term(term), voted_for: Some(id.into()), ..HardState::default() })
    };
    let writes = [
        Write { hard_state: vote(1, "a"), entries: vec![first], ..Write::default() },
        Write { entries: entries(1, 2..=6), ..Write::default() },
        Write { entries: entries(1, 7..=14), ..Write::default() },
        Write {
            hard_state: vote(2, "b"),
            truncate_from: Some(LogIndex(12)),
            entries: entries(2, 12..=20),
            ..Write::default()
        },
        Write { compact_through: Some(EntryId::new(1, 3)), ..Write::default() },
        Write { entries: entries(2, 21..=24), ..Write::default() },
        Write { hard_state: vote(3, "c"), entries: entries(3, 25..=26), ..Write::default() },
    ];
    for write in writes {
        log.write(&[write]).expect("a valid write");
    }
    // With the watermark, every shorter input would be rejected before the repair of a torn tail runs.
    fs.remove_file(&Path::new(LOG).join("synced")).expect("the watermark exists");
    assert_eq!(segments(&fs), 3, "the targets assume three segments");
    fs
}

fn segments(fs: &MemoryFileSystem) -> usize {
    fs.list(Path::new(LOG)).expect("the log").len()
}

/// The bytes of one segment of the base log.
pub fn base_segment(sequence: u64) -> Vec<u8> {
    base_log().content(Path::new(&segment(sequence))).expect("the segment exists")
}

fn open_log(fs: &MemoryFileSystem, segment_bytes: u64) -> FileLog {
    let mut options = LogOptions::default();
    options.segment_bytes = segment_bytes;
    FileLog::new(Arc::new(fs.clone()), LOG, options)
}

fn put(fs: &MemoryFileSystem, path: &str, bytes: &[u8]) {
    let mut file = fs.create(Path::new(path)).expect("a file");
    file.write_at(0, bytes).expect("written");
}

fn contents(fs: &MemoryFileSystem) -> Vec<(String, Vec<u8>)> {
    let names = fs.list(Path::new(LOG)).expect("the log");
    let read = |name: String| {
        let bytes = fs.content(&Path::new(LOG).join(&name)).expect("the file exists");
        (name, bytes)
    };
    names.into_iter().map(read).collect()
}

/// Arbitrary bytes as the last segment.
pub fn log_last_segment(data: &[u8]) {
    let fs = base_log();
    put(&fs, &segment(3), data);
    recover(&fs);
}

/// Arbitrary bytes as the middle segment.
pub fn log_middle_segment(data: &[u8]) {
    let fs = base_log();
    put(&fs, &segment(2), data);
    recover(&fs);
}

/// Arbitrary bytes as the records of a frame with valid checksums, after the header of the only segment.
pub fn log_records(data: &[u8]) {
    let fs = MemoryFileSystem::new();
    fs.create_dir(Path::new(LOG)).expect("a new disk");
    open_log(&fs, 1 << 20).recover().expect("a new log");
    let mut bytes = fs.content(Path::new(&segment(1))).expect("the segment exists");
    let frame = frame(bytes.len() as u64, data);
    bytes.extend_from_slice(&frame);
    put(&fs, &segment(1), &bytes);
    recover(&fs);
}

/// A frame of segment 1 with this body, as `raft/src/storage/wal/frame.rs` describes it.
fn frame(offset: u64, body: &[u8]) -> Vec<u8> {
    let mut header = Vec::new();
    header.extend_from_slice(&1_u64.to_le_bytes());
    header.extend_from_slice(&offset.to_le_bytes());
    header.extend_from_slice(&0_u64.to_le_bytes());
    header.extend_from_slice(&(body.len() as u32).to_le_bytes());
    header.extend_from_slice(&crc32fast::hash(body).to_le_bytes());
    let mut frame = b"LGFR".to_vec();
    frame.extend_from_slice(&crc32fast::hash(&header).to_le_bytes());
    frame.extend_from_slice(&header);
    frame.extend_from_slice(body);
    frame.resize(frame.len().next_multiple_of(8), 0);
    frame
}

/// A log that recovers must recover identically a second time, accept a write, and survive a rewrite. A log that
/// fails to recover must be left unchanged.
fn recover(fs: &MemoryFileSystem) {
    let before = contents(fs);
    let mut log = open_log(fs, 1 << 20);
    let Ok(recovered) = log.recover() else {
        assert_eq!(contents(fs), before, "a corrupt log should be left unchanged");
        return;
    };
    drop(log);
    let mut log = open_log(fs, 1 << 20);
    assert_eq!(log.recover().expect("it recovered before"), recovered);
    assert_eq!(rewritten(&recovered), recovered, "the log should survive a rewrite");

    let last = recovered.entries.last().map_or(recovered.base, |entry| entry.id);
    let next = Entry::new(
        EntryId { index: last.index.next(), ..last },
        EntryKind::Command,
        Bytes::from_static(b"next"),
    );
    log.write(&[Write { entries: vec![next.clone()], ..Write::default() }])
        .expect("an append after recovery");
    let mut expected = recovered;
    expected.entries.push(next);
    assert_eq!(open_log(fs, 1 << 20).recover().expect("just written"), expected);
}

fn rewritten(recovered: &Recovered) -> Recovered {
    let fs = MemoryFileSystem::new();
    fs.create_dir(Path::new(LOG)).expect("a new disk");
    let mut log = open_log(&fs, 1 << 20);
    log.recover().expect("a new log");
    let write = Write {
        hard_state: Some(recovered.hard_state.clone()),
        reset_to: Some(recovered.base),
        entries: recovered.entries.clone(),
        commit: Some(recovered.commit),
        ..Write::default()
    };
    log.write(&[write]).expect("recovered entries are valid");
    open_log(&fs, 1 << 20).recover().expect("just written")
}

const SNAPSHOTS: &str = "snapshots";
/// The snapshot data that accompanies each meta.json.
pub const STATE: &[u8] = b"state";

/// Arbitrary bytes as the meta.json of a snapshot.
pub fn snapshot_meta(data: &[u8]) {
    let fs = MemoryFileSystem::new();
    fs.create_dir_all(Path::new("snapshots/1-1-1")).expect("a new disk");
    put(&fs, "snapshots/1-1-1/meta.json", data);
    put(&fs, "snapshots/1-1-1/state.bin", STATE);
    let Some(meta) = snapshots(&fs).latest().expect("a corrupt snapshot is skipped") else { return };
    assert_eq!(meta.size, STATE.len() as u64);
    if let Ok((opened, mut state)) = snapshots(&fs).open(meta.last) {
        assert_eq!(opened, meta);
        let mut bytes = Vec::new();
        state.read_to_end(&mut bytes).expect("in-memory I/O");
        assert_eq!(bytes, STATE);
    }
    let fs = MemoryFileSystem::new();
    store_snapshot(&fs, &meta);
    assert_eq!(snapshots(&fs).latest().expect("just written"), Some(meta), "the metadata should round-trip");
}

/// Arbitrary bytes as `held`, the progress file of a partly received snapshot. The transfer resumes after a valid
/// prefix, or restarts.
pub fn snapshot_part(data: &[u8]) {
    let source = MemoryFileSystem::new();
    let last = EntryId::new(2, 2);
    let meta = SnapshotMeta { last, size: STATE.len() as u64, ..SnapshotMeta::default() };
    store_snapshot(&source, &meta);
    let checksum = snapshots(&source).checksum(last).expect("in-memory I/O").expect("just written");
    let fs = MemoryFileSystem::new();
    let (mut sink, _) = snapshots(&fs).resume(&meta, checksum).expect("a new disk");
    sink.write_all(&STATE[..STATE.len() / 2]).expect("in-memory I/O");
    drop(sink);
    let part = fs.list(Path::new(SNAPSHOTS)).expect("in-memory I/O").remove(0);
    put(&fs, &format!("{SNAPSHOTS}/{part}/held"), data);
    let (mut sink, offset) =
        snapshots(&fs).resume(&meta, checksum).expect("a corrupt partial snapshot is discarded");
    sink.write_all(&STATE[usize::try_from(offset).expect("within the state")..]).expect("in-memory I/O");
    sink.finish().expect("the resumed prefix is valid");
}

fn snapshots(fs: &MemoryFileSystem) -> FileSnapshots {
    FileSnapshots::open_on(Arc::new(fs.clone()), SNAPSHOTS, 2).expect("in-memory I/O").with_clock(|| 1)
}

/// Writes a snapshot of [`STATE`] and returns the bytes of its meta.json.
pub fn store_snapshot(fs: &MemoryFileSystem, meta: &SnapshotMeta) -> Vec<u8> {
    let mut sink = snapshots(fs).create(meta).expect("in-memory I/O");
    sink.write_all(STATE).expect("in-memory I/O");
    sink.finish().expect("in-memory I/O");
    let name = format!("{SNAPSHOTS}/{}-{}-1/meta.json", meta.last.term, meta.last.index);
    fs.content(Path::new(&name)).expect("just written")
}

/// Arbitrary bytes as the identity file of a data directory.
pub fn identity(data: &[u8]) {
    let fs = MemoryFileSystem::new();
    fs.create_dir(Path::new("data")).expect("a new disk");
    put(&fs, "data/identity", data);
    let open = || DataDirectory::open_on(Arc::new(fs.clone()), "data");
    let Ok(mut directory) = open() else {
        let after = fs.content(Path::new("data/identity")).expect("the file exists");
        assert_eq!(after, data, "a rejected directory should be left unchanged");
        return;
    };
    let id = directory.server_id().unwrap_or_else(|| "me".into());
    directory.bind_id(&id).expect("the id matches");
    drop(directory);
    assert_eq!(open().expect("a valid directory").server_id(), Some(id));
}

/// A state machine that concatenates the commands that it applies, and responds with their total length.
#[derive(Clone, Debug, Default)]
pub struct Notes(Arc<Mutex<Vec<u8>>>);

impl Notes {
    fn contents(&self) -> Vec<u8> {
        self.0.lock().expect("not poisoned").clone()
    }
}

impl StateMachine for Notes {
    fn apply(&mut self, commands: &[Entry]) -> Vec<Bytes> {
        let mut notes = self.0.lock().expect("not poisoned");
        let responses = commands.iter().map(|command| {
            notes.extend_from_slice(&command.data);
            Bytes::from(notes.len().to_string())
        });
        responses.collect()
    }

    fn snapshot(&self) -> SnapshotWriter {
        let notes = self.contents();
        Box::new(move |out| out.write_all(&notes))
    }

    fn restore(&mut self, state: &mut dyn Read) -> io::Result<()> {
        let mut notes = Vec::new();
        state.read_to_end(&mut notes)?;
        *self.0.lock().expect("not poisoned") = notes;
        Ok(())
    }
}

/// Returns the serialized snapshot of a state machine.
pub fn snapshot_of(machine: &impl StateMachine) -> Vec<u8> {
    let mut bytes = Vec::new();
    machine.snapshot()(&mut bytes).expect("in-memory I/O");
    bytes
}

/// A directory of server `a`, alone in its cluster, with a few commands in its log.
fn single_server() -> (MemoryFileSystem, DataDirectory) {
    let fs = MemoryFileSystem::new();
    let mut directory = DataDirectory::open_on(Arc::new(fs.clone()), "data").expect("a new disk");
    directory.bind_id(&"a".into()).expect("an unbound directory");
    let mut log = directory.log(LogOptions::default()).expect("a new log");
    log.recover().expect("a new log");
    let members = raft::Configuration::new(vec![Server::voter("a", "a:1")]);
    let first = Entry::new(EntryId::new(1, 1), EntryKind::Configuration(members), Bytes::new());
    let entries = [vec![first], entries(1, 2..=4)].concat();
    log.write(&[Write { entries, ..Write::default() }]).expect("a valid write");
    (fs, directory)
}

/// Arbitrary bytes as the `peers.json` of a server to recover. A rejected file changes nothing, an accepted one takes
/// effect, and the same servers in the object format yield the same cluster.
pub fn peers_json(data: &[u8]) {
    let file = format!("data/{PEERS_FILE}");
    let (fs, mut directory) = single_server();
    let recover = |directory: &mut DataDirectory| {
        recover_from_file(directory, &"a".into(), LogOptions::default(), 2, &mut Notes::default())
    };
    put(&fs, &file, data);
    let recovery = match recover(&mut directory) {
        Ok(recovery) => recovery.expect("there is a file"),
        Err(error) => {
            assert!(matches!(error, RecoverError::Peers(_) | RecoverError::NotNamed { .. }), "{error}");
            assert_eq!(fs.content(Path::new(&file)).expect("a rejected file is kept"), data);
            let mut log = directory.log(LogOptions::default()).expect("the log exists");
            assert_eq!(log.recover().expect("the log is intact").entries.len(), 4);
            return;
        }
    };
    assert!(fs.content(Path::new(&file)).is_err(), "an applied file should be removed");
    let forced = &recovery.snapshot.configuration;
    forced.validate().expect("the forced configuration is valid");
    let peers = forced.servers().iter().map(|server| {
        let (id, address) = (server.id.as_str(), server.address.as_str());
        serde_json::json!({"id": id, "address": address, "non_voter": server.suffrage == Suffrage::Nonvoter})
    });
    put(&fs, &file, serde_json::Value::from_iter(peers).to_string().as_bytes());
    let second = recover(&mut directory).expect("a valid file").expect("there is a file");
    assert!(second.repeated, "expected a repeated recovery: {second:?}");
}

/// Arbitrary bytes as a command's extensions. If they hold a session header, the command is applied at most once;
/// otherwise every time.
pub fn session_command(data: &[u8]) {
    let notes = Notes::default();
    let mut machine = SessionStateMachine::new(notes.clone());
    let command = |index, extensions: &[u8]| Entry {
        extensions: Bytes::copy_from_slice(extensions),
        ..Entry::new(EntryId::new(1, index), EntryKind::Command, Bytes::from_static(b"x"))
    };
    // Open the session that the corpus refers to.
    machine.apply(&[command(1, &session_header(0, 0, 0))]);
    let first = machine.apply(&[command(2, data)]);
    let applied = notes.contents().len();
    // Repeat it in a batch with an unrelated command.
    let later = machine.apply(&[command(3, data), command(4, b"")]);
    let reapplied = notes.contents().len() - applied - 1;
    if data.starts_with(SESSION_MAGIC) {
        assert_eq!(reapplied, 0, "a duplicate should not be applied");
        // The responses are equal, unless the command opens a session: each gets a new id.
        assert!(first[0] == later[0] || first[0][0] == 1, "{first:?}, then {later:?}");
    } else {
        assert_eq!((applied, reapplied), (1, 1), "a command without a session is applied every time");
    }
    session_snapshot(&snapshot_of(&machine));
}

const SESSION_MAGIC: &[u8] = b"RSx1";

/// Encodes a session header, as `raft/src/sessions.rs` describes it. Kind 0 opens a session, and 1 is a request.
pub fn session_header(kind: u8, session: u64, number: u64) -> Vec<u8> {
    let nonce = 7_u64;
    [SESSION_MAGIC, &[kind], &session.to_le_bytes(), &nonce.to_le_bytes(), &number.to_le_bytes()].concat()
}

/// Arbitrary bytes as the snapshot of a session state machine. An accepted one round-trips, and servers that restore
/// it stay identical.
pub fn session_snapshot(data: &[u8]) {
    let restore = |mut data: &[u8]| {
        let mut machine = SessionStateMachine::new(Notes::default());
        machine.restore(&mut data).map(|()| machine)
    };
    let Ok(mut machine) = restore(data) else { return };
    let mut other = restore(&snapshot_of(&machine)).expect("a valid encoding");
    // Use indexes that no log reaches, so that they are higher than those in the snapshot.
    for (index, header) in (1 << 63..).zip([session_header(1, 1, 1), session_header(0, 0, 0)]) {
        let entry = Entry {
            extensions: header.into(),
            ..Entry::new(EntryId::new(1, index), EntryKind::Command, Bytes::from_static(b"x"))
        };
        assert_eq!(machine.apply(std::slice::from_ref(&entry)), other.apply(&[entry]));
    }
    assert_eq!(machine.sessions_count(), other.sessions_count());
    let written = snapshot_of(&machine);
    assert_eq!(snapshot_of(&other), written);
    assert_eq!(snapshot_of(&restore(&written).expect("a valid encoding")), written);
}

/// Arbitrary bytes as the snapshot of an apply stream. An accepted one round-trips and yields the same messages. A
/// rejected one has no effect.
pub fn stream_snapshot(data: &[u8]) {
    let restore = |mut data: &[u8]| {
        let (mut machine, mut stream) = stream::channel(1);
        let restored = machine.restore(&mut data);
        (restored, waiting(&mut stream), snapshot_of(&machine))
    };
    let (restored, messages, written) = restore(data);
    if restored.is_err() {
        assert_eq!(messages, []);
        assert_eq!(written, snapshot_of(&stream::channel(1).0));
        return;
    }
    assert!(data.starts_with(&written), "the snapshot should round-trip");
    let (restored, second, _) = restore(&written);
    restored.expect("a valid encoding");
    assert_eq!(second, messages);
}

/// The messages that can be read without waiting.
pub fn waiting(stream: &mut ApplyStream) -> Vec<ApplyMessage> {
    let mut messages = Vec::new();
    while let Poll::Ready(Some(message)) = pin!(stream.next()).poll(&mut Context::from_waker(Waker::noop())) {
        messages.push(message);
    }
    messages
}
