//! The invariants. They rest on what the operator did and on the applied commands, not on the servers' histories.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use raft::{ClusterId, Metrics};

#[derive(Clone, Copy, Debug)]
pub(super) enum Invariant {
    /// A detached copy neither stops a cluster nor is stopped. Nor does a copy at an unknown address stop one.
    DrillIsHarmless,
    /// A fenced server commits nothing, and of a cluster and its recovery that have met, at most one does, unless they are undecided.
    OneClusterCommits,
    /// No meeting fences a leader that has acknowledged a write since the split, except as a copy or by a choice.
    SideInUseServes,
    /// A leader that has met a leader of another side with an acknowledged write of its own commits nothing, unless it was kept.
    SideBesideOneInUseWaits,
    /// A restart does not lift a fence.
    FenceIsDurable,
    /// Only an operator's request takes an applied command from a server.
    CommittedEntriesStay,
    /// A command follows the same commands on every server.
    HistoriesDoNotMix,
    /// There is no fence between clusters without a recovery, and no other fence or conflict without a rollback.
    NoFalseAlarm,
    /// Every server starts, and runs until it is stopped.
    ServersRun,
    /// After `keep` and `rejoin`, all servers have the state of the chosen side, and commit.
    ServersConverge,
}

/// What really happened in a run.
#[derive(Default)]
pub(super) struct Truth {
    pub(super) seed: u64,
    pub(super) has_recovered: bool,
    pub(super) has_rolled_back: bool,
    pub(super) detached: BTreeSet<ClusterId>,
    /// Copies that were recovered at an address that production does not know.
    pub(super) unknown_copies: BTreeSet<ClusterId>,
    pub(super) acknowledged: Vec<(Option<ClusterId>, u64)>,
    predecessors: BTreeMap<u64, Option<u64>>,
}

impl Truth {
    pub(super) fn require(&self, invariant: Invariant, holds: bool, detail: fmt::Arguments<'_>) {
        if !holds {
            println!("seed {} violates {invariant:?}: {detail}", self.seed);
            std::panic::resume_unwind(Box::new(invariant));
        }
    }

    pub(super) fn check_alarms(&self, name: &str, metrics: &Metrics) {
        if let Some(fence) = &metrics.fence {
            let is_by_drill = self.unknown_copies.contains(&fence.continues)
                || [fence.fenced, fence.continues].iter().any(|id| self.detached.contains(id));
            self.require(Invariant::DrillIsHarmless, !is_by_drill, format_args!("{name}: {fence:?}"));
            let has_forked =
                if fence.is_within_cluster() { self.has_rolled_back } else { self.has_recovered };
            self.require(Invariant::NoFalseAlarm, has_forked, format_args!("{name}: {fence:?}"));
        }
        let is_justified = metrics.conflict.is_none() || self.has_rolled_back;
        self.require(Invariant::NoFalseAlarm, is_justified, format_args!("{name} reports a conflict"));
    }

    /// Checks a server's state against the one that it had `before`.
    pub(super) fn check_state(&mut self, name: &str, before: &[u64], state: &[u64]) {
        self.require(
            Invariant::CommittedEntriesStay,
            state.starts_with(before),
            format_args!("{name} went from {before:?} to {state:?}"),
        );
        for (position, value) in state.iter().enumerate().skip(before.len()) {
            let previous = state[..position].last().copied();
            let expected = *self.predecessors.entry(*value).or_insert(previous);
            self.require(
                Invariant::HistoriesDoNotMix,
                previous == expected,
                format_args!("{name} applied {value} after {previous:?} instead of {expected:?}"),
            );
        }
    }
}
