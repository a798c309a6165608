//! Compares the report that is assembled for an earlier release with the real one.

use axum::http::Method;

use crate::cluster::reports::fetch::fetch;
use crate::compat::cluster::reports as compat;
use crate::node::Node;
use crate::testing::TestCluster;
use crate::testing::support::{keep_leader, tolerate_load, wait_until};
use crate::tests::Counter;

/// This release still serves the routes of the earlier ones, so both ways must give the same report.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn report_assembled_from_earlier_routes_matches_the_real_one() {
    let cluster = TestCluster::start_with(
        2,
        || Node::builder("counter", Counter(0)),
        |config| {
            tolerate_load(config);
            keep_leader(config);
        },
    )
    .await;
    let index = cluster.leader().await;
    let [leader, follower] = [index, 1 - index].map(|index| &cluster.node(index).server.cluster);
    let peer = leader.peer(&follower.id).expect("a gossip member");
    wait_until("a round trip", async || follower.reports.round_trips.lock().contains_key(&leader.id)).await;
    let query = format!("id={}&why=1%20MiB%20left", follower.id);
    let mut reports = None;
    // The warning expires and a fetch can time out, so a stall of the machine needs another attempt.
    wait_until("both reports", async || {
        let _ = follower.leader.call_ok(Method::PUT, "/v1/agent/short-of-room", &query).await;
        let assembled = compat::fetch(leader, &follower.id, &peer).await;
        let assembled = assembled.filter(|report| report.member.low_disk_space.is_some());
        reports = assembled.zip(fetch(leader, &follower.id).await);
        reports.is_some()
    })
    .await;
    let (assembled, mut real) =
        reports.map(|(assembled, real)| (assembled.member, real.member)).expect("both");
    assert!(assembled.round_trips.keys().eq(real.round_trips.keys()));
    real.round_trips.clone_from(&assembled.round_trips);
    real.low_disk_space = Some(String::from("1 MiB left"));
    assert_eq!(assembled, real);
    cluster.shutdown().await;
}
