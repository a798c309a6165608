//! Limits connections, with some slots reserved for servers and operators.
//!
//! Clients keep idle connections, so at the limit those idle for longest are closed. If none is idle, a client is
//! rejected at once instead of waiting, while servers and operators can still connect.
//!
//! Up to 256 slots are reserved for other servers and for `/v1/operator/`, `/v1/agent/` and `/v1/snapshot`.

use std::sync::Arc;
use std::time::Duration;

use axum::http::Request;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::network::headers::{CLUSTER, HOPS};
use crate::network::security::capacity::ACTIVE_CONNECTIONS_MAX;

/// Of the first [`ACTIVE_CONNECTIONS_MAX`] slots, one in this many is reserved for servers and operators.
const RESERVED_DIVISOR: usize = 8;
/// At the limit, one in this many connections is closed, longest idle first.
const EVICTED_DIVISOR: usize = 32;
/// The timeout for request headers once the connection's slot is needed.
pub(super) const HEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// The retry interval for a slot, and how long a request waits for evicted connections to close.
const SLOT_WAIT: Duration = Duration::from_millis(100);
const OPERATOR_PATHS: [&str; 3] = ["/v1/operator/", "/v1/agent/", "/v1/snapshot"];

pub(super) struct Limiter {
    pools: Arc<Pools>,
    connections: Vec<Arc<Connection>>,
}

#[derive(Debug)]
struct Pools {
    size: usize,
    general: Arc<Semaphore>,
    /// Slots for servers, operators and connections without a request yet.
    reserved: Arc<Semaphore>,
}

#[derive(Debug)]
pub(super) struct Connection {
    /// When it became idle; `None` during a request.
    idle_since: Mutex<Option<Instant>>,
    /// Cancelled to evict it.
    pub(super) evicted: CancellationToken,
}

impl Connection {
    pub(super) fn new() -> Arc<Self> {
        Arc::new(Self { idle_since: Mutex::new(None), evicted: CancellationToken::new() })
    }

    pub(super) fn mark_busy(&self) {
        *self.idle_since.lock() = None;
    }

    pub(super) fn mark_idle(&self) {
        *self.idle_since.lock() = Some(Instant::now());
    }

    /// Resets the idle time after the client has read response data. Data that it sends does not count: the request
    /// might never end.
    pub(super) fn record_write(&self) {
        if let Some(since) = &mut *self.idle_since.lock() {
            *since = Instant::now();
        }
    }

    /// Resolves once no complete request has arrived for a while.
    pub(super) async fn stalled(&self) {
        while self.idle_since.lock().is_none_or(|since| since.elapsed() < HEADER_TIMEOUT) {
            tokio::time::sleep(SLOT_WAIT).await;
        }
    }
}

/// A connection slot, released on drop.
pub(super) struct Slot {
    pub(super) connection: Arc<Connection>,
    pools: Arc<Pools>,
    current_permit: Mutex<Permit>,
}

enum Permit {
    General { _permit: OwnedSemaphorePermit },
    Reserved { _permit: OwnedSemaphorePermit },
}

impl Slot {
    /// Returns whether connections should close when they can.
    pub(super) fn is_near_limit(&self) -> bool {
        self.pools.general.available_permits() < self.pools.size.min(ACTIVE_CONNECTIONS_MAX) / 4
    }

    /// Returns whether to serve a request: always if `is_privileged`, and otherwise only if it has or gets a general
    /// slot.
    pub(super) async fn admits(&self, is_privileged: bool) -> bool {
        if is_privileged || matches!(*self.current_permit.lock(), Permit::General { .. }) {
            return true;
        }
        let general = Arc::clone(&self.pools.general).acquire_owned();
        let Ok(Ok(permit)) = tokio::time::timeout(SLOT_WAIT, general).await else { return false };
        *self.current_permit.lock() = Permit::General { _permit: permit };
        true
    }
}

/// Returns whether a request comes from a server or an operator.
pub(super) fn is_privileged(request: &Request<impl Sized>) -> bool {
    let is_server = [HOPS, CLUSTER].iter().any(|name| request.headers().contains_key(*name));
    is_server || is_for_operators(request.uri().path())
}

pub(super) fn is_for_operators(path: &str) -> bool {
    OPERATOR_PATHS.iter().any(|prefix| path.starts_with(prefix))
}

impl Limiter {
    pub(super) fn new(size: usize) -> Self {
        let reserved = (size.min(ACTIVE_CONNECTIONS_MAX) / RESERVED_DIVISOR).max(1);
        let general = (size - reserved).max(1);
        let pools = Pools {
            size,
            general: Arc::new(Semaphore::new(general)),
            reserved: Arc::new(Semaphore::new(reserved)),
        };
        Self { pools: Arc::new(pools), connections: Vec::new() }
    }

    /// Acquires a slot. If no general one is free, takes a reserved one until the caller is known.
    ///
    /// Cancel safe.
    pub(super) async fn acquire(&mut self) -> Slot {
        let current_permit = loop {
            if let Ok(permit) = Arc::clone(&self.pools.general).try_acquire_owned() {
                break Permit::General { _permit: permit };
            }
            self.evict_idle();
            let reserved = Arc::clone(&self.pools.reserved).acquire_owned();
            if let Ok(permit) = tokio::time::timeout(SLOT_WAIT, reserved).await {
                break Permit::Reserved { _permit: permit.expect("the semaphore is never closed") };
            }
        };
        if self.connections.len() >= 2 * self.pools.size {
            self.remove_closed();
        }
        let connection = Connection::new();
        self.connections.push(Arc::clone(&connection));
        Slot { connection, pools: Arc::clone(&self.pools), current_permit: Mutex::new(current_permit) }
    }

    fn remove_closed(&mut self) {
        self.connections
            .retain(|connection| Arc::strong_count(connection) > 1 && !connection.evicted.is_cancelled());
    }

    fn evict_idle(&mut self) {
        self.remove_closed();
        let since = |connection: &Arc<Connection>| *connection.idle_since.lock();
        let mut idle: Vec<_> =
            self.connections.iter().filter_map(|c| since(c).map(|since| (since, c))).collect();
        idle.sort_by_key(|(since, _)| *since);
        for (_, connection) in idle.into_iter().take(1 + self.pools.size / EVICTED_DIVISOR) {
            connection.evicted.cancel();
        }
    }
}
