//! What only a member's own `/metrics` show: when its process started, its database quota and its sync time.

use std::time::Duration;

use autopilot::ServerId;

use crate::notes;
use crate::versions::Note;

/// The kernel derives a start time from the wall clock, in whole seconds, so it can move by exactly one second
/// without a restart.
const START_JITTER_MS: u64 = 1000;
/// The share of the quota from which the operator is warned.
const QUOTA_WARNING_PERCENT: u64 = 80;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Process {
    /// The start time, in milliseconds since 1970. Autopilot detects a restart by a change of it.
    pub(crate) started: Option<u64>,
    pub(crate) quota: Option<u64>,
    /// The mean duration of the log syncs between the last two scrapes that saw any.
    pub(crate) sync_time: Option<Duration>,
    /// The number of log syncs so far, and their total duration in microseconds.
    syncs: Option<(u64, u64)>,
}

impl Process {
    pub(crate) fn update(&mut self, metrics: &str) {
        #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "the cast saturates")]
        let value = |name: &str, scale: f64| {
            let text = metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '))?;
            Some((text.trim().parse::<f64>().ok()? * scale).round() as u64)
        };
        let started = value("process_start_time_seconds", 1000.0);
        let restarted = |new: &u64| self.started.is_none_or(|old| old.abs_diff(*new) != START_JITTER_MS);
        self.started = started.filter(restarted).or(self.started);
        self.quota = value("etcd_server_quota_backend_bytes", 1.0).filter(|quota| *quota > 0);
        let syncs = value("etcd_disk_wal_fsync_duration_seconds_count", 1.0)
            .zip(value("etcd_disk_wal_fsync_duration_seconds_sum", 1e6));
        let mean = |((count, total), (count_before, total_before)): ((u64, u64), (u64, u64))| {
            total.checked_sub(total_before)?.checked_div(count.checked_sub(count_before)?)
        };
        self.sync_time = syncs.zip(self.syncs).and_then(mean).map(Duration::from_micros).or(self.sync_time);
        self.syncs = syncs;
    }
}

/// The database of a member that responds. Sizes are in bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Database {
    /// The id of the member that stores it.
    pub member: ServerId,
    /// The size of the file, which counts against the quota.
    pub size: u64,
    /// The size that would remain after a defragmentation.
    pub in_use: u64,
    /// The quota, if the member serves `/metrics` on its client URL.
    pub quota: Option<u64>,
}

impl Database {
    pub(crate) fn note(&self, name: &str) -> Option<Note> {
        let quota = self.quota.filter(|quota| self.size >= quota / 100 * QUOTA_WARNING_PERCENT)?;
        let remedy = if self.in_use < self.size / 2 {
            "defragment it"
        } else {
            "compact and defragment, or raise the quota"
        };
        let text = format!(
            "the database of {name} uses over {QUOTA_WARNING_PERCENT}% of its quota of {} MiB; {remedy}",
            quota >> 20
        );
        Some(Note { code: notes::NEAR_QUOTA, text })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_second_start_time_jitter_is_not_restart() {
        let mut process = Process::default();
        for (seconds, started) in
            [("1.0e+03", 1_000_000), ("1001", 1_000_000), ("1001.4", 1_001_400), ("x", 1_001_400)]
        {
            process.update(&format!(
                "etcd_server_quota_backend_bytes 2.147483648e+09\nprocess_start_time_seconds {seconds}\n"
            ));
            assert_eq!(
                process,
                Process { started: Some(started), quota: Some(2 << 30), ..Process::default() }
            );
        }
    }
}
