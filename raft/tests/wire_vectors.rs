//! MessagePack messages recorded from hashicorp/raft: they decode to the recorded values and encode to the same bytes.
//!
//! The vectors are read from `testdata/wire`, a sample, or from `WIRE_VECTORS`. Files are JSON lines, bytes are base64.

use std::fs;
use std::path::PathBuf;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::{Bytes, BytesMut};
use raft::internals::wire::{
    Call, Configuration, FrameBuffer, Header, Limits, Log, RequestFrame, ResponseBody, ResponseFrame,
    TimeFormat, Timestamp, WireError, decode_peers, encode_peers,
};
use serde_json::{Value, json};

const NO_LIMITS: Limits = Limits { frame_bytes_max: usize::MAX, items_max: usize::MAX };

fn vectors_dir() -> PathBuf {
    std::env::var_os("WIRE_VECTORS")
        .map_or_else(|| PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("testdata/wire"), PathBuf::from)
}

/// The lines of a file; a missing or empty file is a failure.
fn vectors(file: &str) -> Vec<Value> {
    let path = vectors_dir().join(file);
    let text = fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    let lines: Vec<Value> =
        text.lines().map(|line| serde_json::from_str(line).expect("every line should be JSON")).collect();
    assert!(!lines.is_empty(), "{} has no vectors", path.display());
    lines
}

fn name(vector: &Value) -> &str {
    vector["name"].as_str().unwrap()
}

fn decode_base64(value: &Value) -> Bytes {
    STANDARD.decode(value.as_str().unwrap()).unwrap().into()
}

fn bytes(value: Option<&Bytes>) -> Value {
    value.map_or(Value::Null, |bytes| STANDARD.encode(bytes).into())
}

fn call(vector: &Value) -> Call {
    match vector["rpc"].as_str().unwrap() {
        "AppendEntries" => Call::AppendEntries,
        "RequestVote" => Call::RequestVote,
        "InstallSnapshot" => Call::InstallSnapshot,
        "TimeoutNow" => Call::TimeoutNow,
        "RequestPreVote" => Call::RequestPreVote,
        other => panic!("unknown call {other}"),
    }
}

/// Encodes a timestamp as Go's `time.Time.MarshalBinary` does.
fn go_time(time: &Timestamp) -> Vec<u8> {
    let mut out = vec![1 + u8::from(time.offset_seconds.is_some())];
    out.extend(time.seconds.to_be_bytes());
    out.extend(time.nanoseconds.to_be_bytes());
    out.extend(time.offset_minutes.to_be_bytes());
    out.extend(time.offset_seconds.map(i8::cast_unsigned));
    out
}

fn log_fields(log: &Log) -> Value {
    json!({
        "AppendedAt_wire": STANDARD.encode(go_time(&log.appended_at)),
        "Data": bytes(log.data.as_ref()),
        "Extensions": bytes(log.extensions.as_ref()),
        "Index": log.index,
        "Term": log.term,
        "Type": log.kind,
    })
}

fn with_header(header: &Header, mut fields: Value) -> Value {
    let map = fields.as_object_mut().unwrap();
    map.insert("Addr".into(), bytes(header.addr.as_ref()));
    map.insert("ID".into(), bytes(header.id.as_ref()));
    map.insert("ProtocolVersion".into(), header.protocol_version.into());
    fields
}

fn request_fields(frame: &RequestFrame) -> Value {
    match frame {
        RequestFrame::AppendEntries(r) if r.features != 0 => {
            unreachable!("hashicorp/raft sends no feature flags")
        }
        RequestFrame::AppendEntries(r) => with_header(
            &r.header,
            json!({
                "Entries": r.entries.as_ref().map(|logs| logs.iter().map(log_fields).collect::<Vec<_>>()),
                "Leader": bytes(r.leader.as_ref()),
                "LeaderCommitIndex": r.leader_commit_index,
                "PrevLogEntry": r.prev_log_entry,
                "PrevLogTerm": r.prev_log_term,
                "Term": r.term,
            }),
        ),
        RequestFrame::RequestVote(r) => with_header(
            &r.header,
            json!({
                "Candidate": bytes(r.candidate.as_ref()),
                "LastLogIndex": r.last_log_index,
                "LastLogTerm": r.last_log_term,
                "LeadershipTransfer": r.leadership_transfer,
                "Term": r.term,
            }),
        ),
        RequestFrame::InstallSnapshot(r) => with_header(
            &r.header,
            json!({
                "Configuration": bytes(r.configuration.as_ref()),
                "ConfigurationIndex": r.configuration_index,
                "LastLogIndex": r.last_log_index,
                "LastLogTerm": r.last_log_term,
                "Leader": bytes(r.leader.as_ref()),
                "Peers": bytes(r.peers.as_ref()),
                "Size": r.size,
                "SnapshotVersion": r.snapshot_version,
                "Term": r.term,
            }),
        ),
        RequestFrame::TimeoutNow(r) => {
            assert_eq!(r.term, None, "hashicorp/raft sends no term in TimeoutNow");
            with_header(&r.header, json!({}))
        }
        RequestFrame::RequestPreVote(r) => with_header(
            &r.header,
            json!({ "LastLogIndex": r.last_log_index, "LastLogTerm": r.last_log_term, "Term": r.term }),
        ),
        RequestFrame::ReadIndex(_) => unreachable!("hashicorp/raft has no ReadIndex request"),
    }
}

