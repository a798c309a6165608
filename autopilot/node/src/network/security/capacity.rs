//! Divides the file descriptors among clients, and counts the requests that a limit refuses.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use autopilot::Finding;
use autopilot_operator::http::ApiError;
use parking_lot::Mutex;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout};

use crate::system::notes;

const WATCHES_MAX: usize = 16_384;
/// The connections that watches leave for other requests.
pub(crate) const ACTIVE_CONNECTIONS_MAX: usize = 2048;
/// The descriptors that connections leave, for forwarded requests and for the server itself.
const RESERVED_FILES_MAX: usize = 3072;
/// Of those, the descriptors for Raft and storage.
const OWN_FILES_MAX: usize = 1024;
const FORWARD_WAIT: Duration = Duration::from_secs(5);
/// How long a finding outlasts the last refusal.
const FINDING_PERIOD: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Sizes {
    pub(crate) connections: usize,
    watches: usize,
    forwards: usize,
}

impl Sizes {
    pub(crate) fn of_this_process() -> Self {
        let limit = getrlimit(Resource::Nofile);
        // The soft limit exists for programs that cannot handle more than 1,024 files.
        let _ = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit });
        let files = getrlimit(Resource::Nofile).current.and_then(|files| usize::try_from(files).ok());
        Self::for_files(files.unwrap_or(usize::MAX))
    }

    fn for_files(files: usize) -> Self {
        let reserved = RESERVED_FILES_MAX.min(files / 8 * 3);
        let connections = (files - reserved).min(WATCHES_MAX + ACTIVE_CONNECTIONS_MAX);
        let watches = connections - ACTIVE_CONNECTIONS_MAX.min(connections / 5);
        Self { connections, watches, forwards: reserved - OWN_FILES_MAX.min(files.div_ceil(6)) }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Limit {
    Connections,
    Watches,
    Forwards,
    Memory,
    ClientConnections,
    ClientRate,
}

impl Limit {
    const LABELS: [(Self, &str); 6] = [
        (Self::Connections, "connections"),
        (Self::Watches, "watches"),
        (Self::Forwards, "forwards"),
        (Self::Memory, "memory"),
        (Self::ClientConnections, "client_connections"),
        (Self::ClientRate, "client_rate"),
    ];

    fn describe(self, sizes: Sizes) -> String {
        match self {
            Self::Connections => format!("all of its {} connections are busy", sizes.connections),
            Self::Watches => format!("a client has used its share of {} watches", sizes.watches),
            Self::Forwards => "too many requests wait for the leader".to_owned(),
            Self::Memory => "large requests and responses need more than memory_budget_mib".to_owned(),
            Self::ClientConnections => "a client has reached limits.connections".to_owned(),
            Self::ClientRate => "a client has reached limits.requests_per_second".to_owned(),
        }
    }
}

/// What a request does at the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Forward {
    /// It waits for a change, as the queries of the operator API do.
    Blocking,
    Read,
    Write,
}

#[derive(Debug)]
pub(crate) struct Capacity {
    pub(crate) sizes: Sizes,
    watches: Arc<Mutex<Watches>>,
    forwards: Arc<Semaphore>,
    /// The forwards that reads may take.
    forwarded_reads: Arc<Semaphore>,
    refusals: Mutex<BTreeMap<Limit, Refusals>>,
}

#[derive(Debug, Default)]
struct Watches {
    total: usize,
    by_client: BTreeMap<IpAddr, usize>,
}

#[derive(Debug)]
struct Refusals {
    count: u64,
    last: Instant,
    /// The first in a series, so that the finding does not change with each refusal.
    client: IpAddr,
}

impl Default for Capacity {
    fn default() -> Self {
        Self::new(Sizes::of_this_process())
    }
}

impl Capacity {
    fn new(sizes: Sizes) -> Self {
        let forwards = Arc::new(Semaphore::new(sizes.forwards));
        let forwarded_reads = Arc::new(Semaphore::new(sizes.forwards - sizes.forwards / 10));
        Self { sizes, watches: Arc::default(), forwards, forwarded_reads, refusals: Mutex::default() }
    }

    /// Counts a watch until the result is dropped.
    ///
    /// One address may be a load balancer, so any may watch on 70 % of the connections. Beyond that, a client gets
    /// more only while it has fewer than are free, which evens out the shares as watches are renewed.
    pub(crate) fn admit_watch(&self, client: IpAddr) -> Result<WatchPermit, ApiError> {
        let mut watches = self.watches.lock();
        let free = self.sizes.watches - watches.total;
        let held = watches.by_client.get(&client).copied().unwrap_or(0);
        if watches.total >= self.sizes.connections * 7 / 10 && held >= free {
            self.record_refusal(Limit::Watches, client);
            return Err(ApiError::Busy(format!(
                "too many blocking queries: {client} has {held} of this server's {}; retry later or use another server",
                self.sizes.watches
            )));
        }
        watches.total += 1;
        watches.by_client.insert(client, held + 1);
        Ok(WatchPermit { watches: Arc::clone(&self.watches), client })
    }

