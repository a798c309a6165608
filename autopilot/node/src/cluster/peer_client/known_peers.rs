//! Finds the other servers before gossip runs.

use std::net::SocketAddr;
use std::time::Duration;

use super::connector::Peer;
use crate::config::AgentConfig;
use crate::network::discovery::Discovery;
use crate::network::gossip::peer_file;

const RESOLVE_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the servers known from the previous run. Since they may have moved, the result also includes the hosts of
/// the join addresses and of `extra_hosts`, without ids and at this server's HTTP port.
pub(crate) async fn peers(config: &AgentConfig, discovery: &Discovery, extra_hosts: &[String]) -> Vec<Peer> {
    let known = peer_file::load(&config.data_dir.join(peer_file::FILE));
    let mut peers: Vec<Peer> =
        known.into_iter().filter_map(|peer| Some(Peer { http: peer.http?, id: Some(peer.id) })).collect();
    let port = config.http_addr.port();
    let join = discovery.lookup().await.addresses;
    for name in join.iter().chain(extra_hosts).filter(|_| port != 0) {
        let addresses = tokio::time::timeout(RESOLVE_TIMEOUT, tokio::net::lookup_host(name)).await;
        for ip in addresses.into_iter().flatten().flatten().map(|address| address.ip()) {
            let http = SocketAddr::new(ip, port);
            if ip != config.advertise.unwrap_or(config.http_addr.ip())
                && !peers.contains(&Peer { id: None, http })
            {
                peers.push(Peer { id: None, http });
            }
        }
    }
    peers
}
