//! An in-process transport for tests, with network partitions, latency and message loss.
#![allow(clippy::disallowed_methods, reason = "delivers answers from tasks of its own")]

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

use super::{Answer, Inbox, Incoming, Responder, SendError, SnapshotState, Transport};
use crate::core::{ExpectedPeer, Peer, Request, Response, Sequence};

/// The response timeout.
const ANSWER_LIMIT: Duration = Duration::from_secs(2);
const CHUNK: usize = 64 << 10;

/// An in-memory network. Clones are handles to the same network.
#[derive(Clone, Debug, Default)]
pub struct MemoryNetwork {
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    servers: BTreeMap<ServerAddress, (ServerId, Inbox)>,
    cut: BTreeSet<(ServerAddress, ServerAddress)>,
    weather: Option<Weather>,
}

/// Seeded fault injection: latency and message loss.
#[derive(Debug)]
struct Weather {
    random: Xoshiro256PlusPlus,
    milliseconds: RangeInclusive<u64>,
    loss_permille: u32,
    /// The arrival time of the last append request on each link, used to keep appends in order.
    appends: BTreeMap<(ServerAddress, ServerAddress), Instant>,
}

/// The injected faults for one request and its response.
#[derive(Clone, Copy, Debug)]
struct Trip {
    arrives: Instant,
    request_lost: bool,
    back: Duration,
    answer_lost: bool,
}

impl MemoryNetwork {
    /// Creates an empty network.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates the transport for a server at this address.
    pub fn transport(&self, address: impl Into<ServerAddress>) -> MemoryTransport {
        let end = End { network: self.clone(), address: address.into(), line: Mutex::default() };
        MemoryTransport { end: Arc::new(end) }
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
        self.lock().weather = Some(Weather { random, milliseconds, loss_permille, appends: BTreeMap::new() });
    }

    /// Drops everything from `from` to `to` until [`MemoryNetwork::heal`].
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

    fn put(&self, from: &ServerAddress, to: &Peer, incoming: Incoming) -> Result<(), SendError> {
        let inbox = self.lock().inbox(from, to)?;
        inbox.try_send(incoming).map_err(|_| SendError::QueueFull { to: to.id.clone() })
    }

    /// Draws the faults for a message. `None` if fault injection is off and delivery is immediate.
    fn trip(&self, from: &ServerAddress, to: &ServerAddress, is_append: bool) -> Option<Trip> {
        let mut state = self.lock();
        let Weather { random, milliseconds, loss_permille, appends } = state.weather.as_mut()?;
        let lost = |random: &mut Xoshiro256PlusPlus| random.random_range(0..1000) < *loss_permille;
        let (request_lost, answer_lost) = (lost(random), lost(random));
        let takes = |random: &mut Xoshiro256PlusPlus| {
            Duration::from_millis(random.random_range(milliseconds.clone()))
        };
        let (there, back) = (takes(random), takes(random));
        let mut arrives = Instant::now() + there;
        if is_append {
            // Keep appends in order. The runtime's timers have a resolution of one millisecond.
            let last = appends.entry((from.clone(), to.clone())).or_insert(arrives);
            arrives = arrives.max(*last + Duration::from_millis(1));
            *last = arrives;
        }
        Some(Trip { arrives, request_lost, back, answer_lost })
    }

    fn is_cut(&self, from: &ServerAddress, to: &ServerAddress) -> bool {
        self.lock().is_cut(from, to)
    }
}

impl State {
    fn is_cut(&self, from: &ServerAddress, to: &ServerAddress) -> bool {
        !self.cut.is_empty() && self.cut.contains(&(from.clone(), to.clone()))
    }

    fn inbox(&self, from: &ServerAddress, peer: &Peer) -> Result<Inbox, SendError> {
        let to = &peer.address;
        let unreachable =
            |kind: io::ErrorKind| SendError::Unreachable { address: to.clone(), source: kind.into() };
        if self.is_cut(from, to) {
            return Err(unreachable(io::ErrorKind::TimedOut));
        }
        match self.servers.get(to) {
            Some((id, inbox)) if *id == peer.id => Ok(inbox.clone()),
            Some((id, _)) => Err(SendError::Refused(format!("this is server {id}, not {}", peer.id))),
            None => Err(unreachable(io::ErrorKind::ConnectionRefused)),
        }
    }
}

