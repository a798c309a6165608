//! Up to 0.1.3, the values of the snapshot thresholds selected the schedule. They still do unless one is chosen.

use crate::config::{SNAPSHOT_THRESHOLD, SNAPSHOT_THRESHOLD_BYTES, SnapshotSchedule};

pub(crate) const fn implied(entries: u64, bytes: usize) -> SnapshotSchedule {
    match (entries, bytes) {
        (SNAPSHOT_THRESHOLD, SNAPSHOT_THRESHOLD_BYTES) => SnapshotSchedule::Adaptive,
        (SNAPSHOT_THRESHOLD, _) => SnapshotSchedule::ExactBytes,
        (_, SNAPSHOT_THRESHOLD_BYTES) => SnapshotSchedule::ExactEntries,
        _ => SnapshotSchedule::Exact,
    }
}
