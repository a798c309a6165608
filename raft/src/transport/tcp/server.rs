//! Accepts inbound connections and serves each with one task.
//!
//! A connection may have several requests in flight, so that a follower can write them to disk in one batch.
//! Responses are sent in request order. Memory use is bounded: message size, pending requests, connections
//! and concurrent large messages are all limited, and stalled connections are closed.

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

use super::super::convert::{self, Asked};
use super::super::wire::{FrameBuffer, RequestFrame, ResponseFrame, WireError};
use super::repoll::repolled;
use super::{CHUNK, CHUNKS_WAITING, Context, FAR, TcpOptions, deadline, write_out};
use crate::core::{ExpectedPeer, Peer, Request, SnapshotMeta};
use crate::transport::layer::{Accepted, ByteStream, Handshake, ReadSide, WriteSide};
use crate::transport::{Answer, Incoming, Responder, ResumeOffset};

/// Responses are batched up to about this many bytes per write.
const WRITE_BYTES: usize = 64 << 10;
/// The rest of a rejected snapshot is drained up to this size; beyond it the connection is closed. The limit
/// does not apply to other implementations, because hashicorp/raft reads the response only after writing
/// everything.
const DRAIN_MAX: u64 = 16 << 20;
/// The assumed minimum disk read rate of a sender, in bytes per second.
const SKIP_RATE: u64 = 16 << 20;
/// An incomplete message counts as large once more than this many bytes are buffered.
const LARGE: usize = 256 << 10;
/// The number of large messages that may be received concurrently, which bounds memory across connections. A
/// server has one leader, which sends one message at a time.
const LARGE_AT_ONCE: usize = 4;
/// The delay after a failed accept, which usually means that file descriptors ran out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Accepts connections until the shutdown.
pub(super) async fn accept(context: Arc<Context>) {
    let connections = Arc::new(Connections { open: Mutex::default(), large: Semaphore::new(LARGE_AT_ONCE) });
    loop {
        let accepted = tokio::select! {
            () = context.stop.cancelled() => return,
            accepted = context.reach.layer.accept() => accepted,
        };
        let Accepted { from, opening } = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection");
                sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let Some(place) = connections.admit(&context) else {
            tracing::warn!(%from, limit = context.options.connections_max, "too many connections, refusing one");
            continue;
        };
        let connection = Connection { context: Arc::clone(&context), from, place };
        context.tasks.spawn_on(connection.run(opening), &context.runtime);
    }
}

/// The connections that are open.
#[derive(Debug)]
struct Connections {
    open: Mutex<Open>,
    large: Semaphore,
}

#[derive(Debug, Default)]
struct Open {
    next: u64,
    /// In order of arrival.
    places: BTreeMap<u64, (CancellationToken, Arc<AtomicBool>)>,
}

impl Connections {
    /// Admits a connection. At the limit, evicts the oldest one that never sent a request, or returns `None`
    /// if there is none.
    fn admit(self: &Arc<Self>, context: &Context) -> Option<Place> {
        let mut open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        if open.places.len() >= context.options.connections_max {
            let stranger = open.places.iter().find(|(_, (_, proven))| !proven.load(Ordering::Relaxed));
            let number = *stranger?.0;
            if let Some((stop, _)) = open.places.remove(&number) {
                stop.cancel();
            }
        }
        let number = open.next;
        open.next += 1;
        let (stop, proven) = (context.stop.child_token(), Arc::new(AtomicBool::new(false)));
        open.places.insert(number, (stop.clone(), Arc::clone(&proven)));
        Some(Place { connections: Arc::clone(self), number, stop, proven })
    }
}

/// A connection's slot in [`Connections`], released on drop.
#[derive(Debug)]
struct Place {
    connections: Arc<Connections>,
    number: u64,
    stop: CancellationToken,
    /// Whether a whole request has arrived.
    proven: Arc<AtomicBool>,
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut open = self.connections.open.lock().unwrap_or_else(PoisonError::into_inner);
        open.places.remove(&self.number);
    }
}

