//! Servers that rejoin after an outage, and servers of different clusters.

use std::collections::BTreeSet;
use std::path::Path;

use axum::http::{Request, StatusCode};
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;

use super::fixtures::{
    STATUS_ALIVE, bootstrap, call, config, get, get_json, start, start_three, wait_for, wait_for_healthy,
    wait_for_json, wait_for_leader,
};
use crate::config::AgentConfig;
use crate::{Addresses, Agent};

/// Restarts a server at its previous addresses, without any address to join.
async fn restart_at(dir: &Path, name: &str, previous: Addresses) -> Agent {
    let Addresses { http, raft, gossip } = previous;
    let config =
        AgentConfig { http_addr: http, raft_addr: raft, gossip_addr: gossip, ..config(dir, name, 3, &[]) };
    Agent::start(config).await.expect("the agent starts")
}

async fn stop_all(agents: impl IntoIterator<Item = Agent>) -> Vec<Addresses> {
    let mut addresses = Vec::new();
    for agent in agents {
        addresses.push(agent.addresses());
        agent.stop().await;
    }
    addresses
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_recovers_after_full_outage_without_join_addresses() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let agents = start_three(dir.path()).await;
    wait_for_leader(&agents).await;
    assert_eq!(call(&agents[0], "PUT", "/v1/kv/k", "v").await.text(), "true");
    for agent in &agents {
        wait_for_json(agent, "/v1/agent/members", |body| body.as_array().is_some_and(|m| m.len() == 3)).await;
    }
    let addresses = stop_all(agents).await;
    let mut agents = Vec::new();
    for (name, previous) in ["a", "b", "c"].into_iter().zip(addresses).rev() {
        agents.push(restart_at(dir.path(), name, previous).await);
    }
    for agent in &agents {
        wait_for(agent, "/v1/kv/k?raw", |response| response.text() == "v").await;
        wait_for_json(agent, "/v1/agent/members", |body| {
            body.as_array()
                .is_some_and(|m| m.len() == 3 && m.iter().all(|member| member["Status"] == STATUS_ALIVE))
        })
        .await;
    }
    stop_all(agents).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn voter_down_after_full_outage_keeps_its_name() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let agents = start_three(dir.path()).await;
    wait_for_healthy(&agents[wait_for_leader(&agents).await], 3).await;
    for agent in &agents {
        wait_for_json(agent, "/v1/agent/members", |body| body.as_array().is_some_and(|m| m.len() == 3)).await;
    }
    let addresses = stop_all(agents).await;
    let mut agents = Vec::new();
    for (name, previous) in ["a", "b"].into_iter().zip(addresses) {
        agents.push(restart_at(dir.path(), name, previous).await);
    }
    let all = BTreeSet::from(["a", "b", "c"]);
    for agent in &agents {
        wait_for(agent, "/v1/operator/raft/configuration", |response| {
            let Some(body) = response.status.is_success().then(|| response.json()) else { return false };
            let servers = body["Servers"].as_array().into_iter().flatten();
            servers.filter_map(|server| server["Node"].as_str()).collect::<BTreeSet<_>>() == all
        })
        .await;
        wait_for(agent, "/v1/operator/autopilot/state", |response| {
            let Some(body) = response.status.is_success().then(|| response.json()) else { return false };
            let servers = body["Servers"].as_object().into_iter().flatten();
            servers.filter_map(|(_, server)| server["Name"].as_str()).collect::<BTreeSet<_>>() == all
        })
        .await;
    }
    stop_all(agents).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn server_without_gossip_peers_forwards_to_its_leader() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut agents = Vec::from(start_three(dir.path()).await);
    let leader = wait_for_leader(&agents).await;
    wait_for_healthy(&agents[leader], 3).await;
    let isolated = agents.remove((leader + 1) % 3);
    wait_for_json(&isolated, "/v1/agent/members", |body| body.as_array().is_some_and(|m| m.len() == 3)).await;
    let name = isolated.id().as_str().trim_start_matches("id-").to_owned();
    let previous = isolated.addresses();
    for agent in &agents {
        agent.node().members().stop().await;
    }
    isolated.stop().await;
    let isolated = restart_at(dir.path(), &name, previous).await;
    wait_for(&isolated, "/v1/kv/k", |response| response.status == StatusCode::NOT_FOUND).await;
    assert_eq!(call(&isolated, "PUT", "/v1/kv/k", "v").await.text(), "true");
    let members = get_json(&isolated, "/v1/agent/members").await;
    assert_eq!(members.as_array().map(Vec::len), Some(1), "{members}");
    stop_all(agents.into_iter().chain([isolated])).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn gossip_and_http_reject_another_clusters_server() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut agents = Vec::new();
    for name in ["a", "b"] {
        let agent = start(dir.path(), name, 1, &[]).await;
        bootstrap(std::slice::from_ref(&agent)).await;
        wait_for_healthy(&agent, 1).await;
        assert_eq!(call(&agent, "PUT", "/v1/kv/name", name).await.text(), "true");
        agents.push(agent);
    }
    let [a, b] = &agents[..] else { unreachable!("two agents were started") };
    let mut clusters = Vec::new();
    for agent in &agents {
        let info = get_json(agent, "/v1/agent/self").await;
        let cluster = info["Stats"]["consul"]["cluster"].as_str().expect("a JSON string").to_owned();
        assert_eq!(cluster.len(), 16, "{info}");
        wait_for_json(agent, "/v1/agent/self", |body| body["Member"]["Tags"]["cluster"] == cluster.as_str())
            .await;
        clusters.push(cluster);
    }
    assert_ne!(clusters[0], clusters[1]);

    let refused = call(a, "PUT", &format!("/v1/agent/join/{}", b.addresses().gossip), "").await;
    assert_eq!(refused.status, StatusCode::INTERNAL_SERVER_ERROR);
    for cluster in &clusters {
        assert!(refused.text().contains(cluster.as_str()), "{}", refused.text());
    }
    let client: Client<HttpConnector, Full<Bytes>> = Client::builder(TokioExecutor::new()).build_http();
    let forwarded = Request::put(format!("http://{}/v1/kv/name", b.addresses().http))
        .header("x-autopilot-hops", 1)
        .header("x-autopilot-cluster", &clusters[0])
        .body(Full::from("a"))
        .expect("a valid request");
    let response = client.request(forwarded).await.expect("a response");
    assert_eq!(response.status(), StatusCode::INTERNAL_SERVER_ERROR);
    let text = response.into_body().collect().await.expect("read the body").to_bytes();
    assert!(String::from_utf8_lossy(&text).contains(&clusters[1]), "{text:?}");

    for (agent, name) in agents.iter().zip(["a", "b"]) {
        assert_eq!(get(agent, "/v1/kv/name?raw").await.text(), name);
        assert_eq!(get_json(agent, "/v1/agent/members").await.as_array().map(Vec::len), Some(1));
    }
    stop_all(agents).await;
}
