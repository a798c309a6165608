//! The hashicorp/raft protocol over TCP, or over another layer of byte streams.
//!
//! Each peer gets up to three connections: a pipelined one for entries; one for heartbeats, votes and
//! TimeoutNow, so that they never queue behind entries; and one per snapshot. Responses carry no sequence
//! number and are matched to requests by order. Each of the first two is a lane, with its own queue and task.
//! A server that calls another, as a follower does to forward a proposal, opens one more.
//!
//! Plain TCP authenticates no peer. A cluster key authenticates it as a server, and `TlsLayer::with_server_ids` also checks the
//! sender id in each request.
//!
//! This module has the options, the public handle and the state shared by all tasks. `lane` sends requests,
//! `snapshot` sends snapshots, `calls` sends calls, `identify` probes non-members, and `server` handles inbound
//! connections.

#![allow(clippy::disallowed_methods, reason = "this is a driver: it reads the clock to bound waits")]

mod calls;
mod identify;
mod lane;
mod outage;
mod repoll;
mod server;
mod snapshot;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use raft_types::{ServerAddress, ServerId};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::ToSocketAddrs;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{Instrument, Span};

use self::lane::{Job, Lane, LaneKind, Target};
use super::codec::{Call, FrameBuffer, Limits, ResponseFrame, TimeFormat, WireError};
use super::convert::Local;
use super::layer::{Dialer, ServerAddressProvider, StreamLayer, TcpLayer};
use super::{CallHandler, Inbox, Incoming, OutgoingCall, SendError, SnapshotState, Transport};
use crate::core::{ExpectedPeer, Peer, Request, Sequence};

/// Options for a [`TcpTransport`]. The defaults suit a local network and Go peers. A value below its minimum
/// is raised to the minimum, and [`Duration::MAX`] disables a timeout.
#[derive(Clone, Debug)]
pub struct TcpOptions {
    /// The address advertised to peers. It must match the Raft configuration, because Go peers compare
    /// addresses. Default: the bound address.
    pub advertise: Option<ServerAddress>,
    /// Allows listening beyond loopback although peers need no key. Every process that reaches the port can then read and
    /// change all data. It never weakens a key. Default `false`.
    pub insecure: bool,
    /// Timeout for dialling, including any TLS handshake. Default 1 s, which is when the operating system
    /// would retransmit; a shorter timeout reconnects sooner after a partition heals.
    pub connect_timeout: Duration,
    /// Timeout for the response to a heartbeat, pre-vote or TimeoutNow, after which the connections to the peer
    /// are reopened. Default 2 s. A higher value delays recovery from a network fault; a lower one drops
    /// connections to peers with slow disks.
    pub control_timeout: Duration,
    /// Timeout for the response to an append or vote request, measured from the previous response. Default
    /// 10 s. Keep it above the duration of a slow disk write.
    pub append_timeout: Duration,
    /// Timeout for a write, or for reading the rest of a message, extended by its size divided by `rate_min`.
    /// Also the timeout for an inbound connection's handshake, and then for its first request. Default 10 s.
    pub io_timeout: Duration,
    /// The throughput in bytes per second below which a transfer counts as stalled. Default 64 KiB; at least
    /// 1. An incoming snapshot instead gets `io_timeout` for each 64 KiB.
    pub rate_min: u64,
    /// Timeout for the response once a snapshot is sent, extended by one second per MiB. Default 10 s.
    pub snapshot_timeout: Duration,
    /// Idle connections are closed after this time. Default 10 min. Go peers pool connections, and each
    /// closed one costs them a failed RPC.
    pub idle_timeout: Duration,
    /// The maximum number of inbound connections. Default 1,024. At the limit, a connection that has not yet
    /// sent a request is evicted for the new one.
    pub connections_max: usize,
    /// The capacity of each of a peer's send queues (entries and control). Default 256; at least 1. Further
    /// requests fail with `QueueFull`.
    pub queue_max: usize,
    /// The maximum number of in-flight requests per connection, outbound or inbound. Default 64; at least 1.
    pub pipeline_max: usize,
    /// Size limits for incoming messages.
    pub limits: Limits,
    /// The encoding of timestamps in entries. Must match the cluster's Go peers. The default is the legacy
    /// format, as in Go.
    pub time_format: TimeFormat,
}

