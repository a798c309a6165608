//! Divides the memory that a server holds beside its state.
//!
//! | sixteenths | for |
//! |---|---|
//! | 8 | the large requests and responses of clients |
//! | 2 | the commands that are made from those requests |
//! | 2 | large results, while they become responses |
//! | 1 | the large requests and responses of operators |
//! | 1 | the log cache, which also takes up to 3 that clients do not use |
//! | 2 | entries from the leader |
//!
//! *Large* means above 16 KiB. The default of 64 MiB has room for 64 values of 512 KiB at a time. One client address gets at
//! most two thirds of what the others leave (see `pool`), also through a follower.
//!
//! # When the budget is used up
//!
//! `server::http::admission` applies these rules to a large request or response:
//!
//! | request | waits | then gets |
//! |---|---|---|
//! | a write | for 5 s | 429 if its address has its whole share, otherwise 500 |
//! | a read | until its queue has stood still for 5 s | the same |
//! | an admitted watch | until its queue has stood still for 35 s | 500 |
//!
//! Such a refusal has `Retry-After`, and nothing has changed.
//!
//! * A large read of keys or sessions waits on the server that received it, and holds no response meanwhile. Only a server
//!   that is behind forwards it, and gives the leader 15 s. Reads leave a tenth of the forwarded requests to writes and
//!   renewals.
//! * An application's handler runs once, so its response is sent whatever the budget. An address with more than twice its
//!   share unread waits before a `GET` whose path and query have a large response in progress. Above four times its share,
//!   any other large response is replaced with a 500, which says that the handler has run and does not invite a retry.
//! * The response to a write is always sent. So an address with more than twice its share unread must read the large
//!   responses to its earlier writes before its next transaction or write to an application. Nothing else that is small
//!   ever waits.
//! * While requests wait, an upload that sends less than 16 KiB in 2 s is ended with 408.
//! * A response that watches share counts once. Above 1/16 of the budget, each gets its own stream.
//!
//! # Outside the budget
//!
//! `docs/operations/sizing.md` lists what an operator has to add. Two cases are rarer:
//!
//! * While a server repairs its log, it holds the entries that arrive until its next snapshot is stored.
//! * The budget covers the body of a request to an application's route only if it has a length of at most 2 MiB.
//!
//! The agent drops its keys before it loads a snapshot, so that it never holds two states. Reads on that server wait until
//! it is done.

mod downloads;
mod pool;

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use raft::Raft;
use tokio::sync::Notify;

pub(crate) use downloads::Download;
use downloads::Downloads;
use pool::{Permit, Pool};

/// How often the cache follows the clients' use, while that keeps it small.
const RESIZE_INTERVAL: Duration = Duration::from_millis(50);
const CACHE_PARTS: usize = 4;
const CEILING_SHARES: usize = 4;

/// Who asks for memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Account {
    Client(IpAddr),
    Operator,
}

impl Account {
    /// The responses that several clients share. They count as one more client, so they leave room to send them.
    pub(crate) const SHARED: Self = Self::Client(IpAddr::V4(Ipv4Addr::BROADCAST));
}

/// What the memory is for. A request reserves in this order, so that none waits in a cycle.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Holder {
    Request,
    /// The copy that a handler makes of a body that has arrived. No slow client holds one.
    Proposal,
    /// What a handler needs to build a response.
    Result,
    Response,
}

/// Memory that is freed when this is dropped.
#[derive(Debug)]
pub(crate) struct Reservation {
    _permit: Permit,
    bytes: usize,
    total: Arc<AtomicUsize>,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.total.fetch_sub(self.bytes, Relaxed);
    }
}

#[derive(Debug)]
pub(crate) struct MemoryBudget {
    /// A sixteenth of the budget.
    part: usize,
    clients: Arc<Pool>,
    proposals: Arc<Pool>,
    results: Arc<Pool>,
    operators: Arc<Pool>,
    /// The bytes of each [`Holder`].
    totals: [Arc<AtomicUsize>; 4],
    cache_must_shrink: Notify,
    pub(crate) downloads: Downloads,
}

impl MemoryBudget {
    pub(crate) fn new(bytes: usize) -> Arc<Self> {
        let part = bytes / 16;
        Arc::new(Self {
            part,
            clients: Pool::new(8 * part),
            proposals: Pool::new(2 * part),
            results: Pool::new(2 * part),
            operators: Pool::new(part),
            totals: Default::default(),
            cache_must_shrink: Notify::new(),
            downloads: Downloads::default(),
        })
    }

    pub(crate) const fn bytes(&self) -> usize {
        16 * self.part
    }

    /// Waits for room. Cancel safe.
    pub(crate) async fn reserve(&self, account: Account, holder: Holder, bytes: usize) -> Reservation {
        let (pool, client) = self.pool(account, holder);
        self.record(pool.acquire(client, bytes).await, holder, bytes)
    }

    /// Counts a response that is sent whatever the budget.
    pub(crate) fn charge(&self, account: Account, bytes: usize, is_write: bool) -> Reservation {
        let (pool, client) = self.pool(account, Holder::Response);
        let permit = pool.take(client, bytes);
        self.record(if is_write { permit.for_write() } else { permit }, Holder::Response, bytes)
    }

