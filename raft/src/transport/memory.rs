//! An in-process transport for tests, with network partitions, latency and message loss.
#![allow(clippy::disallowed_methods, reason = "delivers responses from its own tasks")]

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read};
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use raft_types::{ServerAddress, ServerId};
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use super::{
    Answer, CallHandler, Inbox, Incoming, OutgoingCall, Responder, SendError, SnapshotState, Transport,
};
use crate::core::{ExpectedPeer, Peer, Request, Response, Sequence};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
const CHUNK_BYTES: usize = 64 << 10;

/// An in-memory network. Clones are handles to the same network.
#[derive(Clone, Debug, Default)]
pub struct MemoryNetwork {
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    servers: BTreeMap<ServerAddress, (ServerId, Inbox)>,
    call_handlers: BTreeMap<ServerAddress, CallHandler>,
    /// The partitioned links, as (from, to).
    cut: BTreeSet<(ServerAddress, ServerAddress)>,
    faults: Option<FaultInjection>,
}

/// Seeded fault injection: latency and message loss.
#[derive(Debug)]
struct FaultInjection {
    random: Xoshiro256PlusPlus,
    milliseconds: RangeInclusive<u64>,
    loss_permille: u32,
    /// The arrival time of the last append request on each link, used to keep appends in order.
    appends: BTreeMap<(ServerAddress, ServerAddress), Instant>,
}

/// The injected faults for one request and its response.
#[derive(Clone, Copy, Debug)]
struct MessageFaults {
    arrival: Instant,
    request_lost: bool,
    response_delay: Duration,
    response_lost: bool,
}

impl MemoryNetwork {
    /// Creates an empty network.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates the transport for a server at this address.
    pub fn transport(&self, address: impl Into<ServerAddress>) -> MemoryTransport {
        let endpoint = Endpoint { network: self.clone(), address: address.into(), pending: Mutex::default() };
        MemoryTransport { endpoint: Arc::new(endpoint) }
    }

    /// Enables fault injection: random latency and message loss.
    ///
    /// Each message is delayed by a random time within `milliseconds`, and `loss_permille` in a thousand are
    /// lost. A lost request or response fails after a timeout of two seconds. All randomness derives from
    /// `seed`, so a single-threaded run with a paused clock is deterministic.
    ///
    /// # Panics
    /// If the range is empty.
    pub fn inject_faults(&self, seed: u64, milliseconds: RangeInclusive<u64>, loss_permille: u32) {
        assert!(!milliseconds.is_empty(), "the latency range must not be empty");
        let random = Xoshiro256PlusPlus::seed_from_u64(seed);
        self.lock().faults =
            Some(FaultInjection { random, milliseconds, loss_permille, appends: BTreeMap::new() });
    }

    /// Partitions one direction: drops everything from `from` to `to` until [`MemoryNetwork::heal`].
    pub fn cut(&self, from: impl Into<ServerAddress>, to: impl Into<ServerAddress>) {
        self.lock().cut.insert((from.into(), to.into()));
    }

    /// Partitions a server from all others, in both directions.
    pub fn isolate(&self, address: impl Into<ServerAddress>) {
        let address = address.into();
        let mut state = self.lock();
        let others: Vec<ServerAddress> = state.servers.keys().cloned().collect();
        for other in others {
            state.cut.insert((address.clone(), other.clone()));
            state.cut.insert((other, address.clone()));
        }
    }

    /// Restores all links.
    pub fn heal(&self) {
        self.lock().cut.clear();
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("nothing panics while it holds the lock")
    }

    fn enqueue(&self, from: &ServerAddress, to: &Peer, incoming: Incoming) -> Result<(), SendError> {
        let inbox = self.lock().inbox(from, to)?;
        inbox.try_send(incoming).map_err(|_| SendError::QueueFull { to: to.id.clone() })
    }

