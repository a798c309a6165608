//! Conversion between hashicorp/raft's wire messages and those of the Raft core.
//!
//! Invalid input is rejected here, before it reaches the core: unknown versions, non-consecutive entries,
//! out-of-range numbers and names that are not valid text.

mod calls;
mod history;
mod retell;

use std::str;

use bytes::{Bytes, BytesMut};
use raft_types::{
    ClusterId, Configuration, EntryId, Incarnation, LogIndex, NAME_BYTES_MAX, Server, ServerAddress,
    ServerId, Suffrage, Term, is_valid_name,
};

pub(crate) use self::calls::{accepts_calls, read_call_opening};
pub use self::retell::{retell_request, retell_response};
use super::SendError;
use super::codec::{
    self, AppendEntriesRequest, AppendEntriesResponse, Header, InstallSnapshotRequest,
    InstallSnapshotResponse, Limits, Log, LogView, PROTOCOL_VERSION, ReadIndexRequest, ReadIndexResponse,
    RequestFrame, RequestPreVoteRequest, RequestPreVoteResponse, RequestVoteRequest, RequestVoteResponse,
    ResponseBody, ResponseFrame, TimeFormat, TimeoutNowRequest, TimeoutNowResponse, Timestamp,
};
use crate::core::{Entry, EntryKind, ExpectedPeer, Features, Peer, Request, Response, SnapshotMeta};

/// hashicorp/raft's error text for an unsupported protocol version.
const UNSUPPORTED_PROTOCOL: &str = "operation not supported with current protocol version";
/// The error text from a hashicorp/raft server without pre-vote support. It counts as a granted pre-vote, as
/// in Go.
const NO_PRE_VOTE: &[u8] = b"unexpected command";
/// The error text for a sender from another cluster, followed by this server's cluster ID. Peers, including
/// older releases, match on it, so it must not change.
const OTHER_CLUSTER: &str = "this server belongs to another cluster: ";
/// Terms and indexes at or above this are rejected. Only a forged number can reach it, and a term at the end
/// of the range would have no successor.
const NUMBER_LIMIT: u64 = 1 << 63;

