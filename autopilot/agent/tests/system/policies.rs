//! Changes to the policy of a running cluster.

use autopilot_agent::Agent;
use axum::http::StatusCode;
use serde_json::{Value, json};

use super::fixtures::{
    CONFIGURATION, Cluster, RAFT, Response, STATE, call, get, get_json, list, note_text, quick_elections,
    wait_for_json, wait_for_voters,
};

/// Updates the given configuration keys and keeps the others.
pub(super) async fn update_config(agent: &Agent, keys: Value) -> Response {
    let mut settings = get_json(agent, CONFIGURATION).await;
    settings.as_object_mut().expect("a JSON object").extend(keys.as_object().expect("a JSON object").clone());
    call(agent, "PUT", CONFIGURATION, settings.to_string()).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn standby_replaces_zone_voter_while_zones_are_enabled() {
    let mut cluster = Cluster::start_with(4, |config| {
        let name = &config.node_name;
        config.zone = if name == "c" || name == "d" { "north".to_owned() } else { name.clone() };
    })
    .await;
    assert_eq!(get_json(&cluster[0], STATE).await["Promoter"], "stable");

    assert_eq!(update_config(&cluster[0], json!({"RedundancyZoneTag": "zone"})).await.text(), "true");
    let north = |body: &Value| body["RedundancyZones"]["north"]["Voters"].clone();
    let zoned_state = wait_for_json(&cluster[0], STATE, |body| {
        list(&north(body)).len() == 1 && list(&body["Voters"]).len() == 3
    })
    .await;
    let voter = north(&zoned_state)[0].as_str().expect("an id").to_owned();
    let standby = if voter == "id-c" { "id-d" } else { "id-c" };
    assert_eq!(zoned_state["Servers"][standby]["NodeType"], "zone-standby");
    let path = format!("/v1/operator/autopilot/explain?server={standby}");
    let explained = get(&cluster[0], &path).await;
    let name = voter.trim_start_matches("id-");
    assert!(explained.text().contains(&format!("Standby for {name} ")), "{}", explained.text());

    let dead = cluster.agents.iter().position(|agent| agent.id().as_str() == voter).expect("a server");
    let dead = cluster.crash(dead).await.node_name;
    wait_for_json(&cluster[0], STATE, |body| north(body) == json!([standby])).await;
    cluster.add(&dead).await;
    wait_for_json(&cluster[0], STATE, |body| {
        let server = body["Servers"][&voter].clone();
        server["Healthy"] == true && server["NodeType"] == "zone-standby"
    })
    .await;

    assert_eq!(update_config(&cluster[0], json!({"RedundancyZoneTag": ""})).await.text(), "true");
    wait_for_voters(&cluster[0], 4).await;
    let state = get_json(&cluster[0], STATE).await;
    assert_eq!((&state["Promoter"], &state["RedundancyZones"]), (&"stable".into(), &Value::Null));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unsatisfiable_policy_is_accepted_with_notes() {
    let mut cluster = Cluster::start_with(1, quick_elections).await;
    assert_eq!(get_json(&cluster[0], CONFIGURATION).await.get("Policy"), None, "nothing is set");
    let policy = json!({
        "Target": 9, "Spread": ["planet"], "Upgrade": {"Mode": "rolling"},
        "Leader": {"Preferred": ["a", "zone=z9"], "Avoided": ["a"]},
    });
    let response = update_config(&cluster[0], json!({"RedundancyZoneTag": "planet", "Policy": policy})).await;
    assert_eq!(response.text(), "true");
    let stored = get_json(&cluster[0], CONFIGURATION).await;
    assert_eq!(
        (&stored["Policy"]["Target"], &stored["Policy"]["Leader"]["Settle"]),
        (&9.into(), &"10m0s".into())
    );
    let state = wait_for_json(&cluster[0], STATE, |body| body["Promoter"] == "policies").await;
    for code in ["target-above-servers", "zone-unknown", "spread-unknown", "leader-contradiction"] {
        assert!(note_text(&state, code).is_some(), "{code}: {state}");
    }
    let refused = update_config(&cluster[0], json!({"Policy": {"Target": "three"}})).await;
    assert!(
        refused.assert_status(StatusCode::BAD_REQUEST).text().contains("Policy.Target"),
        "{}",
        refused.text()
    );
    let refused = update_config(&cluster[0], json!({"Policy": {"Spread": ["x".repeat(17_000)]}})).await;
    assert!(refused.assert_status(StatusCode::BAD_REQUEST).text().contains("16384"), "{}", refused.text());
    cluster.crash(0).await;

    // After a restart the policy is restored from the log.
    cluster.add("a").await;
    assert_eq!(get_json(&cluster[0], CONFIGURATION).await["Policy"], stored["Policy"]);
    assert_eq!(get_json(&cluster[0], STATE).await["Voters"], json!(["id-a"]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn canary_halt_survives_removal_and_failover() {
    let mut cluster = Cluster::start_with(3, |config| {
        config.meta.insert("ver".to_owned(), if config.node_name == "d" { "2" } else { "1" }.to_owned());
    })
    .await;
    let keys = json!({"UpgradeVersionTag": "ver", "Policy": {"Upgrade": {"Canary": "1h"}}});
    assert_eq!(update_config(&cluster[0], keys).await.text(), "true");
    cluster.add("d").await;
    wait_for_voters(&cluster[0], 4).await;
    cluster.crash(3).await;
    wait_for_json(&cluster[0], RAFT, |body| list(&body["Servers"]).len() == 3).await;

    let leader = cluster.agents.remove(cluster.leader().await);
    let id = leader.id().to_string();
    leader.stop().await;
    let state = wait_for_json(&cluster[0], STATE, |body| body["Leader"] != id).await;
    assert_eq!(state["Upgrade"]["Status"], "halted");
    assert!(note_text(&state, "upgrade-halted").is_some(), "{state}");
}