fn response_fields(body: Option<&ResponseBody>) -> Value {
    match body {
        None => Value::Null,
        Some(ResponseBody::AppendEntries(r)) => with_header(
            &r.header,
            json!({
                "LastLog": r.last_log,
                "NoRetryBackoff": r.no_retry_backoff,
                "Success": r.success,
                "Term": r.term,
            }),
        ),
        Some(ResponseBody::RequestVote(r)) => with_header(
            &r.header,
            json!({ "Granted": r.granted, "Peers": bytes(r.peers.as_ref()), "Term": r.term }),
        ),
        Some(ResponseBody::InstallSnapshot(r)) => {
            with_header(&r.header, json!({ "Success": r.success, "Term": r.term }))
        }
        Some(ResponseBody::TimeoutNow(r)) => with_header(&r.header, json!({})),
        Some(ResponseBody::RequestPreVote(r)) => {
            with_header(&r.header, json!({ "Granted": r.granted, "Term": r.term }))
        }
        Some(ResponseBody::ReadIndex(_)) => unreachable!("hashicorp/raft has no ReadIndex response"),
    }
}

/// The recorded fields, without the purely explanatory ones.
fn recorded(vector: &Value) -> Value {
    let mut fields = vector["fields"].clone();
    if let Some(entries) = fields.get_mut("Entries").and_then(Value::as_array_mut) {
        for entry in entries {
            let entry = entry.as_object_mut().unwrap();
            entry.remove("AppendedAt");
            entry.remove("TypeName");
        }
    }
    fields
}

/// The newer time format has no zone, so times decode as UTC.
fn in_utc(mut fields: Value) -> Value {
    for entry in fields["Entries"].as_array_mut().into_iter().flatten() {
        let time = decode_base64(&entry["AppendedAt_wire"]);
        let utc = [&[1], &time[1..13], &[0xff, 0xff]].concat();
        entry["AppendedAt_wire"] = STANDARD.encode(utc).into();
    }
    fields
}

fn buffer_with(bytes: &[u8], limits: Limits) -> FrameBuffer {
    let mut buffer = FrameBuffer::new(limits);
    buffer.space().extend_from_slice(bytes);
    buffer
}

fn encoded(frame: &RequestFrame, format: TimeFormat) -> BytesMut {
    let mut out = BytesMut::new();
    frame.encode(format, &mut out);
    out
}

const REQUESTS: [&str; 5] = [
    "append_entries_request.jsonl",
    "request_vote_request.jsonl",
    "install_snapshot_request.jsonl",
    "timeout_now_request.jsonl",
    "request_pre_vote_request.jsonl",
];

const RESPONSES: [&str; 5] = [
    "append_entries_response.jsonl",
    "request_vote_response.jsonl",
    "install_snapshot_response.jsonl",
    "timeout_now_response.jsonl",
    "request_pre_vote_response.jsonl",
];

#[test]
fn go_requests_round_trip() {
    for vector in REQUESTS.iter().flat_map(|file| vectors(file)) {
        let name = name(&vector);
        let frame = decode_base64(&vector["frame_base64"]);
        let stream = vector.get("stream_base64").map(decode_base64).unwrap_or_default();
        let mut buffer = buffer_with(&[&frame[..], &stream[..]].concat(), Limits::default());
        let request = buffer.take_request().expect(name).expect(name);
        assert_eq!(request.call(), call(&vector), "{name}");
        assert_eq!(request_fields(&request), recorded(&vector), "{name}");
        assert_eq!(encoded(&request, TimeFormat::Legacy), frame, "{name}");
        assert_eq!(buffer.take_bytes(usize::MAX), stream, "{name}");
    }
}

