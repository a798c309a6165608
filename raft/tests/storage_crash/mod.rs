//! Crashes after every disk operation, with every choice of which data survives.
//!
//! Covers D01, D05, D08, D09 and D16 of `tests/simulation/catalogue.md`.

mod data_directory;
mod log;
mod log_corruption;
mod preallocation;
mod snapshots;

use std::path::Path;

use raft::testing::{CrashChoice, Kept, Torn};

/// One choice of which unsynced data survives a crash.
#[derive(Clone, Copy, Debug)]
struct CrashOutcome {
    /// How many sixteenths of the unsynced bytes are kept. `extra` adds single bytes to that.
    sixteenths: u64,
    extra: u64,
    /// What the rest of a partly written sector contains.
    torn: Torn,
    /// Whether the first sector of the surviving data is lost, as if later ones had been written first.
    hole: bool,
    /// Bit n decides whether the nth unsynced directory entry survives.
    names: u32,
    names_decided: u32,
}

impl CrashChoice for CrashOutcome {
    fn file(&mut self, _path: &Path, units: u64) -> Kept {
        let kept = (units * self.sixteenths / 16 + self.extra).min(units);
        Kept { units: kept, torn: self.torn, hole: self.hole }
    }

    fn name(&mut self, _path: &Path) -> bool {
        self.names_decided += 1;
        self.names >> ((self.names_decided - 1) % 32) & 1 == 1
    }
}

fn crash_outcomes() -> Vec<CrashOutcome> {
    let mut crash_outcomes = Vec::new();
    for (sixteenths, extra) in [(0, 0), (0, 41), (3, 0), (13, 5), (16, 0)] {
        // Fully kept data cannot be torn.
        let torn = [Torn::Cut, Torn::Zeros, Torn::Garbage];
        for torn in torn.into_iter().take(if sixteenths == 16 { 1 } else { 3 }) {
            for hole in [false, true] {
                for names in [0, u32::MAX, 0x5555_5555, 0xaaaa_aaaa] {
                    crash_outcomes.push(CrashOutcome {
                        sixteenths,
                        extra,
                        torn,
                        hole,
                        names,
                        names_decided: 0,
                    });
                }
            }
        }
    }
    crash_outcomes
}
