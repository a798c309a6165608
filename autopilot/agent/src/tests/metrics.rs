//! The documented alerts and dashboard use only metrics that servers export.

use std::collections::BTreeSet;

use super::fixtures::{config, get, get_json, start, start_three, wait_for, wait_for_healthy};
use crate::{Agent, Setup};

const DOCUMENTS: [&str; 2] =
    [include_str!("../../../../docs/alerts.yml"), include_str!("../../../../docs/dashboard.json")];

/// Returns the metric names that a document mentions.
fn metric_names(document: &str) -> BTreeSet<&str> {
    let words = document.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    words.filter(|word| ["consul_", "autopilot_"].iter().any(|start| word.starts_with(start))).collect()
}

#[tokio::test]
async fn documented_metrics_are_exported() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let agents = start_three(dir.path()).await;
    wait_for_healthy(&agents[0], 3).await;
    // A joining server gives autopilot a decision to make.
    let _joined = start(dir.path(), "joined", 0, &[&agents[0]]).await;
    let backup = serde_json::json!({ "interval": "1h", "dir": dir.path().join("backups") });
    let settings = serde_json::json!({ "gossip": { "keys": ["BwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwc="] }, "backup": backup });
    let mut secured = Setup::from_settings(&settings).expect("valid input");
    secured.config = config(dir.path(), "secured", 0, &[&agents[0]]);
    let secured = Agent::start_with(secured).await.expect("the agent starts");

    let mut expected: BTreeSet<&str> = DOCUMENTS.into_iter().flat_map(metric_names).collect();
    // Only a server with a certificate exports this one, and the test in `embedded.rs` checks it.
    assert!(expected.remove("consul_agent_tls_cert_expiry"));
    // Only a server with a backup schedule has these.
    let scheduled = get(&secured, "/v1/agent/metrics?format=prometheus").await;
    expected.retain(|name| !(name.starts_with("autopilot_backup_") && scheduled.text().contains(name)));
    assert!(expected.len() > 10, "{expected:?}");
    let response = wait_for(&agents[0], "/v1/agent/metrics?format=prometheus", |response| {
        let exported: BTreeSet<&str> =
            response.text().lines().filter_map(|line| line.split(['{', ' ']).next()).collect();
        expected.is_subset(&exported)
    });
    let response = response.await;
    // Set the `SHOW` environment variable to print the exported metrics.
    if std::env::var_os("SHOW").is_some() {
        println!("{}", response.text());
    }
    let json = get_json(&agents[0], "/v1/agent/metrics").await;
    let gauges = json["Gauges"].as_array().expect("a JSON array");
    assert!(gauges.iter().any(|gauge| gauge["Name"] == "consul.raft.applied_index"), "{json}");
}
