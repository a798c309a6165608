//! How much space a server needs, and what follows from the space that it has.
//!
//! The file `reserve` in the data directory holds back 1/32 of the disk, at most 32 MiB. If another program fills the disk,
//! the server releases it. If that space runs out too, the server waits, and neither leads nor acknowledges writes.
//!
//! A server needs room for its next snapshot, and the agent for three snapshots of its current keys in all. It is *low on
//! space* if either would leave less than half the reserve's size free: 16 MiB on a disk of 1 GiB or more. Before that, it
//! takes snapshots early to shorten its log. On a disk below 1 GiB, it also uses smaller log segments.
//!
//! For an application, the next snapshot is estimated as the largest stored one plus the log since. A state in a database
//! may have no stored snapshot, so the next may not fit. It then fails, with the finding `snapshots-fail`.
//!
//! Only the volume of the data directory is measured, even if `log` or `snapshots` is on another.

/// The reserve's size: this fraction of the disk, up to a limit. It fits tens of thousands of deletions.
const RESERVE_DIVISOR: u64 = 32;
const RESERVE_BYTES_MAX: u64 = 32 << 20;
/// Less than this is not worth a snapshot, even on a full disk.
const GAIN_BYTES_MIN: u64 = 1 << 20;

/// What the server knows about its data without reading the disk.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Demand {
    /// The size of a snapshot taken now, if the state machine knows it.
    pub(crate) state: Option<u64>,
    /// The size of the log since the last snapshot.
    pub(crate) log: u64,
    pub(crate) snapshots_retained: u64,
    pub(crate) applied_index: u64,
    /// Whether the state is in files of its own, so that there may be no snapshot.
    pub(crate) has_checkpoint: bool,
}

/// A measurement of the data disk, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Usage {
    pub(crate) size: u64,
    pub(crate) free: u64,
    /// The size of the reserve: a file that is deleted when the disk fills, so that deletions can still be logged.
    pub(crate) reserved: u64,
    /// All finished snapshots.
    pub(crate) snapshots: u64,
    pub(crate) largest_snapshot: u64,
    /// The part of the next snapshot that is already written or received.
    pub(crate) written: u64,
    /// The size of a database's WAL. The database may yet grow by as much.
    pub(crate) journal: u64,
    pub(crate) demand: Demand,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReserveAction {
    Keep,
    Release,
    Allocate(u64),
}

impl Usage {
    pub(crate) const fn available(&self) -> u64 {
        self.free + self.reserved
    }

    /// The target size of the reserve, which is also the unit of all margins.
    pub(crate) fn reserve_target(&self) -> u64 {
        (self.size / RESERVE_DIVISOR).min(RESERVE_BYTES_MAX)
    }

    /// The log takes space a segment at a time, and that step must fit within the margins.
    pub(crate) fn segment_bytes(&self) -> u64 {
        (self.reserve_target() / 2).max(1 << 20)
    }

    /// If the size of the state is unknown, every logged byte may have added to it.
    pub(crate) fn next_snapshot(&self) -> u64 {
        self.demand.state.unwrap_or(self.largest_snapshot + self.demand.log)
    }

    /// What the snapshots and the log take now, and what they will take once all snapshots are of the current state.
    fn stored_and_compacted(&self) -> Option<(u64, u64)> {
        Some((self.snapshots + self.demand.log, self.demand.snapshots_retained * self.demand.state?))
    }

    /// The space that must stay available, so that the next snapshot and all later ones fit.
    fn needed(&self) -> u64 {
        let growth = self.stored_and_compacted().map_or(0, |(now, later)| later.saturating_sub(now));
        (self.next_snapshot() + growth).saturating_sub(self.written)
            + self.journal
            + self.reserve_target() * 3 / 2
    }

    /// How much of the space of the snapshot that was being written `before` has yet to come back. The oldest snapshot
    /// and the log are deleted only after it is finished, and that moment is no shortage.
    pub(crate) const fn unreleased_since(&self, before: &Self) -> u64 {
        before.written.saturating_sub(self.free.saturating_sub(before.free))
    }

    /// The space that is left before writes are refused.
    pub(crate) fn headroom(&self) -> u64 {
        self.available().saturating_sub(self.needed())
    }

    /// Whether to refuse new data. Recovery needs a margin, so that one write cannot flip the result.
    pub(crate) fn is_low(&self, was_low: bool) -> bool {
        self.available() < self.needed() + if was_low { self.reserve_target() / 2 } else { 0 }
    }

    /// Whether old backups and evidence take space from the log or from the next backup, of which `begun` bytes exist.
    pub(crate) fn is_crowded(&self, begun: u64) -> bool {
        self.headroom() < self.next_snapshot().saturating_sub(begun) + 4 * self.reserve_target()
    }