#[test]
fn requests_with_newer_time_format_round_trip() {
    for vector in vectors("append_entries_newtime_request.jsonl") {
        let name = name(&vector);
        let frame = decode_base64(&vector["frame_base64"]);
        let request = RequestFrame::decode(&frame, &Limits::default()).expect(name);
        assert_eq!(request_fields(&request), in_utc(recorded(&vector)), "{name}");
        assert_eq!(encoded(&request, TimeFormat::Timestamp), frame, "{name}");
    }
}

#[test]
fn go_responses_round_trip() {
    for vector in RESPONSES.iter().flat_map(|file| vectors(file)) {
        let name = name(&vector);
        let frame = decode_base64(&vector["frame_base64"]);
        let mut buffer = buffer_with(&frame, Limits::default());
        let response = buffer.take_response(call(&vector)).expect(name).expect(name);
        assert_eq!(response_fields(response.body.as_ref()), vector["fields"], "{name}");
        assert_eq!(response.error, vector["error"].as_str().unwrap(), "{name}");
        let mut out = BytesMut::new();
        response.encode(&mut out);
        assert_eq!(out, frame, "{name}");
        assert!(buffer.is_empty(), "{name}");
    }
}

#[test]
fn go_configurations_round_trip() {
    for vector in vectors("configuration.jsonl") {
        let name = name(&vector);
        let data = decode_base64(&vector["data_base64"]);
        let configuration = Configuration::decode(data.clone(), &Limits::default()).expect(name);
        let text = |bytes: &Bytes| String::from_utf8(bytes.to_vec()).unwrap();
        let fields = configuration.servers.as_ref().map(|servers| {
            let server = |s: &raft::internals::wire::Server| {
                json!({ "Address": text(&s.address), "ID": text(&s.id), "Suffrage": s.suffrage })
            };
            servers.iter().map(server).collect::<Vec<_>>()
        });
        assert_eq!(json!({ "Servers": fields }), vector["fields"], "{name}");
        assert_eq!(configuration.encode(), data, "{name}");
    }
}

#[test]
fn go_peer_lists_round_trip() {
    for vector in vectors("peers.jsonl") {
        let name = name(&vector);
        let data = decode_base64(&vector["data_base64"]);
        let peers = decode_peers(data.clone(), &Limits::default()).expect(name);
        let fields = peers.as_ref().map(|peers| peers.iter().map(|p| bytes(Some(p))).collect::<Vec<_>>());
        assert_eq!(json!({ "Peers": fields }), vector["fields"], "{name}");
        assert_eq!(encode_peers(peers.as_deref()), data, "{name}");
    }
}

#[test]
fn frames_accepted_by_go_decode_identically() {
    for vector in vectors("decode_ok.jsonl") {
        let name = name(&vector);
        let frame = decode_base64(&vector["frame_base64"]);
        if vector["direction"] == "response" {
            let response = ResponseFrame::decode(call(&vector), frame, &Limits::default()).expect(name);
            assert_eq!(response_fields(response.body.as_ref()), vector["fields"], "{name}");
            continue;
        }
        let mut buffer = buffer_with(&frame, Limits::default());
        let request = buffer.take_request().expect(name).expect(name);
        assert_eq!(request_fields(&request), recorded(&vector), "{name}");
        assert!(buffer.is_empty(), "{name}");
    }
}

#[test]
fn invalid_and_incomplete_frames_match_go() {
    let (mut rejected, mut incomplete) = (0, 0);
    for vector in vectors("decode_err.jsonl") {
        let name = name(&vector);
        let frame = decode_base64(&vector["frame_base64"]);
        let mut buffer = buffer_with(&frame, NO_LIMITS);
        let decoded = if vector["direction"] == "response" {
            buffer.take_response(call(&vector)).map(|decoded| decoded.map(drop))
        } else {
            buffer.take_request().map(|decoded| decoded.map(drop))
        };
        // How the Go server reacted to these bytes: it closed the connection, or waited for more.
        match vector["go_connection"].as_str() {
            Some("closed") => {
                assert!(decoded.is_err(), "{name} gave {decoded:?}");
                rejected += 1;
            }
            Some("waits") => {
                assert_eq!(decoded, Ok(None), "{name}");
                assert!(buffer.capacity() <= 4 * frame.len() + 8192, "{name} allocated too much");
                incomplete += 1;
            }
            other => panic!("{name} has an unknown go_connection: {other:?}"),
        }
    }
    assert!(rejected > 0 && incomplete > 0, "both kinds must occur: {rejected}, {incomplete}");
}

