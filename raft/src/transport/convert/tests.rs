//! Tests of the conversion between wire messages and the core's.

use proptest::prelude::*;

use super::*;
use crate::core::Features;
use crate::transport::codec::{Call, FrameBuffer};

fn peer() -> Peer {
    Peer { id: "n1".into(), address: "10.0.0.1:8300".into() }
}

fn local() -> Local {
    Local::new(&peer())
}

fn configuration() -> Configuration {
    Configuration::new(vec![Server::voter("n1", "10.0.0.1:8300"), Server::nonvoter("n2", "10.0.0.2:8300")])
}

#[test]
fn incarnations_and_cluster_id_round_trip_or_are_omitted() {
    let plain = encode_configuration(&configuration());
    assert!(
        !plain.windows(11).any(|part| part == b"Incarnation")
            && !plain.windows(5).any(|part| part == b"Epoch")
    );
    let with_incarnation =
        Server { incarnation: Incarnation(u64::MAX - 7), ..Server::voter("n3", "10.0.0.3:8300") };
    let joint = Configuration::joint(
        vec![with_incarnation.clone()],
        vec![with_incarnation, Server::voter("n1", "10.0.0.1:8300")],
    );
    for configuration in [configuration(), joint.clone(), joint.with_raw_cluster_id(99)] {
        let read = decode_configuration(encode_configuration(&configuration), &Limits::default());
        assert_eq!(read.as_ref(), Ok(&configuration));
        assert_eq!(read.map(|read| read.raw_cluster_id()), Ok(configuration.raw_cluster_id()));
    }
}

/// Encodes a request and decodes it through a frame buffer.
fn round_trip(request: &Request, format: TimeFormat) -> InboundRequest {
    let mut out = BytesMut::new();
    local().encode_request(request, format, &mut out);
    let mut buffer = FrameBuffer::new(Limits::default());
    buffer.space().extend_from_slice(&out);
    let frame = buffer.take_request().expect("valid frame").expect("complete frame");
    assert!(buffer.is_empty());
    read_request(frame, &Limits::default()).expect("valid request")
}

#[test]
fn decoded_entries_do_not_pin_the_receive_buffer() {
    let payload = |size: usize| Bytes::from(vec![7; size]);
    let large = Entry::new(EntryId::new(1, 1), EntryKind::Command, payload(100_000));
    let small = Entry::new(EntryId::new(1, 2), EntryKind::Command, payload(3));
    let small = Entry { extensions: payload(2), ..small };
    let (term, prev, commit) = (Term(1), EntryId::default(), LogIndex(0));
    let request = Request::Append { term, prev, entries: vec![large, small], commit };
    let mut out = BytesMut::new();
    local().encode_request(&request, TimeFormat::default(), &mut out);
    let frame = out.freeze();
    let decoded = RequestFrame::decode(&frame, &Limits::default()).expect("valid frame");
    assert!(!frame.is_unique());
    let inbound = read_request(decoded, &Limits::default()).expect("valid request");
    assert!(frame.is_unique(), "{:?}", inbound.from);
    assert_eq!(inbound.request, request);
}

fn append_frame() -> AppendEntriesRequest {
    let log = |index, term| Log { index, term, data: Some(Bytes::from_static(b"x")), ..Log::default() };
    AppendEntriesRequest {
        header: local().header,
        term: 7,
        prev_log_entry: 3,
        prev_log_term: 2,
        entries: Some(vec![log(4, 2), log(5, 7)]),
        ..AppendEntriesRequest::default()
    }
}

fn decode_append(request: AppendEntriesRequest) -> Result<Request, InvalidMessage> {
    read_request(RequestFrame::AppendEntries(request), &Limits::default()).map(|inbound| inbound.request)
}

#[test]
fn non_consecutive_or_invalid_entries_are_rejected() {
    assert!(decode_append(append_frame()).is_ok());
    let error_after = |change: &dyn Fn(&mut AppendEntriesRequest)| {
        let mut request = append_frame();
        change(&mut request);
        decode_append(request).expect_err("the request should be rejected")
    };
    let log = |request: &mut AppendEntriesRequest, at: usize, change: &dyn Fn(&mut Log)| {
        change(&mut request.entries.as_mut().expect("there are entries")[at]);
    };
    let gap = error_after(&|r| log(r, 1, &|l| l.index = 6));
    assert_eq!(gap, InvalidMessage::Gap { expected: 5, found: 6 });
    let not_after_prev = error_after(&|r| r.prev_log_entry = 4);
    assert_eq!(not_after_prev, InvalidMessage::Gap { expected: 5, found: 4 });
    assert!(matches!(
        error_after(&|r| log(r, 1, &|l| l.term = 8)),
        InvalidMessage::EntryTerm { term: 8, limit: 7, .. }
    ));
    assert!(matches!(
        error_after(&|r| log(r, 0, &|l| l.term = 1)),
        InvalidMessage::EntryTerm { after: 2, .. }
    ));
    assert!(matches!(error_after(&|r| r.prev_log_entry = u64::MAX), InvalidMessage::Number { .. }));
    assert!(matches!(error_after(&|r| r.term = NUMBER_LIMIT), InvalidMessage::Number { .. }));
    for kind in [2, 3, 6, 255] {
        assert_eq!(
            error_after(&|r| log(r, 0, &|l| l.kind = kind)),
            InvalidMessage::EntryType { kind, index: 4 }
        );
    }
    // The payload "x" is not a valid configuration.
    assert!(matches!(error_after(&|r| log(r, 0, &|l| l.kind = 5)), InvalidMessage::Configuration(_)));
}