    /// The space that is left before the disk is crowded.
    pub(crate) fn spare(&self) -> u64 {
        self.headroom().saturating_sub(self.next_snapshot() + 4 * self.reserve_target())
    }

    /// Whether to take a snapshot early, because as much log again would cause a shortage.
    pub(crate) fn is_log_too_long(&self, threshold: u64) -> bool {
        let Demand { log, state, .. } = self.demand;
        let cost = if state.is_some() { log } else { 2 * log };
        log >= threshold.min(2 * self.reserve_target())
            && self.written == 0
            && self.headroom() < cost + self.reserve_target() / 2
    }

    /// Whether a snapshot may fit and free some space.
    pub(crate) fn may_reclaim(&self) -> bool {
        self.stored_and_compacted().is_none_or(|(now, later)| {
            now > later + GAIN_BYTES_MIN && self.available() > self.next_snapshot()
        })
    }

    pub(crate) fn reserve_action(&self, low: bool) -> ReserveAction {
        let reserve = self.reserve_target();
        if self.reserved > 0 && self.free < reserve / 16 {
            ReserveAction::Release
        } else if self.reserved == 0 && !low {
            ReserveAction::Allocate(reserve)
        } else {
            ReserveAction::Keep
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    /// The reserve of a 320 MiB disk.
    const RESERVED: u64 = 10 * MIB;

    fn usage(free: u64, reserved: u64, snapshot: u64) -> Usage {
        Usage { size: 320 * MIB, free, reserved, largest_snapshot: snapshot, ..Usage::default() }
    }

    /// A disk that holds nothing else. All sizes are in MiB.
    fn disk(size: u64, snapshots: [u64; 2], log: u64, state: Option<u64>) -> Usage {
        let [older, newer] = snapshots.map(|it| it * MIB);
        let demand = Demand {
            state: state.map(|it| it * MIB),
            log: log * MIB,
            snapshots_retained: 2,
            ..Demand::default()
        };
        let free = (size - log) * MIB - older - newer;
        Usage { size: size * MIB, snapshots: older + newer, demand, ..usage(free, 0, older.max(newer)) }
    }

    #[test]
    fn reserve_is_allocated_then_released_when_full() {
        let ample = usage(100 * MIB, 0, 0);
        assert!(!ample.is_low(false) && ample.reserve_action(false) == ReserveAction::Allocate(RESERVED));
        assert_eq!(usage(90 * MIB, RESERVED, 0).reserve_action(false), ReserveAction::Keep);
        let full = usage(0, RESERVED, 0);
        assert!(full.is_low(false) && full.reserve_action(true) == ReserveAction::Release);
        let released = usage(RESERVED, 0, 0);
        assert!(released.is_low(true) && released.reserve_action(true) == ReserveAction::Keep);
    }

    #[test]
    fn low_space_counts_next_snapshot_and_has_hysteresis() {
        assert!(!usage(50 * MIB, RESERVED, 40 * MIB).is_low(false));
        assert!(usage(44 * MIB, RESERVED, 40 * MIB).is_low(false));
        assert!(usage(49 * MIB, RESERVED, 40 * MIB).is_low(true));
        assert!(!usage(50 * MIB, RESERVED, 40 * MIB).is_low(true));
    }

    #[test]
    fn long_log_is_compacted_before_space_is_low() {
        let after = |log| disk(3560, [1000; 2], log, None);
        assert!(!after(100).is_log_too_long(64 * MIB));
        assert!(after(130).is_log_too_long(64 * MIB) && !after(240).is_low(false));
    }

    #[test]
    fn small_disk_is_compacted_below_the_threshold() {
        let usage = disk(80, [8; 2], 30, Some(8));
        assert!(usage.is_log_too_long(64 * MIB) && !usage.is_low(false));
    }

    #[test]
    fn overwrites_do_not_count_as_growth() {
        assert!(!disk(1800, [300; 2], 800, Some(300)).is_low(false));
    }

    #[test]
    fn state_must_fit_the_snapshot_after_the_next() {
        assert!(disk(1100, [100, 200], 200, Some(400)).is_low(false));
        assert!(!disk(1300, [100, 200], 200, Some(400)).is_low(false));
    }

    #[test]
    fn finished_snapshot_is_credited_until_its_space_returns() {
        let before = Usage { written: 300, ..usage(100, 0, 300) };
        assert_eq!([90, 250, 700].map(|free| usage(free, 0, 300).unreleased_since(&before)), [300, 150, 0]);
    }

    #[test]
    fn no_snapshot_is_taken_in_vain() {
        assert!(!disk(920, [300; 2], 0, Some(300)).may_reclaim());
        assert!(!disk(700, [300; 2], 0, Some(200)).may_reclaim());
        assert!(disk(820, [300; 2], 0, Some(200)).may_reclaim());
    }
}
