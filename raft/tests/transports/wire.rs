//! Rare encodings and the exact limits of the wire format.

use bytes::{Bytes, BytesMut};
use raft::internals::wire::{
    AppendEntriesRequest, Call, Configuration, FrameBuffer, InstallSnapshotResponse, Limits, Log,
    MsgpackError, RequestFrame, ResponseBody, ResponseFrame, Server, TimeFormat, Timestamp, WireError,
    decode_peers,
};
use raft::internals::{retell_request, retell_response};

fn decode(bytes: &[u8]) -> Result<RequestFrame, WireError> {
    RequestFrame::decode(&Bytes::copy_from_slice(bytes), &Limits::default())
}

fn take(bytes: &[u8], frame_bytes_max: usize) -> Result<bool, WireError> {
    let mut buffer = FrameBuffer::new(Limits { frame_bytes_max, ..Limits::default() });
    buffer.space().extend_from_slice(bytes);
    buffer.take_request().map(|frame| frame.is_some())
}

#[test]
fn malformed_message_is_reported_with_its_position() {
    let with_time = |time: &[u8]| [b"\x00\x81\xa7Entries\x91\x81\xaaAppendedAt", time].concat();
    for (bytes, expected) in [
        (Vec::new(), "the value is truncated at byte 0"),
        (b"\x03\x80\0\0".to_vec(), "2 trailing bytes after the message"),
        (b"\x03\x81\xd4\0\0\0".to_vec(), "expected a key at byte 1, found marker 0xd4"),
        (with_time(b"\xa1x"), "expected a time at byte 22, found marker 0xa1"),
        (with_time(b"\xd6\x01abcd"), "expected a time at byte 22, found marker 0xd6"),
        (with_time(b"\xd6"), "the value is truncated at byte 22"),
        (with_time(b"\xc7\x04"), "the value is truncated at byte 22"),
    ] {
        assert_eq!(decode(&bytes).unwrap_err().to_string(), expected);
    }
    assert_eq!(decode(&with_time(b"\xc7\x04\xffabcd")).unwrap(), decode(&with_time(b"\xa4abcd")).unwrap());
    let response =
        ResponseFrame::decode(Call::TimeoutNow, Bytes::from_static(b"\xa0\xc0\0"), &Limits::default());
    assert_eq!(response, Err(WireError::TrailingBytes { count: 1 }));
    assert_eq!(take(b"G", 9), Err(WireError::UnknownType { byte: b'G', hint: " (looks like HTTP)" }));
}

#[test]
fn limits_are_inclusive() {
    for (excess, fits) in [(0, true), (1, false)] {
        let limits = Limits { items_max: 2 - excess, ..Limits::default() };
        let error = (!fits).then_some(MsgpackError::TooMany { announced: 2, limit: 1 });
        assert_eq!(decode_peers(Bytes::from_static(b"\xdd\0\0\0\x02\xa0\xa0"), &limits).err(), error);
        assert_eq!(Configuration::decode(Bytes::from_static(b"\x91\x92\x80\x80"), &limits).err(), error);
        assert_eq!(take(b"\x03\x80", 2 - excess).is_ok(), fits);
        assert_eq!(take(&[vec![3], vec![0x91; 1024 + excess]].concat(), 9999).is_ok(), fits);
    }
}

#[test]
fn every_request_needs_a_supported_version() {
    for call in [0, 1, 2, 3, 4, 128] {
        // The first fields, by position: the version and the sender.
        let retell =
            |version| retell_request(decode(&[call, 0x92, version, 0xa1, b'b']).unwrap(), &Limits::default());
        assert_eq!([3, 4].map(|version| retell(version).is_some()), [true, false], "{call}");
    }
}

#[test]
fn rare_values_round_trip() {
    let limits = Limits::default();
    let members = Configuration {
        servers: Some(vec![Server { suffrage: -33, ..Server::default() }]),
        ..Configuration::default()
    };
    assert!(members.encode().ends_with(&[0xd0, 0xdf]));
    assert_eq!(Configuration::decode(members.encode(), &limits), Ok(members));

    let entries =
        Some(vec![Log { appended_at: Timestamp { seconds: 1, ..Timestamp::default() }, ..Log::default() }]);
    let request = RequestFrame::AppendEntries(AppendEntriesRequest { entries, ..Default::default() });
    let mut bytes = BytesMut::new();
    request.encode(TimeFormat::Timestamp, &mut bytes);
    assert_eq!(decode(&bytes), Ok(request));

    let vote =
        ResponseFrame::decode(Call::RequestVote, Bytes::from_static(b"\xa0\x81\xa5Peers\xa1x"), &limits);
    assert!(
        matches!(vote.unwrap().body, Some(ResponseBody::RequestVote(it)) if it.peers == Some("x".into()))
    );
    let resume = InstallSnapshotResponse { offset: Some(3), ..InstallSnapshotResponse::default() };
    let resume = ResponseFrame::ok(ResponseBody::InstallSnapshot(resume));
    assert_eq!(retell_response(resume.clone(), &"b".into(), None, 3), Some(resume));
}