impl Default for TcpOptions {
    fn default() -> Self {
        Self {
            advertise: None,
            insecure: false,
            connect_timeout: Duration::from_secs(1),
            control_timeout: Duration::from_secs(2),
            append_timeout: Duration::from_secs(10),
            io_timeout: Duration::from_secs(10),
            rate_min: 64 << 10,
            snapshot_timeout: Duration::from_secs(10),
            idle_timeout: Duration::from_secs(600),
            connections_max: 1024,
            queue_max: 256,
            pipeline_max: 64,
            limits: Limits::default(),
            time_format: TimeFormat::Legacy,
        }
    }
}

impl TcpOptions {
    /// `base` plus the time to transfer `bytes` at `rate_min`.
    fn transfer_timeout(&self, base: Duration, bytes: usize) -> Duration {
        let transfer_time = Duration::from_millis((bytes as u64).saturating_mul(1000) / self.rate_min.max(1));
        base.saturating_add(transfer_time)
    }

    /// Clamps a queue length to the range that tokio supports.
    fn clamp_capacity(length: usize) -> usize {
        length.clamp(1, Semaphore::MAX_PERMITS)
    }
}

/// The deadline for a timeout that starts now.
fn deadline(limit: Duration) -> Instant {
    Instant::now() + limit.min(TIMEOUT_MAX)
}

/// Size limits for responses, which carry little more than an error text.
const RESPONSE_LIMITS: Limits = Limits { frame_bytes_max: 1 << 20, items_max: 0 };
/// The cap on timeouts: effectively forever, without overflowing the clock.
const TIMEOUT_MAX: Duration = Duration::from_secs(100 * 365 * 24 * 3600);
/// The chunk size for streaming snapshots.
const CHUNK: usize = 64 << 10;
/// Chunks that may wait between disk and socket.
const CHUNKS_WAITING: usize = 4;
/// A write buffer that grew beyond this for one large message is freed.
const BUFFER_RETAINED_MAX: usize = 1 << 20;
/// How many calls to one server may be queued, and how many may be in flight on a connection.
const CALLS_MAX: usize = 4096;

/// A transport over TCP or another [`StreamLayer`], such as TLS. It listens as soon as it is bound, and
/// serves connections once it is started.
#[derive(Debug)]
pub struct TcpTransport {
    options: TcpOptions,
    address: ServerAddress,
    bound: SocketAddr,
    runtime: Handle,
    stop: CancellationToken,
    tasks: TaskTracker,
    dialer: Dialer,
    senders: SenderFilter,
    state: Mutex<State>,
}

/// Decides whose requests are accepted.
#[derive(Clone)]
struct SenderFilter(Arc<dyn Fn(&Peer) -> bool + Send + Sync>);

impl std::fmt::Debug for SenderFilter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SenderFilter")
    }
}

#[derive(Debug, Default)]
struct State {
    started: bool,
    /// Set between start and shutdown.
    context: Option<Arc<Context>>,
    peers: BTreeMap<ServerId, PeerConnections>,
    call_handler: Option<CallHandler>,
    /// The queue of each open connection for calls. There are few: the leader's, and those used to find it.
    call_queues: Vec<(Peer, mpsc::Sender<OutgoingCall>)>,
}

/// State shared by all tasks.
#[derive(Debug)]
struct Context {
    options: TcpOptions,
    dialer: Dialer,
    senders: SenderFilter,
    local: Local,
    inbox: Inbox,
    call_handler: Option<CallHandler>,
    stop: CancellationToken,
    tasks: TaskTracker,
    runtime: Handle,
    span: Span,
}

impl Context {
    fn spawn(&self, task: impl Future<Output: Send> + Send + 'static) {
        self.tasks.spawn_on(task.instrument(self.span.clone()), &self.runtime);
    }

