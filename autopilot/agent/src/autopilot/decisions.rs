//! Counts what autopilot decides: each step that a round chose, put off or refused, by the code of the reason.

use autopilot::{Autopilot, Supervisor, Time};

use crate::telemetry;

/// Counts the decisions of each autopilot that runs here.
pub(crate) async fn count(supervisor: &Supervisor) {
    let mut runs = supervisor.changes();
    loop {
        let current = runs.borrow_and_update().clone();
        if let Some(autopilot) = current {
            follow(&autopilot).await;
        }
        if runs.changed().await.is_err() {
            return;
        }
    }
}

async fn follow(autopilot: &Autopilot) {
    let mut states = autopilot.state_changes();
    let mut counted = Time::default();
    while states.changed().await.is_ok() {
        // The state comes a moment before its plan.
        let plan = autopilot.last_plan();
        if plan.at == counted {
            continue;
        }
        counted = plan.at;
        telemetry::count_decisions(&plan);
    }
}
