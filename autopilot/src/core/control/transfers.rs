//! Counts optional leadership transfers, for their rate limit.

use raft_types::Time;

use crate::core::safety::limits;
use crate::model::{PlannedStep, Reason, Step};

#[derive(Clone, Debug, Default)]
pub(super) struct Transfers {
    /// When leadership last moved away from a healthy leader, oldest first.
    times: Vec<Time>,
    /// Whether the last of those is this leader's own attempt.
    is_under_way: bool,
}

impl Transfers {
    pub(super) const fn inherited(times: Vec<Time>) -> Self {
        Self { times, is_under_way: false }
    }

    pub(super) fn times(&self) -> &[Time] {
        &self.times
    }

    pub(super) const fn performed(&mut self) {
        self.is_under_way = false;
    }

    pub(super) fn failed(&mut self) {
        if std::mem::take(&mut self.is_under_way) {
            self.times.pop();
        }
    }

    /// Counts a step that is about to be taken towards the limit on transfers, if it is an optional one.
    pub(super) fn count(&mut self, PlannedStep { step, reason }: &PlannedStep, now: Time) {
        if !matches!((step, reason), (Step::Transfer { .. }, Reason::Outlier { .. } | Reason::Policy { .. }))
        {
            return;
        }
        let Self { times, is_under_way } = self;
        times.retain(|at| now.since(*at) < limits::TRANSFERS_WINDOW);
        times.drain(..times.len().saturating_sub(limits::TRANSFERS_MAX));
        times.push(now);
        *is_under_way = true;
    }
}