    /// Whether the account has read enough of what it was [charged](Self::charge) for. The response to a write may be
    /// small, so downloads alone never hold one up.
    pub(crate) fn may_be_charged(&self, account: Account, is_write: bool) -> bool {
        let (pool, client) = self.pool(account, Holder::Response);
        !pool.is_overdrawn_by(client) || (is_write && !pool.has_writes_of(client))
    }

    /// Whether the account is so far beyond its share that even a response that exists already is dropped.
    pub(crate) fn is_at_ceiling(&self, account: Account) -> bool {
        let (pool, client) = self.pool(account, Holder::Response);
        pool.holds_shares(client, CEILING_SHARES)
    }

    pub(crate) async fn wait_to_be_charged(&self, account: Account, is_write: bool) {
        self.pool(account, Holder::Response).0.wait_until(|| self.may_be_charged(account, is_write)).await;
    }

    /// Whether the account lacks room because of what it holds itself.
    pub(crate) fn has_its_share(&self, account: Account, holder: Holder) -> bool {
        let (pool, client) = self.pool(account, holder);
        pool.has_its_share(client)
    }

    /// Returns a number that changes while the account's queue moves.
    pub(crate) fn progress(&self, account: Account, holder: Holder) -> u64 {
        let (pool, client) = self.pool(account, holder);
        pool.progress(client)
    }

    /// Whether anything waits for the memory that bodies hold.
    pub(crate) fn is_contended(&self) -> bool {
        self.clients.has_waiters() || self.operators.has_waiters()
    }

    const fn pool(&self, account: Account, holder: Holder) -> (&Arc<Pool>, Option<IpAddr>) {
        match (account, holder) {
            (_, Holder::Proposal) => (&self.proposals, None),
            (_, Holder::Result) => (&self.results, None),
            (Account::Client(address), _) => (&self.clients, Some(address)),
            (Account::Operator, _) => (&self.operators, None),
        }
    }

    fn record(&self, permit: Permit, holder: Holder, bytes: usize) -> Reservation {
        let total = Arc::clone(&self.totals[holder as usize]);
        total.fetch_add(bytes, Relaxed);
        if self.cache_limit() < CACHE_PARTS * self.part {
            self.cache_must_shrink.notify_one();
        }
        Reservation { _permit: permit, bytes, total }
    }

    fn cache_limit(&self) -> usize {
        (self.part + self.clients.free()).min(CACHE_PARTS * self.part)
    }

    /// Runs until the server stops.
    pub(crate) async fn resize_cache(self: Arc<Self>, raft: Raft) {
        loop {
            let limit = self.cache_limit();
            raft.set_log_cache_bytes(limit).await;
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
        let [requests, proposals, results, responses] =
            self.totals.each_ref().map(|total| total.load(Relaxed));
        let holders = [
            ("log", log_bytes),
            ("requests", requests),
            ("proposals", proposals),
            ("responses", results + responses),
        ];
        for (holder, bytes) in holders {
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
    use futures_util::FutureExt as _;

    use super::*;

    const MIB: usize = 1 << 20;

    fn client(number: u8) -> Account {
        Account::Client([10, 0, 0, number].into())
    }

    #[tokio::test(start_paused = true)]
    async fn cache_yields_first_and_no_account_starves_the_others() {
        let budget = MemoryBudget::new(16 * MIB);
        let first = budget.reserve(client(1), Holder::Response, 5 * MIB).now_or_never().expect("its share");
        assert_eq!(budget.cache_limit(), 4 * MIB);

        let _second = budget.reserve(client(2), Holder::Response, 3 * MIB).now_or_never().expect("the rest");
        assert_eq!(budget.cache_limit(), MIB);
        assert!(budget.reserve(client(3), Holder::Request, 1).now_or_never().is_none());
        assert!(budget.reserve(client(1), Holder::Proposal, MIB).now_or_never().is_some());
        assert!(budget.reserve(Account::Operator, Holder::Request, MIB).now_or_never().is_some());

        let (_third, ()) =
            tokio::join!(biased; budget.reserve(client(3), Holder::Request, MIB), async { drop(first) });
        assert_eq!(budget.totals.each_ref().map(|total| total.load(Relaxed)), [MIB, 0, 0, 3 * MIB]);
    }

    #[tokio::test(start_paused = true)]
    async fn request_above_the_budget_runs_alone() {
        let budget = MemoryBudget::new(16 * MIB);
        let _body =
            budget.reserve(client(1), Holder::Request, 48 * MIB).now_or_never().expect("an unused budget");
        let _command =
            budget.reserve(client(1), Holder::Proposal, 48 * MIB).now_or_never().expect("no other command");
        assert!(budget.reserve(client(2), Holder::Proposal, 1).now_or_never().is_none());
    }

    #[test]
    fn limits_that_were_set_still_hold() {
        let config = fit_raft(raft::Config { inflight_bytes_max: 100, ..raft::Config::default() }, 16 * MIB);
        assert_eq!((config.inflight_bytes_max, config.uncommitted_bytes_max), (100, 4 * MIB));
    }
}
