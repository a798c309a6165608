//! The background tasks that measure disk space, and compact the log while it is low.

use std::sync::Arc;
use std::time::Duration;

use raft::RepairError;
use raft::core::Role;
use tokio::sync::Notify;

use super::DiskGuard;
use super::usage::poll;

/// How often to check the disk.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How often to snapshot to compact the log.
const RECLAIM_INTERVAL: Duration = Duration::from_secs(5);

/// Runs until the server stops.
pub(crate) async fn run(guard: Arc<DiskGuard>) {
    let compaction_due = Notify::new();
    tokio::join!(
        monitor_usage(&guard, &compaction_due),
        reclaim_space(&guard),
        compact_early(&guard, &compaction_due)
    );
}

async fn compact_early(guard: &DiskGuard, compaction_due: &Notify) {
    loop {
        compaction_due.notified().await;
        compact(guard).await;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Compacts the log up to what a durable state machine has persisted (its checkpoint), or else takes a snapshot.
async fn compact(guard: &DiskGuard) {
    if matches!(guard.raft.compact_to_checkpoint().await, Err(RepairError::Refused(_)))
        && let Err(error) = guard.raft.snapshot().await
    {
        tracing::debug!(%error, "cannot take a snapshot to compact the log");
    }
}

/// Measures the free space, and maintains the reserve: a placeholder file that is deleted when the disk fills up.
async fn monitor_usage(guard: &DiskGuard, compaction_due: &Notify) {
    let mut warned_about_reserve = false;
    loop {
        let (data_dir, was_low) = (guard.config.data_dir.clone(), guard.local_shortage().is_some());
        let log_bytes = guard.raft.current_metrics().bytes_since_snapshot as u64;
        let result = tokio::task::spawn_blocking(move || poll(&data_dir, log_bytes, was_low)).await;
        match result.expect("the disk check does not panic") {
            Ok((usage, is_low, reserve_result)) => {
                if let Err(error) = reserve_result
                    && !std::mem::replace(&mut warned_about_reserve, true)
                {
                    tracing::warn!(%error, "cannot reserve emergency disk space");
                }
                *guard.local_shortage.lock() = is_low.then(|| {
                    let (name, free_mib) = (&guard.config.node_name, (usage.free + usage.reserved) >> 20);
                    format!("{name} has {free_mib} MiB left for {}", guard.config.data_dir.display())
                });
                if is_low != was_low {
                    log_transition(guard, is_low);
                }
                if !is_low && usage.is_log_too_long(guard.config.raft.snapshot_threshold_bytes as u64) {
                    compaction_due.notify_waiters();
                }
            }
            Err(error) => tracing::debug!(%error, "cannot determine the free disk space"),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn log_transition(guard: &DiskGuard, is_low: bool) {
    match guard.local_shortage() {
        Some(reason) if is_low => tracing::warn!(
            "low disk space: {reason}; once no quorum has enough space, writes that add data are rejected; reads and \
             deletes continue"
        ),
        _ => tracing::info!("disk space is no longer low"),
    }
}

/// While space is low, compacts the log.
async fn reclaim_space(guard: &DiskGuard) {
    loop {
        tokio::time::sleep(RECLAIM_INTERVAL).await;
        let low_servers = guard.low_space_servers();
        if low_servers.is_empty() {
            continue;
        }
        if guard.raft.current_metrics().role == Role::Leader {
            // Old snapshots are deleted only when a new one is taken, and that needs a new log entry.
            let _ = guard.raft.barrier().await;
        }
        if low_servers.contains_key(guard.raft.id()) {
            compact(guard).await;
        }
    }
}