/// One server's end of a [`MemoryNetwork`].
#[derive(Clone, Debug)]
pub struct MemoryTransport {
    end: Arc<End>,
}

#[derive(Debug)]
struct End {
    network: MemoryNetwork,
    address: ServerAddress,
    line: Mutex<Line>,
}

/// Requests awaiting a response.
#[derive(Debug, Default)]
struct Line {
    local: Option<(Peer, Inbox)>,
    next: u64,
    /// Ordered by number, so the first is the oldest.
    open: BTreeMap<u64, Open>,
    /// Whether a task is running that times out unanswered requests.
    watched: bool,
}

#[derive(Debug)]
struct Open {
    to: Peer,
    sequence: Sequence,
    until: Instant,
}

impl End {
    fn line(&self) -> MutexGuard<'_, Line> {
        self.line.lock().expect("nothing panics while it holds the lock")
    }

    /// Delivers an event to this server's inbox, from a separate task if the inbox is full.
    fn bring(inbox: Inbox, incoming: Incoming) {
        if let Err(mpsc::error::TrySendError::Full(incoming)) = inbox.try_send(incoming) {
            // Without a runtime the server is gone too.
            if let Ok(runtime) = Handle::try_current() {
                runtime.spawn(async move { inbox.send(incoming).await });
            }
        }
    }

    /// Completes a request unless it is already complete.
    fn settle(&self, number: u64, result: Result<Response, SendError>) {
        let (Open { to, sequence, .. }, inbox) = {
            let mut line = self.line();
            let Some(open) = line.open.remove(&number) else { return };
            let Some((_, inbox)) = &line.local else { return };
            (open, inbox.clone())
        };
        let lost = result.is_ok() && self.network.is_cut(&to.address, &self.address);
        let result = if lost { Err(SendError::TimedOut) } else { result };
        Self::bring(inbox, outcome(to.id, sequence, result));
    }

    /// Times out unanswered requests until none are pending.
    async fn watch(self: Arc<Self>) {
        loop {
            let first = {
                let mut line = self.line();
                let first = line.open.first_key_value().map(|(number, open)| (*number, open.until));
                line.watched = first.is_some();
                first
            };
            let Some((number, until)) = first else { return };
            tokio::time::sleep_until(until).await;
            self.settle(number, Err(SendError::TimedOut));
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
        let End { network, address, .. } = &*self.end;
        if let Some(trip) = network.trip(address, &to.address, is_append) {
            let Some((me, inbox)) = self.end.line().local.clone() else { return };
            let (responder, answer) = Responder::with_refusals();
            let incoming = incoming(me, responder);
            let (network, here, to) = (network.clone(), address.clone(), to.clone());
            tokio::spawn(async move {
                let result = travel(&network, &here, &to, trip, incoming, answer).await;
                let lost = result.is_ok() && network.is_cut(&to.address, &here);
                let result = if lost { Err(SendError::TimedOut) } else { result };
                let _ = inbox.send(outcome(to.id, sequence, result)).await;
            });
            return;
        }
        // Without fault injection, the message is delivered before this returns.
        let (number, me, unwatched) = {
            let mut line = self.end.line();
            let Some((me, _)) = line.local.clone() else { return };
            let number = line.next;
            line.next += 1;
            line.open.insert(number, Open { to: to.clone(), sequence, until: Instant::now() + ANSWER_LIMIT });
            (number, me, !std::mem::replace(&mut line.watched, true))
        };
        if unwatched {
            tokio::spawn(Arc::clone(&self.end).watch());
        }
        let end = Arc::clone(&self.end);
        let responder = Responder::calling(move |answer| end.settle(number, meaning(answer)));
        let inbox = network.lock().inbox(address, to);
        // Report the error first: dropping the responder would report a different one.
        match inbox {
            Ok(inbox) => {
                let sent = inbox.try_send(incoming(me, responder));
                if sent.is_err() {
                    self.end.settle(number, Err(SendError::QueueFull { to: to.id.clone() }));
                }
            }
            Err(error) => {
                self.end.settle(number, Err(error));
                drop(responder);
            }
        }
    }
}

