//! Autopilot's async driver on a fake Raft implementation and a fake application. Time is paused, so no test waits for
//! the clock.

mod faults;
mod leadership;
mod lifecycle;
mod reconcile;
mod requests;

use autopilot::testing::FakeApplication;
use autopilot::{Config, EventKind};
use tokio::sync::broadcast;

use crate::support::fakes::fake_application;

/// An application that reports `ids` as alive and uses `Config::reference()`. The `overrides` tests cover the default
/// rules.
fn reference_application(ids: &[&str]) -> FakeApplication {
    let application = fake_application(ids);
    application.set_config(Some(Config::reference()));
    application
}

fn drain_events(
    events: &mut broadcast::Receiver<autopilot::Event>,
) -> Vec<(EventKind, String, &'static str)> {
    let mut drained = Vec::new();
    while let Ok(event) = events.try_recv() {
        drained.push((event.what, event.server.to_string(), event.reason.code()));
    }
    drained
}
