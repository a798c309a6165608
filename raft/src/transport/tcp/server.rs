//! Accepts inbound connections and serves each with one task.
//!
//! A connection may have several requests in flight, so that a follower can write them to disk in one batch.
//! Responses are sent in request order. Memory use is bounded: message size, pending requests, connections
//! and concurrent large messages are all limited, and stalled connections are closed.

mod calls;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use raft_types::ServerId;
use tokio::io::AsyncReadExt;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit, mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

use super::super::codec::repeat::PreviousMessage;
use super::super::codec::{FrameBuffer, RequestFrame, ResponseFrame, WireError};
use super::super::convert::{self, InboundRequest, InvalidMessage};
use super::repoll::repoll_on_wake;
use super::{CHUNK, CHUNKS_WAITING, Context, TIMEOUT_MAX, TcpOptions, deadline, write_and_flush};
use crate::core::{ExpectedPeer, Features, Peer, Request, Response, SnapshotMeta};
use crate::transport::layer::{Accepted, ByteStream, Handshake, ReadHalf, WriteHalf};
use crate::transport::{Answer, Incoming, Responder, ResumeOffset};

/// Responses are batched up to about this many bytes per write.
const WRITE_BYTES: usize = 64 << 10;
/// The rest of a rejected snapshot is drained up to this size; beyond it the connection is closed. The limit
/// does not apply to other implementations, because hashicorp/raft reads the response only after writing
/// everything.
const DRAIN_MAX: u64 = 16 << 20;
/// The assumed minimum rate, in bytes per second, at which a sender skips to the resume offset of a snapshot.
const SKIP_RATE: u64 = 16 << 20;
/// An incomplete message counts as large once more than this many bytes are buffered.
const LARGE_MESSAGE_BYTES: usize = 256 << 10;
/// The number of large messages that may be received concurrently, which bounds memory across connections. A
/// server has one leader, which sends one message at a time.
const LARGE_CONCURRENT_MAX: usize = 4;
/// The delay after a failed accept, which usually means that file descriptors ran out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Accepts connections until the shutdown.
pub(super) async fn accept(context: Arc<Context>) {
    let connections = Arc::new(Connections {
        open: Mutex::default(),
        large: Semaphore::new(LARGE_CONCURRENT_MAX),
        large_calls: Semaphore::new(LARGE_CONCURRENT_MAX),
    });
    loop {
        let accepted = tokio::select! {
            () = context.stop.cancelled() => return,
            accepted = context.dialer.layer.accept() => accepted,
        };
        let Accepted { from, opening: handshake } = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection");
                sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let Some(slot) = connections.admit(&context) else {
            tracing::warn!(%from, limit = context.options.connections_max, "too many connections, refusing one");
            continue;
        };
        let connection =
            Connection { context: Arc::clone(&context), from, slot, has_repeated: AtomicBool::new(false) };
        context.spawn(connection.run(handshake));
    }
}

#[derive(Debug)]
struct Connections {
    open: Mutex<OpenConnections>,
    /// One permit for each large message that may be received concurrently.
    large: Semaphore,
    /// The same for calls, which must not hold up entries.
    large_calls: Semaphore,
}

#[derive(Debug, Default)]
struct OpenConnections {
    next: u64,
    /// Each connection's cancellation token and whether it has sent a request, in order of arrival.
    slots: BTreeMap<u64, (CancellationToken, Arc<AtomicBool>)>,
}

impl Connections {
    /// Admits a connection. At the limit, evicts the oldest one that never sent a request, or returns `None`
    /// if there is none.
    fn admit(self: &Arc<Self>, context: &Context) -> Option<Slot> {
        let mut open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        if open.slots.len() >= context.options.connections_max {
            let unused = open.slots.iter().find(|(_, (_, has_request))| !has_request.load(Ordering::Relaxed));
            let number = *unused?.0;
            if let Some((stop, _)) = open.slots.remove(&number) {
                stop.cancel();
            }
        }
        let number = open.next;
        open.next += 1;
        let stop = context.stop.child_token();
        let has_request = Arc::new(AtomicBool::new(false));
        open.slots.insert(number, (stop.clone(), Arc::clone(&has_request)));
        Some(Slot { connections: Arc::clone(self), number, stop, has_request })
    }
}

/// A connection's slot in [`Connections`], released on drop.
#[derive(Debug)]
struct Slot {
    connections: Arc<Connections>,
    number: u64,
    stop: CancellationToken,
    /// Whether a whole request has arrived.
    has_request: Arc<AtomicBool>,
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut open = self.connections.open.lock().unwrap_or_else(PoisonError::into_inner);
        open.slots.remove(&self.number);
    }
}

