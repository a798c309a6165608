//! Request and response frames, and splitting a byte stream into them.
//!
//! As in hashicorp/raft, a request is a byte for its RPC type (`Call`) followed by a `MessagePack` map. A response is
//! two `MessagePack` values: an error string, and a map or nil (0xc0).

use bytes::{BufMut, Bytes, BytesMut};

use super::calls::CallFrame;
use super::msgpack::{MsgpackError, Reader, Scanner, put_map, put_raw};
use super::repeat::PreviousMessage;
use super::{
    AppendEntriesRequest, AppendEntriesResponse, Call, InstallSnapshotRequest, InstallSnapshotResponse,
    Limits, LogView, ReadIndexRequest, ReadIndexResponse, RequestPreVoteRequest, RequestPreVoteResponse,
    RequestVoteRequest, RequestVoteResponse, TimeFormat, TimeoutNowRequest, TimeoutNowResponse, WireError,
    put_bytes, put_flag, put_number, put_signed, read_record,
};

/// A request. Does not include the snapshot state that follows a [`RequestFrame::InstallSnapshot`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RequestFrame {
    AppendEntries(AppendEntriesRequest),
    RequestVote(RequestVoteRequest),
    InstallSnapshot(InstallSnapshotRequest),
    TimeoutNow(TimeoutNowRequest),
    RequestPreVote(RequestPreVoteRequest),
    ReadIndex(ReadIndexRequest),
}

/// The body of a response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ResponseBody {
    AppendEntries(AppendEntriesResponse),
    RequestVote(RequestVoteResponse),
    InstallSnapshot(InstallSnapshotResponse),
    TimeoutNow(TimeoutNowResponse),
    RequestPreVote(RequestPreVoteResponse),
    ReadIndex(ReadIndexResponse),
}

/// A response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResponseFrame {
    /// Why the request was refused; usually empty. Any bytes, not only UTF-8.
    pub error: Bytes,
    /// The body; a server that refused a request may send none.
    pub body: Option<ResponseBody>,
}

impl RequestFrame {
    /// Returns the RPC type.
    #[must_use]
    pub const fn call(&self) -> Call {
        match self {
            Self::AppendEntries(_) => Call::AppendEntries,
            Self::RequestVote(_) => Call::RequestVote,
            Self::InstallSnapshot(_) => Call::InstallSnapshot,
            Self::TimeoutNow(_) => Call::TimeoutNow,
            Self::RequestPreVote(_) => Call::RequestPreVote,
            Self::ReadIndex(_) => Call::ReadIndex,
        }
    }

    /// Appends the bytes that hashicorp/raft writes for this request.
    pub fn encode(&self, format: TimeFormat, out: &mut BytesMut) {
        match self {
            Self::AppendEntries(request) => {
                // The head is the part of the map before the log entries, and the tail is the part after them.
                request.put_head(out, request.entries.as_ref().map(Vec::len));
                for log in request.entries.iter().flatten() {
                    let view = LogView {
                        index: log.index,
                        term: log.term,
                        kind: log.kind,
                        data: log.data.as_deref(),
                        extensions: log.extensions.as_deref(),
                        appended_at: log.appended_at,
                    };
                    view.put(out, format);
                }
                request.put_tail(out);
            }
            Self::RequestVote(request) => put_request_vote(request, out),
            Self::InstallSnapshot(request) => put_install_snapshot(request, out),
            Self::TimeoutNow(request) => {
                out.put_u8(Call::TimeoutNow.byte());
                put_map(out, 3 + request.header.extension_count() + u8::from(request.term.is_some()));
                request.header.put_addr(out);
                request.header.put_id(out);
                request.header.put_version(out);
                if let Some(term) = request.term {
                    put_number(out, b"Term", term);
                }
                request.header.put_extensions(out);
            }
            Self::RequestPreVote(request) => {
                out.put_u8(Call::RequestPreVote.byte());
                put_map(out, 6 + request.header.extension_count());
                request.header.put_addr(out);
                request.header.put_id(out);
                put_number(out, b"LastLogIndex", request.last_log_index);
                put_number(out, b"LastLogTerm", request.last_log_term);
                request.header.put_version(out);
                put_number(out, b"Term", request.term);
                request.header.put_extensions(out);
            }
            Self::ReadIndex(request) => request.put(out),
        }
    }

