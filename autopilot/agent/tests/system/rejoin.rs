//! Servers that rejoin after an outage, and servers of different clusters.

use std::collections::BTreeSet;

use axum::http::StatusCode;
use serde_json::Value;

use super::fixtures::{
    Cluster, MEMBERS, RAFT, STATE, STATUS_ALIVE, call, get_json, list, quick_elections, read, request, send,
    wait_for_json, write,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_recovers_after_full_outage_without_join_addresses() {
    let mut cluster = Cluster::start_with(3, quick_elections).await;
    write(&cluster[0], "v").await;
    let mut configs = cluster.crash_all().await;
    for config in configs.drain(1..) {
        cluster.launch(config).await;
    }
    // The voter that is still down keeps its name.
    let all = BTreeSet::from(["a", "b", "c"].map(Some));
    for agent in &cluster.agents {
        wait_for_json(agent, RAFT, |body| {
            list(&body["Servers"]).iter().map(|server| server["Node"].as_str()).collect::<BTreeSet<_>>()
                == all
        })
        .await;
        wait_for_json(agent, STATE, |body| {
            let servers = body["Servers"].as_object().into_iter().flatten();
            servers.map(|(_, server)| server["Name"].as_str()).collect::<BTreeSet<_>>() == all
        })
        .await;
    }
    cluster.launch(configs.remove(0)).await;
    let is_alive = |member: &&Value| member["Status"] == STATUS_ALIVE;
    for agent in &cluster.agents {
        assert_eq!(read(agent).await, "v");
        wait_for_json(agent, MEMBERS, |body| list(body).iter().filter(is_alive).count() == 3).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn server_without_gossip_peers_forwards_to_its_leader() {
    let mut cluster = Cluster::start(3).await;
    for agent in &cluster.agents[..2] {
        agent.node().members().stop().await;
    }
    let config = cluster.crash(2).await;
    cluster.launch(config).await;
    write(&cluster[2], "v").await;
    assert_eq!(list(&get_json(&cluster[2], MEMBERS).await).len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn gossip_and_http_reject_another_clusters_server() {
    let one = Cluster::start(1).await;
    let mut other = Cluster::new(|_| {});
    other.add("b").await;
    other.bootstrap().await;
    let agents = [(&one[0], "a"), (&other[0], "b")];
    let mut ids = Vec::new();
    for (agent, value) in agents {
        write(agent, value).await;
        let info = wait_for_json(agent, "/v1/agent/self", |body| {
            body["Member"]["Tags"]["cluster"] == body["Stats"]["consul"]["cluster"]
        });
        let id = info.await["Stats"]["consul"]["cluster"].as_str().expect("a JSON string").to_owned();
        assert_eq!(id.len(), 16);
        ids.push(id);
    }
    assert_ne!(ids[0], ids[1]);

    let refused = call(&one[0], "PUT", &format!("/v1/agent/join/{}", other[0].addresses().gossip), "").await;
    refused.assert_status(StatusCode::INTERNAL_SERVER_ERROR);
    assert!(ids.iter().all(|id| refused.text().contains(id)), "{}", refused.text());
    let forwarded = request(&other[0], "PUT", "/v1/kv/k").header("x-autopilot-hops", 1);
    let refused = send(forwarded.header("x-autopilot-cluster", &ids[0]), "a").await;
    refused.assert_status(StatusCode::INTERNAL_SERVER_ERROR);
    assert!(refused.text().contains(&ids[1]), "{}", refused.text());

    for (agent, value) in agents {
        assert_eq!(read(agent).await, value);
        assert_eq!(list(&get_json(agent, MEMBERS).await).len(), 1);
    }
}