#[test]
fn unsupported_protocol_versions_are_rejected_except_in_heartbeats() {
    let version = |protocol_version, entries: bool| {
        let mut request = append_frame();
        request.header.protocol_version = protocol_version;
        if !entries {
            request =
                AppendEntriesRequest { header: request.header, term: 7, ..AppendEntriesRequest::default() };
        }
        decode_append(request)
    };
    for rejected in [-1, 0, 1, 4, i64::MAX] {
        assert_eq!(version(rejected, true), Err(InvalidMessage::Protocol));
        assert_eq!(version(rejected, false), Ok(Request::Heartbeat { term: Term(7), features: Features(0) }));
    }
    assert!(version(2, true).is_ok() && version(3, true).is_ok());
}

#[test]
fn heartbeat_detection_matches_hashicorp_raft() {
    let heartbeat =
        || AppendEntriesRequest { header: local().header, term: 7, ..AppendEntriesRequest::default() };
    let is_heartbeat_after = |change: &dyn Fn(&mut AppendEntriesRequest)| {
        let mut request = heartbeat();
        change(&mut request);
        is_heartbeat(&request)
    };
    assert!(is_heartbeat_after(&|_| {}));
    assert!(is_heartbeat_after(&|r| r.entries = Some(Vec::new())));
    assert!(is_heartbeat_after(&|r| {
        r.header.addr = None;
        r.leader = Some(Bytes::new());
    }));
    assert!(!is_heartbeat_after(&|r| r.header.addr = None));
    assert!(!is_heartbeat_after(&|r| r.term = 0));
    assert!(!is_heartbeat_after(&|r| r.leader_commit_index = 1));
    assert!(!is_heartbeat_after(&|r| r.prev_log_entry = 1));
    assert!(!is_heartbeat_after(&|r| r.entries = Some(vec![Log::default()])));
}

#[test]
fn sender_id_falls_back_to_address() {
    let sender_of =
        |id: Option<&'static [u8]>, addr: Option<&'static [u8]>, legacy_address: &'static [u8]| {
            let bytes = |b: &'static [u8]| Bytes::from_static(b);
            let (id, addr) = (id.map(bytes), addr.map(bytes));
            let header = Header { protocol_version: 3, id, addr, ..Header::default() };
            sender(&header, Some(&bytes(legacy_address)))
        };
    let ok_peer = |id: &str, address: &str| Ok(Peer { id: id.into(), address: address.into() });
    assert_eq!(sender_of(Some(b"n1"), Some(b"a:1"), b"old:1"), ok_peer("n1", "a:1"));
    assert_eq!(sender_of(None, Some(b"a:1"), b"old:1"), ok_peer("a:1", "a:1"));
    assert_eq!(sender_of(Some(b""), None, b"old:1"), ok_peer("old:1", "old:1"));
    assert_eq!(sender_of(None, None, b""), Err(InvalidMessage::NoSender));
    assert!(matches!(sender_of(Some(b"\xff\xfe"), None, b""), Err(InvalidMessage::Name { .. })));
    assert!(matches!(sender_of(Some(&[b'n'; 4096]), None, b""), Err(InvalidMessage::Name { .. })));
}

#[test]
fn both_snapshot_versions_are_decoded() {
    let request = |snapshot_version| InstallSnapshotRequest {
        header: local().header,
        snapshot_version,
        term: 3,
        last_log_index: 10,
        last_log_term: 2,
        peers: Some(codec::encode_peers(Some(&[Bytes::from_static(b"a:1")]))),
        configuration: Some(encode_configuration(&configuration())),
        configuration_index: 5,
        size: 9,
        ..InstallSnapshotRequest::default()
    };
    let read =
        |request| match read_request(RequestFrame::InstallSnapshot(request), &Limits::default())?.request {
            Request::InstallSnapshot { meta, .. } => Ok(meta),
            other => panic!("{other:?}"),
        };
    assert_eq!(read(request(1)).expect("version 1").configuration, configuration());
    let voters = Configuration::new(vec![Server::voter("a:1", "a:1")]);
    assert_eq!(read(request(0)).expect("version 0").configuration, voters);
    assert_eq!(read(request(2)), Err(InvalidMessage::SnapshotVersion(2)));
    assert_eq!(read(InstallSnapshotRequest { size: -1, ..request(1) }), Err(InvalidMessage::Size(-1)));
}

