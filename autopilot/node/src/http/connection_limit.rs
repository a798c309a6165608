//! Who may be connected: a limited number, of which some places are for the other servers and for operators.
//!
//! Clients keep connections that they do not use. When there is no room left, those that have been idle for longest make some. Where
//! none are idle, a client hears so at once instead of waiting for nothing; and whoever can help still gets in.

use std::sync::Arc;
use std::time::Duration;

use axum::http::Request;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::headers::{CLUSTER, HOPS};

/// The part of all places that is kept for servers and operators.
const SHARED_PART: usize = 8;
/// When there is no room left, this part of all connections is ended: those that have been idle for longest.
const ENDED_PART: usize = 32;
/// How long the headers of a request may take to arrive once its place is needed.
pub(super) const HEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause before room is looked for again, and how long a request waits for those to go that make room for it.
const ROOM_PAUSE: Duration = Duration::from_millis(100);
/// What operators ask for.
const OPERATORS: [&str; 3] = ["/v1/operator/", "/v1/agent/", "/v1/snapshot"];

/// Places for connections.
pub(super) struct Room {
    places: Arc<Places>,
    taken: Vec<Arc<Connection>>,
}

#[derive(Debug)]
struct Places {
    size: usize,
    /// For everybody.
    free: Arc<Semaphore>,
    /// For servers and operators, and for whoever has not said yet what it wants.
    kept: Arc<Semaphore>,
}

/// What is known of one connection.
#[derive(Debug)]
pub(super) struct Connection {
    /// Since when it has waited for a request; `None` while one is answered.
    idle: Mutex<Option<Instant>>,
    /// Its place is needed.
    pub(super) end: CancellationToken,
}

impl Connection {
    pub(super) fn new() -> Arc<Self> {
        Arc::new(Self { idle: Mutex::new(None), end: CancellationToken::new() })
    }

    /// It has a request to be answered.
    pub(super) fn work(&self) {
        *self.idle.lock() = None;
    }

    /// It waits for a request from now on.
    pub(super) fn rest(&self) {
        *self.idle.lock() = Some(Instant::now());
    }

    /// It has taken a part of its answer, so it has not been idle for long. What it sends does not count: it could be the
    /// beginning of a request that never ends.
    pub(super) fn took(&self) {
        if let Some(since) = &mut *self.idle.lock() {
            *since = Instant::now();
        }
    }

    /// Returns once nothing has come for a while, or only the beginning of a request.
    pub(super) async fn stalled(&self) {
        while self.idle.lock().is_none_or(|since| since.elapsed() < HEADER_TIMEOUT) {
            tokio::time::sleep(ROOM_PAUSE).await;
        }
    }
}

/// A place that is taken until this is dropped.
pub(super) struct Place {
    pub(super) connection: Arc<Connection>,
    places: Arc<Places>,
    seat: Mutex<Seat>,
}

enum Seat {
    /// Among everybody's.
    Free { _permit: OwnedSemaphorePermit },
    /// Among those that are kept.
    Kept { _permit: OwnedSemaphorePermit },
}

impl Place {
    /// Whether connections should end once they can.
    pub(super) fn is_scarce(&self) -> bool {
        self.places.free.available_permits() < self.places.size / 4
    }

    /// Whether a request is served, which always is where it `helps`. One that is not has come when everybody's places were taken, and
    /// none got free for it.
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

/// Whether another server asks, or somebody who may be about to mend something.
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

    /// The next place. When everybody's are taken it is one of those that are kept, until it shows who has come.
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
