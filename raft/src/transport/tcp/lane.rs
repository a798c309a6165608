//! A lane sends one class of requests (see `LaneKind`) to one peer, over one connection at a time, and matches the
//! responses.
//!
//! Invariant: every queued job (request) produces exactly one report: its response or its failure. Until that report is
//! in the Raft server's inbox, the job is in `jobs`, `waiting` or `pipeline.sent`, wherever the task is cancelled.

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::BytesMut;
use raft_types::{ServerAddress, ServerId, Term};
use tokio::io::AsyncReadExt;
use tokio::sync::{Notify, Semaphore, mpsc, watch};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::super::codec::repeat::PreviousMessage;
use super::super::codec::{Call, FrameBuffer};
use super::super::convert::{self, InvalidMessage};
use super::outage::OutageLog;
use super::repoll::repoll_on_wake;
use super::server::is_disconnect;
use super::{
    BUFFER_RETAINED_MAX, Context, RESPONSE_LIMITS, ResponseError, TcpOptions, read_response_frame,
    write_and_flush,
};
use crate::core::{ExpectedPeer, Features, Peer, Request, Response, Sequence};
use crate::transport::layer::{ByteStream, ReadHalf, WriteHalf};
use crate::transport::{Incoming, SendError};

/// Requests are batched up to about this many bytes per write.
const WRITE_BYTES: usize = 256 << 10;
/// The maximum backoff between dial attempts.
const BACKOFF_MAX: Duration = Duration::from_millis(100);

/// The address to dial for a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Target {
    pub(super) address: ServerAddress,
    /// The number of heartbeat or vote timeouts. Each one also reconnects the entries lane, whose connection
    /// may be stuck in a long retransmission timeout after the network has healed.
    pub(super) resets: u64,
}

/// A request to send.
#[derive(Debug)]
pub(super) struct Job {
    pub(super) sequence: Sequence,
    pub(super) request: Request,
    pub(super) expected_peer: ExpectedPeer,
}

/// The class of requests that a lane carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LaneKind {
    /// Append and ReadIndex requests, whose responses can both be slow.
    Entries,
    /// Everything that must not wait behind them.
    Control,
}

/// An in-flight request.
#[derive(Clone, Copy, Debug)]
struct InFlight {
    sequence: Sequence,
    /// The RPC type, which determines how the response is decoded.
    call: Call,
    /// For a pre-vote request, the term that it asked for.
    pre_vote: Option<Term>,
    /// The bytes written in its batch, which may have to arrive before the peer responds.
    bytes: usize,
}

/// The in-flight requests, oldest first.
#[derive(Debug)]
struct Pipeline {
    sent: Mutex<VecDeque<InFlight>>,
    /// Notifies the reader that a response is expected.
    response_expected: Notify,
    /// The remaining capacity of the pipeline.
    capacity: Semaphore,
    /// Whether a response on this connection had [`Features::REPEAT`].
    accepts_repeats: AtomicBool,
}

impl Pipeline {
    fn sent(&self) -> MutexGuard<'_, VecDeque<InFlight>> {
        // Nothing that holds the lock panics.
        self.sent.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn oldest(&self) -> Option<InFlight> {
        self.sent().front().copied()
    }

    /// Removes the oldest request once it has been reported.
    fn complete_oldest(&self) {
        self.sent().pop_front();
        self.capacity.add_permits(1);
    }
}

/// Why a connection ended. Everything in flight on it fails.
#[derive(Debug)]
enum CloseReason {
    /// The peer closed it, or it broke.
    Broken(io::Error),
    /// A write or response timed out.
    TimedOut,
    /// The response is invalid.
    Refused(String),
    /// The peer's address changed, or the control connection timed out.
    Reconnect,
    /// The idle timeout expired.
    Idle,
    /// The owner of the queue is gone.
    Dropped,
}

impl CloseReason {
    fn reason(&self) -> SendError {
        let broken = |text: &str| SendError::Broken(io::Error::new(io::ErrorKind::ConnectionAborted, text));
        match self {
            Self::Broken(error) => SendError::Broken(io::Error::new(error.kind(), error.to_string())),
            Self::TimedOut => SendError::TimedOut,
            Self::Refused(text) => SendError::Refused(text.clone()),
            Self::Reconnect => broken("replaced by a new connection"),
            Self::Idle | Self::Dropped => broken("closed by this server"),
        }
    }
}

