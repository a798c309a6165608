//! Passes the cluster id and the members from Raft to gossip. Both may appear or change at runtime.

use std::net::SocketAddr;
use std::sync::Arc;

use raft::Configuration;

use super::Membership;

/// Runs until the server stops.
pub(crate) async fn run(membership: Arc<Membership>) {
    let mut metrics = membership.raft.metrics();
    let mut told = Configuration::default();
    loop {
        let changed = metrics.wait_for(|metrics| {
            metrics.configuration != told || metrics.configuration.cluster() != told.cluster()
        });
        tokio::select! {
            changed = changed => match changed {
                Ok(metrics) => told = metrics.configuration.clone(),
                // Raft has stopped.
                Err(_) => return,
            },
            () = membership.stopping.cancelled() => return,
        }
        if !told.servers().is_empty() {
            membership.resolver.set_has_state();
        }
        let servers = told.servers().iter().filter_map(|server| {
            let address: SocketAddr = server.address.as_str().parse().ok()?;
            Some((server.id.to_string(), address))
        });
        membership.members.follow_raft(told.cluster(), servers.collect()).await;
    }
}