    /// Delivers an event to the inbox, waiting for capacity until shutdown. Returns false if it was not
    /// delivered. Cancel safe: if dropped before completion, nothing is delivered.
    async fn deliver(&self, incoming: Incoming) -> bool {
        match self.inbox.try_send(incoming) {
            Ok(()) => true,
            Err(mpsc::error::TrySendError::Closed(_)) => false,
            Err(mpsc::error::TrySendError::Full(incoming)) => tokio::select! {
                sent = self.inbox.send(incoming) => sent.is_ok(),
                () = self.stop.cancelled() => false,
            },
        }
    }
}

/// The send queues and connection state for one peer.
#[derive(Debug)]
struct PeerConnections {
    target: Arc<watch::Sender<Target>>,
    entries: mpsc::Sender<Job>,
    control: mpsc::Sender<Job>,
    /// Held during a snapshot transfer.
    snapshot: Arc<Semaphore>,
    stop: CancellationToken,
}

impl PeerConnections {
    fn start(context: &Arc<Context>, to: &Peer) -> Self {
        let target = Arc::new(watch::Sender::new(Target { address: to.address.clone(), resets: 0 }));
        let stop = context.stop.child_token();
        let outages = Arc::default();
        let lane = |kind| {
            let (sender, jobs) = mpsc::channel(TcpOptions::clamp_capacity(context.options.queue_max));
            let lane = Lane::new(
                kind,
                Arc::clone(context),
                to.id.clone(),
                Arc::clone(&target),
                Arc::clone(&outages),
                jobs,
                stop.clone(),
            );
            context.spawn(lane.run());
            sender
        };
        let (entries, control) = (lane(LaneKind::Entries), lane(LaneKind::Control));
        Self { target, entries, control, snapshot: Arc::new(Semaphore::new(1)), stop }
    }

    /// Follows a change of address.
    fn set_address(&self, address: &ServerAddress) {
        self.target.send_if_modified(|target| {
            let moved = target.address != *address;
            if moved {
                target.address = address.clone();
            }
            moved
        });
    }
}

impl TcpTransport {
    /// Binds a plain TCP transport, which is for loopback. Must be called inside a tokio runtime, which will run all its
    /// tasks. Cancel safe.
    ///
    /// For any other address, use `bind_with_key` (feature `tls`), or set [`TcpOptions::insecure`].
    ///
    /// # Errors
    /// The address cannot be bound, or it is a wildcard and `options.advertise` is not set.
    /// [`PermissionDenied`](io::ErrorKind::PermissionDenied) if it is not loopback and `options.insecure` is not set.
    pub async fn bind(address: impl ToSocketAddrs, options: TcpOptions) -> io::Result<Self> {
        let layer = TcpLayer::bind(address).await?;
        let remedy = "give a new cluster a key, with TcpTransport::bind_with_key and the feature `tls`. To keep a \
                      cluster open on a trusted network, set TcpOptions::insecure";
        refuse_exposure(&layer, &options, remedy)?;
        Self::over(layer, options)
    }

    /// Like [`TcpTransport::bind`], with mutual TLS from a cluster key. Only servers with that key can connect.
    ///
    /// # Errors
    /// As [`TcpTransport::bind`]. Only a keyring that accepts plaintext needs `options.insecure`.
    #[cfg(feature = "tls")]
    pub async fn bind_with_key(
        address: impl ToSocketAddrs,
        keys: &super::tls::Keyring,
        options: TcpOptions,
    ) -> io::Result<Self> {
        let layer = TcpLayer::bind(address).await?;
        if keys.current().accepts_plaintext() {
            let remedy = "set TcpOptions::insecure until the keyring refuses plaintext";
            refuse_exposure(&layer, &options, remedy)?;
        }
        Self::over(keys.layer(layer), options)
    }