#[derive(Debug)]
pub(super) struct Lane {
    kind: LaneKind,
    context: Arc<Context>,
    peer: ServerId,
    target: Arc<watch::Sender<Target>>,
    target_changes: watch::Receiver<Target>,
    outages: Arc<OutageLog>,
    jobs: mpsc::Receiver<Job>,
    /// Taken from the queue and not sent yet.
    waiting: VecDeque<Job>,
    pipeline: Pipeline,
    stop: CancellationToken,
}

impl Lane {
    pub(super) fn new(
        kind: LaneKind,
        context: Arc<Context>,
        peer: ServerId,
        target: Arc<watch::Sender<Target>>,
        outages: Arc<OutageLog>,
        jobs: mpsc::Receiver<Job>,
        stop: CancellationToken,
    ) -> Self {
        let pipeline = Pipeline {
            sent: Mutex::default(),
            accepts_repeats: AtomicBool::new(false),
            response_expected: Notify::new(),
            capacity: Semaphore::new(TcpOptions::clamp_capacity(context.options.pipeline_max)),
        };
        let target_changes = target.subscribe();
        Self {
            kind,
            context,
            peer,
            target,
            target_changes,
            outages,
            jobs,
            waiting: VecDeque::new(),
            pipeline,
            stop,
        }
    }

    /// Sends until the peer is dropped, then fails what is left.
    pub(super) async fn run(mut self) {
        let stop = self.stop.clone();
        tokio::select! {
            () = stop.cancelled() => {}
            () = repoll_on_wake(self.work()) => {}
        }
        self.jobs.close();
        self.fail_sent(&CloseReason::Dropped).await;
        while let Ok(job) = self.jobs.try_recv() {
            self.waiting.push_back(job);
        }
        self.fail_waiting(&|| CloseReason::Dropped.reason()).await;
    }

    async fn work(&mut self) {
        let mut failures = 0;
        loop {
            if self.waiting.is_empty() {
                match self.jobs.recv().await {
                    Some(job) => self.waiting.push_back(job),
                    None => return,
                }
            }
            if failures > 1 {
                sleep(backoff(failures)).await;
            }
            let address = self.target_changes.borrow_and_update().address.clone();
            let to = Peer { id: self.peer.clone(), address };
            let dialled = self.context.dialer.resolve(&to);
            match self.context.dialer.dial(&dialled, self.context.options.connect_timeout).await {
                Ok(stream) => {
                    tracing::debug!(peer = ?to.id.as_str(), address = ?to.address.as_str(), lane = ?self.kind, "connected");
                    let responded = self.serve_connection(stream, &to, &dialled.address).await;
                    failures = if responded { 0 } else { failures + 1 };
                }
                Err(error) => {
                    self.outages.failed(&self.peer, &error);
                    failures += 1;
                    self.fail_unreachable(&to.address, &error).await;
                }
            }
        }
    }

    /// Uses one connection until it closes. Returns whether the peer responded at least once.
    async fn serve_connection(&mut self, stream: ByteStream, to: &Peer, dialled: &ServerAddress) -> bool {
        let (read, write) = stream.into_split();
        let Self { context, peer, target_changes, jobs, waiting, pipeline, kind, outages, .. } = self;
        pipeline.accepts_repeats.store(false, Ordering::Relaxed);
        let mut responded = false;
        let limit = match kind {
            LaneKind::Entries => context.options.append_timeout,
            LaneKind::Control => context.options.control_timeout,
        };
        let reading = ResponseReader {
            context,
            peer: to,
            dialled,
            pipeline,
            limit,
            outages,
            responded: &mut responded,
        };
        let end = tokio::select! {
            end = write_requests(context, peer, jobs, waiting, pipeline, write) => end,
            end = reading.read(read) => end,
            _ = target_changes.changed() => CloseReason::Reconnect,
        };
        match &end {
            CloseReason::Idle | CloseReason::Reconnect | CloseReason::Dropped => {}
            // The peer also closes connections that are idle. If it is down, the next attempt shows that.
            CloseReason::Broken(error) if responded && is_disconnect(error) => {
                tracing::debug!(peer = ?self.peer.as_str(), lane = ?self.kind, %error, "the peer closed the connection");
            }
            CloseReason::Broken(_) | CloseReason::TimedOut | CloseReason::Refused(_) => {
                self.outages.failed(&self.peer, &end.reason());
            }
        }
        if self.kind == LaneKind::Control && matches!(end, CloseReason::TimedOut) {
            self.target.send_modify(|target| target.resets += 1);
        }
        self.fail_sent(&end).await;
        responded
    }