/// Why a connection is closed from this side.
#[derive(Debug, thiserror::Error)]
enum Closing {
    #[error(transparent)]
    Wire(#[from] WireError),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("connection setup failed: {0}")]
    Opening(io::Error),
    #[error("timed out waiting for {0}")]
    Slow(&'static str),
    #[error("the request was dropped")]
    NoAnswer,
}

/// A pending response, queued in request order.
#[derive(Debug)]
enum Pending {
    /// The core will respond. The permit bounds the total size of pending requests.
    Answer(oneshot::Receiver<Answer>, Option<OwnedSemaphorePermit>),
    /// The request is invalid, for this reason.
    Refused(String),
    /// Asks the sender to resume a snapshot at this offset.
    WantedFrom(u64),
}

#[derive(Debug)]
struct Connection {
    context: Arc<Context>,
    from: SocketAddr,
    place: Place,
}

impl Connection {
    /// Completes connection setup with a timeout, then serves the connection until it closes.
    async fn run(self, opening: Handshake) {
        let limit = self.context.options.io_timeout;
        let opened = tokio::select! {
            () = self.place.stop.cancelled() => return,
            opened = timeout(limit, opening) => opened,
        };
        let closing = match opened {
            Ok(Ok(stream)) => repolled(self.serve(stream)).await,
            Ok(Err(error)) => Some(Closing::Opening(error)),
            Err(_) => Some(Closing::Slow("the handshake")),
        };
        match closing {
            // A port probe, such as a TCP health check, is not worth a warning.
            Some(Closing::Opening(error)) if is_gone(&error) => {
                tracing::debug!(from = %self.from, %error, "the peer disconnected during connection setup");
            }
            Some(error @ (Closing::Wire(_) | Closing::Slow(_) | Closing::Opening(_))) => {
                tracing::warn!(from = %self.from, %error, "closing a connection");
            }
            Some(error @ (Closing::Io(_) | Closing::NoAnswer)) => {
                tracing::debug!(from = %self.from, %error, "closing a connection");
            }
            None => {}
        }
    }

    async fn serve(&self, stream: ByteStream) -> Option<Closing> {
        let proven = stream.authenticated_ids().map(<[_]>::to_vec);
        let (read, write) = stream.into_split();
        let (pending, answers) = mpsc::channel(TcpOptions::places(self.context.options.pipeline_max));
        let reading = Requests::new(self, read, proven, pending).read();
        let writing = write_answers(&self.context, write, answers);
        tokio::pin!(reading, writing);
        tokio::select! {
            () = self.place.stop.cancelled() => None,
            end = &mut writing => end.err(),
            end = &mut reading => match end {
                // The peer has finished sending but may still be waiting for responses.
                Ok(()) => {
                    let limit = self.context.options.io_timeout;
                    tokio::select! {
                        () = self.place.stop.cancelled() => None,
                        end = timeout(limit, &mut writing) => {
                            end.unwrap_or(Err(Closing::Slow("pending responses"))).err()
                        }
                    }
                }
                Err(closing) => Some(closing),
            },
        }
    }
}

/// Whether the error is an ordinary disconnect by the peer.
fn is_gone(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, NotConnected, UnexpectedEof};
    matches!(error.kind(), BrokenPipe | ConnectionAborted | ConnectionReset | NotConnected | UnexpectedEof)
}

/// The reading side of a connection.
struct Requests<'a> {
    connection: &'a Connection,
    context: &'a Context,
    read: ReadSide,
    /// The server IDs that the peer is authenticated as, if the layer knows them.
    proven: Option<Vec<ServerId>>,
    /// A rejection was already logged as a warning. A rejected peer may retry many times per second.
    refused: bool,
    frames: FrameBuffer,
    pending: mpsc::Sender<Pending>,
    /// Bounds the total size of pending requests to that of one maximum-size message.
    room: Arc<Semaphore>,
    room_max: usize,
    /// When the wait for the rest of the current message began.
    since: Option<Instant>,
    /// Held while a large message arrives.
    large: Option<SemaphorePermit<'a>>,
    /// Bytes that the sender skips when resuming a snapshot.
    skipped: u64,
}

impl<'a> Requests<'a> {
    fn new(
        connection: &'a Connection,
        read: ReadSide,
        proven: Option<Vec<ServerId>>,
        pending: mpsc::Sender<Pending>,
    ) -> Self {
        let context: &Context = &connection.context;
        let limits = context.options.limits;
        let room_max = limits.frame_bytes_max.clamp(1, Semaphore::MAX_PERMITS.min(u32::MAX as usize));
        Self {
            connection,
            context,
            read,
            proven,
            refused: false,
            frames: FrameBuffer::new(limits),
            pending,
            room: Arc::new(Semaphore::new(room_max)),
            room_max,
            since: None,
            large: None,
            skipped: 0,
        }
    }

    /// Reads until the other side closes.
    async fn read(mut self) -> Result<(), Closing> {
        loop {
            let before = self.frames.len();
            match self.frames.take_request()? {
                Some(frame) => {
                    self.since = None;
                    self.large = None;
                    self.connection.place.proven.store(true, Ordering::Relaxed);
                    let size = before - self.frames.len();
                    if !self.handle(frame, size).await? {
                        return Ok(());
                    }
                }
                None => {
                    if !self.fill().await? {
                        return Ok(());
                    }
                }
            }
        }
    }