    /// Creates a transport over a custom stream layer. Must be called inside a tokio runtime, which will run
    /// all its tasks.
    ///
    /// # Errors
    /// The layer listens on a wildcard address and `options.advertise` is not set.
    pub fn over(layer: impl StreamLayer, options: TcpOptions) -> io::Result<Self> {
        let bound = layer.bound_address();
        let address = match &options.advertise {
            Some(address) => address.clone(),
            None if bound.ip().is_unspecified() => {
                let hint = format!("{bound} is a wildcard address: set an address to advertise");
                return Err(io::Error::new(io::ErrorKind::InvalidInput, hint));
            }
            None => ServerAddress::from(bound.to_string()),
        };
        Ok(Self {
            options,
            address,
            bound,
            runtime: Handle::current(),
            stop: CancellationToken::new(),
            tasks: TaskTracker::new(),
            dialer: Dialer { layer: Arc::new(layer), provider: None },
            senders: SenderFilter(Arc::new(|_| true)),
            state: Mutex::default(),
        })
    }

    /// Resolves each server's address through `provider` before dialling, falling back to the address in the
    /// Raft configuration. Does not affect this server's advertised address.
    #[must_use]
    pub fn with_address_provider(mut self, provider: impl ServerAddressProvider) -> Self {
        self.dialer.provider = Some(Arc::new(provider));
        self
    }

    /// Refuses the requests of each sender for which `accepts` returns false. It runs for every request, and must not block.
    #[must_use]
    pub fn with_sender_filter(mut self, accepts: impl Fn(&Peer) -> bool + Send + Sync + 'static) -> Self {
        self.senders = SenderFilter(Arc::new(accepts));
        self
    }

    /// Returns the bound address, with the actual port if port 0 was requested.
    #[must_use]
    pub const fn bound_address(&self) -> SocketAddr {
        self.bound
    }

