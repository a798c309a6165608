//! The documented alerts and dashboard use only metrics that servers export.

use std::collections::BTreeSet;

use super::fixtures::{Cluster, get, get_json, list, wait_for};
use crate::{Agent, Setup};

const DOCUMENTS: [&str; 2] =
    [include_str!("../../../../docs/alerts.yml"), include_str!("../../../../docs/dashboard.json")];

/// Returns the metric names that a document mentions.
fn metric_names(document: &str) -> BTreeSet<&str> {
    let words = document.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    words.filter(|word| ["consul_", "autopilot_"].iter().any(|start| word.starts_with(start))).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn documented_metrics_are_exported() {
    let mut cluster = Cluster::start(3).await;
    // A joining server gives autopilot a decision to make.
    cluster.add("joined").await;
    let backup = serde_json::json!({ "interval": "1h", "dir": cluster.path("backups") });
    let settings = serde_json::json!({ "gossip": { "keys": ["BwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwc="] }, "backup": backup });
    let mut secured = Setup::from_settings(&settings).expect("valid input");
    secured.config = cluster.config("secured");
    cluster.agents.push(Agent::start_with(secured).await.expect("the agent starts"));

    let mut expected: BTreeSet<&str> = DOCUMENTS.into_iter().flat_map(metric_names).collect();
    // Only a server with a certificate exports this one, and the test in `embedded.rs` checks it.
    assert!(expected.remove("consul_agent_tls_cert_expiry"));
    // Only a server with a backup schedule has these.
    let scheduled = get(&cluster[4], "/v1/agent/metrics?format=prometheus").await;
    expected.retain(|name| !(name.starts_with("autopilot_backup_") && scheduled.text().contains(name)));
    assert!(expected.len() > 10, "{expected:?}");
    wait_for(&cluster[0], "/v1/agent/metrics?format=prometheus", |response| {
        let exported: BTreeSet<&str> =
            response.text().lines().filter_map(|line| line.split(['{', ' ']).next()).collect();
        expected.is_subset(&exported)
    })
    .await;
    let json = get_json(&cluster[0], "/v1/agent/metrics").await;
    assert!(list(&json["Gauges"]).iter().any(|gauge| gauge["Name"] == "consul.raft.applied_index"), "{json}");
}
