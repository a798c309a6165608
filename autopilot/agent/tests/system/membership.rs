//! Servers that join, and servers that autopilot or an operator removes.

use autopilot_agent::Agent;
use autopilot_agent::config::AgentConfig;
use serde_json::Value;

use super::fixtures::{
    CONFIGURATION, Cluster, HEALTH, RAFT, STATUS_FAILED, STATUS_LEFT, call, call_ok, get_json, leave, list,
    name, read, wait_for_decision, wait_for_healthy, wait_for_json, wait_for_status, wait_for_voters, write,
};

/// Waits until the leader has seen a removed server in gossip, and has decided not to add it again.
async fn wait_for_lockout(agent: &Agent, removed: &Agent) {
    let is_removed = |server: &Value| server["ID"] == removed.id().as_str();
    wait_for_json(agent, HEALTH, |body| list(&body["LockedOut"]).iter().any(is_removed)).await;
    assert!(!list(&get_json(agent, RAFT).await["Servers"]).iter().any(is_removed));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn server_joins_is_promoted_and_leaves() {
    let mut cluster = Cluster::start(3).await;
    cluster.launch(AgentConfig { join: Vec::new(), ..cluster.config("d") }).await;
    call_ok(&cluster[3], "PUT", &format!("/v1/agent/join/{}", cluster[1].addresses().gossip)).await;
    wait_for_voters(&cluster[0], 4).await;
    let promoted = |event: &Value| event["Kind"] == "promoted" && event["Server"] == "id-d";
    wait_for_json(&cluster[0], "/v1/agent/autopilot/events", |body| list(body).iter().any(promoted)).await;

    leave(&cluster[3]).await;
    cluster[3].leave_requested().await;
    cluster.agents.remove(3).leave().await;
    wait_for_voters(&cluster[0], 3).await;
    wait_for_status(&cluster[2], "d", Some(STATUS_LEFT)).await;
}

/// Two witnesses are required, but only one server remains besides the leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removal_waits_for_enough_witnesses() {
    let mut cluster = Cluster::start_with(3, |config| {
        config.autopilot.health.witnesses = 2;
        config.autopilot.min_quorum = 2;
    })
    .await;
    let name = cluster.crash(2).await.node_name;
    wait_for_decision(&cluster[0], &name, "not-corroborated").await;

    let mut settings = get_json(&cluster[0], CONFIGURATION).await;
    settings["Health"]["Witnesses"] = 1.into();
    assert_eq!(call(&cluster[0], "PUT", CONFIGURATION, settings.to_string()).await.text(), "true");
    wait_for_voters(&cluster[0], 2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn operator_removal_lasts_until_the_server_restarts() {
    let mut cluster = Cluster::start(3).await;
    let [leader, successor, removed] = &cluster.agents[..] else { unreachable!("three were started") };
    call_ok(leader, "DELETE", &format!("/v1/operator/raft/peer?address={}", removed.addresses().raft)).await;
    let explained =
        get_json(leader, &format!("/v1/operator/autopilot/explain?server={}", removed.id())).await;
    assert_eq!(explained[0]["Facts"][0]["Code"], "requested", "{explained}");
    // The next leader knows of the removal only from the replicated state.
    assert_eq!(
        call_ok(leader, "POST", "/v1/operator/raft/transfer-leader").await.text(),
        "{\"Success\":true}"
    );
    wait_for_lockout(successor, removed).await;
    write(leader, "v").await;
    assert_eq!(read(removed).await, "v", "a removed server forwards to a member");
    let name = cluster.crash(2).await.node_name;
    cluster.add(&name).await;
    wait_for_healthy(&cluster[0], 3).await;
}

/// The removal after `force-leave` follows autopilot's rules.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn force_left_server_is_not_removed_while_paused() {
    let mut cluster = Cluster::start(4).await;
    call_ok(&cluster[0], "PUT", "/v1/operator/autopilot/pause?why=work").await;
    let name = name(&cluster[3]);
    cluster.crash(3).await;
    wait_for_status(&cluster[0], &name, Some(STATUS_FAILED)).await;
    call_ok(&cluster[0], "PUT", &format!("/v1/agent/force-leave/{name}")).await;
    for agent in &cluster.agents {
        wait_for_status(agent, &name, Some(STATUS_LEFT)).await;
    }
    wait_for_json(&cluster[0], HEALTH, |body| {
        list(&body["Servers"]).iter().any(|it| it["SerfStatus"] == "left")
    })
    .await;
    wait_for_decision(&cluster[0], &name, "paused").await;
    assert_eq!(list(&get_json(&cluster[0], RAFT).await["Servers"]).len(), 4);
    call_ok(&cluster[0], "DELETE", "/v1/operator/autopilot/pause").await;
    wait_for_voters(&cluster[0], 3).await;
    call_ok(&cluster[1], "PUT", &format!("/v1/agent/force-leave/{name}?prune")).await;
    for agent in &cluster.agents {
        wait_for_status(agent, &name, None).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_removed_by_operator_stays_removed() {
    let cluster = Cluster::start(3).await;
    let id = cluster[0].id().as_str();
    call_ok(&cluster[0], "DELETE", &format!("/v1/operator/raft/peer?id={id}&by=alice")).await;
    let tombstones =
        wait_for_json(&cluster[1], "/v1/operator/autopilot/tombstones", |body| body[0]["ID"] == id).await;
    assert_eq!(tombstones[0]["By"], "alice");
    wait_for_lockout(&cluster[1], &cluster[0]).await;
}