/// Why a decoded message is rejected. For a request, the sender receives this as the response's error text.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum InvalidMessage {
    #[error("{UNSUPPORTED_PROTOCOL}")]
    Protocol,
    #[error("unsupported snapshot version {0}")]
    SnapshotVersion(i64),
    #[error("the request has neither a sender id nor an address")]
    NoSender,
    #[error("{what} is not UTF-8 text of at most {NAME_BYTES_MAX} bytes")]
    Name { what: &'static str },
    #[error("{what} contains control characters")]
    ControlCharacters { what: &'static str },
    #[error("{what} {value} is out of range")]
    Number { what: &'static str, value: u64 },
    #[error("cannot resume at byte {offset} of a snapshot of {size} bytes")]
    Offset { offset: u64, size: u64 },
    #[error("invalid snapshot size {0}")]
    Size(i64),
    #[error("log entry type {kind} at index {index} is not supported")]
    EntryType { kind: u8, index: u64 },
    #[error("expected entry {expected}, found entry {found}")]
    Gap { expected: u64, found: u64 },
    #[error("entry {index} of term {term} cannot follow term {after} in a request of term {limit}")]
    EntryTerm { index: u64, term: u64, after: u64, limit: u64 },
    #[error("the configuration cannot be read: {0}")]
    Configuration(#[from] codec::MsgpackError),
    #[error("suffrage {0} is unknown")]
    Suffrage(i64),
    #[error("this is server {actual}, not {expected}")]
    WrongTarget { expected: String, actual: String },
    #[error("the sender claims to be {claimed} but is authenticated as {authenticated}")]
    SenderMismatch { claimed: ServerId, authenticated: String },
    #[error("this server does not know {0} as a server of its cluster")]
    NotAccepted(ServerId),
    #[error("the response comes from {found}, not from {expected}")]
    WrongServer { expected: String, found: String },
    #[error("{0}")]
    PeerError(String),
    #[error("the response is empty")]
    EmptyResponse,
}

/// The error text that reports this server's cluster ID to a server from another cluster.
pub(crate) fn other_cluster(own: Option<ClusterId>) -> String {
    format!("{OTHER_CLUSTER}{}", own.unwrap_or(ClusterId(0)))
}

/// Converts a rejected response to a [`SendError`].
pub(crate) fn send_error(error: &InvalidMessage) -> SendError {
    match error {
        InvalidMessage::PeerError(text) if text.starts_with(OTHER_CLUSTER) => {
            SendError::OtherCluster { cluster: ClusterId::parse(&text[OTHER_CLUSTER.len()..]) }
        }
        other => SendError::Refused(other.to_string()),
    }
}

/// Validates a name: UTF-8 of bounded length.
fn name<'a>(bytes: &'a [u8], what: &'static str) -> Result<&'a str, InvalidMessage> {
    let text = str::from_utf8(bytes).map_err(|_| InvalidMessage::Name { what })?;
    if text.len() > NAME_BYTES_MAX { Err(InvalidMessage::Name { what }) } else { Ok(text) }
}

/// Validates a sender's name. It is stored and logged, so it must satisfy [`Configuration::validate`]. Names
/// in entries are exempt: those servers are already members, and rejecting an entry would stop replication
/// permanently.
fn plain_name<'a>(bytes: &'a [u8], what: &'static str) -> Result<&'a str, InvalidMessage> {
    let text = name(bytes, what)?;
    if is_valid_name(text) { Ok(text) } else { Err(InvalidMessage::ControlCharacters { what }) }
}

fn number(value: u64, what: &'static str) -> Result<u64, InvalidMessage> {
    if value < NUMBER_LIMIT { Ok(value) } else { Err(InvalidMessage::Number { what, value }) }
}

fn term(value: u64) -> Result<Term, InvalidMessage> {
    number(value, "term").map(Term)
}

fn entry_id(term: u64, index: u64) -> Result<EntryId, InvalidMessage> {
    Ok(EntryId::new(number(term, "term")?, number(index, "index")?))
}

/// This server's identity, as sent in message headers.
#[derive(Clone, Debug)]
pub(crate) struct Local {
    header: Header,
    address: Bytes,
}

impl Local {
    pub(crate) fn new(peer: &Peer) -> Self {
        let address = Bytes::copy_from_slice(peer.address.as_str().as_bytes());
        let id = Bytes::copy_from_slice(peer.id.as_str().as_bytes());
        let header = Header {
            protocol_version: PROTOCOL_VERSION,
            id: Some(id),
            addr: Some(address.clone()),
            ..Header::default()
        };
        Self { header, address }
    }

    /// Rejects a request intended for another server, whose address this server has taken over.
    pub(crate) fn check_target(&self, inbound: InboundRequest) -> Result<InboundRequest, InvalidMessage> {
        match (&inbound.to, &self.header.id) {
            (Some(to), Some(actual)) if to != actual => {
                Err(InvalidMessage::WrongTarget { expected: printable(to), actual: printable(actual) })
            }
            _ => Ok(inbound),
        }
    }

    /// A copy whose header also names the intended receiver and its expected identity.
    fn addressed_to(&self, to: &ServerId, expected_peer: ExpectedPeer) -> Self {
        let to = Some(Bytes::copy_from_slice(to.as_str().as_bytes()));
        let ExpectedPeer { incarnation: Incarnation(incarnation), held: LogIndex(held), epoch } =
            expected_peer;
        let header = Header { to, incarnation, held, epoch, ..self.header.clone() };
        Self { header, address: self.address.clone() }
    }

    /// Encodes a request addressed to a specific server.
    pub(crate) fn encode_request_to(
        &self,
        to: &ServerId,
        request: &Request,
        expected_peer: ExpectedPeer,
        format: TimeFormat,
        out: &mut BytesMut,
    ) {
        self.addressed_to(to, expected_peer).encode_request(request, format, out);
    }

    /// Encodes an InstallSnapshot request, without its state, for a specific server. With a checksum, the
    /// receiver first replies with the offset to resume from.
    pub(crate) fn encode_snapshot_to(
        &self,
        to: &ServerId,
        (term, meta, checksum): (Term, &SnapshotMeta, Option<u64>),
        expected_peer: ExpectedPeer,
        format: TimeFormat,
        out: &mut BytesMut,
    ) {
        let frame = self.addressed_to(to, expected_peer).snapshot(term, meta, checksum);
        RequestFrame::InstallSnapshot(frame).encode(format, out);
    }

    /// Appends a request's frame.
    fn encode_request(&self, request: &Request, format: TimeFormat, out: &mut BytesMut) {
        let frame = match request {
            Request::Append { term, prev, entries, commit } => {
                return self.encode_append(*term, *prev, entries, *commit, format, out);
            }
            Request::Heartbeat { term, features } => RequestFrame::AppendEntries(AppendEntriesRequest {
                header: self.header.clone(),
                term: term.0,
                features: features.0,
                leader: Some(self.address.clone()),
                ..AppendEntriesRequest::default()
            }),
            Request::PreVote { term, last } => RequestFrame::RequestPreVote(RequestPreVoteRequest {
                header: self.header.clone(),
                term: term.0,
                last_log_index: last.index.0,
                last_log_term: last.term.0,
            }),
            Request::Vote { term, last, transfer } => RequestFrame::RequestVote(RequestVoteRequest {
                header: self.header.clone(),
                term: term.0,
                candidate: Some(self.address.clone()),
                last_log_index: last.index.0,
                last_log_term: last.term.0,
                leadership_transfer: *transfer,
            }),
            Request::InstallSnapshot { term, meta } => {
                RequestFrame::InstallSnapshot(self.snapshot(*term, meta, None))
            }
            Request::TimeoutNow { term } => RequestFrame::TimeoutNow(TimeoutNowRequest {
                header: self.header.clone(),
                term: term.map(|term| term.0),
            }),
            Request::ReadIndex => RequestFrame::ReadIndex(ReadIndexRequest { header: self.header.clone() }),
        };
        frame.encode(format, out);
    }

    fn encode_append(
        &self,
        term: Term,
        prev: EntryId,
        entries: &[Entry],
        commit: LogIndex,
        format: TimeFormat,
        out: &mut BytesMut,
    ) {
        let request = AppendEntriesRequest {
            header: self.header.clone(),
            term: term.0,
            leader: Some(self.address.clone()),
            prev_log_entry: prev.index.0,
            prev_log_term: prev.term.0,
            entries: None,
            leader_commit_index: commit.0,
            features: 0,
        };
        // Names, numbers and times of an entry take under 100 bytes.
        out.reserve(entries.iter().map(|entry| entry.size() + 64).sum::<usize>() + 256);
        request.put_head(out, Some(entries.len()));
        for entry in entries {
            let configuration = match &entry.kind {
                EntryKind::Configuration(members) => Some(encode_configuration(members)),
                EntryKind::Command | EntryKind::Noop | EntryKind::Barrier => None,
            };
            let data: &[u8] = configuration.as_deref().unwrap_or(&entry.data);
            let view = LogView {
                index: entry.id.index.0,
                term: entry.id.term.0,
                kind: entry_type(&entry.kind),
                data: (!data.is_empty()).then_some(data),
                extensions: (!entry.extensions.is_empty()).then_some(&*entry.extensions),
                // Only Go's metrics read this, and they treat the zero time as "unknown".
                appended_at: Timestamp::default(),
            };
            view.put(out, format);
        }
        request.put_tail(out);
    }

    fn snapshot(&self, term: Term, meta: &SnapshotMeta, checksum: Option<u64>) -> InstallSnapshotRequest {
        let voters: Vec<Bytes> = meta
            .configuration
            .voters()
            .map(|server| Bytes::copy_from_slice(server.address.as_str().as_bytes()))
            .collect();
        let configuration = encode_configuration(&meta.configuration);
        InstallSnapshotRequest {
            header: self.header.clone(),
            snapshot_version: 1,
            term: term.0,
            leader: Some(self.address.clone()),
            last_log_index: meta.last.index.0,
            last_log_term: meta.last.term.0,
            peers: Some(codec::encode_peers(Some(&voters))),
            configuration: Some(history::attach(configuration, meta.configuration.history())),
            configuration_index: meta.configuration_index.0,
            size: i64::try_from(meta.size).unwrap_or(i64::MAX),
            checksum,
            annex: Some(meta.annex.clone()).filter(|annex| !annex.is_empty()),
        }
    }

    /// Builds the frame for a response. As in Go, InstallSnapshot and TimeoutNow responses omit the sender.
    pub(crate) fn response(&self, response: &Response) -> ResponseFrame {
        let incarnation = response.incarnation().unwrap_or_default().0;
        let header = || Header { incarnation, ..self.header.clone() };
        ResponseFrame::ok(match *response {
            Response::Append { term, success, last_log, features, .. } => {
                ResponseBody::AppendEntries(AppendEntriesResponse {
                    header: header(),
                    term: term.0,
                    last_log: last_log.0,
                    success,
                    // A rejection includes a hint at the next index to try, so no backoff is needed.
                    no_retry_backoff: !success,
                    features: features.0,
                })
            }
            Response::Vote { term, granted, .. } => ResponseBody::RequestVote(RequestVoteResponse {
                header: header(),
                term: term.0,
                peers: None,
                granted,
            }),
            Response::PreVote { term, granted, is_empty, .. } => {
                ResponseBody::RequestPreVote(RequestPreVoteResponse {
                    header: Header { is_empty, ..header() },
                    term: term.0,
                    granted,
                })
            }
            Response::InstallSnapshot { term, success, .. } => {
                ResponseBody::InstallSnapshot(InstallSnapshotResponse {
                    header: Header { incarnation, ..Header::default() },
                    term: term.0,
                    success,
                    offset: None,
                })
            }
            Response::TimeoutNow => ResponseBody::TimeoutNow(TimeoutNowResponse::default()),
            Response::ReadIndex { term, index } => ResponseBody::ReadIndex(ReadIndexResponse {
                header: header(),
                term: term.0,
                index: index.map_or(0, |index| index.0),
                success: index.is_some(),
            }),
        })
    }
}

/// Builds the interim response that asks for a snapshot's state from `offset` on.
pub(crate) fn resume_response(offset: u64) -> ResponseFrame {
    let response = InstallSnapshotResponse { offset: Some(offset), ..InstallSnapshotResponse::default() };
    ResponseFrame::ok(ResponseBody::InstallSnapshot(response))
}

/// Returns the offset that the receiver of a snapshot of `size` bytes asks for, or `None` if this is the
/// final response.
pub(crate) fn read_resume_offset(frame: &ResponseFrame, size: u64) -> Result<Option<u64>, InvalidMessage> {
    match &frame.body {
        Some(ResponseBody::InstallSnapshot(InstallSnapshotResponse { offset: Some(offset), .. }))
            if frame.error.is_empty() =>
        {
            if *offset <= size {
                Ok(Some(*offset))
            } else {
                Err(InvalidMessage::Offset { offset: *offset, size })
            }
        }
        _ => Ok(None),
    }
}

const fn entry_type(kind: &EntryKind) -> u8 {
    match kind {
        EntryKind::Command => 0,
        EntryKind::Noop => 1,
        EntryKind::Barrier => 4,
        EntryKind::Configuration(_) => 5,
    }
}

fn encode_configuration(configuration: &Configuration) -> Bytes {
    let outgoing = configuration.is_joint().then(|| encode_servers(configuration.outgoing()));
    let servers = Some(encode_servers(configuration.servers()));
    codec::Configuration { servers, outgoing, epoch: configuration.raw_cluster_id() }.encode()
}

fn encode_servers(servers: &[Server]) -> Vec<codec::Server> {
    let text = |text: &str| Bytes::copy_from_slice(text.as_bytes());
    let encode = |server: &Server| codec::Server {
        suffrage: match server.suffrage {
            Suffrage::Voter => 0,
            Suffrage::Nonvoter => 1,
        },
        id: text(server.id.as_str()),
        address: text(server.address.as_str()),
        incarnation: server.incarnation.0,
    };
    servers.iter().map(encode).collect()
}

fn decode_configuration(bytes: Bytes, limits: &Limits) -> Result<Configuration, InvalidMessage> {
    let codec::Configuration { servers, outgoing, epoch } = codec::Configuration::decode(bytes, limits)?;
    let decode =
        |list: Option<Vec<codec::Server>>| list.unwrap_or_default().iter().map(decode_server).collect();
    let servers: Result<_, InvalidMessage> = decode(servers);
    Ok(Configuration::joint(servers?, decode(outgoing)?).with_raw_cluster_id(epoch))
}

fn decode_server(server: &codec::Server) -> Result<Server, InvalidMessage> {
    Ok(Server {
        id: name(&server.id, "a server's id")?.into(),
        address: name(&server.address, "a server's address")?.into(),
        incarnation: Incarnation(server.incarnation),
        suffrage: match server.suffrage {
            0 => Suffrage::Voter,
            // A staging server does not vote; no released hashicorp/raft promotes one by itself.
            1 | 2 => Suffrage::Nonvoter,
            other => return Err(InvalidMessage::Suffrage(other)),
        },
    })
}

/// The older form of a configuration: the addresses of the voters, which are their ids as well.
fn decode_voters(bytes: Bytes, limits: &Limits) -> Result<Configuration, InvalidMessage> {
    let voters = codec::decode_peers(bytes, limits)?.unwrap_or_default();
    let voter = |address: &Bytes| {
        let address = name(address, "a server's address")?;
        Ok(Server::voter(address, address))
    };
    Ok(Configuration::new(voters.iter().map(voter).collect::<Result<_, InvalidMessage>>()?))
}

/// A request with its sender.
#[derive(Debug)]
pub(crate) struct InboundRequest {
    pub(crate) from: Peer,
    pub(crate) request: Request,
    /// The ID of the intended receiver. Go servers do not send it.
    pub(crate) to: Option<Bytes>,
    pub(crate) expected_peer: Option<ExpectedPeer>,
}

impl InboundRequest {
    /// Rejects a request whose sender is authenticated as a different server.
    pub(crate) fn check_sender(self, authenticated: Option<&[ServerId]>) -> Result<Self, InvalidMessage> {
        match authenticated {
            Some(ids) if !ids.contains(&self.from.id) => {
                Err(InvalidMessage::SenderMismatch { claimed: self.from.id, authenticated: format_ids(ids) })
            }
            _ => Ok(self),
        }
    }

    pub(crate) fn check_accepted(self, accepts: &dyn Fn(&Peer) -> bool) -> Result<Self, InvalidMessage> {
        if accepts(&self.from) { Ok(self) } else { Err(InvalidMessage::NotAccepted(self.from.id)) }
    }
}

/// Formats authenticated server IDs for an error message.
pub(super) fn format_ids(ids: &[ServerId]) -> String {
    let ids: Vec<&str> = ids.iter().map(ServerId::as_str).collect();
    if ids.is_empty() { "no server".to_owned() } else { printable(ids.join(", ").as_bytes()) }
}

/// Validates a request frame and converts it for the core.
///
/// The sender's id is the header's, or its address if that is empty (protocol version 2). Its address is the
/// header's, or the older field beside it.
pub(crate) fn read_request(frame: RequestFrame, limits: &Limits) -> Result<InboundRequest, InvalidMessage> {
    let header = frame.header();
    let to = header.to.clone();
    let expected_peer = to.as_ref().map(|_| -> Result<_, InvalidMessage> {
        let held = LogIndex(number(header.held, "last index held")?);
        Ok(ExpectedPeer { incarnation: Incarnation(header.incarnation), held, epoch: header.epoch })
    });
    let expected_peer = expected_peer.transpose()?;
    let (from, request) = match frame {
        RequestFrame::AppendEntries(request) if is_heartbeat(&request) => (
            sender(&request.header, request.leader.as_ref())?,
            Request::Heartbeat { term: term(request.term)?, features: Features(request.features) },
        ),
        RequestFrame::AppendEntries(request) => {
            check_version(&request.header)?;
            (sender(&request.header, request.leader.as_ref())?, append(request, limits)?)
        }
        RequestFrame::RequestVote(request) => {
            check_version(&request.header)?;
            let vote = Request::Vote {
                term: term(request.term)?,
                last: entry_id(request.last_log_term, request.last_log_index)?,
                transfer: request.leadership_transfer,
            };
            (sender(&request.header, request.candidate.as_ref())?, vote)
        }
        RequestFrame::RequestPreVote(request) => {
            check_version(&request.header)?;
            let vote = Request::PreVote {
                term: term(request.term)?,
                last: entry_id(request.last_log_term, request.last_log_index)?,
            };
            (sender(&request.header, None)?, vote)
        }
        RequestFrame::InstallSnapshot(request) => {
            check_version(&request.header)?;
            (sender(&request.header, request.leader.as_ref())?, install_snapshot(request, limits)?)
        }
        RequestFrame::TimeoutNow(request) => {
            check_version(&request.header)?;
            (
                sender(&request.header, None)?,
                Request::TimeoutNow { term: request.term.map(term).transpose()? },
            )
        }
        RequestFrame::ReadIndex(request) => {
            check_version(&request.header)?;
            (sender(&request.header, None)?, Request::ReadIndex)
        }
    };
    Ok(InboundRequest { from, request, to, expected_peer })
}

/// hashicorp/raft's test for a heartbeat. A heartbeat is accepted whatever its protocol version, and carries
/// no commit index. An append for an empty log with nothing committed looks the same and is equivalent.
fn is_heartbeat(request: &AppendEntriesRequest) -> bool {
    let leader_given = match &request.header.addr {
        Some(address) if !address.is_empty() => true,
        _ => request.leader.is_some(),
    };
    request.term != 0
        && leader_given
        && request.prev_log_entry == 0
        && request.prev_log_term == 0
        && request.leader_commit_index == 0
        && request.entries.as_ref().is_none_or(Vec::is_empty)
}

fn check_version(header: &Header) -> Result<(), InvalidMessage> {
    if matches!(header.protocol_version, 2..=PROTOCOL_VERSION) {
        Ok(())
    } else {
        Err(InvalidMessage::Protocol)
    }
}

fn sender(header: &Header, legacy_address: Option<&Bytes>) -> Result<Peer, InvalidMessage> {
    let non_empty = |bytes: &&Bytes| !bytes.is_empty();
    let address = header.addr.as_ref().filter(non_empty).or_else(|| legacy_address.filter(non_empty));
    let id = header.id.as_ref().filter(non_empty).or(address).ok_or(InvalidMessage::NoSender)?;
    let address = address.map_or(Ok(""), |address| plain_name(address, "the sender's address"))?;
    Ok(Peer { id: ServerId::from(plain_name(id, "the sender's id")?), address: ServerAddress::from(address) })
}

fn append(request: AppendEntriesRequest, limits: &Limits) -> Result<Request, InvalidMessage> {
    let request_term = term(request.term)?;
    let prev = entry_id(request.prev_log_term, request.prev_log_entry)?;
    let commit = LogIndex(number(request.leader_commit_index, "commit index")?);
    let logs = request.entries.unwrap_or_default();
    // Terms never decrease along a log, and nothing in a leader's log is of a later term than its own.
    let mut last = prev;
    let mut entries = Vec::with_capacity(logs.len());
    for log in logs {
        let expected = last.index.next().0;
        if log.index != expected {
            return Err(InvalidMessage::Gap { expected, found: log.index });
        }
        let id = entry_id(log.term, log.index)?;
        if id.term < last.term || id.term > request_term {
            let index = log.index;
            let after = last.term.0;
            return Err(InvalidMessage::EntryTerm { index, term: log.term, after, limit: request_term.0 });
        }
        entries.push(entry(id, log, limits)?);
        last = id;
    }
    Ok(Request::Append { term: request_term, prev, entries, commit })
}

fn entry(id: EntryId, log: Log, limits: &Limits) -> Result<Entry, InvalidMessage> {
    let data = log.data.unwrap_or_default();
    // Copy the payload, so that a state machine that retains part of this entry does not pin the whole
    // receive buffer.
    let copy = |payload: &Bytes| Bytes::copy_from_slice(payload);
    let (kind, data) = match log.kind {
        0 => (EntryKind::Command, copy(&data)),
        // Go's no-op and barrier entries have no data, and any data would be ignored.
        1 => (EntryKind::Noop, Bytes::new()),
        4 => (EntryKind::Barrier, Bytes::new()),
        5 => (EntryKind::Configuration(decode_configuration(data, limits)?), Bytes::new()),
        // Types 2 and 3 are membership changes from before protocol version 2. Go does not know the others
        // either.
        kind => return Err(InvalidMessage::EntryType { kind, index: id.index.0 }),
    };
    Ok(Entry { id, kind, data, extensions: log.extensions.as_ref().map(copy).unwrap_or_default() })
}

fn install_snapshot(request: InstallSnapshotRequest, limits: &Limits) -> Result<Request, InvalidMessage> {
    let size = u64::try_from(request.size).map_err(|_| InvalidMessage::Size(request.size))?;
    let history = request.configuration.as_deref().and_then(history::find);
    let configuration = match request.snapshot_version {
        0 => decode_voters(request.peers.unwrap_or_else(|| Bytes::from_static(&[0xc0])), limits)?,
        1 => decode_configuration(request.configuration.unwrap_or_default(), limits)?,
        version => return Err(InvalidMessage::SnapshotVersion(version)),
    };
    let meta = SnapshotMeta {
        last: entry_id(request.last_log_term, request.last_log_index)?,
        configuration: configuration.with_history(history),
        configuration_index: LogIndex(number(request.configuration_index, "configuration index")?),
        size,
        annex: request.annex.as_ref().map(|annex| Bytes::copy_from_slice(annex)).unwrap_or_default(),
    };
    Ok(Request::InstallSnapshot { term: term(request.term)?, meta })
}

/// Converts untrusted bytes to one printable line of bounded length.
fn printable(bytes: &[u8]) -> String {
    let truncated = &bytes[..bytes.len().min(NAME_BYTES_MAX)];
    let plain = |c: char| if c.is_control() { ' ' } else { c };
    String::from_utf8_lossy(truncated).chars().map(plain).collect()
}

/// Validates a response from `expected` and converts it for the core. `pre_vote` is the term of a pre-vote request.
///
/// A response that names another server is rejected, because the address leads to the wrong process. Go
/// servers omit their ID from some responses.
pub(crate) fn read_response(
    frame: ResponseFrame,
    expected: &ServerId,
    pre_vote: Option<Term>,
) -> Result<Response, InvalidMessage> {
    if !frame.error.is_empty() {
        if let Some(term) = pre_vote
            && frame.error.windows(NO_PRE_VOTE.len()).any(|part| part == NO_PRE_VOTE)
        {
            let incarnation = Incarnation::BOOTSTRAP;
            return Ok(Response::PreVote {
                term: Term(term.0.saturating_sub(1)),
                granted: true,
                incarnation,
                is_empty: false,
            });
        }
        return Err(InvalidMessage::PeerError(printable(&frame.error)));
    }
    let body = frame.body.ok_or(InvalidMessage::EmptyResponse)?;
    let (header, response) = match body {
        ResponseBody::AppendEntries(body) => {
            let last_log = LogIndex(number(body.last_log, "last index")?);
            let success = body.success;
            let features = Features(body.features);
            let incarnation = Incarnation(body.header.incarnation);
            let term = term(body.term)?;
            (body.header, Response::Append { term, success, last_log, features, incarnation })
        }
        ResponseBody::RequestVote(body) => {
            let incarnation = Incarnation(body.header.incarnation);
            (body.header, Response::Vote { term: term(body.term)?, granted: body.granted, incarnation })
        }
        ResponseBody::RequestPreVote(body) => {
            let incarnation = Incarnation(body.header.incarnation);
            let (granted, is_empty) = (body.granted, body.header.is_empty);
            (body.header, Response::PreVote { term: term(body.term)?, granted, incarnation, is_empty })
        }
        // An offset is valid only in the interim response, never in the final one.
        ResponseBody::InstallSnapshot(InstallSnapshotResponse { offset: Some(_), .. }) => {
            return Err(InvalidMessage::EmptyResponse);
        }
        ResponseBody::InstallSnapshot(body) => {
            let incarnation = Incarnation(body.header.incarnation);
            let (term, success) = (term(body.term)?, body.success);
            (body.header, Response::InstallSnapshot { term, success, incarnation })
        }
        ResponseBody::TimeoutNow(body) => (body.header, Response::TimeoutNow),
        ResponseBody::ReadIndex(body) => {
            let index = LogIndex(number(body.index, "read index")?);
            let index = body.success.then_some(index);
            (body.header, Response::ReadIndex { term: term(body.term)?, index })
        }
    };
    match header.id {
        Some(id) if !id.is_empty() && id != expected.as_str() => Err(InvalidMessage::WrongServer {
            expected: printable(expected.as_str().as_bytes()),
            found: printable(&id),
        }),
        _ => Ok(response),
    }
}

#[cfg(test)]
mod tests;