    /// Waits for all tasks to exit after [`Transport::shutdown`], which itself releases the port immediately.
    /// Cancel safe.
    pub async fn stopped(&self) {
        self.tasks.wait().await;
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // No code panics while holding the lock, and the map would stay consistent if it did.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Fails if a port without authentication can be reached from other machines, unless the user has accepted that.
fn refuse_exposure(layer: &TcpLayer, options: &TcpOptions, remedy: &str) -> io::Result<()> {
    let address = layer.bound_address();
    if options.insecure || address.ip().to_canonical().is_loopback() {
        return Ok(());
    }
    let text = format!(
        "{address} is not loopback, and every process that reaches it could read and change all data; {remedy}"
    );
    Err(io::Error::new(io::ErrorKind::PermissionDenied, text))
}

/// Reports a request that was never sent. If the inbox is full, spawns a task to wait; such tasks are bounded
/// by the core's outstanding requests.
fn fail(context: &Arc<Context>, to: ServerId, sequence: Sequence, reason: SendError) {
    let failed = Incoming::SendFailed { to, sequence, reason };
    if let Err(mpsc::error::TrySendError::Full(failed)) = context.inbox.try_send(failed) {
        let waiting = Arc::clone(context);
        context.spawn(async move { waiting.deliver(failed).await });
    }
}

impl Transport for TcpTransport {
    fn start(&self, local: Peer, inbox: Inbox) {
        let mut state = self.state();
        if state.started || self.stop.is_cancelled() {
            return;
        }
        state.started = true;
        let context = Arc::new(Context {
            options: self.options.clone(),
            dialer: self.dialer.clone(),
            senders: self.senders.clone(),
            local: Local::new(&local),
            inbox,
            call_handler: state.call_handler.take(),
            stop: self.stop.clone(),
            tasks: self.tasks.clone(),
            runtime: self.runtime.clone(),
            span: Span::current(),
        });
        context.spawn(server::accept(Arc::clone(&context)));
        state.context = Some(context);
    }

    fn local_address(&self) -> ServerAddress {
        self.address.clone()
    }

    fn send(&self, to: &Peer, sequence: Sequence, request: Request, expected_peer: ExpectedPeer) {
        let mut state = self.state();
        let Some(context) = state.context.clone() else { return };
        if request == Request::IDENTIFY {
            let call = identify::run(Arc::clone(&context), to.clone(), sequence, expected_peer);
            context.spawn(call);
            return;
        }
        let connections =
            state.peers.entry(to.id.clone()).or_insert_with(|| PeerConnections::start(&context, to));
        connections.set_address(&to.address);
        let lane = match request {
            // A ReadIndex response waits for a quorum, so it must not block the control lane. Its sender is a
            // follower and has no entries to send.
            Request::Append { .. } | Request::ReadIndex => &connections.entries,
            _ => &connections.control,
        };
        let reason = match lane.try_send(Job { sequence, request, expected_peer }) {
            Ok(()) => return,
            Err(mpsc::error::TrySendError::Full(_)) => SendError::QueueFull { to: to.id.clone() },
            Err(mpsc::error::TrySendError::Closed(_)) => {
                SendError::Broken(io::ErrorKind::NotConnected.into())
            }
        };
        drop(state);
        fail(&context, to.id.clone(), sequence, reason);
    }

    fn send_snapshot(
        &self,
        to: &Peer,
        sequence: Sequence,
        request: Request,
        expected_peer: ExpectedPeer,
        snapshot: SnapshotState,
        checksum: Option<u64>,
    ) {
        let mut state = self.state();
        let Some(context) = state.context.clone() else { return };
        let connections =
            state.peers.entry(to.id.clone()).or_insert_with(|| PeerConnections::start(&context, to));
        connections.set_address(&to.address);
        let permit = Arc::clone(&connections.snapshot).try_acquire_owned();
        let stop = connections.stop.clone();
        drop(state);
        let Ok(permit) = permit else {
            return fail(&context, to.id.clone(), sequence, SendError::QueueFull { to: to.id.clone() });
        };
        let to = to.clone();
        let transfer = snapshot::Transfer {
            to,
            sequence,
            request,
            expected_peer,
            state: snapshot,
            checksum,
            stop,
            permit,
        };
        context.spawn(transfer.run(Arc::clone(&context)));
    }

    fn serve_calls(&self, handler: CallHandler) {
        self.state().call_handler = Some(handler);
    }

    fn send_call(&self, to: &Peer, call: OutgoingCall) {
        let mut state = self.state();
        let State { context: Some(context), call_queues, .. } = &mut *state else { return };
        call_queues.retain(|(_, queue)| !queue.is_closed());
        let position = call_queues.iter().position(|(peer, _)| peer == to).unwrap_or_else(|| {
            let (queue, receiver) = mpsc::channel(CALLS_MAX);
            context.spawn(calls::run(Arc::clone(context), to.clone(), receiver));
            call_queues.push((to.clone(), queue));
            call_queues.len() - 1
        });
        if let Err(mpsc::error::TrySendError::Full(call)) = call_queues[position].1.try_send(call) {
            call.fail(&SendError::QueueFull { to: to.id.clone() });
        }
    }

    fn retain(&self, members: &[ServerId]) {
        self.state().peers.retain(|id, connections| {
            let keep = members.contains(id);
            if !keep {
                connections.stop.cancel();
            }
            keep
        });
    }

    fn shutdown(&self) {
        self.stop.cancel();
        self.tasks.close();
        self.dialer.layer.close();
        let mut state = self.state();
        state.context = None;
        state.peers.clear();
        state.call_queues.clear();
    }
}

impl Drop for TcpTransport {
    fn drop(&mut self) {
        self.shutdown();
    }
}

#[derive(Debug, thiserror::Error)]
enum ResponseError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Wire(#[from] WireError),
}

impl From<ResponseError> for SendError {
    fn from(error: ResponseError) -> Self {
        match error {
            ResponseError::Io(error) => Self::Broken(error),
            ResponseError::Wire(error) => Self::Refused(error.to_string()),
        }
    }
}

/// Reads the next response. Cancel safe: partial data stays in the buffer.
async fn read_response_frame(
    from: &mut (impl AsyncRead + Unpin),
    frames: &mut FrameBuffer,
    call: Call,
) -> Result<ResponseFrame, ResponseError> {
    loop {
        if let Some(response) = frames.take_response(call)? {
            return Ok(response);
        }
        if from.read_buf(frames.space()).await? == 0 {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
        }
    }
}

/// Writes all bytes and flushes, because a layer may buffer writes.
async fn write_and_flush(to: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> io::Result<()> {
    to.write_all(bytes).await?;
    to.flush().await
}
