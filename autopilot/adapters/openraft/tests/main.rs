//! Tests autopilot's openraft adapter on real servers of openraft 0.9 and 0.10, with in-memory stores and network.
#![allow(clippy::disallowed_methods, reason = "tests start tasks")]

#[cfg(feature = "v0-9")]
mod broken;
mod faults;
mod links;
mod v0_10;
#[cfg(feature = "v0-9")]
mod v0_9;

use std::time::Duration;

use autopilot::{Cluster, ClusterView};

/// Waits until the server is a ready leader with a committed configuration, and its view of the cluster satisfies
/// `condition`.
async fn wait_until(adapter: &dyn Cluster, condition: impl Fn(&ClusterView) -> bool) -> ClusterView {
    for _ in 0..3000 {
        match adapter.view().await {
            Ok(view) if view.ready && view.configuration_committed && condition(&view) => return view,
            _ => tokio::time::sleep(Duration::from_millis(20)).await,
        }
    }
    panic!("timed out; last view: {:?}", adapter.view().await)
}