#[test]
fn staging_servers_do_not_vote() {
    let staging = |suffrage| {
        let id = Bytes::from_static(b"s");
        let servers = vec![codec::Server { suffrage, address: id.clone(), id, incarnation: 0 }];
        decode_configuration(
            codec::Configuration { servers: Some(servers), ..codec::Configuration::default() }.encode(),
            &Limits::default(),
        )
    };
    assert_eq!(staging(2), Ok(Configuration::new(vec![Server::nonvoter("s", "s")])));
    assert_eq!(staging(3), Err(InvalidMessage::Suffrage(3)));
}

#[test]
fn missing_pre_vote_support_counts_as_granted() {
    let frame = || ResponseFrame::refused("raft: unexpected command");
    let response = read_response(frame(), &"n2".into(), Some(Term(5)));
    assert_eq!(
        response,
        Ok(Response::PreVote {
            term: Term(4),
            granted: true,
            incarnation: Incarnation::BOOTSTRAP,
            is_empty: false
        })
    );
    assert!(matches!(read_response(frame(), &"n2".into(), None), Err(InvalidMessage::PeerError(_))));
}

#[test]
fn response_from_wrong_server_is_rejected() {
    let response = Response::Append {
        term: Term(1),
        success: true,
        last_log: LogIndex(9),
        features: Features::OURS,
        incarnation: Incarnation::BOOTSTRAP,
    };
    assert_eq!(read_response(local().response(&response), &"n1".into(), None), Ok(response));
    let wrong = read_response(local().response(&response), &"n2".into(), None);
    assert!(matches!(wrong, Err(InvalidMessage::WrongServer { .. })), "{wrong:?}");
}

#[test]
fn timeout_now_without_term_matches_go_encoding() {
    let mut encoded = BytesMut::new();
    local().encode_request(&Request::TimeoutNow { term: None }, TimeFormat::Legacy, &mut encoded);
    assert_eq!(encoded, &b"\x03\x83\xa4Addr\xad10.0.0.1:8300\xa2ID\xa2n1\xafProtocolVersion\x03"[..]);
}

fn any_number() -> impl Strategy<Value = u64> {
    prop_oneof![0..300_u64, (0..63_u32).prop_map(|bits| (1 << bits) - 1), 0..NUMBER_LIMIT - 1000]
}

fn any_bytes() -> impl Strategy<Value = Bytes> {
    prop_oneof![
        proptest::collection::vec(any::<u8>(), 0..80),
        prop_oneof![Just(31), Just(32), Just(255), Just(256), Just(65_535), Just(65_536)]
            .prop_map(|len| vec![7; len]),
    ]
    .prop_map(Bytes::from)
}

fn any_kind() -> impl Strategy<Value = EntryKind> {
    prop_oneof![
        Just(EntryKind::Command),
        Just(EntryKind::Noop),
        Just(EntryKind::Barrier),
        Just(EntryKind::Configuration(configuration())),
    ]
}

prop_compose! {
    fn any_append()(
        prev_term in any_number(),
        prev_index in any_number(),
        steps in proptest::collection::vec((0..3_u64, any_kind(), any_bytes(), any_bytes()), 1..20),
        ahead in 0..9_u64,
        commit in any_number(),
    ) -> Request {
        let (mut term, mut index) = (prev_term, prev_index);
        let mut entries = Vec::new();
        for (step, kind, data, extensions) in steps {
            term += step;
            index += 1;
            let data = if kind == EntryKind::Command { data } else { Bytes::new() };
            entries.push(Entry { id: EntryId::new(term, index), kind, data, extensions });
        }
        let prev = EntryId::new(prev_term, prev_index);
        Request::Append { term: Term(term + ahead), prev, entries, commit: LogIndex(commit) }
    }
}

fn any_request() -> impl Strategy<Value = Request> {
    let id = || (any_number(), any_number()).prop_map(|(term, index)| EntryId::new(term, index));
    let term = || any_number().prop_map(Term);
    prop_oneof![
        (term(), id()).prop_map(|(term, last)| Request::PreVote { term, last }),
        (term(), id(), any::<bool>()).prop_map(|(term, last, transfer)| Request::Vote {
            term,
            last,
            transfer
        }),
        any_append(),
        (1..9_u64, 0..4_u64).prop_map(|(term, features)| Request::Heartbeat {
            term: Term(term),
            features: Features(features)
        }),
        Just(Request::ReadIndex),
        proptest::option::of(term()).prop_map(|term| Request::TimeoutNow { term }),
        (term(), id(), any_number(), any_number()).prop_map(|(term, last, index, size)| {
            let configuration_index = LogIndex(index);
            let meta = SnapshotMeta {
                last,
                configuration: configuration(),
                configuration_index,
                size,
                annex: Default::default(),
            };
            Request::InstallSnapshot { term, meta }
        }),
    ]
}

