//! Compares the report that is assembled for an earlier release with the real one.

use std::time::Duration;

use axum::http::Method;
use serde::{Deserialize, Serialize};

use super::compat;
use super::fetch::fetch;
use crate::testing::TestCluster;
use crate::{Node, Replicated};

#[derive(Serialize, Deserialize)]
struct Empty;

impl Replicated for Empty {
    type Command = ();
    type Response = ();

    fn apply(&mut self, (): ()) {}
}

/// This release still serves the routes of the earlier ones, so both ways must give the same report.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn report_assembled_from_earlier_routes_matches_the_real_one() {
    let cluster = TestCluster::start(2, || Node::builder("empty", Empty)).await;
    let index = cluster.leader().await;
    let [leader, follower] = [index, 1 - index].map(|index| &cluster.node(index).server.cluster);
    let peer = leader.peer(&follower.id).expect("a gossip member");
    while !follower.reports.round_trips.lock().contains_key(&leader.id) {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let query = format!("id={}&why=1%20MiB%20left", follower.id);
    let sent = follower.leader.call_ok(Method::PUT, "/v1/agent/short-of-room", &query).await;
    sent.expect("the leader takes it");

    let assembled = compat::fetch(leader, &follower.id, &peer).await.expect("a report").member;
    let mut real = fetch(leader, &follower.id).await.expect("a report").member;
    assert!(assembled.round_trips.keys().eq(real.round_trips.keys()));
    real.round_trips.clone_from(&assembled.round_trips);
    real.low_disk_space = Some(String::from("1 MiB left"));
    assert_eq!(assembled, real);
    cluster.shutdown().await;
}