    /// Draws the faults for a message. `None` if fault injection is off and delivery is immediate.
    fn draw_faults(
        &self,
        from: &ServerAddress,
        to: &ServerAddress,
        is_append: bool,
    ) -> Option<MessageFaults> {
        let mut state = self.lock();
        let FaultInjection { random, milliseconds, loss_permille, appends } = state.faults.as_mut()?;
        let lost = |random: &mut Xoshiro256PlusPlus| random.random_range(0..1000) < *loss_permille;
        let (request_lost, response_lost) = (lost(random), lost(random));
        let draw_delay = |random: &mut Xoshiro256PlusPlus| {
            Duration::from_millis(random.random_range(milliseconds.clone()))
        };
        let (request_delay, response_delay) = (draw_delay(random), draw_delay(random));
        let mut arrival = Instant::now() + request_delay;
        if is_append {
            // Keep appends in order. The runtime's timers have a resolution of one millisecond.
            let last = appends.entry((from.clone(), to.clone())).or_insert(arrival);
            arrival = arrival.max(*last + Duration::from_millis(1));
            *last = arrival;
        }
        Some(MessageFaults { arrival, request_lost, response_delay, response_lost })
    }

    fn is_partitioned(&self, from: &ServerAddress, to: &ServerAddress) -> bool {
        self.lock().is_partitioned(from, to)
    }
}

impl State {
    fn is_partitioned(&self, from: &ServerAddress, to: &ServerAddress) -> bool {
        !self.cut.is_empty() && self.cut.contains(&(from.clone(), to.clone()))
    }

    fn inbox(&self, from: &ServerAddress, peer: &Peer) -> Result<Inbox, SendError> {
        let to = &peer.address;
        let unreachable =
            |kind: io::ErrorKind| SendError::Unreachable { address: to.clone(), source: kind.into() };
        if self.is_partitioned(from, to) {
            return Err(unreachable(io::ErrorKind::TimedOut));
        }
        match self.servers.get(to) {
            Some((id, inbox)) if *id == peer.id || peer.id.as_str().is_empty() => Ok(inbox.clone()),
            Some((id, _)) => Err(SendError::Refused(format!("this is server {id}, not {}", peer.id))),
            None => Err(unreachable(io::ErrorKind::ConnectionRefused)),
        }
    }
}

/// One server's end of a [`MemoryNetwork`].
#[derive(Clone, Debug)]
pub struct MemoryTransport {
    endpoint: Arc<Endpoint>,
}

#[derive(Debug)]
struct Endpoint {
    network: MemoryNetwork,
    address: ServerAddress,
    pending: Mutex<PendingRequests>,
}

/// Requests awaiting a response.
#[derive(Debug, Default)]
struct PendingRequests {
    /// This server's identity and inbox, once the transport has started.
    local: Option<(Peer, Inbox)>,
    /// The number of the next request, which is its key in `requests`.
    next: u64,
    /// Ordered by number, so the first is the oldest.
    requests: BTreeMap<u64, PendingRequest>,
    /// Whether a task is running that times out unanswered requests.
    has_expiry_task: bool,
}

#[derive(Debug)]
struct PendingRequest {
    to: Peer,
    sequence: Sequence,
    deadline: Instant,
}

impl Endpoint {
    fn pending(&self) -> MutexGuard<'_, PendingRequests> {
        self.pending.lock().expect("nothing panics while it holds the lock")
    }

    /// Delivers an event to this server's inbox, from a separate task if the inbox is full.
    fn deliver(inbox: Inbox, incoming: Incoming) {
        if let Err(mpsc::error::TrySendError::Full(incoming)) = inbox.try_send(incoming) {
            // Without a runtime the server is gone too.
            if let Ok(runtime) = Handle::try_current() {
                runtime.spawn(async move { inbox.send(incoming).await });
            }
        }
    }

    /// Completes a request unless it is already complete.
    fn complete(&self, number: u64, result: Result<Response, SendError>) {
        let (PendingRequest { to, sequence, .. }, inbox) = {
            let mut pending = self.pending();
            let Some(request) = pending.requests.remove(&number) else { return };
            let Some((_, inbox)) = &pending.local else { return };
            (request, inbox.clone())
        };
        let lost = result.is_ok() && self.network.is_partitioned(&to.address, &self.address);
        let result = if lost { Err(SendError::TimedOut) } else { result };
        Self::deliver(inbox, to_incoming(to.id, sequence, result));
    }

    /// Times out unanswered requests until none are pending.
    async fn expire_requests(self: Arc<Self>) {
        loop {
            let first = {
                let mut pending = self.pending();
                let first =
                    pending.requests.first_key_value().map(|(number, request)| (*number, request.deadline));
                pending.has_expiry_task = first.is_some();
                first
            };
            let Some((number, deadline)) = first else { return };
            tokio::time::sleep_until(deadline).await;
            self.complete(number, Err(SendError::TimedOut));
        }
    }
}