#[test]
fn huge_lengths_are_rejected_without_allocating() {
    // MessagePack value headers that announce 2^32-1 bytes or items.
    let length_headers: [&[u8]; 7] = [
        b"\xdb\xff\xff\xff\xff",
        b"\xc6\xff\xff\xff\xff",
        b"\xc9\xff\xff\xff\xff\x05",
        b"\xdd\xff\xff\xff\xff",
        b"\xdf\xff\xff\xff\xff",
        b"\xdd\xff\xff\xff\xff\xdd\xff\xff\xff\xff",
        b"\xdf\xff\xff\xff\xff\xa0\xdf\xff\xff\xff\xff",
    ];
    for length_header in length_headers {
        for field in [&b"\xa1x"[..], b"\xa7Entries", b"\xa2ID"] {
            let frame = [b"\x00\x81", field, length_header].concat();
            let mut open = buffer_with(&frame, NO_LIMITS);
            assert!(matches!(open.take_request(), Ok(None)), "{frame:x?}");
            assert!(open.capacity() < 16 << 10, "{frame:x?}");
            let mut bounded = buffer_with(&frame, Limits::default());
            assert!(matches!(bounded.take_request(), Err(WireError::Malformed(_))), "{frame:x?}");
        }
    }
    let mut deep =
        buffer_with(&[b"\x01\x81\xa1x".to_vec(), vec![0x91; 1_000_000]].concat(), Limits::default());
    assert!(deep.take_request().is_err());
}

#[test]
fn entries_beyond_limit_are_rejected() {
    let frame = [b"\x00\x81\xa7Entries\xdd\x00\x10\x00\x00".to_vec(), vec![0xc0; 1 << 20]].concat();
    let refused = buffer_with(&frame, Limits::default()).take_request();
    assert!(matches!(refused, Err(WireError::Malformed(_))), "{refused:?}");
}

/// Every recorded message that is small enough to be tried at each byte.
fn small_frames() -> Vec<(Option<Call>, Bytes)> {
    let requests = REQUESTS.iter().flat_map(|file| vectors(file)).map(|v| (None, v));
    let responses = RESPONSES.iter().flat_map(|file| vectors(file)).map(|v| (Some(call(&v)), v));
    let frames = requests.chain(responses).map(|(call, v)| (call, decode_base64(&v["frame_base64"])));
    let small: Vec<_> = frames.filter(|(_, frame)| frame.len() <= 4096).collect();
    assert!(small.len() > 50, "the sample has shrunk to {}", small.len());
    small
}

fn take(buffer: &mut FrameBuffer, call: Option<Call>) -> Result<bool, WireError> {
    match call {
        None => buffer.take_request().map(|decoded| decoded.is_some()),
        Some(call) => buffer.take_response(call).map(|decoded| decoded.is_some()),
    }
}

#[test]
fn frame_completes_exactly_at_last_byte() {
    for (call, frame) in small_frames() {
        let mut buffer = FrameBuffer::new(Limits::default());
        for (offset, byte) in frame.iter().enumerate() {
            assert_eq!(take(&mut buffer, call), Ok(false), "after {offset} of {} bytes", frame.len());
            buffer.space().extend_from_slice(&[*byte]);
        }
        assert_eq!(take(&mut buffer, call), Ok(true));
        let truncated = frame.slice(..frame.len() - 1);
        let result = match call {
            None => RequestFrame::decode(&truncated, &Limits::default()).map(drop),
            Some(call) => ResponseFrame::decode(call, truncated, &Limits::default()).map(drop),
        };
        assert!(result.is_err());
    }
}

#[test]
fn flipped_bytes_cause_no_panic_or_large_allocation() {
    for (call, frame) in small_frames() {
        for offset in 0..frame.len() {
            for flip in [0x01, 0x20, 0x80, 0xff] {
                let mut bytes = frame.to_vec();
                bytes[offset] ^= flip;
                let mut buffer = buffer_with(&bytes, Limits::default());
                let _ = take(&mut buffer, call);
                assert!(buffer.capacity() < 32 << 10);
            }
        }
    }
}
