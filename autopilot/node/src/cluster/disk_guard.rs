//! The disk space guard. Writes that add data are refused while the running voters with enough space are not a
//! quorum. Its tasks measure the disk, and compact the log when that frees needed space.
//!
//! Once half of the agent's state, and at least 16 MiB, is deleted, it also compacts without waiting for further writes. That
//! returns the memory of the deleted keys to the operating system.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use autopilot_operator::http::ApiError;
use parking_lot::Mutex;
use raft::internals::Repairs;
use raft::{Raft, RepairError, ServerId};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::reports::report::Report;
use super::reports::store::Reports;
use crate::config::AgentConfig;
use crate::machine::control::Control;
use crate::system::disk::budget::Budget;
use crate::system::disk::usage::{Demand, ReserveAction, Usage};
use crate::system::disk::volume;
use crate::system::{files, ticks};

/// The disk is measured before writes at this rate could use up its headroom, within the limits below.
const BYTES_PER_MILLISECOND: u64 = 2 << 20;
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(25);
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(1);
const EVICTION_WAIT: Duration = Duration::from_millis(250);
/// How long a reason to reclaim space must last, so that a series of deletions costs few snapshots.
const RECLAIM_DELAY: Duration = Duration::from_secs(5);
/// A smaller deletion waits for the next regular snapshot.
const SHRINK_BYTES_MIN: u64 = 16 << 20;

/// Tracks the servers that are low on disk space.
#[derive(Debug)]
pub(crate) struct DiskGuard {
    config: Arc<AgentConfig>,
    raft: Raft,
    budget: Arc<Budget>,
    reports: Arc<Reports>,
    /// A description of this server's lack of disk space, if it is low.
    local_shortage: Mutex<Option<String>>,
    /// The space that a database may take, as last measured.
    pub(crate) free_bytes: Mutex<Option<u64>>,
}

impl DiskGuard {
    pub(crate) fn new(
        config: Arc<AgentConfig>,
        raft: Raft,
        budget: Arc<Budget>,
        reports: Arc<Reports>,
    ) -> Self {
        Self { config, raft, budget, reports, local_shortage: Mutex::default(), free_bytes: Mutex::default() }
    }

    pub(crate) fn local_shortage(&self) -> Option<String> {
        self.local_shortage.lock().clone()
    }

    fn low_space_servers(&self) -> BTreeMap<ServerId, String> {
        let own = self.raft.id();
        let low = |it: &Report| {
            it.member.low_disk_space.clone().filter(|_| it.id != *own).map(|text| (it.id.clone(), text))
        };
        self.reports
            .select(low)
            .into_iter()
            .chain(self.local_shortage().map(|text| (own.clone(), text)))
            .collect()
    }

    /// Returns why the leader refuses writes that add data, or `None` if it accepts them.
    pub(crate) fn refusal(&self) -> Option<String> {
        let low_servers = self.low_space_servers();
        if low_servers.is_empty() {
            return None;
        }
        let members = self.raft.configuration().configuration;
        let low_voters: Vec<&str> =
            members.voters().filter_map(|voter| low_servers.get(&voter.id)).map(String::as_str).collect();
        let with_space = members
            .voters()
            .filter(|it| !low_servers.contains_key(&it.id) && !self.reports.is_silent(&it.id));
        (!low_voters.is_empty() && with_space.count() < members.quorum()).then(|| {
            format!(
                "not enough disk space: {}; free disk space (or delete keys of the agent), and writes resume automatically",
                low_voters.join("; ")
            )
        })
    }

    pub(crate) fn check(&self) -> Result<(), ApiError> {
        self.refusal().map_or(Ok(()), |reason| Err(ApiError::DiskFull(reason)))
    }
}

/// Returns a function that tells what the server needs space for, if it keeps `retained` snapshots.
pub(crate) fn demand(Control { raft, store, .. }: Control, retained: usize) -> impl Fn() -> Demand {
    move || {
        let metrics = raft.current_metrics();
        Demand {
            // The state is about to be replaced if it is behind the snapshot.
            state: store.snapshot_bytes().filter(|_| metrics.applied_index >= metrics.snapshot_index),
            log: metrics.bytes_since_snapshot as u64,
            snapshots_retained: retained.max(2) as u64,
            applied_index: metrics.applied_index.0,
            has_checkpoint: metrics.checkpoint_index.0 > 0,
        }
    }
}

/// Runs until the server stops.
pub(crate) async fn run(guard: Arc<DiskGuard>) {
    let (measured, usage) = watch::channel(Usage::default());
    tokio::join!(monitor_usage(&guard, measured), reclaim_space(&guard, usage));
}