/// Why a connection is closed from this side.
#[derive(Debug, thiserror::Error)]
enum CloseReason {
    #[error(transparent)]
    Wire(#[from] WireError),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("connection setup failed: {0}")]
    Setup(io::Error),
    #[error("timed out waiting for {0}")]
    TimedOut(&'static str),
    #[error("the request was dropped")]
    RequestDropped,
}

/// A pending response, queued in request order.
#[derive(Debug)]
enum Pending {
    /// The core will respond. The permit bounds the total size of pending requests.
    Response(oneshot::Receiver<Answer>, Option<OwnedSemaphorePermit>),
    /// The request is invalid, for this reason.
    Refused(String),
    /// Asks the sender to resume a snapshot at this offset.
    ResumeFrom(u64),
}

#[derive(Debug)]
struct Connection {
    context: Arc<Context>,
    from: SocketAddr,
    slot: Slot,
    /// Whether the peer has sent the short form of a repeated message, and so can read it.
    has_repeated: AtomicBool,
}

impl Connection {
    /// Completes connection setup with a timeout, then serves the connection until it closes.
    async fn run(self, handshake: Handshake) {
        let limit = self.context.options.io_timeout;
        let opened = tokio::select! {
            () = self.slot.stop.cancelled() => return,
            opened = timeout(limit, handshake) => opened,
        };
        let reason = match opened {
            Ok(Ok(stream)) => repoll_on_wake(self.serve(stream)).await,
            Ok(Err(error)) => Some(CloseReason::Setup(error)),
            Err(_) => Some(CloseReason::TimedOut("the handshake")),
        };
        match reason {
            // A port probe, such as a TCP health check, is not worth a warning.
            Some(CloseReason::Setup(error)) if is_disconnect(&error) => {
                tracing::debug!(from = %self.from, %error, "the peer disconnected during connection setup");
            }
            Some(error @ (CloseReason::Wire(_) | CloseReason::TimedOut(_) | CloseReason::Setup(_))) => {
                tracing::warn!(from = %self.from, %error, "closing a connection");
            }
            Some(error @ (CloseReason::Io(_) | CloseReason::RequestDropped)) => {
                tracing::debug!(from = %self.from, %error, "closing a connection");
            }
            None => {}
        }
    }

    async fn serve(&self, stream: ByteStream) -> Option<CloseReason> {
        let authenticated = stream.authenticated_ids().map(<[_]>::to_vec);
        let (read, write) = stream.into_split();
        let (pending, responses) =
            mpsc::channel(TcpOptions::clamp_capacity(self.context.options.pipeline_max));
        let mut reader = RequestReader::new(self, read, authenticated, pending);
        let first = match self.slot.stop.run_until_cancelled(reader.next_request()).await? {
            Ok(first) => first?,
            Err(reason) => return Some(reason),
        };
        if let Some(handler) = &self.context.call_handler
            && let Some(opening) = convert::read_call_opening(&first.0, &self.context.options.limits)
            && let Ok(InboundRequest { from, .. }) = reader.check_peers(opening)
        {
            return self
                .slot
                .stop
                .run_until_cancelled(reader.serve_calls(&from, handler, write))
                .await?
                .err();
        }
        let reading = reader.read(first);
        let writing = write_responses(self, write, responses);
        tokio::pin!(reading, writing);
        tokio::select! {
            () = self.slot.stop.cancelled() => None,
            end = &mut writing => end.err(),
            end = &mut reading => match end {
                // The peer has finished sending but may still be waiting for responses.
                Ok(()) => {
                    let limit = self.context.options.io_timeout;
                    tokio::select! {
                        () = self.slot.stop.cancelled() => None,
                        end = timeout(limit, &mut writing) => {
                            end.unwrap_or(Err(CloseReason::TimedOut("pending responses"))).err()
                        }
                    }
                }
                Err(reason) => Some(reason),
            },
        }
    }
}

/// Whether the error is an ordinary disconnect by the peer.
pub(super) fn is_disconnect(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, NotConnected, UnexpectedEof};
    matches!(error.kind(), BrokenPipe | ConnectionAborted | ConnectionReset | NotConnected | UnexpectedEof)
}

/// The reading side of a connection.
struct RequestReader<'a> {
    connection: &'a Connection,
    context: &'a Context,
    read: ReadHalf,
    /// The server IDs that the peer is authenticated as, if the layer knows them.
    authenticated: Option<Vec<ServerId>>,
    /// A rejection was already logged as a warning. A rejected peer may retry many times per second.
    refused: bool,
    frames: FrameBuffer,
    pending: mpsc::Sender<Pending>,
    /// Bounds the total size of pending requests to that of one maximum-size message.
    pending_bytes: Arc<Semaphore>,
    pending_bytes_max: usize,
    /// When the wait for the rest of the current message began.
    message_started_at: Option<Instant>,
    large_messages: &'a Semaphore,
    /// A permit of `large_messages`, held while one arrives.
    large: Option<SemaphorePermit<'a>>,
    /// Bytes that the sender skips when resuming a snapshot.
    skipped: u64,
}

