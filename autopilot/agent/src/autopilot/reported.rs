//! The health that this server reports: autopilot's, combined with the disk space guard.
//!
//! Full disks are not an engine alarm, because an alarm would also block the replacement of those servers.

use std::sync::Arc;

use autopilot::{Autopilot, Finding, Severity, State};

use crate::app::App;

/// Returns autopilot's state, marked unhealthy while the cluster refuses writes for lack of disk space.
pub(crate) fn state(app: &App, autopilot: &Autopilot) -> Arc<State> {
    let mut state = autopilot.state();
    if out_of_space(app).is_some() {
        let state = Arc::make_mut(&mut state);
        (state.healthy, state.severity) = (false, Severity::QuorumAtRisk);
    }
    state
}

/// Returns autopilot's findings, preceded by a lack of disk space.
pub(crate) fn findings(app: &App) -> Vec<Finding> {
    let findings = app.supervisor.current().map(|autopilot| autopilot.findings()).unwrap_or_default();
    out_of_space(app).into_iter().chain(findings.iter().cloned()).chain(app.reachability.finding()).collect()
}

fn out_of_space(app: &App) -> Option<Finding> {
    let refusal = app.space.refusal(&app.id, &app.raft.configuration().configuration)?;
    Some(Finding::new("out-of-space", refusal))
}