    pub(crate) const fn header(&self) -> &super::Header {
        match self {
            Self::AppendEntries(request) => &request.header,
            Self::RequestVote(request) => &request.header,
            Self::InstallSnapshot(request) => &request.header,
            Self::TimeoutNow(request) => &request.header,
            Self::RequestPreVote(request) => &request.header,
            Self::ReadIndex(request) => &request.header,
        }
    }

    /// Reads one request with its type byte. Payloads are slices of `bytes`.
    ///
    /// # Errors
    /// The bytes are not exactly one request within the limits.
    pub fn decode(bytes: &Bytes, limits: &Limits) -> Result<Self, WireError> {
        let Some(&first) = bytes.first() else { return Err(MsgpackError::Truncated { at: 0 }.into()) };
        let call = Call::from_byte(first)?;
        let mut from = Reader::new(bytes.slice(1..));
        let request = match call {
            Call::AppendEntries => Self::AppendEntries(read_record(&mut from, limits)?.unwrap_or_default()),
            Call::RequestVote => Self::RequestVote(read_record(&mut from, limits)?.unwrap_or_default()),
            Call::InstallSnapshot => {
                Self::InstallSnapshot(read_record(&mut from, limits)?.unwrap_or_default())
            }
            Call::TimeoutNow => Self::TimeoutNow(read_record(&mut from, limits)?.unwrap_or_default()),
            Call::RequestPreVote => Self::RequestPreVote(read_record(&mut from, limits)?.unwrap_or_default()),
            Call::ReadIndex => Self::ReadIndex(read_record(&mut from, limits)?.unwrap_or_default()),
        };
        expect_end(&from)?;
        Ok(request)
    }
}

fn put_request_vote(request: &RequestVoteRequest, out: &mut BytesMut) {
    out.put_u8(Call::RequestVote.byte());
    put_map(out, 8 + request.header.extension_count());
    request.header.put_addr(out);
    put_bytes(out, b"Candidate", request.candidate.as_deref());
    request.header.put_id(out);
    put_number(out, b"LastLogIndex", request.last_log_index);
    put_number(out, b"LastLogTerm", request.last_log_term);
    put_flag(out, b"LeadershipTransfer", request.leadership_transfer);
    request.header.put_version(out);
    put_number(out, b"Term", request.term);
    request.header.put_extensions(out);
}

fn put_install_snapshot(request: &InstallSnapshotRequest, out: &mut BytesMut) {
    out.put_u8(Call::InstallSnapshot.byte());
    let optional = u8::from(request.annex.is_some()) + u8::from(request.checksum.is_some());
    put_map(out, 12 + optional + request.header.extension_count());
    request.header.put_addr(out);
    if let Some(annex) = &request.annex {
        put_bytes(out, b"Annex", Some(annex));
    }
    if let Some(checksum) = request.checksum {
        put_number(out, b"Checksum", checksum);
    }
    put_bytes(out, b"Configuration", request.configuration.as_deref());
    put_number(out, b"ConfigurationIndex", request.configuration_index);
    request.header.put_id(out);
    put_number(out, b"LastLogIndex", request.last_log_index);
    put_number(out, b"LastLogTerm", request.last_log_term);
    put_bytes(out, b"Leader", request.leader.as_deref());
    put_bytes(out, b"Peers", request.peers.as_deref());
    request.header.put_version(out);
    put_raw(out, b"Size");
    put_signed(out, request.size);
    put_raw(out, b"SnapshotVersion");
    put_signed(out, request.snapshot_version);
    put_number(out, b"Term", request.term);
    request.header.put_extensions(out);
}

impl ResponseFrame {
    /// A response without an error.
    #[must_use]
    pub const fn ok(body: ResponseBody) -> Self {
        Self { error: Bytes::new(), body: Some(body) }
    }

