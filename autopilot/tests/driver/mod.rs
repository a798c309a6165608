//! Autopilot's async driver on a fake Raft implementation and a fake application. Time is paused, so no test waits for
//! the clock.

mod calls;
mod faults;
mod handle;
mod leadership;
mod lifecycle;
mod outcomes;
mod reconcile;
mod requests;
mod spy;

use autopilot::membership::ConfigurationChange;
use autopilot::{ClusterView, EventKind, LogIndex};
use tokio::sync::broadcast;

fn drain_events(
    events: &mut broadcast::Receiver<autopilot::Event>,
) -> Vec<(EventKind, String, &'static str)> {
    let mut drained = Vec::new();
    while let Ok(event) = events.try_recv() {
        drained.push((event.what, event.server.to_string(), event.reason.code()));
    }
    drained
}

/// Commits the removal of a member without the fake engine's `Cluster` methods.
fn remove_member(view: &mut ClusterView, id: &str) {
    let removal = ConfigurationChange::RemoveServer { id: id.into() };
    view.configuration = view.configuration.apply(&removal).unwrap();
    view.configuration_index = LogIndex(view.configuration_index.0 + 50);
}
