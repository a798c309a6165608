//! What the fuzz targets do with their input: one function each, which panics when something is wrong.
//!
//! The functions are plain and safe, so that `raft/tests/fuzz_corpus.rs` runs the same code on a stable compiler over the
//! committed corpus and small changes of it.

use std::io::{self, Read, Write as _};
use std::path::Path;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};

use bytes::{Bytes, BytesMut};
use raft::core::{Entry, EntryKind, HardState, SnapshotMeta, Write};
use raft::recovery::{PEERS_FILE, RecoverError, recover_from_file};
use raft::sessions::SessionStateMachine;
use raft::storage::{
    DataDirectory, FileLog, FileSnapshots, FileSystem, LogOptions, LogStore, Recovered, SnapshotStore,
};
use raft::stream::{self, ApplyMessage, ApplyStream};
use raft::testing::MemoryFileSystem;
use raft::transport::wire::{
    Call, Configuration, FrameBuffer, Limits, MsgpackError, RequestFrame, ResponseFrame, TimeFormat,
    WireError, decode_peers, encode_peers,
};
use raft::transport::{retell_request, retell_response};
use raft::{EntryId, LogIndex, Server, SnapshotWriter, StateMachine, Suffrage, Term};

/// A target: takes any bytes, panics when something is wrong.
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

/// What is accepted means the same after it was encoded again, and a frame buffer cuts it at the same place.
fn request(kind: u8, data: &[u8]) {
    let frame = Bytes::from([&[kind], data].concat());
    let decoded = RequestFrame::decode(&frame, &LIMITS);
    let mut buffer = filled(&frame);
    let taken = buffer.take_request();
    assert_bounded(&buffer, frame.len());
    let Ok(request) = decoded else {
        if let Ok(Some(_)) = taken {
            assert!(!buffer.is_empty(), "the buffer took as a whole what the decoder refuses");
        }
        return;
    };
    if too_deep(&taken) {
        return;
    }
    assert_eq!(taken.as_ref(), Ok(&Some(request.clone())), "the buffer takes what the decoder takes");
    assert!(buffer.is_empty(), "all of it");
    for format in [TimeFormat::Legacy, TimeFormat::Timestamp] {
        let mut encoded = BytesMut::new();
        request.encode(format, &mut encoded);
        let again = RequestFrame::decode(&encoded.freeze(), &LIMITS).expect("own bytes");
        if format == TimeFormat::Legacy {
            assert_eq!(again, request, "nothing is lost on the way");
        }
    }
    request_meaning(request);
}

/// What the core makes of a request does not change when it is sent on, and is nothing that no cluster can say.
fn request_meaning(request: RequestFrame) {
    let Some(told) = retell_request(request, &LIMITS) else { return };
    let request = RequestFrame::decode(&told, &LIMITS).expect("own bytes");
    if let RequestFrame::AppendEntries(append) = &request {
        let entries = append.entries.as_deref().unwrap_or_default();
        // Without a sender's address this is no heartbeat, and becomes one once it is sent on.
        if entries.is_empty() && append.prev_log_entry == 0 {
            return;
        }
        for (entry, index) in entries.iter().zip(append.prev_log_entry + 1..) {
            assert_eq!(entry.index, index, "entries follow one another");
            assert!((append.prev_log_term..=append.term).contains(&entry.term), "and their terms do");
        }
    }
    assert_eq!(retell_request(request, &LIMITS), Some(told), "it means the same");
}

/// A response; the first byte chooses the call that it answers.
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
    let mut buffer = filled(rest);
    let taken = buffer.take_response(call);
    assert_bounded(&buffer, rest.len());
    let Ok(response) = decoded else { return };
    if too_deep(&taken) {
        return;
    }
    assert_eq!(taken.as_ref(), Ok(&Some(response.clone())), "the buffer takes what the decoder takes");
    let mut encoded = BytesMut::new();
    response.encode(&mut encoded);
    let again = ResponseFrame::decode(call, encoded.freeze(), &LIMITS).expect("own bytes");
    assert_eq!(again, response, "nothing is lost on the way");
    response_meaning(call, response);
}

