//! The part of a run that remembers the steps that have failed, so that others get a turn.

use raft_types::Time;

use super::Run;
use crate::core::input::contact::may_be_running;
use crate::core::input::inputs::CoolDown;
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

    fn make_room(&mut self) {
        if self.0.len() >= COOL_DOWNS_MAX {
            self.0.remove(0);
        }
    }
}

impl Run {
    /// Records that the step would have removed a server that still replicates, so that rounds choose other steps.
    pub(crate) fn record_found_alive(&mut self, step: &Step) {
        self.cool_downs.make_room();
        self.cool_downs.0.push(CoolDown::found_alive(step.clone()));
    }

    /// Forgets which servers were found alive, so that each is checked again.
    pub fn recheck_dead_servers(&mut self) {
        self.cool_downs.0.retain(|cool_down| cool_down.server_found_alive().is_none());
    }

    /// Records a failed step and starts its cool-down, unless the error only reports a leadership or configuration
    /// state that the next round will see.
    ///
    /// The cool-down is two intervals, plus one for each other step in cool-down. However many steps keep failing,
    /// there is then a round in which all of them wait and another step gets its turn.
    pub fn failed(&mut self, now: Time, step: &Step, error: &ClusterError) {
        self.transfers.failed();
        let is_retry = self.cool_downs.0.iter().any(|it| it.step == *step && it.until > now);
        // The same replacement is made in two steps instead. A retry shows that it cannot be.
        if !is_retry && matches!((step, error), (Step::Swap { .. }, ClusterError::Unsupported { .. })) {
            self.reconcile_soon(now);
        }
        if starts_cool_down(error) {
            let cool_downs = &mut self.cool_downs;
            cool_downs.0.retain(|cool_down| cool_down.until > now && cool_down.step != *step);
            cool_downs.make_room();
            let others = u32::try_from(cool_downs.0.len()).unwrap_or(u32::MAX);
            let until = now + self.schedule.reconcile_interval().saturating_mul(COOL_DOWN_INTERVALS + others);
            cool_downs.0.push(CoolDown { step: step.clone(), until, error: error.to_string() });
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
