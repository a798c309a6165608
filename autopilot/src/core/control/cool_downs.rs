//! Remembers the steps that have failed, so that others get a turn.

use std::time::Duration;

use raft_types::Time;

use crate::core::input::contact::may_be_running;
use crate::core::input::inputs::{CoolDown, CoolDownCause};
use crate::model::{ClusterError, ClusterView, Step};

/// The minimum number of reconcile intervals before a failed step is retried (its cool-down), so that other steps get a
/// turn.
const COOL_DOWN_INTERVALS: u32 = 2;
/// The maximum number of steps in cool-down, far more than can fail within one cool-down period. Beyond it the oldest
/// is dropped.
pub(super) const COOL_DOWNS_MAX: usize = 64;

#[derive(Clone, Debug, Default)]
pub(super) struct CoolDowns(Vec<CoolDown>);

impl CoolDowns {
    pub(super) fn all(&self) -> &[CoolDown] {
        &self.0
    }

    /// Forgets the servers that were found alive, and have stopped responding since.
    pub(super) fn observe(&mut self, view: &ClusterView) {
        self.0.retain(|it| {
            it.server_found_alive().is_none_or(|id| view.stats.get(id).is_some_and(may_be_running))
        });
    }

    pub(super) fn found_alive(&mut self, step: &Step) {
        self.make_room();
        self.0.push(CoolDown::found_alive(step.clone()));
    }

    pub(super) fn forget_found_alive(&mut self) {
        self.0.retain(|cool_down| cool_down.server_found_alive().is_none());
    }

    pub(super) fn contains(&self, step: &Step, now: Time) -> bool {
        self.0.iter().any(|it| it.step == *step && it.until > now)
    }

    pub(super) fn failed(
        &mut self,
        now: Time,
        step: &Step,
        error: &ClusterError,
        reconcile_interval: Duration,
    ) {
        if !starts_cool_down(error) {
            return;
        }
        self.0.retain(|cool_down| cool_down.until > now && cool_down.step != *step);
        self.make_room();
        let others = u32::try_from(self.0.len()).unwrap_or(u32::MAX);
        let until = now + reconcile_interval.saturating_mul(COOL_DOWN_INTERVALS + others);
        self.0.push(CoolDown { step: step.clone(), until, cause: CoolDownCause::Failed(error.to_string()) });
    }

    fn make_room(&mut self) {
        if self.0.len() >= COOL_DOWNS_MAX {
            self.0.remove(0);
        }
    }
}

const fn starts_cool_down(error: &ClusterError) -> bool {
    !matches!(
        error,
        ClusterError::NotLeader { .. }
            | ClusterError::NotReady
            | ClusterError::ChangeInProgress { .. }
            | ClusterError::ConfigurationMoved { .. }
    )
}
