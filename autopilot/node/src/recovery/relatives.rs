//! Watches the servers from the other side of a recovery that gossip comes across. This server stops serving if one of
//! them has replaced its cluster, and reports them otherwise.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;

use super::report;
use crate::gossip::{RELATIVES_MAX, Relative};
use crate::peer_client::Peer;
use crate::replica::Replica;

const INTERVAL: Duration = Duration::from_secs(1);

/// Runs until the server stops.
pub(crate) async fn run(replica: Arc<Replica>, warning: Arc<parking_lot::Mutex<Option<String>>>) {
    let mut watched = BTreeMap::<String, Relative>::new();
    loop {
        tokio::time::sleep(INTERVAL).await;
        watched.extend(replica.cluster.members.take_relatives());
        // Gossip may be less secured than HTTP, so only the report counts.
        let checks =
            std::mem::take(&mut watched).into_iter().take(RELATIVES_MAX).map(async |(id, relative)| {
                let other = report::fetch_from(
                    &replica.cluster.peers,
                    &Peer { id: Some(id.clone()), http: relative.http },
                )
                .await;
                let own = report::own(&replica);
                let other = other.report().filter(|other| other.is_relative(&own))?;
                if let Some(successor) = own.yields_to(other).filter(|_| relative.is_at_known_address) {
                    replica.raft.supersede(successor).await;
                }
                let condition = if other.is_superseded { "has stopped serving" } else { "may still serve" };
                let name = other.names.get(&other.id).unwrap_or(&id);
                Some((format!("{name} at {} {condition}", relative.http), (id, relative)))
            });
        let texts: Vec<String>;
        (texts, watched) = join_all(checks).await.into_iter().flatten().unzip();
        *warning.lock() = (!texts.is_empty()).then(|| {
            format!("{} meets servers from the other side of a recovery ({}); shut down the side that you no longer use", replica.config.node_name, texts.join(", "))
        });
    }
}
