//! Changes to the policy of a running cluster.

use std::path::Path;

use axum::http::StatusCode;
use serde_json::{Value, json};

use super::fixtures::{
    Response, call, config, get, get_json, start_single, voters, wait_for, wait_for_healthy, wait_for_json,
};
use crate::Agent;
use crate::config::AgentConfig;
use crate::gossip::{IDENTITY_BYTES_MAX, Identity, Profile};

const CONFIGURATION: &str = "/v1/operator/autopilot/configuration";
const STATE: &str = "/v1/operator/autopilot/state";

/// Updates the given configuration keys and keeps the others.
async fn update_config(agent: &Agent, keys: Value) -> Response {
    let mut settings = get_json(agent, CONFIGURATION).await;
    settings.as_object_mut().expect("a JSON object").extend(keys.as_object().expect("a JSON object").clone());
    call(agent, "PUT", CONFIGURATION, settings.to_string()).await
}

fn note_codes(state: &Value) -> Vec<String> {
    let notes = state["Notes"].as_array().cloned().unwrap_or_default();
    notes.iter().filter_map(|note| note["Code"].as_str()).map(str::to_owned).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn standby_replaces_zone_voter_while_zones_are_enabled() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut agents: Vec<Agent> = Vec::new();
    for (name, zone) in [("a", "east"), ("b", "west"), ("c", "north"), ("d", "north")] {
        let mut config = config(dir.path(), name, 4, &agents.iter().collect::<Vec<_>>());
        config.zone = zone.to_owned();
        agents.push(Agent::start(config).await.expect("the agent starts"));
    }
    wait_for_json(&agents[0], "/v1/operator/raft/configuration", |body| voters(body) == 4).await;
    assert_eq!(get_json(&agents[0], STATE).await["Promoter"], "stable");

    assert_eq!(update_config(&agents[0], json!({"RedundancyZoneTag": "zone"})).await.text(), "true");
    let north = |body: &Value| body["RedundancyZones"]["north"]["Voters"].clone();
    let zoned_state = wait_for_json(&agents[0], STATE, |body| {
        north(body).as_array().is_some_and(|voters| voters.len() == 1)
            && body["Voters"].as_array().is_some_and(|voters| voters.len() == 3)
    })
    .await;
    let voter = north(&zoned_state)[0].as_str().expect("an id").to_owned();
    let standby = if voter == "id-c" { "id-d" } else { "id-c" };
    assert_eq!(zoned_state["Servers"][standby]["NodeType"], "zone-standby");
    let path = format!("/v1/operator/autopilot/explain?server={standby}");
    let explained = get(&agents[0], &path).await;
    assert!(explained.text().contains(&format!("Standby for {voter}")), "{}", explained.text());

    let dead = agents.remove(
        agents.iter().position(|agent| agent.id().as_str() == voter).expect("the voter is one of the agents"),
    );
    dead.stop().await;
    wait_for_json(&agents[0], STATE, |body| north(body) == json!([standby])).await;
    let name = voter.trim_start_matches("id-");
    let mut restarted = config(dir.path(), name, 4, &[&agents[0]]);
    restarted.zone = "north".to_owned();
    agents.push(Agent::start(restarted).await.expect("the agent starts"));
    wait_for_json(&agents[0], STATE, |body| {
        let server = body["Servers"][&voter].clone();
        server["Healthy"] == true && server["NodeType"] == "zone-standby"
    })
    .await;

    assert_eq!(update_config(&agents[0], json!({"RedundancyZoneTag": ""})).await.text(), "true");
    wait_for_json(&agents[0], "/v1/operator/raft/configuration", |body| voters(body) == 4).await;
    let state = get_json(&agents[0], STATE).await;
    assert_eq!((&state["Promoter"], &state["RedundancyZones"]), (&"stable".into(), &Value::Null));
    for agent in agents {
        agent.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unsatisfiable_policy_is_accepted_with_notes() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let agent = start_single(dir.path()).await;
    assert_eq!(get_json(&agent, CONFIGURATION).await.get("Policy"), None, "nothing is set");
    let policy = json!({
        "Target": 9, "Spread": ["planet"], "Upgrade": {"Mode": "rolling"},
        "Leader": {"Preferred": ["a", "zone=z9"], "Avoided": ["a"]},
    });
    let response = update_config(&agent, json!({"RedundancyZoneTag": "planet", "Policy": policy})).await;
    assert_eq!(response.text(), "true");
    let stored = get_json(&agent, CONFIGURATION).await;
    assert_eq!(
        (&stored["Policy"]["Target"], &stored["Policy"]["Leader"]["Settle"]),
        (&9.into(), &"10m0s".into())
    );
    let codes = note_codes(&wait_for_json(&agent, STATE, |body| body["Promoter"] == "policies").await);
    for code in ["target-above-servers", "zone-unknown", "spread-unknown", "leader-contradiction"] {
        assert!(codes.iter().any(|found| found == code), "{code}: {codes:?}");
    }
    let refused = update_config(&agent, json!({"Policy": {"Target": "three"}})).await;
    assert_eq!(refused.status, StatusCode::BAD_REQUEST);
    assert!(refused.text().contains("Policy.Target: invalid type"), "{}", refused.text());
    let refused = update_config(&agent, json!({"Policy": {"Spread": ["x".repeat(17_000)]}})).await;
    assert!(refused.text().contains("the limit is 16384"), "{}", refused.text());
    let id = agent.id().clone();
    agent.stop().await;

    // After a restart the policy is restored from the log.
    let agent = start_single(dir.path()).await;
    assert_eq!(get_json(&agent, CONFIGURATION).await["Policy"], stored["Policy"]);
    assert_eq!(get_json(&agent, STATE).await["Voters"], json!([id.as_str()]));
    agent.stop().await;
}

/// Configures a server that looks like an earlier version: its gossip metadata leaves no space for the cluster id,
/// which earlier versions do not advertise.
fn old_version_config(dir: &Path, name: &str, join: &[&Agent]) -> AgentConfig {
    let mut config = config(dir, name, 0, join);
    config.node_name = name.repeat(64);
    config.node_id = Some(name.repeat(64));
    config.zone = "z".repeat(64);
    let mut identity = Identity::at(config.gossip_addr, 1, 0);
    identity.profile = Profile {
        id: name.repeat(64),
        name: name.repeat(64),
        datacenter: config.datacenter.clone(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        zone: config.zone.clone(),
        raft: Some(config.raft_addr),
        http: Some(config.http_addr),
        ..Profile::default()
    };
    for number in 10.. {
        if identity.size() > IDENTITY_BYTES_MAX - 16 {
            break;
        }
        identity.profile.meta.insert(format!("{number}"), "xx".to_owned());
    }
    config.meta = identity.profile.meta;
    config
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_server_and_policy_exclude_each_other() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let agent = start_single(dir.path()).await;
    let old = Agent::start(old_version_config(dir.path(), "o", &[&agent])).await.expect("the agent starts");
    wait_for_healthy(&agent, 2).await;
    let policy = json!({"Policy": {"Target": 3}});
    let refused = update_config(&agent, policy.clone()).await;
    assert_eq!(refused.status, StatusCode::CONFLICT, "{}", refused.text());
    assert!(refused.text().contains(&format!("upgrade {} first", "o".repeat(64))), "{}", refused.text());
    assert_eq!(get_json(&agent, CONFIGURATION).await.get("Policy"), None);
    assert_eq!(
        update_config(&agent, json!({"MinQuorum": 1})).await.text(),
        "true",
        "earlier versions know this setting"
    );

    assert_eq!(call(&old, "PUT", "/v1/agent/leave", "").await.status, StatusCode::OK);
    old.leave_requested().await;
    old.leave().await;
    wait_for_healthy(&agent, 1).await;
    assert_eq!(update_config(&agent, policy).await.text(), "true");
    // The server is excluded even after the policy is unset, because the policy remains in the log.
    assert_eq!(update_config(&agent, json!({"Policy": null})).await.text(), "true");
    let old = Agent::start(old_version_config(dir.path(), "p", &[&agent])).await.expect("the agent starts");
    let health = wait_for_json(&agent, "/v1/operator/autopilot/health", |body| body["LockedOut"].is_array());
    let health = health.await;
    let reason = health["LockedOut"][0]["Reason"].as_str().expect("a reason");
    assert!(reason.contains("cannot read this cluster's policy"), "{reason}");
    assert_eq!(health["Servers"].as_array().map(Vec::len), Some(1), "{health}");
    old.stop().await;
    agent.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn canary_halt_survives_removal_and_failover() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut agents: Vec<Agent> = Vec::new();
    for (name, version, expect) in [("a", "1", 3), ("b", "1", 3), ("c", "1", 3), ("d", "2", 0)] {
        if name == "d" {
            wait_for_healthy(&agents[0], 3).await;
            wait_for(&agents[0], CONFIGURATION, |response| response.status == StatusCode::OK).await;
            let keys = json!({"UpgradeVersionTag": "ver", "Policy": {"Upgrade": {"Canary": "1h"}}});
            assert_eq!(update_config(&agents[0], keys).await.text(), "true");
        }
        let mut config = config(dir.path(), name, expect, &agents.iter().collect::<Vec<_>>());
        config.meta.insert("ver".to_owned(), version.to_owned());
        agents.push(Agent::start(config).await.expect("the agent starts"));
    }
    wait_for_json(&agents[0], "/v1/operator/raft/configuration", |body| voters(body) == 4).await;
    agents.remove(3).stop().await;
    wait_for_healthy(&agents[0], 3).await;

    let leader = get_json(&agents[0], STATE).await["Leader"].clone();
    let at = agents.iter().position(|agent| leader == agent.id().as_str()).expect("a leader");
    agents.remove(at).stop().await;
    let state = wait_for(&agents[0], STATE, |response| {
        response.status == StatusCode::OK && response.json()["Leader"] != leader
    })
    .await;
    assert_eq!(state.json()["Upgrade"]["Status"], "halted");
    assert!(note_codes(&state.json()).contains(&"upgrade-halted".to_owned()));
    for agent in agents {
        agent.stop().await;
    }
}
