//! How servers form their first cluster.

use autopilot_node::testing::support::unused_address;
use axum::http::StatusCode;

use super::fixtures::{Cluster, RAFT, get_json, list, wait_for, wait_for_healthy};
use crate::Agent;
use crate::config::AgentConfig;

/// The surplus servers join the cluster that the others bootstrap.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn five_servers_expecting_three_form_one_cluster() {
    let mut cluster = Cluster::new(|_| {});
    // The lowest ids are among the first three, so they are the initial voters however late the others start.
    for name in ["c", "b", "a", "e", "d"] {
        cluster.add_expecting(name, 3).await;
    }
    for agent in &cluster.agents {
        wait_for_healthy(agent, 5).await;
    }
    let body = get_json(&cluster[0], RAFT).await;
    let ids: Vec<_> = list(&body["Servers"])[..3].iter().map(|server| &server["ID"]).collect();
    assert_eq!(ids, ["id-a", "id-b", "id-c"]);
}

/// By itself, gossip stops retrying a join address once it knows any other server, so the agent must keep trying.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn servers_with_different_join_addresses_form_one_cluster() {
    let mut cluster = Cluster::new(|config| config.bootstrap_expect = 4);
    let addresses = [(); 4].map(|()| unused_address());
    // Two separate pairs form first, and gossip alone would never connect them.
    for (number, join) in [(1, 2), (3, 0), (0, 1), (2, 3)] {
        let config = cluster.config(&format!("n{number}"));
        let join = vec![addresses[join].to_string()];
        cluster.launch(AgentConfig { gossip_addr: addresses[number], join, ..config }).await;
    }
    wait_for_healthy(&cluster[0], 4).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn servers_report_why_bootstrap_is_blocked() {
    let mut cluster = Cluster::new(|_| {});
    cluster.add_expecting("a", 3).await;
    cluster.add("b").await;
    let missing = "; b was started without it: restart 1 of them with --bootstrap-expect 3, and 1 more";
    let expect_reason = async |agent: &Agent| {
        let refused = wait_for(agent, "/v1/kv/k", |response| response.text().ends_with(missing)).await;
        assert!(refused.text().starts_with("No cluster leader: "), "{}", refused.text());
        refused.assert_status(StatusCode::INTERNAL_SERVER_ERROR);
    };
    tokio::join!(expect_reason(&cluster[0]), expect_reason(&cluster[1]));
}