/// The same for what the core makes of it. The recorded answers are those of server-1.
fn response_meaning(call: Call, response: ResponseFrame) {
    let pre_vote = (call == Call::RequestPreVote).then_some(Term(7));
    let retell = |frame| retell_response(frame, &"server-1".into(), pre_vote, 1 << 40);
    let Some(told) = retell(response) else { return };
    let mut encoded = BytesMut::new();
    told.encode(&mut encoded);
    let again = ResponseFrame::decode(call, encoded.freeze(), &LIMITS).expect("own bytes");
    assert_eq!(retell(again), Some(told), "it means the same");
}

/// A configuration and a list of peers.
pub fn configuration(data: &[u8]) {
    let bytes = Bytes::copy_from_slice(data);
    if let Ok(configuration) = Configuration::decode(bytes.clone(), &LIMITS) {
        let again = Configuration::decode(configuration.encode(), &LIMITS).expect("own bytes");
        assert_eq!(again, configuration);
    }
    if let Ok(peers) = decode_peers(bytes, &LIMITS) {
        let again = decode_peers(encode_peers(peers.as_deref()), &LIMITS).expect("own bytes");
        assert_eq!(again, peers);
    }
}

/// A stream of requests behind eight bytes that say how it is cut up: however it arrives, the same comes out.
pub fn frame_buffer(data: &[u8]) {
    let Some((cuts, stream)) = data.split_first_chunk::<8>() else { return };
    let mut whole = filled(stream);
    let mut expected = Vec::new();
    let end = loop {
        match whole.take_request() {
            Ok(Some(frame)) => expected.push(frame),
            end => break end,
        }
    };
    let mut random = Random(u64::from_le_bytes(*cuts));
    let mut buffer = FrameBuffer::new(LIMITS);
    let mut rest = stream;
    let mut found = Vec::new();
    let found_end = loop {
        match buffer.take_request() {
            Ok(Some(frame)) => found.push(frame),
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
    assert_eq!(found, expected);
    assert_eq!(found_end, end);
    if end == Ok(None) {
        assert_eq!(buffer.take_bytes(usize::MAX), whole.take_bytes(usize::MAX));
    }
}

/// The buffer counts levels from the start of the message, the decoder from the start of an unknown field.
fn too_deep<T>(taken: &Result<T, WireError>) -> bool {
    matches!(taken, Err(WireError::Malformed(MsgpackError::TooDeep)))
}

fn filled(bytes: &[u8]) -> FrameBuffer {
    let mut buffer = FrameBuffer::new(LIMITS);
    buffer.space().extend_from_slice(bytes);
    buffer
}

/// Memory follows what arrived, not what was announced.
fn assert_bounded(buffer: &FrameBuffer, arrived: usize) {
    assert!(buffer.capacity() <= 4 * arrived + (512 << 10), "{} for {arrived} bytes", buffer.capacity());
}

/// Numbers from a seed (xorshift64*), so that every run of an input does the same.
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

/// The log whose segments are replaced: three of them, with every kind of record.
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
        log.write(&[write]).expect("it fits");
    }
    assert_eq!(segments(&fs), 3, "the targets count on three segments");
    fs
}

fn segments(fs: &MemoryFileSystem) -> usize {
    fs.list(Path::new(LOG)).expect("the log").len()
}

/// The bytes of one segment of the base log.
pub fn base_segment(sequence: u64) -> Vec<u8> {
    base_log().content(Path::new(&segment(sequence))).expect("there")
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
        let bytes = fs.content(&Path::new(LOG).join(&name)).expect("there");
        (name, bytes)
    };
    names.into_iter().map(read).collect()
}

/// Any bytes in place of the last segment.
pub fn log_last_segment(data: &[u8]) {
    let fs = base_log();
    put(&fs, &segment(3), data);
    recover(&fs);
}

/// Any bytes in place of a segment that others follow.
pub fn log_middle_segment(data: &[u8]) {
    let fs = base_log();
    put(&fs, &segment(2), data);
    recover(&fs);
}

/// Any bytes as the records of a frame with fitting checksums, behind the only segment's start.
pub fn log_records(data: &[u8]) {
    let fs = MemoryFileSystem::new();
    fs.create_dir(Path::new(LOG)).expect("a new disk");
    open_log(&fs, 1 << 20).recover().expect("a new log");
    let mut bytes = fs.content(Path::new(&segment(1))).expect("made");
    let frame = frame(bytes.len() as u64, data);
    bytes.extend_from_slice(&frame);
    put(&fs, &segment(1), &bytes);
    recover(&fs);
}