    /// Reads some bytes. False at the end of the stream.
    async fn fill(&mut self) -> Result<bool, Closing> {
        let options = &self.context.options;
        let between = self.frames.is_empty();
        let deadline = if !between {
            let since = *self.since.get_or_insert_with(Instant::now);
            since + options.allowance(options.io_timeout, self.frames.len()).min(FAR)
        } else if self.connection.place.proven.load(Ordering::Relaxed) {
            deadline(options.idle_timeout)
        } else {
            deadline(options.io_timeout)
        };
        if self.frames.len() > LARGE && self.large.is_none() {
            let permit = timeout_at(deadline, self.connection.place.connections.large.acquire()).await;
            self.large = permit.map_err(|_| Closing::Slow("other large requests"))?.ok();
        }
        match timeout_at(deadline, self.read.read_buf(self.frames.space())).await {
            Ok(read) => Ok(read? > 0),
            Err(_) if between => {
                tracing::debug!(from = %self.connection.from, "closing an idle connection");
                Ok(false)
            }
            Err(_) => Err(Closing::Slow("a request")),
        }
    }

    /// Validates and dispatches a request. Returns false if the connection is no longer usable.
    async fn handle(&mut self, frame: RequestFrame, size: usize) -> Result<bool, Closing> {
        let (body, checksum) = match &frame {
            RequestFrame::InstallSnapshot(request) => match request.checksum {
                // The sender waits for the resume offset before sending any state.
                Some(checksum) => (0, Some(checksum)),
                None => (u64::try_from(request.size).unwrap_or(0), None),
            },
            _ => (0, None),
        };
        let asked = convert::read_request(frame, &self.context.options.limits);
        let asked = asked.and_then(|asked| asked.check_sender(self.proven.as_deref()));
        let asked = asked.and_then(|asked| asked.check_accepted(&*self.context.senders.0));
        match asked.and_then(|asked| self.context.local.check_target(asked)) {
            Ok(Asked { from, request, regard, .. }) => match request {
                Request::InstallSnapshot { ref meta, .. } => {
                    let (meta, regard) = (meta.clone(), (regard, checksum));
                    self.snapshot(from, request, regard, meta).await
                }
                request => self.request(from, request, regard, size).await,
            },
            Err(error) => {
                if std::mem::replace(&mut self.refused, true) {
                    tracing::debug!(from = %self.connection.from, %error, "refusing another request");
                } else {
                    tracing::warn!(from = %self.connection.from, %error, "refusing a request");
                }
                let usable = self.drain(body, DRAIN_MAX).await?;
                self.expect(Pending::Refused(error.to_string())).await?;
                Ok(usable)
            }
        }
    }

    async fn request(
        &mut self,
        from: Peer,
        request: Request,
        regard: Option<ExpectedPeer>,
        size: usize,
    ) -> Result<bool, Closing> {
        let permits = u32::try_from(size.min(self.room_max)).unwrap_or(u32::MAX);
        let permit = Arc::clone(&self.room).acquire_many_owned(permits).await.ok();
        let (responder, answer) = Responder::with_refusals();
        self.expect(Pending::Answer(answer, permit)).await?;
        self.deliver(Incoming::Request { from, request, regard, responder }).await
    }

    /// Queues a pending response.
    async fn expect(&self, pending: Pending) -> Result<(), Closing> {
        self.pending.send(pending).await.map_err(|_| Closing::NoAnswer)
    }

    async fn deliver(&self, incoming: Incoming) -> Result<bool, Closing> {
        if self.context.put(incoming).await { Ok(true) } else { Err(Closing::NoAnswer) }
    }

