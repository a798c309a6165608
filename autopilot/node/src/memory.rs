//! Divides the memory that a server holds beside its state.
//!
//! | sixteenths | for |
//! |---|---|
//! | 10 | the large requests and responses of clients |
//! | 1 | those of operators |
//! | 1 | the log cache, which also takes up to 3 that clients do not use |
//! | 4 | entries from the leader, and their copy for the disk |

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use raft::Raft;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};

/// How long a request waits for memory.
const WAIT: Duration = Duration::from_secs(5);
/// How often the cache follows the clients' use, while that keeps it small.
const RESIZE_INTERVAL: Duration = Duration::from_millis(50);
/// A request is in memory as its body, as a command, and as the bytes for the disk or the leader.
const REQUEST_COPIES: usize = 3;
const CLIENT_PARTS: usize = 10;
const CACHE_PARTS: usize = 4;

/// Who asks for memory.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Account {
    /// It gets at most half of what all clients have.
    Client(IpAddr),
    Operator,
}

/// What the memory is for, with its size in bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Use {
    Request(usize),
    Response(usize),
}

/// Memory that is freed when this is dropped.
#[derive(Debug)]
pub(crate) struct Reservation {
    permit: OwnedSemaphorePermit,
    _share: Option<OwnedSemaphorePermit>,
    holder: Arc<AtomicUsize>,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.holder.fetch_sub(self.permit.num_permits(), Relaxed);
    }
}

/// All counts are in KiB.
#[derive(Debug)]
pub(crate) struct MemoryBudget {
    /// A sixteenth of the budget.
    part: usize,
    clients: Arc<Semaphore>,
    shares: Mutex<HashMap<IpAddr, Weak<Semaphore>>>,
    operators: Arc<Semaphore>,
    requests: Arc<AtomicUsize>,
    responses: Arc<AtomicUsize>,
    cache_must_shrink: Notify,
}

impl MemoryBudget {
    pub(crate) fn new(bytes: usize) -> Arc<Self> {
        let part = (bytes / 16) >> 10;
        Arc::new(Self {
            part,
            clients: Arc::new(Semaphore::new(CLIENT_PARTS * part)),
            shares: Mutex::default(),
            operators: Arc::new(Semaphore::new(part)),
            requests: Arc::default(),
            responses: Arc::default(),
            cache_must_shrink: Notify::new(),
        })
    }

    pub(crate) const fn bytes(&self) -> usize {
        (16 * self.part) << 10
    }

    /// Waits briefly, in order of arrival. What is larger than its account's limit takes all of it.
    pub(crate) async fn reserve(&self, account: Account, purpose: Use) -> Option<Reservation> {
        let (bytes, holder) = match purpose {
            Use::Request(bytes) => (bytes.saturating_mul(REQUEST_COPIES), &self.requests),
            Use::Response(bytes) => (bytes, &self.responses),
        };
        let acquire = async |pool: Arc<Semaphore>, parts: usize| {
            let kib = bytes.div_ceil(1 << 10).min(parts * self.part);
            pool.acquire_many_owned(u32::try_from(kib).ok()?).await.ok()
        };
        let permits = async {
            Some(match account {
                Account::Client(address) => {
                    let share = acquire(self.share_of(address), CLIENT_PARTS / 2).await?;
                    (acquire(Arc::clone(&self.clients), CLIENT_PARTS).await?, Some(share))
                }
                Account::Operator => (acquire(Arc::clone(&self.operators), 1).await?, None),
            })
        };
        let (permit, share) = tokio::time::timeout(WAIT, permits).await.ok()??;
        holder.fetch_add(permit.num_permits(), Relaxed);
        if self.cache_limit() < CACHE_PARTS * self.part {
            self.cache_must_shrink.notify_one();
        }
        Some(Reservation { permit, _share: share, holder: Arc::clone(holder) })
    }

    fn share_of(&self, address: IpAddr) -> Arc<Semaphore> {
        let mut shares = self.shares.lock();
        shares.get(&address).and_then(Weak::upgrade).unwrap_or_else(|| {
            shares.retain(|_, share| share.strong_count() > 0);
            let share = Arc::new(Semaphore::new(CLIENT_PARTS / 2 * self.part));
            shares.insert(address, Arc::downgrade(&share));
            share
        })
    }