impl MemoryTransport {
    fn deliver(
        &self,
        to: &Peer,
        sequence: Sequence,
        is_append: bool,
        incoming: impl FnOnce(Peer, Responder) -> Incoming,
    ) {
        let Endpoint { network, address, .. } = &*self.endpoint;
        if let Some(faults) = network.draw_faults(address, &to.address, is_append) {
            let Some((me, inbox)) = self.endpoint.pending().local.clone() else { return };
            let (responder, response) = Responder::with_refusals();
            let incoming = incoming(me, responder);
            let (network, local_address, to) = (network.clone(), address.clone(), to.clone());
            tokio::spawn(async move {
                let result =
                    deliver_with_faults(&network, &local_address, &to, faults, incoming, response).await;
                let lost = result.is_ok() && network.is_partitioned(&to.address, &local_address);
                let result = if lost { Err(SendError::TimedOut) } else { result };
                let _ = inbox.send(to_incoming(to.id, sequence, result)).await;
            });
            return;
        }
        // Without fault injection, the message is delivered before this returns.
        let (number, me, needs_expiry_task) = {
            let mut pending = self.endpoint.pending();
            let Some((me, _)) = pending.local.clone() else { return };
            let number = pending.next;
            pending.next += 1;
            pending.requests.insert(
                number,
                PendingRequest { to: to.clone(), sequence, deadline: Instant::now() + RESPONSE_TIMEOUT },
            );
            (number, me, !std::mem::replace(&mut pending.has_expiry_task, true))
        };
        if needs_expiry_task {
            tokio::spawn(Arc::clone(&self.endpoint).expire_requests());
        }
        let endpoint = Arc::clone(&self.endpoint);
        let responder =
            Responder::from_callback(move |response| endpoint.complete(number, to_send_result(response)));
        let inbox = network.lock().inbox(address, to);
        // Report the error first: dropping the responder would report a different one.
        match inbox {
            Ok(inbox) => {
                let sent = inbox.try_send(incoming(me, responder));
                if sent.is_err() {
                    self.endpoint.complete(number, Err(SendError::QueueFull { to: to.id.clone() }));
                }
            }
            Err(error) => {
                self.endpoint.complete(number, Err(error));
                drop(responder);
            }
        }
    }
}

/// Delivers a request and its response with the injected faults.
async fn deliver_with_faults(
    network: &MemoryNetwork,
    from: &ServerAddress,
    to: &Peer,
    faults: MessageFaults,
    incoming: Incoming,
    response: oneshot::Receiver<Answer>,
) -> Result<Response, SendError> {
    tokio::time::sleep_until(faults.arrival).await;
    if faults.request_lost {
        drop((incoming, response));
        tokio::time::sleep(RESPONSE_TIMEOUT).await;
        return Err(SendError::TimedOut);
    }
    network.enqueue(from, to, incoming)?;
    let result = await_response(response).await;
    if faults.response_lost {
        tokio::time::sleep(RESPONSE_TIMEOUT).await;
        return Err(SendError::TimedOut);
    }
    tokio::time::sleep(faults.response_delay).await;
    result
}

async fn deliver_call(network: MemoryNetwork, from: Peer, to: Peer, call: OutgoingCall) {
    let faults = network.draw_faults(&from.address, &to.address, false);
    if let Some(faults) = faults {
        tokio::time::sleep_until(faults.arrival).await;
    }
    let handler = {
        let state = network.lock();
        state.inbox(&from.address, &to).map(|_| state.call_handlers.get(&to.address).cloned())
    };
    let handler = match handler {
        Ok(Some(handler)) => handler,
        Ok(None) => return call.fail_as_unsupported(),
        Err(error) => return call.fail(&error),
    };
    let Some(request) = call.take_request() else { return };
    if !faults.is_some_and(|it| it.request_lost) {
        let response = handler.handle(&from, &request).await;
        if let Some(faults) = faults {
            tokio::time::sleep(faults.response_delay).await;
        }
        if !faults.is_some_and(|it| it.response_lost) && !network.is_partitioned(&to.address, &from.address) {
            return call.respond(response);
        }
    }
    tokio::time::sleep(RESPONSE_TIMEOUT).await;
    call.fail(&SendError::TimedOut);
}

