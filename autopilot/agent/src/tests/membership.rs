//! Servers that join, and servers that autopilot or an operator removes.

use std::time::Duration;

use axum::http::StatusCode;
use serde_json::Value;

use super::fixtures::{
    STATUS_FAILED, STATUS_LEFT, call, config, get, get_json, start, start_three, voters, wait_for,
    wait_for_healthy, wait_for_json, wait_for_leader,
};
use crate::Agent;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn server_joins_is_promoted_and_leaves() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let agents = start_three(dir.path()).await;
    wait_for_leader(&agents).await;
    let joined = start(dir.path(), "d", 0, &[]).await;
    let path = format!("/v1/agent/join/{}", agents[1].addresses().gossip);
    assert_eq!(call(&joined, "PUT", &path, "").await.status, StatusCode::OK);
    let voter = |body: &Value| body["Servers"]["id-d"]["Status"] == "voter";
    wait_for_json(&agents[0], "/v1/operator/autopilot/state", voter).await;
    let promoted = |event: &Value| event["Kind"] == "promoted" && event["Server"] == "id-d";
    wait_for(&agents[0], "/v1/agent/autopilot/events", |response| {
        response.status == StatusCode::OK
            && response.json().as_array().expect("a JSON array").iter().any(promoted)
    })
    .await;

    assert_eq!(call(&joined, "PUT", "/v1/agent/leave", "").await.status, StatusCode::OK);
    joined.leave_requested().await;
    joined.leave().await;
    // This server may learn of the removal slightly later.
    wait_for_json(&agents[0], "/v1/status/peers", |body| body.as_array().map(Vec::len) == Some(3)).await;
    wait_for_json(&agents[2], "/v1/agent/members", |body| {
        body.as_array()
            .is_some_and(|list| list.iter().any(|m| m["Name"] == "d" && m["Status"] == STATUS_LEFT))
    })
    .await;
    for agent in agents {
        agent.stop().await;
    }
}

