//! How servers form their first cluster.

use axum::http::StatusCode;

use super::fixtures::{config, start, wait_for, wait_for_healthy};
use crate::Agent;

/// The surplus servers join the cluster that the others bootstrap.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn five_servers_expecting_three_form_one_cluster() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut agents = vec![start(dir.path(), "c", 3, &[]).await];
    for name in ["e", "a", "d", "b"] {
        let agent = start(dir.path(), name, 3, &[&agents[0]]).await;
        agents.push(agent);
    }
    let first = wait_for(&agents[0], "/v1/operator/raft/configuration", |response| {
        response.status == StatusCode::OK
            && response.json()["Servers"].as_array().is_some_and(|s| s.len() == 5)
    })
    .await;
    let ids: Vec<_> = first.json()["Servers"].as_array().expect("a JSON array")[..3]
        .iter()
        .map(|s| s["ID"].clone())
        .collect();
    assert_eq!(ids, ["id-a", "id-b", "id-c"], "the lowest ids are the initial voters");
    for agent in &agents {
        wait_for_healthy(agent, 5).await;
    }
    for agent in agents {
        agent.stop().await;
    }
}

/// By itself, gossip stops retrying a join address once it knows any other server, so the agent must keep trying.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn servers_with_different_join_addresses_form_one_cluster() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let process = std::process::id();
    let gossip = |number: u32| format!("127.{}.{}.{number}:8301", 20 + process % 200, process / 200 % 250);
    let mut agents = Vec::new();
    // Two separate pairs form first, and gossip alone would never connect them.
    for (number, join) in [(2, 3), (4, 1), (1, 2), (3, 4)] {
        let mut config = config(dir.path(), &format!("n{number}"), 4, &[]);
        config.gossip_addr = gossip(number).parse().expect("an address");
        config.join = vec![gossip(join)];
        agents.push(Agent::start(config).await.expect("the agent starts"));
    }
    wait_for_healthy(&agents[0], 4).await;
    for agent in agents {
        agent.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn servers_report_why_bootstrap_is_blocked() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let a = start(dir.path(), "a", 3, &[]).await;
    let b = start(dir.path(), "b", 0, &[&a]).await;
    let missing = "; b was started without it: restart 1 of them with --bootstrap-expect 3, and 1 more";
    let expect_reason = async |agent: &Agent| {
        let refused = wait_for(agent, "/v1/kv/k", |response| response.text().ends_with(missing)).await;
        assert!(refused.text().starts_with("No cluster leader: "), "{}", refused.text());
        assert_eq!(refused.status, StatusCode::INTERNAL_SERVER_ERROR);
    };
    tokio::join!(expect_reason(&a), expect_reason(&b));
    b.stop().await;
    a.stop().await;
}