    /// Waits briefly until a request may open a connection to the leader. Those that block there leave a fifth to the others.
    /// Reads may queue for the leader's memory, so they leave a tenth to writes and renewals.
    pub(crate) async fn admit_forward(
        &self,
        client: IpAddr,
        kind: Forward,
    ) -> Result<(OwnedSemaphorePermit, Option<OwnedSemaphorePermit>), ApiError> {
        let acquire = async {
            let read = match kind {
                Forward::Write => None,
                _ => Arc::clone(&self.forwarded_reads).acquire_owned().await.ok(),
            };
            Arc::clone(&self.forwards).acquire_owned().await.map(|permit| (permit, read))
        };
        if (kind != Forward::Blocking || self.forwards.available_permits() > self.sizes.forwards / 5)
            && let Ok(Ok(permits)) = timeout(FORWARD_WAIT, acquire).await
        {
            return Ok(permits);
        }
        self.record_refusal(Limit::Forwards, client);
        let text =
            "too many requests wait for the leader; nothing was changed: retry later or use another server";
        Err(ApiError::Unavailable(text.to_owned()))
    }

    pub(crate) fn record_refusal(&self, limit: Limit, client: IpAddr) {
        let now = Instant::now();
        let mut all = self.refusals.lock();
        let refusals = all.entry(limit).or_insert(Refusals { count: 0, last: now, client });
        if now - refusals.last >= FINDING_PERIOD {
            refusals.client = client;
        }
        refusals.count += 1;
        refusals.last = now;
    }

    pub(crate) fn finding(&self, name: &str) -> Option<Finding> {
        let all = self.refusals.lock();
        let causes: Vec<String> = all
            .iter()
            .filter(|(_, refusals)| refusals.last.elapsed() < FINDING_PERIOD)
            .map(|(limit, refusals)| {
                format!("{} (first refused: {})", limit.describe(self.sizes), refusals.client)
            })
            .collect();
        let text = || format!("{name} refuses requests, because {}", causes.join(", and "));
        (!causes.is_empty()).then(|| Finding::new(notes::LIMIT_REACHED, text()))
    }

    #[allow(clippy::cast_precision_loss, reason = "gauges are floating-point numbers")]
    pub(crate) fn report_metrics(&self) {
        const WATCHES: &str = "autopilot_watches";
        const LIMIT: &str = "autopilot_watches_limit";
        const REFUSED: &str = "autopilot_requests_refused_total";
        metrics::describe_gauge!(
            WATCHES,
            "the blocking queries on keys and sessions that wait on this server"
        );
        metrics::gauge!(WATCHES).set(self.watches.lock().total as f64);
        metrics::describe_gauge!(LIMIT, "how many of them this server admits");
        metrics::gauge!(LIMIT).set(self.sizes.watches as f64);
        metrics::describe_counter!(REFUSED, "the requests that this server refused, by limit");
        for (limit, label) in Limit::LABELS {
            let count = self.refusals.lock().get(&limit).map_or(0, |refusals| refusals.count);
            metrics::counter!(REFUSED, "limit" => label).absolute(count);
        }
    }
}

#[derive(Debug)]
pub(crate) struct WatchPermit {
    watches: Arc<Mutex<Watches>>,
    client: IpAddr,
}

impl Drop for WatchPermit {
    fn drop(&mut self) {
        let mut watches = self.watches.lock();
        watches.total -= 1;
        match watches.by_client.get_mut(&self.client) {
            Some(held) if *held > 1 => *held -= 1,
            _ => drop(watches.by_client.remove(&self.client)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client(number: u8) -> IpAddr {
        [10, 0, 0, number].into()
    }

    #[test]
    fn clients_leave_descriptors_for_raft_and_storage() {
        for (files, watches, left) in [(1024, 512, 171), (4096, 2048, 683), (21_504, 16_384, 1024)] {
            let sizes = Sizes::for_files(files);
            assert_eq!((sizes.watches, files - sizes.connections - sizes.forwards), (watches, left));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn watches_are_shared_only_near_the_limit() {
        let capacity = Capacity::new(Sizes::for_files(usize::MAX));
        let take_all =
            |number| Vec::from_iter(std::iter::from_fn(|| capacity.admit_watch(client(number)).ok()));
        let permits = [1, 2, 3].map(take_all);
        assert_eq!(permits.each_ref().map(Vec::len), [12_902, 1741, 871]);
        drop(permits);
        assert!(capacity.watches.lock().by_client.is_empty());

        assert!(format!("{:?}", capacity.finding("n1")).contains("10.0.0.1"));
        tokio::time::advance(FINDING_PERIOD).await;
        assert!(capacity.finding("n1").is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn blocking_queries_and_reads_leave_room_for_writes() {
        let capacity = Capacity::new(Sizes { connections: 8, watches: 6, forwards: 10 });
        let mut held = Vec::new();
        for (kind, admitted) in [(Forward::Blocking, 8), (Forward::Read, 1), (Forward::Write, 1)] {
            let results =
                futures_util::future::join_all([kind; 10].map(|it| capacity.admit_forward(client(1), it)))
                    .await;
            assert_eq!(results.iter().flatten().count(), admitted, "{kind:?}");
            assert!(results.iter().all(|it| it.as_ref().err().is_none_or(ApiError::may_be_retried)));
            held.push(results);
        }
    }
}
