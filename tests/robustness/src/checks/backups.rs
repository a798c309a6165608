//! Scheduled backups continue, and the newest delivered one is kept.

use std::fs;
use std::path::{Path, PathBuf};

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

/// Whether `backup` was taken after `other`, in the same directory and cluster. A paused server delivers its backup late.
fn is_newer(backup: &Path, other: &Path) -> bool {
    /// Splits `PREFIX-TIME-INDEX.snap`.
    fn parts(path: &Path) -> Option<(&str, &str, u64)> {
        let (rest, index) = path.to_str()?.strip_suffix(".snap")?.rsplit_once('-')?;
        let (prefix, time) = rest.rsplit_once('-')?;
        Some((prefix, time, index.parse().ok()?))
    }
    let Some(((prefix, time, index), (other_prefix, other_time, other_index))) =
        parts(backup).zip(parts(other))
    else {
        return false;
    };
    prefix == other_prefix && time >= other_time && index > other_index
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
            && !backups.iter().any(|backup| is_newer(backup, newest) && backup.exists())
            && delivered(cluster) == backups
        {
            journal.violation(
                "resources/backup-deleted",
                format!("the newest delivered backup is gone: {}", newest.display()),
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backup_is_newer_by_time_and_index() {
        let late = Path::new("d/app-c1-20270108T132707Z-999.snap");
        for (backup, expected) in [
            ("d/app-c1-20270108T132710Z-1803.snap", true),
            ("d/app-c1-20270108T132707Z-1000.snap", true),
            ("d/app-c1-20270108T132707Z-999.snap", false),
            // From before a rollback.
            ("d/app-c1-20270108T132600Z-1803.snap", false),
            // From a server whose clock is ahead.
            ("d/app-c1-20270108T142600Z-900.snap", false),
            ("d/app-c2-20270108T132710Z-1803.snap", false),
            ("e/app-c1-20270108T132710Z-1803.snap", false),
        ] {
            assert_eq!(is_newer(Path::new(backup), late), expected, "{backup}");
        }
    }
}