/// A frame of segment 1 with this body, as `raft/src/storage/wal/frame.rs` describes it.
fn frame(offset: u64, body: &[u8]) -> Vec<u8> {
    let mut covered = Vec::new();
    covered.extend_from_slice(&1_u64.to_le_bytes());
    covered.extend_from_slice(&offset.to_le_bytes());
    covered.extend_from_slice(&0_u64.to_le_bytes());
    covered.extend_from_slice(&(body.len() as u32).to_le_bytes());
    covered.extend_from_slice(&crc32fast::hash(body).to_le_bytes());
    let mut frame = b"LGFR".to_vec();
    frame.extend_from_slice(&crc32fast::hash(&covered).to_le_bytes());
    frame.extend_from_slice(&covered);
    frame.extend_from_slice(body);
    frame.resize(frame.len().next_multiple_of(8), 0);
    frame
}

/// A log that reads well reads the same again, takes a write, and survives being written anew; one that does not is
/// left as it was.
fn recover(fs: &MemoryFileSystem) {
    let before = contents(fs);
    let mut log = open_log(fs, 1 << 20);
    let Ok(recovered) = log.recover() else {
        assert_eq!(contents(fs), before, "a log that cannot be trusted is not touched");
        return;
    };
    drop(log);
    let mut log = open_log(fs, 1 << 20);
    assert_eq!(log.recover().expect("it read well before"), recovered);
    assert_eq!(rewritten(&recovered), recovered, "it can be written anew");

    let last = recovered.entries.last().map_or(recovered.base, |entry| entry.id);
    let next = Entry::new(
        EntryId { index: last.index.next(), ..last },
        EntryKind::Command,
        Bytes::from_static(b"next"),
    );
    log.write(&[Write { entries: vec![next.clone()], ..Write::default() }]).expect("there is room behind it");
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
    log.write(&[write]).expect("what was recovered fits");
    open_log(&fs, 1 << 20).recover().expect("just written")
}

const SNAPSHOTS: &str = "snapshots";
/// The state beside each meta.json.
pub const STATE: &[u8] = b"state";

/// Any bytes as the meta.json of a snapshot.
pub fn snapshot_meta(data: &[u8]) {
    let fs = MemoryFileSystem::new();
    fs.create_dir_all(Path::new("snapshots/1-1-1")).expect("a new disk");
    put(&fs, "snapshots/1-1-1/meta.json", data);
    put(&fs, "snapshots/1-1-1/state.bin", STATE);
    let Some(meta) = snapshots(&fs).latest().expect("one bad snapshot is no error") else { return };
    assert_eq!(meta.size, STATE.len() as u64);
    if let Ok((opened, mut state)) = snapshots(&fs).open(meta.last) {
        assert_eq!(opened, meta);
        let mut bytes = Vec::new();
        state.read_to_end(&mut bytes).expect("memory");
        assert_eq!(bytes, STATE);
    }
    let fs = MemoryFileSystem::new();
    store_snapshot(&fs, &meta);
    assert_eq!(snapshots(&fs).latest().expect("just written"), Some(meta), "it can be written anew");
}

/// Any bytes as what a part of an incoming snapshot says that it holds: what is there is the beginning, or all of it comes again.
pub fn snapshot_part(data: &[u8]) {
    let (offered, last) = (MemoryFileSystem::new(), EntryId::new(2, 2));
    let meta = SnapshotMeta { last, size: STATE.len() as u64, ..SnapshotMeta::default() };
    store_snapshot(&offered, &meta);
    let checksum = snapshots(&offered).checksum(last).expect("memory").expect("just written");
    let fs = MemoryFileSystem::new();
    let (mut sink, _) = snapshots(&fs).resume(&meta, checksum).expect("a new disk");
    sink.write_all(&STATE[..STATE.len() / 2]).expect("memory");
    drop(sink);
    let part = fs.list(Path::new(SNAPSHOTS)).expect("memory").remove(0);
    put(&fs, &format!("{SNAPSHOTS}/{part}/held"), data);
    let (mut sink, held) = snapshots(&fs).resume(&meta, checksum).expect("a bad part is no error");
    sink.write_all(&STATE[usize::try_from(held).expect("within the state")..]).expect("memory");
    sink.finish().expect("what was held is the beginning of the state");
}