    /// Streams a snapshot to the inbox as it arrives. Either the whole state is read or the connection is
    /// closed, so framing is never lost.
    async fn snapshot(
        &mut self,
        from: Peer,
        request: Request,
        (regard, checksum): (Option<ExpectedPeer>, Option<u64>),
        meta: SnapshotMeta,
    ) -> Result<bool, Closing> {
        let (chunks, state) = mpsc::channel(CHUNKS_WAITING);
        let (responder, answer) = Responder::with_refusals();
        let mut left = meta.size;
        let (wanted, said) = match checksum.map(|checksum| (checksum, oneshot::channel())) {
            Some((checksum, (from, said))) => (Some(ResumeOffset { checksum, from }), Some(said)),
            None => (None, None),
        };
        let drain_max = if regard.is_none() { u64::MAX } else { DRAIN_MAX };
        self.deliver(Incoming::Snapshot { from, request, regard, meta, state, wanted, responder }).await?;
        if let Some(said) = said {
            match said.await {
                Ok(offset) => {
                    self.skipped = left.min(offset);
                    left -= self.skipped;
                    self.expect(Pending::WantedFrom(offset)).await?;
                }
                // No offset was requested, so no state follows.
                Err(_) => left = 0,
            }
        }
        let mut usable = true;
        while left > 0 {
            // If the receiver stops reading early, drain the rest.
            if chunks.is_closed() {
                usable = self.drain(left, drain_max).await?;
                break;
            }
            match self.chunk(left).await {
                Ok(chunk) => {
                    left -= chunk.len() as u64;
                    let _ = chunks.send(Ok(chunk)).await;
                }
                Err(error) => {
                    let text = io::Error::new(error.kind(), format!("{left} bytes missing: {error}"));
                    let _ = chunks.send(Err(text)).await;
                    return Err(error.into());
                }
            }
        }
        drop(chunks);
        self.expect(Pending::Answer(answer, None)).await?;
        Ok(usable)
    }

    /// Reads the next snapshot chunk: a full one, the remainder, or the bytes buffered with the request.
    async fn chunk(&mut self, left: u64) -> io::Result<Bytes> {
        let wanted = left.min(CHUNK as u64) as usize;
        if !self.frames.is_empty() {
            return Ok(self.frames.take_bytes(wanted));
        }
        let mut chunk = BytesMut::with_capacity(wanted);
        let read = &mut self.read;
        let filling = async {
            while chunk.len() < wanted {
                let space = wanted - chunk.len();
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

    /// Discards `left` bytes. Returns false without reading if that is more than `most`.
    async fn drain(&mut self, mut left: u64, most: u64) -> Result<bool, Closing> {
        if left > most {
            return Ok(false);
        }
        while left > 0 {
            left -= self.chunk(left).await?.len() as u64;
        }
        Ok(true)
    }
}

/// Writes responses in request order until the channel closes.
async fn write_answers(
    context: &Context,
    mut write: WriteSide,
    mut answers: mpsc::Receiver<Pending>,
) -> Result<(), Closing> {
    let mut out = BytesMut::new();
    let mut next = None;
    loop {
        let pending = match next.take() {
            Some(pending) => pending,
            None => match answers.recv().await {
                Some(pending) => pending,
                None => return Ok(()),
            },
        };
        wait(context, pending).await?.encode(&mut out);
        // Batch any further responses that are ready.
        let mut dropped = None;
        while out.len() < WRITE_BYTES
            && let Ok(pending) = answers.try_recv()
        {
            match ready(context, pending) {
                Ok(Ok(frame)) => frame.encode(&mut out),
                Ok(Err(closing)) => {
                    dropped = Some(closing);
                    break;
                }
                Err(pending) => {
                    next = Some(pending);
                    break;
                }
            }
        }
        timeout(context.options.io_timeout, write_out(&mut write, &out))
            .await
            .map_err(|_| Closing::Slow("the peer to read responses"))??;
        out.clear();
        if let Some(closing) = dropped {
            return Err(closing);
        }
    }
}

fn said(context: &Context, answer: Answer) -> ResponseFrame {
    match answer {
        Ok(response) => context.local.response(&response),
        Err(cluster) => ResponseFrame::refused(convert::other_cluster(cluster)),
    }
}

async fn wait(context: &Context, pending: Pending) -> Result<ResponseFrame, Closing> {
    match pending {
        Pending::Answer(answer, _permit) => match answer.await {
            Ok(answer) => Ok(said(context, answer)),
            Err(_) => Err(Closing::NoAnswer),
        },
        Pending::Refused(text) => Ok(ResponseFrame::refused(text)),
        Pending::WantedFrom(offset) => Ok(convert::wanted_from(offset)),
    }
}

/// Returns the response if it is ready, or else gives `pending` back.
fn ready(context: &Context, pending: Pending) -> Result<Result<ResponseFrame, Closing>, Pending> {
    match pending {
        Pending::Answer(mut answer, permit) => match answer.try_recv() {
            Ok(answer) => Ok(Ok(said(context, answer))),
            Err(oneshot::error::TryRecvError::Closed) => Ok(Err(Closing::NoAnswer)),
            Err(oneshot::error::TryRecvError::Empty) => Err(Pending::Answer(answer, permit)),
        },
        Pending::Refused(text) => Ok(Ok(ResponseFrame::refused(text))),
        Pending::WantedFrom(offset) => Ok(Ok(convert::wanted_from(offset))),
    }
}
