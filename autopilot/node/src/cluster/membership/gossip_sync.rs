//! Passes the cluster id and the members from Raft to gossip. Both may appear or change at runtime.

use std::net::SocketAddr;
use std::sync::Arc;

use raft::Configuration;

use super::Membership;

/// Runs until the server stops.
pub(crate) async fn run(membership: Arc<Membership>) {
    let mut metrics = membership.cluster.raft.status_changes();
    let mut current = Configuration::default();
    loop {
        let changed = metrics.wait_for(|metrics| {
            metrics.configuration != current || metrics.configuration.cluster() != current.cluster()
        });
        tokio::select! {
            changed = changed => match changed {
                Ok(metrics) => current = metrics.configuration.clone(),
                // Raft has stopped.
                Err(_) => return,
            },
            () = membership.replica.stopping.cancelled() => return,
        }
        if !current.servers().is_empty() {
            membership.resolver.set_has_state();
        }
        let servers = current.servers().iter().filter_map(|server| {
            let address: SocketAddr = server.address.as_str().parse().ok()?;
            Some((server.id.to_string(), address))
        });
        membership.cluster.members.follow_raft(current.cluster(), servers.collect()).await;
    }
}
