//! Makes an older release refuse to start on data that it would misread.

use std::sync::Arc;
use std::time::Duration;

use autopilot_node::internals::control::ControlStore;
use raft::Role;

use super::service::Service;

const INTERVAL: Duration = Duration::from_secs(1);

/// Runs until the server stops.
pub(super) async fn run(service: Arc<Service>) {
    let raft = service.node.raft();
    let mut stored = service.store.enforced_format();
    let work = async {
        loop {
            tokio::time::sleep(INTERVAL).await;
            let in_use = service.store.format_in_use();
            // Existing data, or a restored backup, may lack the marker.
            if in_use > service.store.enforced_format()
                && raft.current_metrics().role == Role::Leader
                && service.node.advertised_format() >= in_use
            {
                let _ = service.raise_format(in_use).await;
            }
            // With the marker only in the log, an older release would start, and stop once it reaches the entry.
            if std::mem::replace(&mut stored, service.store.enforced_format()) < stored {
                let _ = raft.snapshot().await;
            }
        }
    };
    tokio::select! {
        () = work => {}
        () = service.node.stopping() => {}
    }
}
