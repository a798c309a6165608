//! Scheduled backups continue, and the newest delivered one is kept.

use std::fs;
use std::path::PathBuf;

use super::availability::latency_allowance;
use crate::cluster::{BACKUP_INTERVAL, Cluster};
use crate::journal::Seconds;

/// Returns the backups for which the command has succeeded, oldest first.
pub(crate) fn delivered(cluster: &Cluster) -> Vec<PathBuf> {
    fs::read_to_string(cluster.site.receipts()).unwrap_or_default().lines().map(PathBuf::from).collect()
}

/// Returns the time after which a healthy cluster must have delivered a backup. The manual says two intervals.
pub(crate) fn deadline(cluster: &Cluster) -> Seconds {
    2.0 * BACKUP_INTERVAL + 20.0 + cluster.shape.state_mb as f64 + latency_allowance(cluster)
}

#[derive(Default)]
pub(super) struct Deliveries {
    count: usize,
    /// The last delivery, or the last time at which none could be expected.
    excused: Seconds,
}

impl Deliveries {
    pub(super) fn check(&mut self, cluster: &Cluster) {
        if cluster.shape.backups.is_none() {
            return;
        }
        let now = cluster.now();
        let journal = &cluster.journal;
        let backups = delivered(cluster);
        if backups.len() > self.count || now > cluster.workload.last_commit() + 5.0 {
            self.count = backups.len();
            self.excused = now;
        }
        let limit = deadline(cluster);
        if now > self.excused.max(cluster.truth.faulty).max(cluster.truth.changed) + limit {
            journal.violation(
                "resources/backup-overdue",
                format!("no backup was delivered in {limit} s without faults"),
            );
        }
        // A replaced machine takes its directory with it, and a new delivery may be what displaced the file.
        if let Some(newest) = backups.last()
            && !newest.exists()
            && newest.parent().is_some_and(|dir| dir.exists())
            && delivered(cluster) == backups
        {
            journal.violation(
                "resources/backup-deleted",
                format!("the newest delivered backup is gone: {}", newest.display()),
            );
        }
    }
}