impl<'a> RequestReader<'a> {
    fn new(
        connection: &'a Connection,
        read: ReadHalf,
        authenticated: Option<Vec<ServerId>>,
        pending: mpsc::Sender<Pending>,
    ) -> Self {
        let context: &Context = &connection.context;
        let limits = context.options.limits;
        let pending_bytes_max =
            limits.frame_bytes_max.clamp(1, Semaphore::MAX_PERMITS.min(u32::MAX as usize));
        Self {
            connection,
            context,
            read,
            authenticated,
            refused: false,
            frames: FrameBuffer::new(limits),
            pending,
            pending_bytes: Arc::new(Semaphore::new(pending_bytes_max)),
            pending_bytes_max,
            message_started_at: None,
            large_messages: &connection.slot.connections.large,
            large: None,
            skipped: 0,
        }
    }

    /// Reads until the other side closes.
    async fn read(mut self, first: (RequestFrame, usize)) -> Result<(), CloseReason> {
        let mut next = Some(first);
        while let Some((frame, size)) = next
            && self.handle(frame, size).await?
        {
            next = self.next_request().await?;
        }
        Ok(())
    }

    /// Returns the next request and its size, or `None` at the end of the stream.
    async fn next_request(&mut self) -> Result<Option<(RequestFrame, usize)>, CloseReason> {
        loop {
            let before = self.frames.len();
            if let Some(frame) = self.frames.take_request()? {
                self.finish_message();
                self.connection.slot.has_request.store(true, Ordering::Relaxed);
                let size = before - self.frames.len();
                self.connection.has_repeated.fetch_or(size == 1, Ordering::Relaxed);
                return Ok(Some((frame, size)));
            }
            if !self.fill().await? {
                return Ok(None);
            }
        }
    }

    fn finish_message(&mut self) {
        self.message_started_at = None;
        self.large = None;
    }

    /// Checks that the sender is who it claims to be and is accepted, and that this server is the intended receiver.
    fn check_peers(&self, inbound: InboundRequest) -> Result<InboundRequest, InvalidMessage> {
        let inbound = inbound.check_sender(self.authenticated.as_deref())?;
        self.context.local.check_target(inbound.check_accepted(&*self.context.senders.0)?)
    }

    /// Waits until the pending requests leave room for one of this size.
    async fn reserve_bytes(&self, size: usize) -> Option<OwnedSemaphorePermit> {
        let permits = u32::try_from(size.min(self.pending_bytes_max)).unwrap_or(u32::MAX);
        Arc::clone(&self.pending_bytes).acquire_many_owned(permits).await.ok()
    }

    /// Reads some bytes. False at the end of the stream.
    async fn fill(&mut self) -> Result<bool, CloseReason> {
        let options = &self.context.options;
        let is_between_messages = self.frames.is_empty();
        let deadline = if !is_between_messages {
            let message_started_at = *self.message_started_at.get_or_insert_with(Instant::now);
            message_started_at
                + options.transfer_timeout(options.io_timeout, self.frames.len()).min(TIMEOUT_MAX)
        } else if self.connection.slot.has_request.load(Ordering::Relaxed) {
            deadline(options.idle_timeout)
        } else {
            deadline(options.io_timeout)
        };
        if self.frames.len() > LARGE_MESSAGE_BYTES && self.large.is_none() {
            let permit = timeout_at(deadline, self.large_messages.acquire()).await;
            self.large = permit.map_err(|_| CloseReason::TimedOut("other large requests"))?.ok();
        }
        match timeout_at(deadline, self.read.read_buf(self.frames.space())).await {
            Ok(read) => Ok(read? > 0),
            Err(_) if is_between_messages => {
                tracing::debug!(from = %self.connection.from, "closing an idle connection");
                Ok(false)
            }
            Err(_) => Err(CloseReason::TimedOut("a request")),
        }
    }