    async fn fail_sent(&self, end: &CloseReason) {
        while let Some(sent) = self.pipeline.oldest() {
            let to = self.peer.clone();
            let sequence = sent.sequence;
            self.context.deliver(Incoming::SendFailed { to, sequence, reason: end.reason() }).await;
            self.pipeline.complete_oldest();
        }
    }

    async fn fail_waiting(&mut self, reason: &(dyn Fn() -> SendError + Sync)) {
        while let Some(job) = self.waiting.front() {
            let to = self.peer.clone();
            let sequence = job.sequence;
            self.context.deliver(Incoming::SendFailed { to, sequence, reason: reason() }).await;
            self.waiting.pop_front();
        }
    }

    /// Fails all queued requests after a failed dial, so that stale requests are not sent when the peer
    /// returns.
    async fn fail_unreachable(&mut self, address: &ServerAddress, error: &SendError) {
        let (address, kind, text) = match error {
            SendError::Unreachable { address, source } => (address, source.kind(), source.to_string()),
            other => (address, io::ErrorKind::Other, other.to_string()),
        };
        while self.waiting.len() < self.context.options.queue_max
            && let Ok(job) = self.jobs.try_recv()
        {
            self.waiting.push_back(job);
        }
        let reason = || SendError::Unreachable {
            address: address.clone(),
            source: io::Error::new(kind, text.clone()),
        };
        self.fail_waiting(&reason).await;
    }
}

/// The backoff before dialling after this many consecutive failures; the first retry is immediate. Kept short
/// so that a recovered peer is reached quickly.
fn backoff(failures: u32) -> Duration {
    (Duration::from_millis(5) * 2_u32.pow(failures.min(10))).min(BACKOFF_MAX)
}

async fn write_requests(
    context: &Context,
    peer: &ServerId,
    jobs: &mut mpsc::Receiver<Job>,
    waiting: &mut VecDeque<Job>,
    pipeline: &Pipeline,
    mut write: WriteHalf,
) -> CloseReason {
    let mut out = BytesMut::new();
    let mut previous = PreviousMessage::default();
    loop {
        if waiting.is_empty() {
            match jobs.recv().await {
                Some(job) => waiting.push_back(job),
                None => return CloseReason::Dropped,
            }
        }
        // Wait for pipeline capacity for the first request, then batch as many more as fit.
        let Ok(permit) = pipeline.capacity.acquire().await else { return CloseReason::Dropped };
        permit.forget();
        loop {
            let Some(job) = waiting.pop_front() else { break };
            let format = context.options.time_format;
            previous.put(&mut out, pipeline.accepts_repeats.load(Ordering::Relaxed), |out| {
                context.local.encode_request_to(peer, &job.request, job.expected_peer, format, out);
            });
            let pre_vote = match job.request {
                Request::PreVote { term, .. } => Some(term),
                _ => None,
            };
            let call = rpc_type(&job.request);
            pipeline.sent().push_back(InFlight { sequence: job.sequence, call, pre_vote, bytes: out.len() });
            if out.len() >= WRITE_BYTES {
                break;
            }
            if waiting.is_empty()
                && let Ok(job) = jobs.try_recv()
            {
                waiting.push_back(job);
            }
            if waiting.is_empty() {
                break;
            }
            match pipeline.capacity.try_acquire() {
                Ok(permit) => permit.forget(),
                Err(_) => break,
            }
        }
        pipeline.response_expected.notify_one();
        let limit = context.options.transfer_timeout(context.options.io_timeout, out.len());
        match timeout(limit, write_and_flush(&mut write, &out)).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => return CloseReason::Broken(error),
            Err(_) => return CloseReason::TimedOut,
        }
        out.clear();
        if out.capacity() > BUFFER_RETAINED_MAX {
            out = BytesMut::new();
        }
    }
}