    /// A response that says only why the request was refused.
    #[must_use]
    pub fn refused(error: impl Into<Bytes>) -> Self {
        Self { error: error.into(), body: None }
    }

    /// Appends the bytes that hashicorp/raft writes for this response.
    pub fn encode(&self, out: &mut BytesMut) {
        put_raw(out, &self.error);
        match &self.body {
            None => out.put_u8(0xc0),
            Some(ResponseBody::AppendEntries(response)) => {
                put_map(out, 7 + u8::from(response.features != 0) + response.header.extension_count());
                response.header.put_addr(out);
                if response.features != 0 {
                    put_number(out, b"Features", response.features);
                }
                response.header.put_id(out);
                put_number(out, b"LastLog", response.last_log);
                put_flag(out, b"NoRetryBackoff", response.no_retry_backoff);
                response.header.put_version(out);
                put_flag(out, b"Success", response.success);
                put_number(out, b"Term", response.term);
                response.header.put_extensions(out);
            }
            Some(ResponseBody::RequestVote(response)) => {
                put_map(out, 6 + response.header.extension_count());
                response.header.put_addr(out);
                put_flag(out, b"Granted", response.granted);
                response.header.put_id(out);
                put_bytes(out, b"Peers", response.peers.as_deref());
                response.header.put_version(out);
                put_number(out, b"Term", response.term);
                response.header.put_extensions(out);
            }
            Some(ResponseBody::InstallSnapshot(response)) => {
                put_map(out, 5 + u8::from(response.offset.is_some()) + response.header.extension_count());
                response.header.put_addr(out);
                response.header.put_id(out);
                if let Some(offset) = response.offset {
                    put_number(out, b"Offset", offset);
                }
                response.header.put_version(out);
                put_flag(out, b"Success", response.success);
                put_number(out, b"Term", response.term);
                response.header.put_extensions(out);
            }
            Some(ResponseBody::TimeoutNow(response)) => {
                put_map(out, 3);
                response.header.put_addr(out);
                response.header.put_id(out);
                response.header.put_version(out);
            }
            Some(ResponseBody::RequestPreVote(response)) => {
                put_map(out, 5 + response.header.extension_count());
                response.header.put_addr(out);
                put_flag(out, b"Granted", response.granted);
                response.header.put_id(out);
                response.header.put_version(out);
                put_number(out, b"Term", response.term);
                response.header.put_extensions(out);
            }
            Some(ResponseBody::ReadIndex(response)) => response.put(out),
        }
    }

    /// Reads one response to a request of the RPC type `call`.
    ///
    /// # Errors
    /// The bytes are not exactly one response.
    pub fn decode(call: Call, bytes: Bytes, limits: &Limits) -> Result<Self, WireError> {
        let mut from = Reader::new(bytes);
        let error = from.raw()?.unwrap_or_default();
        let body = match call {
            Call::AppendEntries => read_record(&mut from, limits)?.map(ResponseBody::AppendEntries),
            Call::RequestVote => read_record(&mut from, limits)?.map(ResponseBody::RequestVote),
            Call::InstallSnapshot => read_record(&mut from, limits)?.map(ResponseBody::InstallSnapshot),
            Call::TimeoutNow => read_record(&mut from, limits)?.map(ResponseBody::TimeoutNow),
            Call::RequestPreVote => read_record(&mut from, limits)?.map(ResponseBody::RequestPreVote),
            Call::ReadIndex => read_record(&mut from, limits)?.map(ResponseBody::ReadIndex),
        };
        expect_end(&from)?;
        Ok(Self { error, body })
    }
}

fn expect_end(from: &Reader) -> Result<(), WireError> {
    match from.remaining() {
        0 => Ok(()),
        count => Err(WireError::TrailingBytes { count }),
    }
}

/// A receive buffer that yields complete messages.
///
/// It grows with the data received, never with a declared length. Messages are slices of its memory, and a
/// new allocation is made only when little space is left, so copy out any data that is kept for long.
#[derive(Debug)]
pub struct FrameBuffer {
    bytes: BytesMut,
    /// The scan state of the message at the start of `bytes`.
    scanner: Option<Scanner>,
    limits: Limits,
    /// The size of the next reservation. It doubles up to [`GROW_MAX`], so idle connections stay small.
    grow: usize,
    previous: PreviousMessage,
}

