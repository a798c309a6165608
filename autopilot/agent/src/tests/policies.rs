//! The policy of a cluster, changed while it runs.

use serde_json::json;

use super::*;
use crate::gossip::{IDENTITY_BYTES_MAX, Identity, Profile};

const CONFIGURATION: &str = "/v1/operator/autopilot/configuration";
const STATE: &str = "/v1/operator/autopilot/state";

/// Sets some keys and keeps the others.
async fn set(agent: &Agent, keys: Value) -> Answer {
    let mut wanted = get(agent, CONFIGURATION).await.json();
    wanted.as_object_mut().expect("an object").extend(keys.as_object().expect("an object").clone());
    call(agent, "PUT", CONFIGURATION, wanted.to_string()).await
}

fn codes(answer: &Answer) -> Vec<String> {
    let notes = answer.json()["Notes"].as_array().cloned().unwrap_or_default();
    notes.iter().filter_map(|note| note["Code"].as_str()).map(str::to_owned).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standby_takes_over_for_its_zone_for_as_long_as_there_are_zones() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut agents: Vec<Agent> = Vec::new();
    for (name, zone) in [("a", "east"), ("b", "west"), ("c", "north"), ("d", "north")] {
        let mut config = config(dir.path(), name, 4, &agents.iter().collect::<Vec<_>>());
        config.zone = zone.to_owned();
        agents.push(Agent::start(config).await.expect("start"));
    }
    until(&agents[0], "/v1/operator/raft/configuration", |answer| voters(answer) == 4).await;
    assert_eq!(get(&agents[0], STATE).await.json()["Promoter"], "stable");

    assert_eq!(set(&agents[0], json!({"RedundancyZoneTag": "zone"})).await.text(), "true");
    let north = |answer: &Answer| answer.json()["RedundancyZones"]["north"]["Voters"].clone();
    let settled = until(&agents[0], STATE, |answer| {
        north(answer).as_array().is_some_and(|voters| voters.len() == 1)
            && answer.json()["Voters"].as_array().is_some_and(|voters| voters.len() == 3)
    })
    .await;
    let voter = north(&settled)[0].as_str().expect("an id").to_owned();
    let standby = if voter == "id-c" { "id-d" } else { "id-c" };
    assert_eq!(settled.json()["Servers"][standby]["NodeType"], "zone-standby");
    let path = format!("/v1/operator/autopilot/explain?server={standby}");
    let explained = get(&agents[0], &path).await;
    assert!(explained.text().contains(&format!("Standby for {voter}")), "{}", explained.text());

    let dead =
        agents.remove(agents.iter().position(|agent| agent.id().as_str() == voter).expect("one of them"));
    dead.stop().await;
    until(&agents[0], STATE, |answer| north(answer) == json!([standby])).await;
    let name = voter.trim_start_matches("id-");
    let mut back = config(dir.path(), name, 4, &[&agents[0]]);
    back.zone = "north".to_owned();
    agents.push(Agent::start(back).await.expect("start"));
    until(&agents[0], STATE, |answer| {
        let server = answer.json()["Servers"][&voter].clone();
        server["Healthy"] == true && server["NodeType"] == "zone-standby"
    })
    .await;

    assert_eq!(set(&agents[0], json!({"RedundancyZoneTag": ""})).await.text(), "true");
    until(&agents[0], "/v1/operator/raft/configuration", |answer| voters(answer) == 4).await;
    let state = get(&agents[0], STATE).await.json();
    assert_eq!((&state["Promoter"], &state["RedundancyZones"]), (&"stable".into(), &Value::Null));
    for agent in agents {
        agent.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wishes_that_make_no_sense_are_accepted_and_told() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let agent = alone(dir.path()).await;
    assert_eq!(get(&agent, CONFIGURATION).await.json().get("Policy"), None, "nothing is set");
    let policy = json!({
        "Target": 9, "Spread": ["planet"], "Upgrade": {"Mode": "rolling"},
        "Leader": {"Preferred": ["a", "zone=z9"], "Avoided": ["a"]},
    });
    let answer = set(&agent, json!({"RedundancyZoneTag": "planet", "Policy": policy})).await;
    assert_eq!(answer.text(), "true");
    let stored = get(&agent, CONFIGURATION).await.json();
    assert_eq!(
        (&stored["Policy"]["Target"], &stored["Policy"]["Leader"]["Settle"]),
        (&9.into(), &"10m0s".into())
    );
    let told = codes(&until(&agent, STATE, |answer| answer.json()["Promoter"] == "policies").await);
    for code in ["target-above-servers", "zone-unknown", "spread-unknown", "leader-contradiction"] {
        assert!(told.iter().any(|found| found == code), "{code}: {told:?}");
    }
    let refused = set(&agent, json!({"Policy": {"Target": "three"}})).await;
    assert_eq!(refused.status, StatusCode::BAD_REQUEST);
    assert!(refused.text().contains("Policy.Target: invalid type"), "{}", refused.text());
    let refused = set(&agent, json!({"Policy": {"Spread": ["x".repeat(17_000)]}})).await;
    assert!(refused.text().contains("the limit is 16384"), "{}", refused.text());
    let id = agent.id().clone();
    agent.stop().await;

    // It is all there after a restart, from the log.
    let agent = alone(dir.path()).await;
    assert_eq!(get(&agent, CONFIGURATION).await.json()["Policy"], stored["Policy"]);
    assert_eq!(get(&agent, STATE).await.json()["Voters"], json!([id.as_str()]));
    agent.stop().await;
}

/// Who has no room in gossip to say of which cluster it is looks like a server of an earlier version.
fn silent(dir: &Path, name: &str, join: &[&Agent]) -> AgentConfig {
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
async fn a_server_that_cannot_read_a_policy_and_one_that_is_set_keep_each_other_out() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let agent = alone(dir.path()).await;
    let old = Agent::start(silent(dir.path(), "o", &[&agent])).await.expect("start");
    healthy(&agent, 2).await;
    let policy = json!({"Policy": {"Target": 3}});
    let refused = set(&agent, policy.clone()).await;
    assert_eq!(refused.status, StatusCode::CONFLICT, "{}", refused.text());
    assert!(refused.text().contains(&format!("upgrade {} first", "o".repeat(64))), "{}", refused.text());
    assert_eq!(get(&agent, CONFIGURATION).await.json().get("Policy"), None);
    assert_eq!(set(&agent, json!({"MinQuorum": 1})).await.text(), "true", "that is nothing new");

    assert_eq!(call(&old, "PUT", "/v1/agent/leave", "").await.status, StatusCode::OK);
    old.leave_requested().await;
    old.leave().await;
    healthy(&agent, 1).await;
    assert_eq!(set(&agent, policy).await.text(), "true");
    // Also once it is switched off: it stands in the log.
    assert_eq!(set(&agent, json!({"Policy": null})).await.text(), "true");
    let old = Agent::start(silent(dir.path(), "p", &[&agent])).await.expect("start");
    let health =
        until(&agent, "/v1/operator/autopilot/health", |answer| answer.json()["LockedOut"].is_array());
    let health = health.await.json();
    let reason = health["LockedOut"][0]["Reason"].as_str().expect("a reason");
    assert!(reason.contains("cannot read this cluster's policy"), "{reason}");
    assert_eq!(health["Servers"].as_array().map(Vec::len), Some(1), "{health}");
    old.stop().await;
    agent.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_failed_canary_halts_the_upgrade_also_after_its_removal_and_under_the_next_leader() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut agents: Vec<Agent> = Vec::new();
    for (name, version, expect) in [("a", "1", 3), ("b", "1", 3), ("c", "1", 3), ("d", "2", 0)] {
        if name == "d" {
            healthy(&agents[0], 3).await;
            until(&agents[0], CONFIGURATION, |answer| answer.status == StatusCode::OK).await;
            let keys = json!({"UpgradeVersionTag": "ver", "Policy": {"Upgrade": {"Canary": "1h"}}});
            assert_eq!(set(&agents[0], keys).await.text(), "true");
        }
        let mut config = config(dir.path(), name, expect, &agents.iter().collect::<Vec<_>>());
        config.meta.insert("ver".to_owned(), version.to_owned());
        agents.push(Agent::start(config).await.expect("start"));
    }
    until(&agents[0], "/v1/operator/raft/configuration", |answer| voters(answer) == 4).await;
    agents.remove(3).stop().await;
    healthy(&agents[0], 3).await;

    let leader = get(&agents[0], STATE).await.json()["Leader"].clone();
    let at = agents.iter().position(|agent| leader == agent.id().as_str()).expect("a leader");
    agents.remove(at).stop().await;
    let state = until(&agents[0], STATE, |answer| {
        answer.status == StatusCode::OK && answer.json()["Leader"] != leader
    })
    .await;
    assert_eq!(state.json()["Upgrade"]["Status"], "halted");
    assert!(codes(&state).contains(&"upgrade-halted".to_owned()));
    for agent in agents {
        agent.stop().await;
    }
}
