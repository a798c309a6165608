//! Restarts with existing data: at new addresses, alone, and from a peers file.

use std::collections::BTreeMap;

use axum::http::StatusCode;
use serde_json::Value;

use super::fixtures::{call, config, get_json, start, start_single, start_three, wait_for, wait_for_leader};
use crate::config::AgentConfig;
use crate::{Agent, StartError};

/// Waits until every server is a voter at its current address.
async fn wait_for_current_addresses(agents: &[Agent]) {
    let expected: BTreeMap<String, String> =
        agents.iter().map(|a| (a.id().to_string(), a.addresses().raft.to_string())).collect();
    wait_for(&agents[0], "/v1/operator/raft/configuration", |response| {
        if response.status != StatusCode::OK {
            return false;
        }
        let servers = response.json()["Servers"].as_array().cloned().unwrap_or_default();
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        servers.iter().map(|s| (text(&s["ID"]), text(&s["Address"]))).collect::<BTreeMap<_, _>>() == expected
            && servers.iter().all(|server| server["Voter"] == true)
    })
    .await;
}

/// Every start binds new ports.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_survives_restart_at_new_addresses() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let agents = start_three(dir.path()).await;
    wait_for_leader(&agents).await;
    assert_eq!(call(&agents[0], "PUT", "/v1/kv/k", "v").await.text(), "true");
    for agent in agents {
        agent.stop().await;
    }
    let agents = start_three(dir.path()).await;
    wait_for(&agents[0], "/v1/kv/k?raw", |response| response.text() == "v").await;
    wait_for_current_addresses(&agents).await;
    for agent in agents {
        agent.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn servers_that_swap_addresses_stay_members() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let agents = start_three(dir.path()).await;
    let leader = wait_for_leader(&agents).await;
    assert_eq!(call(&agents[0], "PUT", "/v1/kv/k", "v").await.text(), "true");
    let (mut agents, mut swapped) = (Vec::from(agents), Vec::new());
    let other = agents.remove((leader + 1) % 3);
    let first = agents.remove(0);
    let addresses = [other.addresses().raft, first.addresses().raft];
    let names = [&first, &other].map(|agent| agent.id().as_str().trim_start_matches("id-").to_owned());
    first.stop().await;
    other.stop().await;
    for (name, raft_addr) in names.iter().zip(addresses) {
        let config = AgentConfig { raft_addr, ..config(dir.path(), name, 3, &[&agents[0]]) };
        swapped.push(Agent::start(config).await.expect("the agent starts"));
    }
    agents.extend(swapped);
    wait_for(&agents[0], "/v1/kv/k?raw", |response| response.text() == "v").await;
    wait_for_current_addresses(&agents).await;
    for agent in agents {
        agent.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn single_server_keeps_data_across_restart() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let agent = start_single(dir.path()).await;
    assert_eq!(call(&agent, "PUT", "/v1/kv/k", "v").await.text(), "true");
    let body = r#"{"MinQuorum": 3, "LastContactThreshold": "1s", "ServerStabilizationTime": 5000000000}"#;
    assert_eq!(call(&agent, "PUT", "/v1/operator/autopilot/configuration", body).await.text(), "true");

    let second = Agent::start(config(dir.path(), "a", 1, &[]))
        .await
        .expect_err("the data directory is in use")
        .to_string();
    assert!(second.contains("in use") && second.contains("data_dir"), "{second}");
    let mut other = config(dir.path(), "b", 1, &[]);
    other.http_addr = agent.addresses().http;
    let error = Agent::start(other.clone()).await.expect_err("the port is in use");
    assert!(matches!(error, StartError::Port { key: "http_addr", .. }), "{error}");
    other.raft_addr = agent.addresses().raft;
    let error = Agent::start(other).await.expect_err("the port is in use").to_string();
    assert!(error.contains("raft_addr"), "{error}");
    agent.stop().await;

    let agent = start_single(dir.path()).await;
    wait_for(&agent, "/v1/kv/k?raw", |response| response.text() == "v").await;
    let stored = get_json(&agent, "/v1/operator/autopilot/configuration").await;
    assert_eq!((&stored["MinQuorum"], &stored["ServerStabilizationTime"]), (&3.into(), &"5s".into()));
    assert_eq!(stored["MaxTrailingLogs"], 250, "an omitted key gets its default");
    agent.stop().await;

    std::fs::create_dir(dir.path().join("foreign")).expect("create");
    std::fs::write(dir.path().join("foreign/notes.txt"), "mine").expect("write");
    let foreign = Agent::start(config(dir.path(), "foreign", 1, &[]))
        .await
        .expect_err("the directory holds other files")
        .to_string();
    assert!(foreign.contains("notes.txt") && foreign.contains("data_dir"), "{foreign}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn survivor_recovers_all_data_with_peers_file() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let [a, b, c] = start_three(dir.path()).await;
    wait_for(&a, "/v1/status/leader", |response| response.text() != "\"\"").await;
    assert_eq!(call(&a, "PUT", "/v1/kv/k", "v").await.text(), "true");
    wait_for(&a, "/v1/kv/k?raw&stale", |response| response.text() == "v").await;
    let raft_addr = a.addresses().raft;
    b.stop().await;
    c.stop().await;
    a.stop().await;

    let survivor = || AgentConfig { raft_addr, ..config(dir.path(), "a", 0, &[]) };
    let file = dir.path().join("a").join(raft::recovery::PEERS_FILE);
    std::fs::write(&file, r#"[{"id": "id-b", "address": "127.0.0.1:1"}]"#).expect("a file");
    let refused = Agent::start(survivor()).await.expect_err("the file does not name this server");
    assert!(refused.to_string().contains("does not name this server, id-a"), "{refused}");
    let peers = format!(r#"[{{"id": "id-a", "address": "{raft_addr}"}}]"#);
    std::fs::write(&file, peers).expect("a file");
    let a = Agent::start(survivor()).await.expect("recover");
    assert!(!file.exists(), "the file is consumed");
    wait_for(&a, "/v1/kv/k?raw", |response| response.text() == "v").await;
    assert_eq!(call(&a, "PUT", "/v1/kv/k", "w").await.text(), "true");
    let servers = get_json(&a, "/v1/operator/raft/configuration").await;
    assert_eq!(servers["Servers"].as_array().map(Vec::len), Some(1), "{servers}");

    // An empty server joins the recovered cluster.
    let d = start(dir.path(), "d", 0, &[&a]).await;
    wait_for(&d, "/v1/kv/k?raw&stale", |response| response.text() == "w").await;
    d.stop().await;
    a.stop().await;
}