/// The minimum free space for a read.
const SPACE_MIN: usize = 2 << 10;
/// The first byte of a TLS alert.
const TLS_ALERT: u8 = 0x15;
const GROW_MIN: usize = 4 << 10;
const GROW_MAX: usize = 256 << 10;

impl FrameBuffer {
    /// An empty buffer.
    #[must_use]
    pub fn new(limits: Limits) -> Self {
        Self {
            bytes: BytesMut::new(),
            scanner: None,
            limits,
            grow: GROW_MIN,
            previous: PreviousMessage::default(),
        }
    }

    /// Returns the buffer to append received bytes to, with at least 2 KiB of spare capacity.
    pub fn space(&mut self) -> &mut BytesMut {
        if self.bytes.capacity() - self.bytes.len() < SPACE_MIN {
            self.bytes.reserve(self.grow);
            self.grow = (self.grow * 2).min(GROW_MAX);
        }
        &mut self.bytes
    }

    /// Returns the number of buffered bytes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Returns whether the buffer is empty, which means that the sender is between messages.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// How much memory this holds.
    #[must_use]
    pub fn capacity(&self) -> usize {
        self.bytes.capacity()
    }

    /// Takes a request if all of it has arrived.
    ///
    /// # Errors
    /// The bytes are not a valid request; reported as early as possible. The buffer is then unusable.
    pub fn take_request(&mut self) -> Result<Option<RequestFrame>, WireError> {
        if self.scanner.is_none() && !self.previous.is_repeated(&self.bytes) {
            let Some(&first) = self.bytes.first() else { return Ok(None) };
            Call::from_byte(first)?;
        }
        let Some(frame) = self.take(1, 1)? else { return Ok(None) };
        RequestFrame::decode(&frame, &self.limits).map(Some)
    }

    /// Takes a response to a request of the RPC type `call`, if all of it has arrived.
    ///
    /// # Errors
    /// The bytes are not a valid response; reported as early as possible. The buffer is then unusable.
    pub fn take_response(&mut self, call: Call) -> Result<Option<ResponseFrame>, WireError> {
        let Some(frame) = self.take(0, 2)? else { return Ok(None) };
        // No valid response starts with this byte, and a generic decoding error would hide the cause.
        if frame.first() == Some(&TLS_ALERT) {
            return Err(WireError::TlsAlert);
        }
        ResponseFrame::decode(call, frame, &self.limits).map(Some)
    }

    /// Takes a message of a connection for calls, if all of it has arrived.
    pub(crate) fn take_call(&mut self) -> Result<Option<CallFrame>, WireError> {
        let Some(frame) = self.take_unrepeated(0, 2)? else { return Ok(None) };
        CallFrame::decode(frame).map(Some)
    }

    /// Takes up to `limit` raw bytes from the buffer.
    pub fn take_bytes(&mut self, limit: usize) -> Bytes {
        let count = self.bytes.len().min(limit);
        self.bytes.split_to(count).freeze()
    }

    /// Takes a frame, if it is complete: `from` leading bytes, followed by `values` encoded values.
    fn take(&mut self, from: usize, values: u64) -> Result<Option<Bytes>, WireError> {
        if let Some(frame) = self.previous.take_repeated(&mut self.bytes) {
            self.scanner = None;
            return Ok(Some(frame));
        }
        let frame = self.take_unrepeated(from, values)?;
        if let Some(frame) = &frame {
            self.previous.set(frame);
        }
        Ok(frame)
    }

    fn take_unrepeated(&mut self, from: usize, values: u64) -> Result<Option<Bytes>, WireError> {
        let scanner = self.scanner.get_or_insert_with(|| Scanner::new(from, values));
        let Some(end) = scanner.scan(&self.bytes, self.limits.frame_bytes_max)? else { return Ok(None) };
        self.scanner = None;
        Ok(Some(self.bytes.split_to(end).freeze()))
    }
}
