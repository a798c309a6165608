//! Limits connections, with some slots reserved for servers and operators.
//!
//! Clients keep idle connections, so at the limit those idle for longest are closed. If none is idle, a client is
//! rejected at once instead of waiting, while servers and operators can still connect.

use std::sync::Arc;
use std::time::Duration;

use axum::http::Request;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::headers::{CLUSTER, HOPS};

/// One in this many slots is reserved for servers and operators.
const SHARED_PART: usize = 8;
/// At the limit, one in this many connections is closed, longest idle first.
const ENDED_PART: usize = 32;
/// The timeout for request headers once the connection's slot is needed.
pub(super) const HEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// The retry interval for a slot, and how long a request waits for evicted connections to close.
const ROOM_PAUSE: Duration = Duration::from_millis(100);
/// Operator path prefixes.
const OPERATORS: [&str; 3] = ["/v1/operator/", "/v1/agent/", "/v1/snapshot"];

/// The connection slots.
pub(super) struct Room {
    places: Arc<Places>,
    taken: Vec<Arc<Connection>>,
}

#[derive(Debug)]
struct Places {
    size: usize,
    /// General slots.
    free: Arc<Semaphore>,
    /// Slots for servers, operators and connections without a request yet.
    kept: Arc<Semaphore>,
}

/// The state of one connection.
#[derive(Debug)]
pub(super) struct Connection {
    /// When it became idle; `None` during a request.
    idle: Mutex<Option<Instant>>,
    /// Cancelled to evict it.
    pub(super) end: CancellationToken,
}

impl Connection {
    pub(super) fn new() -> Arc<Self> {
        Arc::new(Self { idle: Mutex::new(None), end: CancellationToken::new() })
    }

    /// Marks the connection as busy.
    pub(super) fn work(&self) {
        *self.idle.lock() = None;
    }

    /// Marks the connection as idle.
    pub(super) fn rest(&self) {
        *self.idle.lock() = Some(Instant::now());
    }

    /// Resets the idle time after the client has read response data. Data that it sends does not count: the request
    /// might never end.
    pub(super) fn took(&self) {
        if let Some(since) = &mut *self.idle.lock() {
            *since = Instant::now();
        }
    }

    /// Resolves once no complete request has arrived for a while.
    pub(super) async fn stalled(&self) {
        while self.idle.lock().is_none_or(|since| since.elapsed() < HEADER_TIMEOUT) {
            tokio::time::sleep(ROOM_PAUSE).await;
        }
    }
}

/// A connection slot, released on drop.
pub(super) struct Place {
    pub(super) connection: Arc<Connection>,
    places: Arc<Places>,
    seat: Mutex<Seat>,
}

enum Seat {
    /// A general slot.
    Free { _permit: OwnedSemaphorePermit },
    /// A reserved slot.
    Kept { _permit: OwnedSemaphorePermit },
}

impl Place {
    /// Returns whether connections should close when they can.
    pub(super) fn is_scarce(&self) -> bool {
        self.places.free.available_permits() < self.places.size / 4
    }

    /// Returns whether to serve a request: always if `helps`, and otherwise only if it has or gets a general slot.
    pub(super) async fn serves(&self, helps: bool) -> bool {
        if helps || matches!(*self.seat.lock(), Seat::Free { .. }) {
            return true;
        }
        let free = Arc::clone(&self.places.free).acquire_owned();
        let Ok(Ok(permit)) = tokio::time::timeout(ROOM_PAUSE, free).await else { return false };
        *self.seat.lock() = Seat::Free { _permit: permit };
        true
    }
}

/// Returns whether a request comes from a server or an operator.
pub(super) fn is_helper(request: &Request<impl Sized>) -> bool {
    let is_server = [HOPS, CLUSTER].iter().any(|name| request.headers().contains_key(*name));
    is_server || OPERATORS.iter().any(|path| request.uri().path().starts_with(path))
}

impl Room {
    pub(super) fn new(size: usize) -> Self {
        let kept = (size / SHARED_PART).max(1);
        let free = (size - kept).max(1);
        let places =
            Places { size, free: Arc::new(Semaphore::new(free)), kept: Arc::new(Semaphore::new(kept)) };
        Self { places: Arc::new(places), taken: Vec::new() }
    }

    /// Acquires a slot. If no general one is free, takes a reserved one until the caller is known.
    ///
    /// Cancel safe.
    pub(super) async fn place(&mut self) -> Place {
        let seat = loop {
            if let Ok(permit) = Arc::clone(&self.places.free).try_acquire_owned() {
                break Seat::Free { _permit: permit };
            }
            self.end_idle();
            let kept = Arc::clone(&self.places.kept).acquire_owned();
            if let Ok(permit) = tokio::time::timeout(ROOM_PAUSE, kept).await {
                break Seat::Kept { _permit: permit.expect("the semaphore is never closed") };
            }
        };
        if self.taken.len() >= 2 * self.places.size {
            self.forget_ended();
        }
        let connection = Connection::new();
        self.taken.push(Arc::clone(&connection));
        Place { connection, places: Arc::clone(&self.places), seat: Mutex::new(seat) }
    }

    fn forget_ended(&mut self) {
        self.taken.retain(|connection| Arc::strong_count(connection) > 1 && !connection.end.is_cancelled());
    }

    fn end_idle(&mut self) {
        self.forget_ended();
        let since = |connection: &Arc<Connection>| *connection.idle.lock();
        let mut idle: Vec<_> = self.taken.iter().filter_map(|c| since(c).map(|since| (since, c))).collect();
        idle.sort_by_key(|(since, _)| *since);
        for (_, connection) in idle.into_iter().take(1 + self.places.size / ENDED_PART) {
            connection.end.cancel();
        }
    }
}
