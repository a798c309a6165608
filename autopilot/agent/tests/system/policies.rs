//! Changes to the policy of a running cluster.

use autopilot_agent::Agent;
use autopilot_agent::config::AgentConfig;
use autopilot_agent::gossip::{IDENTITY_BYTES_MAX, Identity, Profile};
use axum::http::StatusCode;
use serde_json::{Value, json};

use super::fixtures::{
    CONFIGURATION, Cluster, HEALTH, RAFT, Response, STATE, call, get, get_json, leave, list, name, note_text,
    quick_elections, wait_for_healthy, wait_for_json, wait_for_voters,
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

/// Configures a server that looks like an earlier version: its gossip metadata leaves no space for the cluster id,
/// which earlier versions do not advertise.
fn old_version_config(cluster: &Cluster, name: &str) -> AgentConfig {
    let mut config = cluster.config(name);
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
    let mut cluster = Cluster::start(1).await;
    cluster.launch(old_version_config(&cluster, "o")).await;
    wait_for_healthy(&cluster[0], 2).await;
    let policy = json!({"Policy": {"Target": 3}});
    let refused = update_config(&cluster[0], policy.clone()).await;
    assert!(
        refused.assert_status(StatusCode::CONFLICT).text().contains(&name(&cluster[1])),
        "{}",
        refused.text()
    );
    assert_eq!(get_json(&cluster[0], CONFIGURATION).await.get("Policy"), None);
    assert_eq!(
        update_config(&cluster[0], json!({"MinQuorum": 1})).await.text(),
        "true",
        "earlier versions know this setting"
    );

    leave(&cluster[1]).await;
    cluster.agents.remove(1).leave().await;
    wait_for_healthy(&cluster[0], 1).await;
    assert_eq!(update_config(&cluster[0], policy).await.text(), "true");
    // The server is excluded even after the policy is unset, because the policy remains in the log.
    assert_eq!(update_config(&cluster[0], json!({"Policy": null})).await.text(), "true");
    cluster.launch(old_version_config(&cluster, "p")).await;
    let health =
        wait_for_json(&cluster[0], HEALTH, |body| body["LockedOut"][0]["ID"] == cluster[1].id().as_str())
            .await;
    assert!(health["LockedOut"][0]["Reason"].as_str().is_some_and(|it| it.contains("policy")), "{health}");
    assert_eq!(list(&health["Servers"]).len(), 1, "{health}");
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
