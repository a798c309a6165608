//! How servers form their first cluster.

use autopilot_agent::Agent;
use autopilot_agent::config::AgentConfig;
use autopilot_node::internals::support::{unused_address, wait_until};
use axum::http::StatusCode;

use super::fixtures::{
    Cluster, RAFT, STATUS_ALIVE, get_json, list, wait_for, wait_for_healthy, wait_for_status, wait_for_voters,
};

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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn join_command_runs_again_until_it_finds_the_cluster() {
    let mut cluster = Cluster::start(1).await;
    let (ran, gossip) = (cluster.path("ran"), cluster[0].addresses().gossip);
    let command = format!("exec=if mkdir '{}'; then exit 1; fi; echo {gossip} # secret", ran.display());
    cluster.launch(AgentConfig { join: vec![command], ..cluster.config("b") }).await;
    wait_for_healthy(&cluster[0], 2).await;
    assert!(!get_json(&cluster[1], "/v1/agent/self").await.to_string().contains("# secret"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn server_that_saw_a_lost_cluster_names_it_and_bootstraps_after_a_restart() {
    let mut cluster = Cluster::new(|_| {});
    cluster.add_expecting("survivor", 2).await;
    // Its cluster has no quorum, and so adds no server.
    let voters = [("id-survivor", cluster[0].addresses().raft), ("id-lost", unused_address())];
    let voters = voters.map(|(id, address)| raft::Server::voter(id, address.to_string()));
    cluster[0]
        .node()
        .raft()
        .bootstrap(raft::Configuration::new(voters.into()))
        .await
        .expect("an empty server");
    let is_member = async || cluster[0].node().members().list().iter().any(|it| it.profile.bootstrapped);
    wait_until("gossip shows the cluster", is_member).await;
    cluster.add_expecting("a", 2).await;
    wait_for_status(&cluster[1], "survivor", Some(STATUS_ALIVE)).await;
    cluster.crash(0).await;
    wait_for(&cluster[0], RAFT, |it| it.text().contains("survivor") && it.text().contains("restart")).await;

    let config = cluster.crash(0).await;
    cluster.launch(config).await;
    cluster.add_expecting("b", 2).await;
    wait_for_voters(&cluster[0], 2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn servers_do_not_bootstrap_while_a_discovered_machine_is_silent() {
    let mut cluster = Cluster::new(|config| config.bootstrap_expect = 2);
    let ([a, b, silent], machines) = ([(); 3].map(|()| unused_address()), cluster.path("machines"));
    std::fs::write(&machines, format!("{a} {b} {silent}")).expect("written");
    for (name, gossip_addr) in [("a", a), ("b", b)] {
        let join = vec![format!("exec=cat '{}'", machines.display())];
        cluster.launch(AgentConfig { gossip_addr, join, ..cluster.config(name) }).await;
    }
    wait_for(&cluster[0], RAFT, |it| it.text().contains(&silent.to_string())).await;
    assert!(!cluster[0].node().raft().has_state());
    std::fs::write(&machines, format!("{a} {b}")).expect("written");
    wait_for_voters(&cluster[0], 2).await;
}