async fn await_response(response: oneshot::Receiver<Answer>) -> Result<Response, SendError> {
    match tokio::time::timeout(RESPONSE_TIMEOUT, response).await {
        Ok(response) => to_send_result(response.ok()),
        Err(_) => Err(SendError::TimedOut),
    }
}

/// The receiver either responded, rejected the sender's cluster ID, or dropped the request (`None`).
fn to_send_result(response: Option<Answer>) -> Result<Response, SendError> {
    match response {
        Some(response) => response.map_err(|cluster| SendError::OtherCluster { cluster }),
        None => Err(SendError::Broken(io::ErrorKind::ConnectionReset.into())),
    }
}

fn to_incoming(from: ServerId, sequence: Sequence, result: Result<Response, SendError>) -> Incoming {
    match result {
        Ok(response) => Incoming::Response { from, sequence, response },
        Err(reason) => Incoming::SendFailed { to: from, sequence, reason },
    }
}

impl Transport for MemoryTransport {
    fn start(&self, local: Peer, inbox: Inbox) {
        let Endpoint { network, address, .. } = &*self.endpoint;
        network.lock().servers.insert(address.clone(), (local.id.clone(), inbox.clone()));
        self.endpoint.pending().local = Some((local, inbox));
    }

    fn local_address(&self) -> ServerAddress {
        self.endpoint.address.clone()
    }

    fn send(&self, to: &Peer, sequence: Sequence, request: Request, expected_peer: ExpectedPeer) {
        let is_append = matches!(request, Request::Append { .. });
        self.deliver(to, sequence, is_append, |from, responder| Incoming::Request {
            from,
            request,
            regard: Some(expected_peer),
            responder,
        });
    }

    fn send_snapshot(
        &self,
        to: &Peer,
        sequence: Sequence,
        request: Request,
        expected_peer: ExpectedPeer,
        mut state: SnapshotState,
        _checksum: Option<u64>,
    ) {
        let Request::InstallSnapshot { meta, .. } = &request else { return };
        let meta = meta.clone();
        let (chunks, receiver) = mpsc::channel(4);
        // Read inline: in tests a chunk is quick to read, and a paused clock would not wait for a separate
        // thread.
        tokio::spawn(async move {
            let mut chunk = vec![0; CHUNK_BYTES];
            loop {
                let read = state.read(&mut chunk);
                let is_last = !matches!(read, Ok(n) if n > 0);
                let item = match read {
                    Ok(0) => break,
                    Ok(n) => Ok(Bytes::copy_from_slice(&chunk[..n])),
                    Err(error) => Err(error),
                };
                if chunks.send(item).await.is_err() || is_last {
                    break;
                }
            }
        });
        self.deliver(to, sequence, false, |from, responder| Incoming::Snapshot {
            from,
            request,
            regard: Some(expected_peer),
            meta,
            state: receiver,
            wanted: None, // no resume offset: this transport always sends the whole state
            responder,
        });
    }

    fn serve_calls(&self, handler: CallHandler) {
        self.endpoint.network.lock().call_handlers.insert(self.endpoint.address.clone(), handler);
    }

    fn send_call(&self, to: &Peer, call: OutgoingCall) {
        let Some((me, _)) = self.endpoint.pending().local.clone() else { return };
        tokio::spawn(deliver_call(self.endpoint.network.clone(), me, to.clone(), call));
    }

    // There are no connections to close when the members change.
    fn retain(&self, _members: &[ServerId]) {}

    fn shutdown(&self) {
        let mut network = self.endpoint.network.lock();
        network.servers.remove(&self.endpoint.address);
        network.call_handlers.remove(&self.endpoint.address);
        drop(network);
        let mut pending = self.endpoint.pending();
        pending.local = None;
        pending.requests.clear();
    }
}
