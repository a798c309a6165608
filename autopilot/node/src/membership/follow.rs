//! Tells gossip what Raft knows: of which cluster this server is, and who its members are. Both may come, or change, while it runs.

use std::net::SocketAddr;
use std::sync::Arc;

use raft::Configuration;

use super::Membership;

/// Runs for as long as the server does.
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
        let servers = told.servers().iter().filter_map(|server| {
            let address: SocketAddr = server.address.as_str().parse().ok()?;
            Some((server.id.to_string(), address))
        });
        membership.members.follow_raft(told.cluster(), servers.collect()).await;
    }
}