async fn monitor_usage(guard: &DiskGuard, measured: watch::Sender<Usage>) {
    let mut warned_about_reserve = false;
    let mut eviction = JoinSet::new();
    loop {
        let enforced = enforce(guard, &mut eviction).await;
        let budget = Arc::clone(&guard.budget);
        let was_low = guard.local_shortage().is_some();
        let poll = move || {
            let usage = enforced.map_or_else(|| budget.measure(), Ok)?;
            let is_low = usage.is_low(was_low);
            Ok((usage, is_low, volume::adjust_reserve(&budget.data_dir, usage.reserve_action(is_low))))
        };
        let mut pause = POLL_INTERVAL_MAX;
        let is_settled =
            enforced.is_some_and(|it| it.reserve_action(it.is_low(was_low)) == ReserveAction::Keep);
        match if is_settled { poll() } else { files::unblock(poll).await } {
            Ok((usage, is_low, reserve_result)) => {
                if let Err(error) = reserve_result
                    && !std::mem::replace(&mut warned_about_reserve, true)
                {
                    tracing::warn!(%error, "cannot reserve emergency disk space");
                }
                *guard.local_shortage.lock() = is_low.then(|| {
                    let name = &guard.config.node_name;
                    let free_mib = usage.available() >> 20;
                    format!("{name} has {free_mib} MiB left for {}", guard.config.data_dir.display())
                });
                *guard.free_bytes.lock() = Some(usage.free.saturating_sub(usage.reserve_target()));
                if is_low != was_low {
                    log_transition(guard, is_low);
                }
                if guard.refusal().is_none() {
                    pause = Duration::from_millis(usage.headroom() / BYTES_PER_MILLISECOND);
                    // Disks of one size fill at the same time.
                    if is_low {
                        guard.reports.poll_now.notify_waiters();
                        pause = 4 * POLL_INTERVAL_MIN;
                    }
                }
                measured.send_replace(usage);
            }
            Err(error) => tracing::debug!(%error, "cannot determine the free disk space"),
        }
        ticks::next(pause.clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX)).await;
    }
}

/// Returns `None` while an eviction is slow. The backup directory may hang, and the disk must still be watched.
async fn enforce(guard: &DiskGuard, running: &mut JoinSet<io::Result<Usage>>) -> Option<Usage> {
    if running.try_join_next().is_none() && !running.is_empty() {
        return None;
    }
    let budget = Arc::clone(&guard.budget);
    running.spawn_blocking(move || budget.enforce());
    tokio::time::timeout(EVICTION_WAIT, running.join_next()).await.ok()??.ok()?.ok()
}

fn log_transition(guard: &DiskGuard, is_low: bool) {
    match guard.local_shortage() {
        Some(reason) if is_low => tracing::warn!(
            "low disk space: {reason}; once no quorum has enough space, writes that add data are rejected; reads continue"
        ),
        _ => tracing::info!("disk space is no longer low"),
    }
}

/// Compacts the log before it causes a shortage, during a shortage, and after the state has shrunk to half its size.
async fn reclaim_space(guard: &DiskGuard, mut measured: watch::Receiver<Usage>) {
    let (mut peak, mut due) = (0, None);
    while measured.changed().await.is_ok() {
        let (usage, is_low) = (*measured.borrow(), guard.local_shortage().is_some());
        peak = usage.demand.state.map_or(0, |state| state.max(usage.largest_snapshot).max(peak));
        let has_shrunk = usage.demand.state.is_some_and(|state| peak > state + state.max(SHRINK_BYTES_MIN));
        due = (is_low || has_shrunk).then(|| due.unwrap_or_else(|| Instant::now() + RECLAIM_DELAY));
        let is_due = due.take_if(|due| *due <= Instant::now()).is_some();
        if is_due && is_low {
            // Dropping the trailing entries needs no space, and may make room for the snapshot.
            guard.raft.compact_log().await;
        }
        let is_too_long = usage.is_log_too_long(guard.config.raft.snapshot_threshold_bytes as u64);
        let should_compact = if is_low { is_due && usage.may_reclaim() } else { is_due || is_too_long };
        if should_compact {
            compact(guard).await;
            if has_shrunk {
                // The trailing entries hold deleted values, in memory too.
                guard.raft.compact_log().await;
                peak = 0;
            }
            tokio::time::sleep(POLL_INTERVAL_MAX).await;
            measured.mark_unchanged();
        }
    }
}

async fn compact(guard: &DiskGuard) {
    // Even without a new entry, a snapshot displaces an older and larger one.
    if matches!(Repairs(&guard.raft).compact_to_checkpoint().await, Err(RepairError::Refused(_)))
        && let Err(error) = Repairs(&guard.raft).retake_snapshot().await
    {
        tracing::debug!(%error, "cannot take a snapshot to compact the log");
    }
}
