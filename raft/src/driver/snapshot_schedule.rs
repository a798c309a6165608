//! Decides when the next automatic snapshot is due.
//!
//! A custom `snapshot_threshold` is used exactly. With the default, a large state is written again only once
//! the log has grown by as much, and servers take turns, because writing a snapshot slows a server down.

use raft_types::LogIndex;

use super::actor::Actor;
use crate::config::SNAPSHOT_THRESHOLD;

/// The entries applied since the last snapshot.
#[derive(Clone, Copy, Debug)]
struct LogGrowth {
    /// The last entry of that snapshot.
    from: LogIndex,
    /// The last entry applied.
    to: LogIndex,
    /// The size of the entries in between.
    bytes: u64,
}

impl LogGrowth {
    const fn entries(self) -> u64 {
        self.to.0.saturating_sub(self.from.0)
    }

    /// Returns how many entries of this average size add up to the size of the state, capped at `bytes_max`.
    fn enough(self, state: u64, bytes_max: u64) -> u64 {
        let each = (self.bytes / self.entries().max(1)).max(1);
        (state / each).max(SNAPSHOT_THRESHOLD).min(bytes_max / each).max(1)
    }

    /// Whether the threshold is reached, or is near and it is this server's turn. `turn` returns the server's
    /// position and the number of servers.
    ///
    /// Turns need no coordination, because all servers see the same log. It is divided into equal intervals,
    /// in which each server has its own evenly spaced offset. The interval is a power of two, so that servers
    /// agree on it even if their thresholds differ slightly.
    fn are_due(self, enough: u64, turn: impl FnOnce() -> (u64, u64)) -> bool {
        if self.entries() < enough / 4 {
            return false;
        }
        let (place, servers) = turn();
        let interval = 1 << enough.ilog2();
        let offset = interval * place / servers;
        let passed = |index: LogIndex| (index.0 + offset) / interval;
        self.entries() >= enough || passed(self.to) > passed(self.from)
    }
}

impl Actor {
    /// Whether enough entries were applied for the next snapshot.
    pub(super) fn snapshot_threshold_reached(&self) -> bool {
        let growth = LogGrowth {
            from: self.snapshot_index(),
            to: self.core.applied_index(),
            bytes: self.core.bytes_since_snapshot() as u64,
        };
        if self.config.snapshot_threshold != SNAPSHOT_THRESHOLD {
            return growth.entries() >= self.config.snapshot_threshold;
        }
        let state = self.core.snapshot().map_or(0, |meta| meta.size);
        let enough = growth.enough(state, self.config.snapshot_threshold_bytes as u64);
        growth.are_due(enough, || {
            let servers = self.core.configuration().servers();
            let place = servers.iter().filter(|server| server.id < self.core.me().id).count();
            (place as u64, servers.len().max(1) as u64)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn growth(from: u64, to: u64, each: u64) -> LogGrowth {
        LogGrowth { from: LogIndex(from), to: LogIndex(to), bytes: (to - from) * each }
    }

    #[test]
    fn a_large_state_waits_for_as_many_bytes_up_to_the_limit() {
        for (each, state, enough) in [
            (300, 0, SNAPSHOT_THRESHOLD),
            (300, 3 * MIB, SNAPSHOT_THRESHOLD),
            (300, 30 * MIB, 30 * MIB / 300),
            (300, 3000 * MIB, 64 * MIB / 300),
            // The limit comes first.
            (100_000, 30 * MIB, 64 * MIB / 100_000),
            (100 * MIB, 0, 1),
        ] {
            assert_eq!(growth(7, 1007, each).enough(state, 64 * MIB), enough, "{each}, {state}");
        }
    }

    /// Three servers that begin at the same entry, as after a start.
    #[test]
    fn servers_take_turns() {
        const BATCH: u64 = 100;
        for state in [MIB, 20 * MIB, 500 * MIB] {
            let mut last = [0; 3];
            let mut taken = Vec::new();
            for index in (1..40_000).map(|batch| batch * BATCH) {
                for (place, last) in last.iter_mut().enumerate() {
                    // The servers see slightly different entry sizes.
                    let growth = growth(*last, index, 300 + place as u64);
                    let enough = growth.enough(state, 64 * MIB);
                    if growth.are_due(enough, || (place as u64, 3)) {
                        taken.push((index, place, index - *last, enough));
                        *last = index;
                    }
                }
            }
            assert!(taken.len() > 20, "{taken:?}");
            for pair in taken[3..].windows(2) {
                let [(before, one, ..), (index, other, entries, enough)] = pair else { continue };
                assert!(one != other && index - before >= enough / 8, "{pair:?}");
                assert!(*entries > enough / 3 && *entries <= enough + BATCH, "{pair:?}");
            }
        }
    }
}
