//! What a server knows about scheduled backups, and when the next one is due.
//!
//! Nothing is replicated. Each server remembers the latest backup that it knows of. It queries the others before it
//! takes one, and announces the result. So a lost record can cause an extra backup, but never a missing one.
//!
//! A replicated record would need a new command, and each backup would change the state that it has just saved.

use std::time::Duration;

use autopilot_operator::api::repair::Backup;
use serde::{Deserialize, Serialize};

/// One server's view.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(crate) struct BackupStatus {
    /// 0 if this server takes no backups.
    pub(crate) interval_ms: u64,
    /// When this server began to expect backups.
    pub(crate) since_unix_ms: u64,
    pub(crate) last: Option<Backup>,
    /// Whether this server is taking a backup now.
    pub(crate) is_running: bool,
    /// What that backup is waiting for.
    #[serde(skip)]
    pub(crate) waits_for: String,
    /// Whether it takes much longer than its size explains.
    #[serde(skip)]
    pub(crate) is_slow: bool,
    /// The time and the error of its last attempt, if that failed.
    pub(crate) failure: Option<(u64, String)>,
    /// When its last backup found room for fewer than `retain`, and a description.
    #[serde(skip)]
    pub(crate) shortage: Option<(u64, String)>,
}

impl BackupStatus {
    /// The age of the latest backup or, if there is none, the time since `since_unix_ms`. A backup time far in the
    /// future comes from a wrong clock, and is ignored.
    pub(crate) fn age(&self, now: u64) -> Duration {
        let last =
            self.last.as_ref().map(|last| last.time_unix_ms).filter(|time| self.is_plausible(*time, now));
        Duration::from_millis(now.saturating_sub(last.unwrap_or(self.since_unix_ms)))
    }

    /// Returns whether an attempt was running.
    pub(crate) fn end_attempt(&mut self) -> bool {
        self.is_slow = false;
        std::mem::take(&mut self.is_running)
    }

    const fn is_plausible(&self, time: u64, now: u64) -> bool {
        self.interval_ms == 0 || time <= now.saturating_add(self.interval_ms / 2)
    }

    pub(crate) const fn interval(&self) -> Duration {
        Duration::from_millis(self.interval_ms)
    }

    pub(crate) fn is_overdue(&self, now: u64) -> bool {
        self.interval_ms > 0 && self.age(now) > 2 * self.interval()
    }

    /// Whether this server should take a backup now. `delay` is how much longer it waits than the leader does.
    pub(crate) fn is_due(&self, now: u64, delay: Duration) -> bool {
        let has_backup = self.last.as_ref().is_some_and(|last| self.is_plausible(last.time_unix_ms, now));
        self.interval_ms > 0 && self.age(now) >= if has_backup { self.interval() + delay } else { delay }
    }

    /// Returns the error of the last attempt. It expires after two intervals, because another server may have taken
    /// over the backups.
    pub(crate) fn recent_failure(&self, now: u64) -> Option<&str> {
        self.if_recent(self.failure.as_ref()?, now)
    }

    pub(crate) fn recent_shortage(&self, now: u64) -> Option<&str> {
        self.if_recent(self.shortage.as_ref()?, now)
    }

    fn if_recent<'a>(&self, (time, text): &'a (u64, String), now: u64) -> Option<&'a str> {
        (now.saturating_sub(*time) <= self.interval_ms.saturating_mul(2)).then_some(text)
    }

    /// Keeps the later of two backups of this cluster, and returns whether that changed anything.
    pub(crate) fn record_backup(&mut self, other: Option<Backup>, cluster: &str, now: u64) -> bool {
        let previous = self.last.take();
        let known = previous.clone().into_iter().chain(other);
        let known =
            known.filter(|backup| backup.cluster == cluster && self.is_plausible(backup.time_unix_ms, now));
        self.last = known.max_by_key(|backup| backup.time_unix_ms);
        self.last != previous
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn backup(time_unix_ms: u64, cluster: &str) -> Option<Backup> {
        let mut backup = Backup::default();
        backup.time_unix_ms = time_unix_ms;
        backup.cluster = cluster.to_owned();
        Some(backup)
    }

    fn status() -> BackupStatus {
        BackupStatus { interval_ms: 100, since_unix_ms: 1000, ..BackupStatus::default() }
    }

    #[test]
    fn backup_is_due_after_one_interval_overdue_after_two() {
        let (mut status, follower) = (status(), Duration::from_millis(25));
        assert!(status.is_due(1000, Duration::ZERO) && !status.is_due(1000, follower));
        assert!(status.record_backup(backup(1010, "a"), "a", 1020));
        assert!(!status.is_due(1109, Duration::ZERO) && status.is_due(1110, Duration::ZERO));
        assert!(!status.is_due(1134, follower) && status.is_due(1135, follower));
        assert!(!status.is_overdue(1210) && status.is_overdue(1211));
    }

    #[test]
    fn foreign_or_future_backups_are_ignored() {
        let mut status = status();
        assert!(!status.record_backup(backup(1010, "b"), "a", 1020));
        assert!(!status.record_backup(backup(9000, "a"), "a", 1020));
        // The local clock is set back after a backup.
        status.record_backup(backup(9000, "a"), "a", 9000);
        assert!(status.is_due(1020, Duration::ZERO));
    }
}