fn any_response() -> impl Strategy<Value = (Call, Response)> {
    let incarnation = any::<u64>().prop_map(Incarnation);
    let last_log = any_number().prop_map(LogIndex);
    (any_number().prop_map(Term), any::<bool>(), last_log, 0..6, incarnation).prop_map(
        |(term, flag, last_log, kind, incarnation)| match kind {
            0 => (
                Call::AppendEntries,
                Response::Append {
                    term,
                    success: flag,
                    last_log,
                    features: Features(term.0 % 2),
                    incarnation,
                },
            ),
            1 => (Call::RequestVote, Response::Vote { term, granted: flag, incarnation }),
            2 => (
                Call::RequestPreVote,
                Response::PreVote { term, granted: flag, incarnation, is_empty: false },
            ),
            3 => (Call::InstallSnapshot, Response::InstallSnapshot { term, success: flag, incarnation }),
            4 => (Call::ReadIndex, Response::ReadIndex { term, index: flag.then_some(last_log) }),
            _ => (Call::TimeoutNow, Response::TimeoutNow),
        },
    )
}

proptest! {
    #[test]
    fn requests_round_trip(request in any_request(), legacy in any::<bool>()) {
        let format = if legacy { TimeFormat::Legacy } else { TimeFormat::Timestamp };
        let inbound = round_trip(&request, format);
        prop_assert_eq!(&inbound.from, &peer());
        prop_assert_eq!(&inbound.request, &request);
        prop_assert_eq!(&inbound.expected_peer, &None);
        prop_assert!(local().check_target(inbound).is_ok(), "Go sends no target id, which is valid");
    }

    #[test]
    fn expected_peer_round_trips(
        request in any_request(), incarnation in any::<u64>(), held in any_number(), epoch in any::<u64>()
    ) {
        let expected_peer = ExpectedPeer { incarnation: Incarnation(incarnation), held: LogIndex(held), epoch };
        let mut buffer = FrameBuffer::new(Limits::default());
        local().encode_request_to(&"n2".into(), &request, expected_peer, TimeFormat::Legacy, buffer.space());
        let frame = buffer.take_request().expect("valid frame").expect("complete frame");
        let inbound = read_request(frame, &Limits::default()).expect("valid request");
        prop_assert_eq!((&inbound.expected_peer, &inbound.request), (&Some(expected_peer), &request));
        let rejected = local().check_target(inbound).expect_err("a request for n2 should be rejected");
        prop_assert_eq!(rejected.to_string(), "this is server n1, not n2");
    }

    #[test]
    fn responses_round_trip((call, response) in any_response()) {
        let mut buffer = FrameBuffer::new(Limits::default());
        local().response(&response).encode(buffer.space());
        let frame = buffer.take_response(call).expect("valid frame").expect("complete frame");
        prop_assert_eq!(read_response(frame, &"n1".into(), None), Ok(response));
    }

    #[test]
    fn corrupted_requests_never_panic(request in any_request(), at in any::<prop::sample::Index>(), to in any::<u8>()) {
        let mut out = BytesMut::new();
        local().encode_request(&request, TimeFormat::Legacy, &mut out);
        let at = at.index(out.len());
        out[at] = to;
        let mut buffer = FrameBuffer::new(Limits::default());
        buffer.space().extend_from_slice(&out);
        if let Ok(Some(frame)) = buffer.take_request() {
            let _ = read_request(frame, &Limits::default());
        }
    }
}

#[test]
fn snapshot_carries_its_history() {
    let history = raft_types::History::new(Some(ClusterId(7)), EntryId::new(2, 9));
    let configuration = configuration().with_history(Some(history.clone()));
    let request = Request::InstallSnapshot {
        term: Term(2),
        meta: SnapshotMeta { configuration, ..SnapshotMeta::default() },
    };
    let received = round_trip(&request, TimeFormat::Legacy).request;
    assert!(
        matches!(received, Request::InstallSnapshot { meta, .. } if meta.configuration.history() == Some(&history))
    );
}

#[test]
fn heartbeat_needs_an_address_which_may_have_the_maximum_length() {
    for length in [0, NAME_BYTES_MAX] {
        let header = Header { addr: Some(vec![b'a'; length].into()), ..local().header };
        let request =
            decode_append(AppendEntriesRequest { header, term: 7, ..AppendEntriesRequest::default() });
        assert_eq!(matches!(request.unwrap(), Request::Heartbeat { .. }), length > 0);
    }
}
