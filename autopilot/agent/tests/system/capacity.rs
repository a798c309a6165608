//! The machines that a cluster asks for, and those that it gives up.

use std::time::Duration;

use autopilot_agent::config::AgentConfig;
use axum::http::StatusCode;
use serde_json::{Value, json};

use super::fixtures::{
    CONFIGURATION, Cluster, HEALTH, STATE, STATUS_LEFT, call, call_ok, get, list, quick_elections, request,
    send, wait_for, wait_for_healthy, wait_for_json, wait_for_status,
};
use super::policies::update_config;

const CAPACITY: &str = "/v1/operator/autopilot/capacity";
const METRICS: &str = "/v1/agent/metrics?format=prometheus";

fn quick_removal(config: &mut AgentConfig) {
    config.autopilot.removal.voter_after = Some(Duration::from_millis(500));
}

/// Keeps the other settings, which allow for a busy machine.
async fn set_policy(cluster: &Cluster, policy: Value) -> StatusCode {
    update_config(&cluster[0], json!({"Policy": policy})).await.status
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn write_that_clears_the_policy_says_so_through_any_server() {
    let cluster = Cluster::start(2).await;
    for agent in &cluster.agents {
        let cleared = async |body: Value| {
            let response = call(agent, "PUT", CONFIGURATION, body.to_string()).await;
            response.assert_status(StatusCode::OK).headers.get("x-autopilot-cleared").is_some()
        };
        let complete = json!({"Health": {}, "Removal": {}, "Changes": {}});
        assert!(!cleared(complete.clone()).await);
        assert!(!cleared(json!({"Policy": {"WantedServers": 5}})).await && !cleared(json!({})).await);
        assert!(cleared(complete).await);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dead_server_is_missing_until_replaced_and_then_terminable() {
    let mut cluster = Cluster::start_with(3, quick_removal).await;
    set_policy(&cluster, json!({"MissingAfter": "0s"})).await;
    let complete = json!({"Wanted": 3, "Missing": [], "Terminable": []});
    wait_for_json(&cluster[1], CAPACITY, |body| *body == complete).await;
    let index = get(&cluster[1], CAPACITY).await.index();
    assert_eq!(get(&cluster[1], &format!("{CAPACITY}?index={index}&wait=1ms")).await.index(), index);
    assert_eq!(get(&cluster[1], &format!("{CAPACITY}?index={}", u64::MAX)).await.index(), index);

    let dead = cluster.crash(2).await.node_name;
    let changed = get(&cluster[1], &format!("{CAPACITY}?index={index}")).await;
    assert_eq!(changed.json()["Missing"][0]["Replaces"]["Name"], dead);
    assert!(changed.index() > index && list(&changed.json()["Terminable"]).is_empty());
    for (path, key) in
        [(HEALTH, "Capacity"), (STATE, "Capacity"), ("/v1/operator/autopilot/plan", "capacity")]
    {
        wait_for_json(&cluster[1], path, |body| body[key] == changed.json()).await;
    }
    let series = format!("autopilot_server_healthy{{id=\"id-{dead}\",name=\"{dead}\"}}");
    let samples = ["autopilot_servers_missing 1", &format!("{series} 0")];
    wait_for(&cluster[0], METRICS, |it| samples.iter().all(|sample| it.text().contains(sample))).await;

    cluster.add("new").await;
    let body = wait_for_json(&cluster[1], CAPACITY, |body| body["Terminable"][0]["Name"] == dead).await;
    assert_eq!((&body["Wanted"], &body["Missing"]), (&json!(3), &json!([])));
    wait_for_healthy(&cluster[0], 3).await;
    assert!(!call_ok(&cluster[0], "GET", METRICS).await.text().contains(&series));

    // The machine returns with an empty disk, and so with another id.
    cluster.launch(AgentConfig { node_name: dead.clone(), ..cluster.config("reinstalled") }).await;
    let is_old = |server: &Value| server["ID"] == format!("id-{dead}");
    wait_for_json(&cluster[1], CAPACITY, |body| !list(&body["Terminable"]).iter().any(is_old)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn capacity_follows_a_failover_and_needs_a_quorum() {
    let mut cluster = Cluster::start_with(3, quick_elections).await;
    set_policy(&cluster, json!({"MissingAfter": "0s"})).await;
    let index = get(&cluster[1], CAPACITY).await.index();
    let dead = format!("id-{}", cluster.crash(0).await.node_name);
    assert!(get(&cluster[0], &format!("{CAPACITY}?index={index}")).await.index() > index);
    wait_for_json(&cluster[0], CAPACITY, |body| body["Missing"][0]["Replaces"]["ID"] == dead).await;
    // The new leader has never heard from the old one.
    let is_silent = |server: &Value| server["ID"] == dead && server["LastContact"] != "0s";
    wait_for_json(&cluster[0], HEALTH, |body| list(&body["Servers"]).iter().any(is_silent)).await;

    let follower = 1 - cluster.leader().await;
    cluster.crash(follower).await;
    send(request(&cluster[0], "GET", CAPACITY), "").await.assert_status(StatusCode::INTERNAL_SERVER_ERROR);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn force_leave_of_a_removed_server_lowers_the_wanted_size() {
    let mut cluster = Cluster::start_with(4, quick_removal).await;
    wait_for_json(&cluster[1], CAPACITY, |body| body["Wanted"] == 4).await;
    let dead = cluster.crash(3).await.node_name;
    wait_for_healthy(&cluster[1], 3).await;
    wait_for_status(&cluster[1], &dead, Some(STATUS_LEFT)).await;
    assert_eq!(get(&cluster[1], CAPACITY).await.json()["Wanted"], 4);
    call_ok(&cluster[1], "PUT", &format!("/v1/agent/force-leave/{dead}")).await;
    wait_for_json(&cluster[1], CAPACITY, |body| body["Wanted"] == 3 && body["Missing"] == json!([])).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stated_size_is_shared_and_servers_are_found_by_name() {
    let cluster = Cluster::start_with(3, quick_removal).await;
    assert_eq!(set_policy(&cluster, json!({"WantedServers": 0})).await, StatusCode::BAD_REQUEST);
    let backup = get(&cluster[0], "/v1/snapshot").await.body;
    assert_eq!(set_policy(&cluster, json!({"WantedServers": 3})).await, StatusCode::OK);
    send(request(&cluster[0], "PUT", "/v1/snapshot"), backup).await.assert_status(StatusCode::OK);
    wait_for_healthy(&cluster[0], 3).await;
    let name = async |at: usize| {
        get(&cluster[at], "/v1/agent/self").await.json()["Config"]["NodeName"].as_str().unwrap().to_owned()
    };
    call_ok(&cluster[0], "POST", &format!("/v1/operator/raft/transfer-leader?id={}", name(1).await)).await;
    wait_for_healthy(&cluster[1], 3).await;
    assert_eq!(cluster.leader().await, 1);
    call_ok(&cluster[0], "DELETE", &format!("/v1/operator/raft/peer?id={}", name(2).await)).await;
    wait_for_json(&cluster[0], CAPACITY, |body| body["Wanted"] == 3 && list(&body["Missing"]).len() == 1)
        .await;
    assert_eq!(get(&cluster[0], STATE).await.json()["Promoter"], "stable");
    assert_eq!(call_ok(&cluster[0], "PUT", "/v1/agent/leave").await.headers["x-autopilot-voters"], "1");
}