    fn cache_limit(&self) -> usize {
        (self.part + self.clients.available_permits()).min(CACHE_PARTS * self.part)
    }

    /// Runs until the server stops.
    pub(crate) async fn resize_cache(self: Arc<Self>, raft: Raft) {
        loop {
            let limit = self.cache_limit();
            raft.set_log_cache_bytes(limit << 10).await;
            if limit < CACHE_PARTS * self.part {
                tokio::time::sleep(RESIZE_INTERVAL).await;
            } else {
                self.cache_must_shrink.notified().await;
            }
        }
    }

    #[allow(clippy::cast_precision_loss, reason = "gauges are floating-point numbers")]
    pub(crate) fn report_metrics(&self, log_bytes: usize) {
        const BUDGET: &str = "autopilot_memory_budget_bytes";
        const HELD: &str = "autopilot_memory_bytes";
        metrics::describe_gauge!(BUDGET, "the limit on this server's memory beside its state");
        metrics::gauge!(BUDGET).set(self.bytes() as f64);
        metrics::describe_gauge!(HELD, "the part of the memory budget that is in use, by holder");
        let [requests, responses] = [&self.requests, &self.responses].map(|kib| kib.load(Relaxed) << 10);
        for (holder, bytes) in [("log", log_bytes), ("requests", requests), ("responses", responses)] {
            metrics::gauge!(HELD, "holder" => holder).set(bytes as f64);
        }
    }
}

/// Fits the limits that still have their defaults to a budget of `bytes`.
pub(crate) fn fit_raft(mut config: raft::Config, bytes: usize) -> raft::Config {
    let defaults = raft::Config::default();
    if config.inflight_bytes_max == defaults.inflight_bytes_max {
        config.inflight_bytes_max = bytes / 8;
    }
    // More than clients can have in progress. It bounds the commands of those that have given up.
    if config.uncommitted_bytes_max == defaults.uncommitted_bytes_max {
        config.uncommitted_bytes_max = bytes / 4;
    }
    config
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    fn client(number: u8) -> Account {
        Account::Client([10, 0, 0, number].into())
    }

    #[tokio::test(start_paused = true)]
    async fn cache_yields_first_and_no_account_starves_the_others() {
        let budget = MemoryBudget::new(16 * MIB);
        let first = budget.reserve(client(1), Use::Response(5 * MIB)).await.expect("its share");
        assert!(budget.reserve(client(1), Use::Request(1)).await.is_none());
        assert_eq!(budget.cache_limit() << 10, 4 * MIB);

        let _second = budget.reserve(client(2), Use::Response(5 * MIB)).await.expect("the other half");
        assert_eq!(budget.cache_limit() << 10, MIB);
        assert!(budget.reserve(client(3), Use::Request(1)).await.is_none());
        assert!(budget.reserve(Account::Operator, Use::Request(MIB)).await.is_some());

        let (third, ()) =
            tokio::join!(biased; budget.reserve(client(3), Use::Request(MIB)), async { drop(first) });
        assert!(third.is_some());
        assert_eq!(
            [&budget.requests, &budget.responses].map(|kib| kib.load(Relaxed) << 10),
            [3 * MIB, 5 * MIB]
        );
    }

    #[tokio::test(start_paused = true)]
    async fn request_above_the_budget_runs_alone() {
        let budget = MemoryBudget::new(16 * MIB);
        let _large = budget.reserve(client(1), Use::Request(48 * MIB)).await.expect("an unused budget");
        assert!(budget.reserve(client(2), Use::Request(1)).await.is_none());
    }

    #[test]
    fn limits_that_were_set_still_hold() {
        let config = fit_raft(raft::Config { inflight_bytes_max: 100, ..raft::Config::default() }, 16 * MIB);
        assert_eq!((config.inflight_bytes_max, config.uncommitted_bytes_max), (100, 4 * MIB));
    }
}
