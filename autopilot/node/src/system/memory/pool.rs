//! Shares a number of bytes among clients.
//!
//! A client gets more only while it holds less than twice what is free, like a queue in a switch with a dynamic threshold.
//! One client can so take two thirds of the pool, and the next two thirds of the rest. The last grant may exceed the
//! pool, so no request is too large for it.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;

/// Admits one waiter at a time, in order of arrival.
type Queue = tokio::sync::Mutex<()>;

#[derive(Debug)]
pub(super) struct Pool {
    capacity: usize,
    state: Mutex<State>,
    queue: Queue,
    released: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// No client counts with more than its largest share, so that none can shut out the others.
    used: usize,
    waiters: usize,
    releases: u64,
    /// `None` may take the whole pool.
    clients: HashMap<Option<IpAddr>, Client>,
}

#[derive(Debug, Default)]
struct Client {
    held: usize,
    permits: usize,
    releases: u64,
    /// The permits that are [for writes](Permit::for_write).
    writes: usize,
    queue: Arc<Queue>,
}

/// Bytes that return to their pool when this is dropped.
#[derive(Debug)]
pub(super) struct Permit {
    pool: Arc<Pool>,
    client: Option<IpAddr>,
    /// `None` while it waits.
    bytes: Option<usize>,
    is_write: bool,
}

impl Pool {
    pub(super) fn new(capacity: usize) -> Arc<Self> {
        Arc::new(Self { capacity, state: Mutex::default(), queue: Queue::new(()), released: Notify::new() })
    }

    pub(super) fn free(&self) -> usize {
        self.capacity.saturating_sub(self.state.lock().used)
    }

    pub(super) fn has_waiters(&self) -> bool {
        self.state.lock().waiters > 0
    }

    /// Waits for room. Cancel safe.
    pub(super) async fn acquire(self: &Arc<Self>, client: Option<IpAddr>, bytes: usize) -> Permit {
        let (permit, queue) = self.enqueue(client);
        let _first_of_client = queue.lock().await;
        self.wait_until(|| !self.has_its_share(client)).await;
        let _first = self.queue.lock().await;
        self.wait_until(|| self.free() > 0).await;
        permit.grant(bytes)
    }

    pub(super) fn has_its_share(&self, client: Option<IpAddr>) -> bool {
        client.is_some() && self.held_by(client) > 2 * self.free()
    }

    /// Returns a number that changes while the queue in which the client waits moves.
    pub(super) fn progress(&self, client: Option<IpAddr>) -> u64 {
        let waits_for_itself = self.has_its_share(client);
        let state = self.state.lock();
        state.clients.get(&client).filter(|_| waits_for_itself).map_or(state.releases, |it| it.releases)
    }

    pub(super) fn has_writes_of(&self, client: Option<IpAddr>) -> bool {
        self.state.lock().clients.get(&client).is_some_and(|it| it.writes > 0)
    }

    /// Counts bytes that are already in use.
    pub(super) fn take(self: &Arc<Self>, client: Option<IpAddr>, bytes: usize) -> Permit {
        self.enqueue(client).0.grant(bytes)
    }

    /// Whether [`Pool::take`] has given the client more than [`Pool::acquire`] ever would.
    pub(super) fn is_overdrawn_by(&self, client: Option<IpAddr>) -> bool {
        self.holds_shares(client, 2)
    }

    /// Whether the client holds more than this many times its largest share.
    pub(super) fn holds_shares(&self, client: Option<IpAddr>, shares: usize) -> bool {
        self.held_by(client) > shares * self.share_max(client)
    }

    pub(super) async fn wait_until(&self, condition: impl Fn() -> bool) {
        loop {
            let released = self.released.notified();
            if condition() {
                return;
            }
            released.await;
        }
    }

    const fn share_max(&self, client: Option<IpAddr>) -> usize {
        if client.is_some() { self.capacity - self.capacity / 3 } else { self.capacity }
    }

    fn held_by(&self, client: Option<IpAddr>) -> usize {
        self.state.lock().clients.get(&client).map_or(0, |it| it.held)
    }

    fn enqueue(self: &Arc<Self>, client: Option<IpAddr>) -> (Permit, Arc<Queue>) {
        let mut state = self.state.lock();
        state.waiters += 1;
        let entry = state.clients.entry(client).or_default();
        entry.permits += 1;
        (Permit { pool: Arc::clone(self), client, bytes: None, is_write: false }, Arc::clone(&entry.queue))
    }
}

impl Permit {
    /// Marks the bytes as those of the response to a write.
    pub(super) fn for_write(mut self) -> Self {
        self.is_write = true;
        self.update(|client| client.writes += 1);
        self
    }

    fn grant(mut self, bytes: usize) -> Self {
        let bytes = bytes.min(self.pool.share_max(self.client));
        self.update(|client| client.held += bytes);
        self.bytes = Some(bytes);
        self
    }

    fn update(&self, change: impl FnOnce(&mut Client)) {
        let share_max = self.pool.share_max(self.client);
        let State { used, waiters, clients, .. } = &mut *self.pool.state.lock();
        *waiters -= usize::from(self.bytes.is_none());
        let client = clients.entry(self.client).or_default();
        *used -= client.held.min(share_max);
        change(client);
        *used += client.held.min(share_max);
        if client.permits == 0 {
            clients.remove(&self.client);
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let releases = u64::from(self.bytes.is_some());
        self.pool.state.lock().releases += releases;
        self.update(|client| {
            client.releases += releases;
            client.writes -= usize::from(self.is_write);
            client.held -= self.bytes.unwrap_or(0);
            client.permits -= 1;
        });
        self.pool.released.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn greedy_clients_leave_room_for_the_next() {
        let pool = Pool::new(64);
        let take_all = |number| {
            let acquire = || pool.acquire(Some([10, 0, 0, number].into()), 1).now_or_never();
            std::iter::from_fn(acquire).collect::<Vec<_>>()
        };
        let permits = [1, 2, 3, 4, 5].map(take_all);
        assert_eq!(permits.each_ref().map(Vec::len), [43, 15, 5, 1, 0]);
        drop(permits);
        assert_eq!(pool.free(), 64);
        assert!(!pool.has_waiters() && pool.state.lock().clients.is_empty());
    }

    #[test]
    fn overdraft_affects_only_its_client() {
        let (pool, client) = (Pool::new(30), Some([10, 0, 0, 1].into()));
        let _granted = [20, 1000].map(|bytes| pool.acquire(client, bytes).now_or_never().expect("room"));
        assert!(!pool.is_overdrawn_by(client));
        let _taken = pool.take(client, 1);
        assert!(pool.is_overdrawn_by(client));
        assert_eq!(pool.free(), 10);
    }
}
