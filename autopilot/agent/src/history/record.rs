//! Takes the samples.

use std::sync::Arc;

use raft::core::Role;
use tokio::time::MissedTickBehavior;

use super::{INTERVAL, Sample};
use crate::app::App;
use crate::autopilot::reported;
use crate::clock::unix_ms;

/// Takes samples for as long as this server runs.
pub(crate) async fn run(app: Arc<App>) {
    let mut ticks = tokio::time::interval(INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while app.stopping.run_until_cancelled(ticks.tick()).await.is_some() {
        app.history.push(sample(&app));
    }
}

fn sample(app: &App) -> Sample {
    let raft = app.raft.metrics().borrow().clone();
    let state = app
        .supervisor
        .current()
        .map(|autopilot| reported::state(app, &autopilot))
        .filter(|state| !state.is_empty());
    let contact = match &state {
        Some(state) if raft.role == Role::Leader => {
            let voters = state.voters.iter().filter_map(|id| state.server(id)?.stats.last_contact);
            voters.max()
        }
        _ => raft.last_leader_contact.map(|at| app.raft.now().since(at)),
    };
    Sample {
        time_unix_ms: unix_ms(),
        failure_tolerance: state.map(|state| state.failure_tolerance),
        last_contact_ms: contact.map(|contact| u64::try_from(contact.as_millis()).unwrap_or(u64::MAX)),
        commit_index: raft.commit_index.0,
    }
}