/// Two witnesses are required, but only one server remains besides the leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removal_waits_for_enough_witnesses() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut agents = Vec::new();
    for name in ["a", "b", "c"] {
        let mut config = config(dir.path(), name, 3, &agents.iter().collect::<Vec<_>>());
        config.autopilot.health.witnesses = 2;
        config.autopilot.min_quorum = 2;
        agents.push(Agent::start(config).await.expect("the agent starts"));
    }
    let leader = wait_for_leader(&agents).await;
    wait_for_healthy(&agents[0], 3).await;
    let failed = agents.remove((leader + 1) % 3);
    let witness_path = format!("/v1/agent/autopilot/hears/{}", failed.id());
    assert_eq!(get(&agents[0], &witness_path).await.text(), "true");
    let id = failed.id().to_string();
    failed.stop().await;
    wait_for_json(&agents[0], "/v1/operator/autopilot/state", |body| {
        let decisions = body["Decisions"].as_array().cloned().unwrap_or_default();
        decisions.iter().any(|d| d["Server"] == id.as_str() && d["Reason"]["Code"] == "not-corroborated")
    })
    .await;
    assert_eq!(get(&agents[0], &witness_path).await.text(), "false");
    assert_eq!(get(&agents[0], "/v1/agent/autopilot/hears/missing").await.status, StatusCode::NOT_FOUND);

    let mut settings = get_json(&agents[0], "/v1/operator/autopilot/configuration").await;
    settings["Health"]["Witnesses"] = 1.into();
    let response =
        call(&agents[0], "PUT", "/v1/operator/autopilot/configuration", settings.to_string()).await;
    assert_eq!(response.text(), "true");
    wait_for_json(&agents[0], "/v1/operator/raft/configuration", |body| {
        body["Servers"].as_array().is_some_and(|servers| servers.len() == 2)
    })
    .await;
    for agent in agents {
        agent.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_server_is_removed_and_rejoins_with_data() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut agents = Vec::from(start_three(dir.path()).await);
    agents.push(start(dir.path(), "d", 3, &[&agents[0]]).await);
    let leader = wait_for_leader(&agents).await;
    wait_for_json(&agents[0], "/v1/operator/raft/configuration", |body| voters(body) == 4).await;
    let failed = agents.remove((leader + 1) % 4);
    let name = failed.id().as_str().trim_start_matches("id-").to_owned();
    failed.stop().await;
    // Autopilot removes it without a request.
    wait_for_json(&agents[0], "/v1/operator/raft/configuration", |body| {
        body["Servers"].as_array().is_some_and(|servers| servers.len() == 3)
    })
    .await;
    assert_eq!(call(&agents[0], "PUT", "/v1/kv/k", "while away").await.text(), "true");
    let restarted = start(dir.path(), &name, 3, &[&agents[0]]).await;
    let id = restarted.id().to_string();
    wait_for_json(&agents[0], "/v1/operator/autopilot/state", |body| {
        body["Servers"][&id]["Status"] == "voter"
    })
    .await;
    assert_eq!(get(&restarted, "/v1/kv/k?raw").await.text(), "while away");
    agents.push(restarted);
    for agent in agents {
        agent.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn operator_removal_lasts_until_the_server_restarts() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut agents = Vec::from(start_three(dir.path()).await);
    let leader = wait_for_leader(&agents).await;
    wait_for_healthy(&agents[0], 3).await;
    let removed = agents.remove((leader + 1) % 3);
    let id = removed.id().to_string();
    let name = id.trim_start_matches("id-").to_owned();
    let path = format!("/v1/operator/raft/peer?address={}", removed.addresses().raft);
    assert_eq!(call(&agents[0], "DELETE", &path, "").await.status, StatusCode::OK);
    let explained = get_json(&agents[0], &format!("/v1/operator/autopilot/explain?server={id}")).await;
    assert_eq!(explained[0]["Facts"][0]["Code"], "requested", "{explained}");
    // The next leader knows of the removal only from the replicated state.
    let transfer = call(&agents[0], "POST", "/v1/operator/raft/transfer-leader", "").await;
    assert_eq!(transfer.text(), "{\"Success\":true}");
    let members = |body: &Value| body["Servers"].as_array().map_or(0, |servers| servers.len());
    wait_for(&agents[0], "/v1/agent/autopilot/events", |response| response.status == StatusCode::OK).await;
    for _ in 0..20 {
        tokio::time::sleep(Duration::from_millis(100)).await;
        assert_eq!(members(&get_json(&agents[0], "/v1/operator/raft/configuration").await), 2);
    }
    assert_eq!(call(&agents[0], "PUT", "/v1/kv/k", "v").await.text(), "true");
    assert_eq!(get(&removed, "/v1/kv/k?raw").await.text(), "v", "a removed server forwards to a member");
    removed.stop().await;
    let restarted = start(dir.path(), &name, 0, &[&agents[0]]).await;
    wait_for_json(&agents[0], "/v1/operator/raft/configuration", |body| members(body) == 3).await;
    agents.push(restarted);
    for agent in agents {
        agent.stop().await;
    }
}

/// The removal after `force-leave` follows autopilot's rules.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn force_left_server_is_not_removed_while_paused() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let agents = start_three(dir.path()).await;
    wait_for_leader(&agents).await;
    let joined = start(dir.path(), "d", 0, &[&agents[0]]).await;
    wait_for_healthy(&agents[0], 4).await;
    let paused = call(&agents[0], "PUT", "/v1/operator/autopilot/pause?why=work", "").await;
    assert_eq!(paused.status, StatusCode::OK, "{}", paused.text());
    joined.stop().await;
    let status = |body: &Value| {
        let members = body.as_array().expect("a JSON array").iter();
        members.filter(|member| member["Name"] == "d").find_map(|member| member["Status"].as_u64())
    };
    wait_for_json(&agents[0], "/v1/agent/members", |body| status(body) == Some(STATUS_FAILED)).await;
    assert_eq!(call(&agents[0], "PUT", "/v1/agent/force-leave/d", "").await.status, StatusCode::OK);
    for agent in &agents {
        wait_for_json(agent, "/v1/agent/members", |body| status(body) == Some(STATUS_LEFT)).await;
    }
    let members = |body: &Value| body["Servers"].as_array().map_or(0, |servers| servers.len());
    for _ in 0..30 {
        tokio::time::sleep(Duration::from_millis(100)).await;
        assert_eq!(
            members(&get_json(&agents[0], "/v1/operator/raft/configuration").await),
            4,
            "autopilot is paused"
        );
    }
    assert_eq!(call(&agents[0], "DELETE", "/v1/operator/autopilot/pause", "").await.status, StatusCode::OK);
    wait_for_json(&agents[0], "/v1/operator/raft/configuration", |body| members(body) == 3).await;
    let pruned = call(&agents[1], "PUT", "/v1/agent/force-leave/d?prune", "").await;
    assert_eq!(pruned.status, StatusCode::OK, "{}", pruned.text());
    for agent in &agents {
        wait_for_json(agent, "/v1/agent/members", |body| status(body).is_none()).await;
    }
    for agent in agents {
        agent.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_removed_by_operator_stays_removed() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut agents = Vec::from(start_three(dir.path()).await);
    let leader = wait_for_leader(&agents).await;
    wait_for_healthy(&agents[0], 3).await;
    let removed = agents.remove(leader);
    let path = format!("/v1/operator/raft/peer?id={}&by=alice", removed.id());
    let response = call(&removed, "DELETE", &path, "").await;
    assert_eq!(response.status, StatusCode::OK, "{}", response.text());
    let tombstones = wait_for(&agents[0], "/v1/operator/autopilot/tombstones", |response| {
        response.status == StatusCode::OK && response.json()[0]["ID"] == removed.id().as_str()
    })
    .await;
    assert_eq!(tombstones.json()[0]["By"], "alice");
    for _ in 0..20 {
        tokio::time::sleep(Duration::from_millis(100)).await;
        let members = get_json(&agents[0], "/v1/operator/raft/configuration").await;
        assert_eq!(members["Servers"].as_array().map(Vec::len), Some(2), "{members}");
    }
    agents.push(removed);
    for agent in agents {
        agent.stop().await;
    }
}
