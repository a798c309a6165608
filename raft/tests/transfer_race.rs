//! A leadership transfer whose new term reaches the old leader through a third server.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use raft::Config;
use raft::core::Request;
use tokio::time::Instant;

use crate::support::{Cluster, CommandRecorder, HookedTransport, Stores};

#[tokio::test(start_paused = true)]
async fn transfer_succeeds_if_its_target_is_heard_last() {
    let mut cluster = Cluster::in_memory(Config::default());
    let began = Arc::new(OnceLock::new());
    for id in ["a", "c"] {
        let (transport, began) = (HookedTransport::new(&cluster.network, id), Arc::clone(&began));
        transport.set_filter(move |to, _, request| {
            if matches!(request, Request::TimeoutNow { .. }) {
                return began.set(Instant::now()).is_ok();
            }
            to.id.as_str() == "b" || began.get().is_none_or(|at| at.elapsed() > Duration::from_millis(120))
        });
        cluster
            .add_with(id, Stores::default(), CommandRecorder::default(), |builder| {
                builder.transport(transport)
            })
            .await;
    }
    let cluster = cluster.with_voters(&["b"]).await;
    tokio::time::sleep(Duration::from_millis(1025)).await;
    cluster["a"].raft.transfer_leadership(Some("c".into())).await.unwrap();
    assert_eq!(cluster.leader().await.id, "c");
}