    /// Validates and dispatches a request. Returns false if the connection is no longer usable.
    async fn handle(&mut self, frame: RequestFrame, size: usize) -> Result<bool, CloseReason> {
        let (snapshot_bytes, checksum) = match &frame {
            RequestFrame::InstallSnapshot(request) => match request.checksum {
                // The sender waits for the resume offset before sending any state.
                Some(checksum) => (0, Some(checksum)),
                None => (u64::try_from(request.size).unwrap_or(0), None),
            },
            _ => (0, None),
        };
        let inbound = convert::read_request(frame, &self.context.options.limits);
        let is_identify = inbound.as_ref().is_ok_and(|inbound| inbound.request == Request::IDENTIFY);
        match inbound.and_then(|inbound| self.check_peers(inbound)) {
            Ok(InboundRequest { from, request, expected_peer, .. }) => match request {
                Request::InstallSnapshot { ref meta, .. } => {
                    let meta = meta.clone();
                    let expected_peer = (expected_peer, checksum);
                    self.snapshot(from, request, expected_peer, meta).await
                }
                request => self.request(from, request, expected_peer, size).await,
            },
            Err(error) => {
                if is_identify && !matches!(error, InvalidMessage::SenderMismatch { .. }) {
                    // A leader is looking for a removed server that had this address.
                    tracing::debug!(from = %self.connection.from, %error, "refusing an identification");
                } else if std::mem::replace(&mut self.refused, true) {
                    tracing::debug!(from = %self.connection.from, %error, "refusing another request");
                } else {
                    tracing::warn!(from = %self.connection.from, %error, "refusing a request");
                }
                let usable = self.drain(snapshot_bytes, DRAIN_MAX).await?;
                self.enqueue(Pending::Refused(error.to_string())).await?;
                Ok(usable)
            }
        }
    }

    async fn request(
        &mut self,
        from: Peer,
        request: Request,
        expected_peer: Option<ExpectedPeer>,
        size: usize,
    ) -> Result<bool, CloseReason> {
        let permit = self.reserve_bytes(size).await;
        let (responder, result) = Responder::with_refusals();
        self.enqueue(Pending::Response(result, permit)).await?;
        self.deliver(Incoming::Request { from, request, regard: expected_peer, responder }).await
    }

    async fn enqueue(&self, pending: Pending) -> Result<(), CloseReason> {
        self.pending.send(pending).await.map_err(|_| CloseReason::RequestDropped)
    }

    async fn deliver(&self, incoming: Incoming) -> Result<bool, CloseReason> {
        if self.context.deliver(incoming).await { Ok(true) } else { Err(CloseReason::RequestDropped) }
    }

    /// Streams a snapshot to the inbox as it arrives. Either the whole state is read or the connection is
    /// closed, so framing is never lost.
    async fn snapshot(
        &mut self,
        from: Peer,
        request: Request,
        (expected_peer, checksum): (Option<ExpectedPeer>, Option<u64>),
        meta: SnapshotMeta,
    ) -> Result<bool, CloseReason> {
        let (chunks, state) = mpsc::channel(CHUNKS_WAITING);
        let (responder, result) = Responder::with_refusals();
        let mut remaining = meta.size;
        let (resume, offset_receiver) = match checksum.map(|checksum| (checksum, oneshot::channel())) {
            Some((checksum, (from, offset_receiver))) => {
                (Some(ResumeOffset { checksum, from }), Some(offset_receiver))
            }
            None => (None, None),
        };
        let drain_max = if expected_peer.is_none() { u64::MAX } else { DRAIN_MAX };
        self.deliver(Incoming::Snapshot {
            from,
            request,
            regard: expected_peer,
            meta,
            state,
            wanted: resume,
            responder,
        })
        .await?;
        if let Some(offset_receiver) = offset_receiver {
            match offset_receiver.await {
                Ok(offset) => {
                    self.skipped = remaining.min(offset);
                    remaining -= self.skipped;
                    self.enqueue(Pending::ResumeFrom(offset)).await?;
                }
                // No offset was requested, so no state follows.
                Err(_) => remaining = 0,
            }
        }
        let mut usable = true;
        while remaining > 0 {
            // If the receiver stops reading early, drain the rest.
            if chunks.is_closed() {
                usable = self.drain(remaining, drain_max).await?;
                break;
            }
            match self.chunk(remaining).await {
                Ok(chunk) => {
                    remaining -= chunk.len() as u64;
                    let _ = chunks.send(Ok(chunk)).await;
                }
                Err(error) => {
                    let text = io::Error::new(error.kind(), format!("{remaining} bytes missing: {error}"));
                    let _ = chunks.send(Err(text)).await;
                    return Err(error.into());
                }
            }
        }
        drop(chunks);
        self.enqueue(Pending::Response(result, None)).await?;
        Ok(usable)
    }

