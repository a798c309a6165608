//! Derives a member's durable index from its status.
//!
//! etcd publishes the commit index of a batch before it syncs the batch, and starts the next batch only after the sync.
//! A member with a hung disk can therefore advance once more, but not twice. So a probe has two entries, and the first
//! one does not count as progress.

use autopilot::LogIndex;

use crate::wire::Status;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Progress {
    /// The index that the member last reported.
    reported: u64,
    pub(super) durable: LogIndex,
    /// Whether the last status showed a new index.
    pub(super) index_changed: bool,
}

impl Progress {
    /// `probe_start` is the index of the first entry of the latest probe.
    pub(super) fn observe(&mut self, status: &Status, probe_start: Option<u64>) {
        // A probe must also be applied: a member with a hung database stops acknowledging entries at the next
        // membership change. Otherwise the applied index is ignored, because it is stale after a snapshot.
        let applied = status.raft_applied_index.0;
        let awaits_apply = probe_start.is_some_and(|probe_start| (1..=probe_start).contains(&applied));
        let index = if awaits_apply { applied } else { status.raft_index.0 };
        self.index_changed = index != self.reported;
        let is_probe_start = probe_start == Some(index);
        if index.abs_diff(self.reported) > u64::from(is_probe_start) {
            self.durable = LogIndex(index - u64::from(is_probe_start));
        }
        self.reported = index;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::Number;

    #[test]
    fn probe_counts_once_second_entry_is_applied() {
        let mut progress = Progress::default();
        for (case, committed, applied, probe_start, durable) in [
            ("after a snapshot", 10, 3, None, 10),
            ("the sync of the first entry hangs", 11, 11, Some(11), 10),
            ("it still hangs at the next probe", 11, 11, Some(12), 10),
            ("a new probe follows an abandoned one", 12, 12, Some(12), 10),
            ("it recovers", 14, 14, Some(13), 14),
            ("the database hangs", 16, 14, Some(15), 14),
            ("under load", 900, 500, Some(15), 900),
            ("after a restore", 4, 4, Some(15), 4),
        ] {
            let status = Status {
                raft_index: Number(committed),
                raft_applied_index: Number(applied),
                ..Status::default()
            };
            progress.observe(&status, probe_start);
            assert_eq!(progress.durable, LogIndex(durable), "{case}");
        }
    }
}