const fn rpc_type(request: &Request) -> Call {
    match request {
        Request::Append { .. } | Request::Heartbeat { .. } => Call::AppendEntries,
        Request::Vote { .. } => Call::RequestVote,
        Request::PreVote { .. } => Call::RequestPreVote,
        Request::InstallSnapshot { .. } => Call::InstallSnapshot,
        Request::TimeoutNow { .. } => Call::TimeoutNow,
        Request::ReadIndex => Call::ReadIndex,
    }
}

/// The reading side of a connection.
struct ResponseReader<'a> {
    context: &'a Context,
    /// The peer, with its address in the Raft configuration.
    peer: &'a Peer,
    /// The address that this connection goes to.
    dialled: &'a ServerAddress,
    pipeline: &'a Pipeline,
    /// The timeout for a response.
    limit: Duration,
    outages: &'a OutageLog,
    responded: &'a mut bool,
}

impl ResponseReader<'_> {
    async fn read(mut self, mut from: ReadHalf) -> CloseReason {
        let mut frames = FrameBuffer::new(RESPONSE_LIMITS);
        loop {
            let Some(oldest) = self.pipeline.oldest() else {
                match self.watch(&mut from, &mut frames).await {
                    None => continue,
                    Some(end) => return end,
                }
            };
            let options = &self.context.options;
            // The peer syncs its vote to disk before it responds, so allow as much time as for an append.
            let sync_timeout =
                if oldest.call == Call::RequestVote { options.append_timeout } else { Duration::ZERO };
            let limit = options.transfer_timeout(self.limit.max(sync_timeout), oldest.bytes);
            let frame = match timeout(limit, read_response_frame(&mut from, &mut frames, oldest.call)).await {
                Ok(Ok(frame)) => frame,
                Ok(Err(ResponseError::Io(error))) => return CloseReason::Broken(error),
                Ok(Err(ResponseError::Wire(error))) => return CloseReason::Refused(error.to_string()),
                Err(_) => return CloseReason::TimedOut,
            };
            let mut decoded = convert::read_response(frame, &self.peer.id, oldest.pre_vote);
            if let Ok(Response::Append { features, .. }) = &mut decoded
                && features.contains(Features::REPEAT)
            {
                features.0 &= !Features::REPEAT.0;
                self.pipeline.accepts_repeats.store(true, Ordering::Relaxed);
            }
            let is_wrong_server = matches!(decoded, Err(InvalidMessage::WrongServer { .. }));
            if let Err(error) = &decoded {
                tracing::debug!(peer = ?self.peer.id.as_str(), %error, "the peer refused a request");
            }
            if is_wrong_server {
                // Closing the connection fails this request along with the others.
                return CloseReason::Refused(
                    decoded.map_or_else(|error| error.to_string(), |_| String::new()),
                );
            }
            if !std::mem::replace(self.responded, true) {
                self.outages.responded(&self.peer.id);
            }
            // Another server may have taken over the address. It would refuse every request on this connection.
            let has_moved =
                decoded.is_err() && self.context.dialer.resolve(self.peer).address != *self.dialled;
            let from = self.peer.id.clone();
            let sequence = oldest.sequence;
            let incoming = match decoded {
                Ok(response) => Incoming::Response { from, sequence, response },
                Err(error) => {
                    Incoming::SendFailed { to: from, sequence, reason: convert::send_error(&error) }
                }
            };
            if !self.context.deliver(incoming).await {
                return CloseReason::Dropped;
            }
            self.pipeline.complete_oldest();
            if has_moved {
                return CloseReason::Reconnect;
            }
        }
    }

    /// Watches the connection while no response is expected, so that a disconnect is detected before the next
    /// request.
    async fn watch(&mut self, from: &mut ReadHalf, frames: &mut FrameBuffer) -> Option<CloseReason> {
        let idle = self.context.options.idle_timeout;
        tokio::select! {
            () = self.pipeline.response_expected.notified() => None,
            read = timeout(idle, from.read_buf(frames.space())) => match read {
                Ok(Ok(0)) => Some(CloseReason::Broken(io::ErrorKind::UnexpectedEof.into())),
                Ok(Ok(_)) if self.pipeline.oldest().is_none() => {
                    Some(CloseReason::Refused("unexpected data with no request in flight".to_owned()))
                }
                Ok(Ok(_)) => None,
                Ok(Err(error)) => Some(CloseReason::Broken(error)),
                Err(_) => Some(CloseReason::Idle),
            },
        }
    }
}