/// Delivers a request and its response with the injected faults.
async fn travel(
    network: &MemoryNetwork,
    from: &ServerAddress,
    to: &Peer,
    trip: Trip,
    incoming: Incoming,
    answer: oneshot::Receiver<Answer>,
) -> Result<Response, SendError> {
    tokio::time::sleep_until(trip.arrives).await;
    if trip.request_lost {
        drop((incoming, answer));
        tokio::time::sleep(ANSWER_LIMIT).await;
        return Err(SendError::TimedOut);
    }
    network.put(from, to, incoming)?;
    let result = wait_for(answer).await;
    if trip.answer_lost {
        tokio::time::sleep(ANSWER_LIMIT).await;
        return Err(SendError::TimedOut);
    }
    tokio::time::sleep(trip.back).await;
    result
}

async fn wait_for(answer: oneshot::Receiver<Answer>) -> Result<Response, SendError> {
    match tokio::time::timeout(ANSWER_LIMIT, answer).await {
        Ok(answer) => meaning(answer.ok()),
        Err(_) => Err(SendError::TimedOut),
    }
}

fn meaning(answer: Option<Answer>) -> Result<Response, SendError> {
    match answer {
        Some(answer) => answer.map_err(|cluster| SendError::OtherCluster { cluster }),
        None => Err(SendError::Broken(io::ErrorKind::ConnectionReset.into())),
    }
}

fn outcome(from: ServerId, sequence: Sequence, result: Result<Response, SendError>) -> Incoming {
    match result {
        Ok(response) => Incoming::Response { from, sequence, response },
        Err(reason) => Incoming::SendFailed { to: from, sequence, reason },
    }
}

impl Transport for MemoryTransport {
    fn start(&self, local: Peer, inbox: Inbox) {
        let End { network, address, .. } = &*self.end;
        network.lock().servers.insert(address.clone(), (local.id.clone(), inbox.clone()));
        self.end.line().local = Some((local, inbox));
    }

    fn local_address(&self) -> ServerAddress {
        self.end.address.clone()
    }

    fn send(&self, to: &Peer, sequence: Sequence, request: Request, regard: ExpectedPeer) {
        let is_append = matches!(request, Request::Append { .. });
        self.deliver(to, sequence, is_append, |from, responder| Incoming::Request {
            from,
            request,
            regard: Some(regard),
            responder,
        });
    }

    fn send_snapshot(
        &self,
        to: &Peer,
        sequence: Sequence,
        request: Request,
        regard: ExpectedPeer,
        mut state: SnapshotState,
        _checksum: Option<u64>,
    ) {
        let Request::InstallSnapshot { meta, .. } = &request else { return };
        let meta = meta.clone();
        let (chunks, receiver) = mpsc::channel(4);
        // Read inline: in tests a chunk is quick to read, and a paused clock would not wait for a separate
        // thread.
        tokio::spawn(async move {
            let mut chunk = vec![0; CHUNK];
            loop {
                let read = state.read(&mut chunk);
                let end = !matches!(read, Ok(n) if n > 0);
                let item = match read {
                    Ok(0) => break,
                    Ok(n) => Ok(Bytes::copy_from_slice(&chunk[..n])),
                    Err(error) => Err(error),
                };
                if chunks.send(item).await.is_err() || end {
                    break;
                }
            }
        });
        self.deliver(to, sequence, false, |from, responder| Incoming::Snapshot {
            from,
            request,
            regard: Some(regard),
            meta,
            state: receiver,
            wanted: None,
            responder,
        });
    }

    fn retain(&self, _members: &[ServerId]) {}

    fn shutdown(&self) {
        self.end.network.lock().servers.remove(&self.end.address);
        let mut line = self.end.line();
        line.local = None;
        line.open.clear();
    }
}
