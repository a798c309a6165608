//! The adapter on real servers of both versions, whose stores and network are in memory.
#![allow(clippy::disallowed_methods, reason = "tests start tasks")]

mod broken;
mod faults;
mod links;
mod v0_10;
mod v0_9;

use std::time::Duration;

use autopilot::{Cluster, ClusterView};

/// Waits until the server leads and shows this.
async fn until(adapter: &dyn Cluster, holds: impl Fn(&ClusterView) -> bool) -> ClusterView {
    for _ in 0..3000 {
        match adapter.view().await {
            Ok(view) if view.ready && view.configuration_committed && holds(&view) => return view,
            _ => tokio::time::sleep(Duration::from_millis(20)).await,
        }
    }
    panic!("waited in vain: {:?}", adapter.view().await)
}