fn snapshots(fs: &MemoryFileSystem) -> FileSnapshots {
    FileSnapshots::open_on(Arc::new(fs.clone()), SNAPSHOTS, 2).expect("memory").with_clock(|| 1)
}

/// Writes a snapshot of [`STATE`] and gives the bytes of its meta.json.
pub fn store_snapshot(fs: &MemoryFileSystem, meta: &SnapshotMeta) -> Vec<u8> {
    let mut sink = snapshots(fs).create(meta).expect("memory");
    sink.write_all(STATE).expect("memory");
    sink.finish().expect("memory");
    let name = format!("{SNAPSHOTS}/{}-{}-1/meta.json", meta.last.term, meta.last.index);
    fs.content(Path::new(&name)).expect("just written")
}

/// Any bytes as the identity file of a data directory.
pub fn identity(data: &[u8]) {
    let fs = MemoryFileSystem::new();
    fs.create_dir(Path::new("data")).expect("a new disk");
    put(&fs, "data/identity", data);
    let open = || DataDirectory::open_on(Arc::new(fs.clone()), "data");
    let Ok(mut directory) = open() else {
        let after = fs.content(Path::new("data/identity")).expect("there");
        assert_eq!(after, data, "a foreign directory is not touched");
        return;
    };
    let id = directory.server_id().unwrap_or_else(|| "me".into());
    directory.bind_id(&id).expect("it is ours");
    drop(directory);
    assert_eq!(open().expect("it is ours").server_id(), Some(id));
}

/// Notes the commands that it applies, which are its state, and answers with how many there were.
#[derive(Clone, Debug, Default)]
pub struct Notes(Arc<Mutex<Vec<u8>>>);

impl Notes {
    fn taken(&self) -> Vec<u8> {
        self.0.lock().expect("not poisoned").clone()
    }
}

impl StateMachine for Notes {
    fn apply(&mut self, commands: &[Entry]) -> Vec<Bytes> {
        let mut notes = self.0.lock().expect("not poisoned");
        let answers = commands.iter().map(|command| {
            notes.extend_from_slice(&command.data);
            Bytes::from(notes.len().to_string())
        });
        answers.collect()
    }

    fn snapshot(&self) -> SnapshotWriter {
        let notes = self.taken();
        Box::new(move |out| out.write_all(&notes))
    }

    fn restore(&mut self, state: &mut dyn Read) -> io::Result<()> {
        let mut notes = Vec::new();
        state.read_to_end(&mut notes)?;
        *self.0.lock().expect("not poisoned") = notes;
        Ok(())
    }
}

/// What a state machine writes as its snapshot.
pub fn snapshot_of(machine: &impl StateMachine) -> Vec<u8> {
    let mut bytes = Vec::new();
    machine.snapshot()(&mut bytes).expect("memory");
    bytes
}

/// A directory of server `a`, alone in its cluster, with a few commands in its log.
fn lonely_server() -> (MemoryFileSystem, DataDirectory) {
    let fs = MemoryFileSystem::new();
    let mut directory = DataDirectory::open_on(Arc::new(fs.clone()), "data").expect("a new disk");
    directory.bind_id(&"a".into()).expect("the first");
    let mut log = directory.log(LogOptions::default()).expect("made");
    log.recover().expect("a new log");
    let members = raft::Configuration::new(vec![Server::voter("a", "a:1")]);
    let first = Entry::new(EntryId::new(1, 1), EntryKind::Configuration(members), Bytes::new());
    let entries = [vec![first], entries(1, 2..=4)].concat();
    log.write(&[Write { entries, ..Write::default() }]).expect("it fits");
    (fs, directory)
}

