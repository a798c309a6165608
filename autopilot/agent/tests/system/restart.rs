//! Restarts with existing data: at new addresses, alone, and from a peers file.

use autopilot_agent::config::AgentConfig;
use autopilot_agent::{Agent, StartError};
use raft::recovery::{PEERS_FILE, RecoverError};
use raft::storage::StorageError;
use serde_json::{Value, json};

use super::fixtures::{
    Cluster, RAFT, list, quick_elections, read, wait_for, wait_for_json, wait_for_voters, write,
};

/// Waits until every server is a voter at its current address.
async fn wait_for_current_addresses(cluster: &Cluster) {
    let is_current = |server: &Value, agent: &Agent| {
        server["ID"] == agent.id().as_str() && server["Address"] == agent.addresses().raft.to_string()
    };
    wait_for_json(&cluster[0], RAFT, |body| {
        cluster.agents.iter().all(|agent| list(&body["Servers"]).iter().any(|it| is_current(it, agent)))
    })
    .await;
    wait_for_voters(&cluster[0], cluster.agents.len()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_survives_restart_at_new_addresses() {
    let mut cluster = Cluster::start_with(3, quick_elections).await;
    write(&cluster[0], "v").await;
    for config in cluster.crash_all().await {
        cluster.add(&config.node_name).await;
    }
    assert_eq!(read(&cluster[0]).await, "v");
    wait_for_current_addresses(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn servers_that_swap_addresses_stay_members() {
    let mut cluster = Cluster::start_with(3, quick_elections).await;
    write(&cluster[0], "v").await;
    let one = cluster.crash(0).await;
    let other = cluster.crash(0).await;
    for (name, raft_addr) in [(&one.node_name, other.raft_addr), (&other.node_name, one.raft_addr)] {
        cluster.launch(AgentConfig { raft_addr, ..cluster.config(name) }).await;
    }
    assert_eq!(read(&cluster[0]).await, "v");
    wait_for_current_addresses(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn start_fails_if_directory_or_port_is_taken() {
    let cluster = Cluster::start(1).await;
    let start = async |config| Agent::start(config).await.expect_err("the start fails");
    let error = start(cluster.config("a")).await;
    assert!(matches!(error, StartError::DataDir { cause: StorageError::Locked { .. }, .. }), "{error}");
    let error = start(AgentConfig { http_addr: cluster[0].addresses().http, ..cluster.config("b") }).await;
    assert!(matches!(error, StartError::Port { key: "http_addr", .. }), "{error}");
    let error = start(AgentConfig { raft_addr: cluster[0].addresses().raft, ..cluster.config("b") }).await;
    assert!(matches!(error, StartError::Port { key: "raft_addr", .. }), "{error}");

    std::fs::create_dir(cluster.path("foreign")).expect("create");
    std::fs::write(cluster.path("foreign/notes.txt"), "mine").expect("write");
    let error = start(cluster.config("foreign")).await;
    assert!(matches!(error, StartError::DataDir { cause: StorageError::Foreign { .. }, .. }), "{error}");
    assert!(error.to_string().contains("notes.txt"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn survivor_recovers_all_data_with_peers_file() {
    let mut cluster = Cluster::start_with(3, quick_elections).await;
    write(&cluster[0], "v").await;
    wait_for(&cluster[0], "/v1/kv/k?raw&stale", |response| response.text() == "v").await;
    let configs = cluster.crash_all().await;
    let file = configs[0].data_dir.join(PEERS_FILE);
    let write_peers = |config: &AgentConfig| {
        let peers = json!([{"id": config.node_id, "address": config.raft_addr}]);
        std::fs::write(&file, peers.to_string()).expect("a file");
    };
    write_peers(&configs[1]);
    let error = Agent::start(configs[0].clone()).await.expect_err("the file does not name this server");
    assert!(matches!(error, StartError::Recovery { cause: RecoverError::NotNamed { .. }, .. }), "{error}");
    write_peers(&configs[0]);
    cluster.launch(configs[0].clone()).await;
    assert!(!file.exists(), "the file is consumed");
    assert_eq!(read(&cluster[0]).await, "v");
    write(&cluster[0], "w").await;
    wait_for_voters(&cluster[0], 1).await;

    // An empty server joins the recovered cluster.
    cluster.add("d").await;
    wait_for(&cluster[1], "/v1/kv/k?raw&stale", |response| response.text() == "w").await;
}