    /// Reads the next snapshot chunk: a full one, the remainder, or the bytes buffered with the request.
    async fn chunk(&mut self, remaining: u64) -> io::Result<Bytes> {
        let length = remaining.min(CHUNK as u64) as usize;
        if !self.frames.is_empty() {
            return Ok(self.frames.take_bytes(length));
        }
        let mut chunk = BytesMut::with_capacity(length);
        let read = &mut self.read;
        let filling = async {
            while chunk.len() < length {
                let space = length - chunk.len();
                if read.read_buf(&mut (&mut chunk).limit(space)).await? == 0 {
                    return Err(io::Error::from(io::ErrorKind::UnexpectedEof));
                }
            }
            Ok(())
        };
        // The timeout covers a whole chunk, so trickling bytes cannot keep the connection open. The first
        // chunk gets extra time for the sender to skip to the resume offset.
        let skipping = Duration::from_secs(std::mem::take(&mut self.skipped) / SKIP_RATE);
        timeout(self.context.options.io_timeout.saturating_add(skipping), filling).await??;
        Ok(chunk.freeze())
    }

    /// Discards `remaining` bytes. Returns false without reading if that is more than `limit`.
    async fn drain(&mut self, mut remaining: u64, limit: u64) -> Result<bool, CloseReason> {
        if remaining > limit {
            return Ok(false);
        }
        while remaining > 0 {
            remaining -= self.chunk(remaining).await?.len() as u64;
        }
        Ok(true)
    }
}

/// Writes responses in request order until the channel closes.
async fn write_responses(
    Connection { context, has_repeated, .. }: &Connection,
    mut write: WriteHalf,
    mut responses: mpsc::Receiver<Pending>,
) -> Result<(), CloseReason> {
    let mut out = BytesMut::new();
    let mut next = None;
    let mut previous = PreviousMessage::default();
    let mut put = |frame: ResponseFrame, out: &mut BytesMut| {
        previous.put(out, has_repeated.load(Ordering::Relaxed), |out| frame.encode(out));
    };
    loop {
        let pending = match next.take() {
            Some(pending) => pending,
            None => match responses.recv().await {
                Some(pending) => pending,
                None => return Ok(()),
            },
        };
        put(wait(context, pending).await?, &mut out);
        // Batch any further responses that are ready.
        let mut dropped = None;
        while out.len() < WRITE_BYTES
            && let Ok(pending) = responses.try_recv()
        {
            match ready(context, pending) {
                Ok(Ok(frame)) => put(frame, &mut out),
                Ok(Err(reason)) => {
                    dropped = Some(reason);
                    break;
                }
                Err(pending) => {
                    next = Some(pending);
                    break;
                }
            }
        }
        timeout(context.options.io_timeout, write_and_flush(&mut write, &out))
            .await
            .map_err(|_| CloseReason::TimedOut("the peer to read responses"))??;
        out.clear();
        if let Some(reason) = dropped {
            return Err(reason);
        }
    }
}

/// Builds the frame for the core's result.
fn response_frame(context: &Context, mut result: Answer) -> ResponseFrame {
    // To a leader, a response without features comes from another implementation.
    if let Ok(Response::Append { features, .. }) = &mut result
        && features.0 != 0
    {
        features.0 |= Features::REPEAT.0;
    }
    match result {
        Ok(response) => context.local.response(&response),
        Err(cluster) => ResponseFrame::refused(convert::other_cluster(cluster)),
    }
}

async fn wait(context: &Context, pending: Pending) -> Result<ResponseFrame, CloseReason> {
    match pending {
        Pending::Response(result, _permit) => match result.await {
            Ok(result) => Ok(response_frame(context, result)),
            Err(_) => Err(CloseReason::RequestDropped),
        },
        Pending::Refused(text) => Ok(ResponseFrame::refused(text)),
        Pending::ResumeFrom(offset) => Ok(convert::resume_response(offset)),
    }
}

/// Returns the response if it is ready, or else gives `pending` back.
fn ready(context: &Context, pending: Pending) -> Result<Result<ResponseFrame, CloseReason>, Pending> {
    match pending {
        Pending::Response(mut result, permit) => match result.try_recv() {
            Ok(result) => Ok(Ok(response_frame(context, result))),
            Err(oneshot::error::TryRecvError::Closed) => Ok(Err(CloseReason::RequestDropped)),
            Err(oneshot::error::TryRecvError::Empty) => Err(Pending::Response(result, permit)),
        },
        Pending::Refused(text) => Ok(Ok(ResponseFrame::refused(text))),
        Pending::ResumeFrom(offset) => Ok(Ok(convert::resume_response(offset))),
    }
}