/// Any bytes as the `peers.json` of a server that is to be recovered: what is refused changes nothing, what is accepted is in
/// force, and the same servers written in the longer form are the same cluster.
pub fn peers_json(data: &[u8]) {
    let file = format!("data/{PEERS_FILE}");
    let (fs, mut directory) = lonely_server();
    let recover = |directory: &mut DataDirectory| {
        recover_from_file(directory, &"a".into(), LogOptions::default(), 2, &mut Notes::default())
    };
    put(&fs, &file, data);
    let recovery = match recover(&mut directory) {
        Ok(recovery) => recovery.expect("there is a file"),
        Err(error) => {
            assert!(matches!(error, RecoverError::Peers(_) | RecoverError::NotNamed { .. }), "{error}");
            assert_eq!(fs.content(Path::new(&file)).expect("it stays"), data);
            let mut log = directory.log(LogOptions::default()).expect("there");
            assert_eq!(log.recover().expect("not touched").entries.len(), 4);
            return;
        }
    };
    assert!(fs.content(Path::new(&file)).is_err(), "it was applied");
    let forced = &recovery.snapshot.configuration;
    forced.validate().expect("nothing else is put in force");
    let peers = forced.servers().iter().map(|server| {
        let (id, address) = (server.id.as_str(), server.address.as_str());
        serde_json::json!({"id": id, "address": address, "non_voter": server.suffrage == Suffrage::Nonvoter})
    });
    put(&fs, &file, serde_json::Value::from_iter(peers).to_string().as_bytes());
    let again = recover(&mut directory).expect("own text").expect("there is a file");
    assert!(again.repeated, "the same servers: {again:?}");
}

/// Any bytes beside a command, where sessions keep what they need: it is applied once or not at all if it is one of a session,
/// and else each time.
pub fn session_command(data: &[u8]) {
    let notes = Notes::default();
    let mut machine = SessionStateMachine::new(notes.clone());
    let command = |index, extensions: &[u8]| Entry {
        extensions: Bytes::copy_from_slice(extensions),
        ..Entry::new(EntryId::new(1, index), EntryKind::Command, Bytes::from_static(b"x"))
    };
    // The session that the seeds speak of.
    machine.apply(&[command(1, &session_header(0, 0, 0))]);
    let first = machine.apply(&[command(2, data)]);
    let applied = notes.taken().len();
    // Together with one that has nothing to do with it.
    let later = machine.apply(&[command(3, data), command(4, b"")]);
    let again = notes.taken().len() - applied - 1;
    if data.starts_with(SESSION_MAGIC) {
        assert_eq!(again, 0, "it is not applied again");
        // Unless it opens a session, which is another one each time.
        assert!(first[0] == later[0] || first[0][0] == 1, "{first:?}, then {later:?}");
    } else {
        assert_eq!((applied, again), (1, 1), "it is none of a session");
    }
    session_snapshot(&snapshot_of(&machine));
}

const SESSION_MAGIC: &[u8] = b"RSx1";

/// What stands beside a command of a session, as `raft/src/sessions.rs` describes it.
pub fn session_header(kind: u8, session: u64, number: u64) -> Vec<u8> {
    let drawn = 7_u64;
    [SESSION_MAGIC, &[kind], &session.to_le_bytes(), &drawn.to_le_bytes(), &number.to_le_bytes()].concat()
}

/// Any bytes as the snapshot of a state machine with sessions: one that is accepted is written as it was read, and servers that
/// have it go on alike.
pub fn session_snapshot(data: &[u8]) {
    let restore = |mut data: &[u8]| {
        let mut machine = SessionStateMachine::new(Notes::default());
        machine.restore(&mut data).map(|()| machine)
    };
    let Ok(mut machine) = restore(data) else { return };
    let mut other = restore(&snapshot_of(&machine)).expect("own bytes");
    // An index that no log reaches, so that it comes after all that a snapshot may speak of.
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
    assert_eq!(snapshot_of(&restore(&written).expect("own bytes")), written);
}

/// Any bytes as the snapshot of a stream of commands: one that is accepted is written as it was read and gives the same messages,
/// of one that is refused nothing is seen.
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
    assert!(data.starts_with(&written), "what is read is written");
    let (restored, again, _) = restore(&written);
    restored.expect("own bytes");
    assert_eq!(again, messages);
}

/// The messages that can be read without waiting.
pub fn waiting(stream: &mut ApplyStream) -> Vec<ApplyMessage> {
    let mut messages = Vec::new();
    while let Poll::Ready(Some(message)) = pin!(stream.next()).poll(&mut Context::from_waker(Waker::noop())) {
        messages.push(message);
    }
    messages
}
