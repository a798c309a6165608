//! The documented alerts and dashboard use only metrics that servers export.

use std::collections::BTreeSet;

use autopilot_agent::{Agent, Setup};
use autopilot_node::internals::support::wait_until;

use super::fixtures::{Cluster, call_ok, get, get_json, list};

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
    // Every round then defers the promotion. A round that is followed at once by another may not be counted.
    call_ok(&cluster[0], "PUT", "/v1/operator/autopilot/pause?why=test").await;
    cluster.add("joined").await;
    let backup = serde_json::json!({ "interval": "1h", "dir": cluster.path("backups") });
    let settings = serde_json::json!({ "gossip": { "keys": ["BwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwc="] }, "backup": backup });
    let mut secured = Setup::from_settings(&settings).expect("valid input");
    secured.config = cluster.config("secured");
    cluster.agents.push(Agent::start_with(secured).await.expect("the agent starts"));

    let mut expected: BTreeSet<&str> = DOCUMENTS.into_iter().flat_map(metric_names).collect();
    // Only a server with a certificate exports this one, and the test in `embedded.rs` checks it.
    assert!(expected.remove("consul_agent_tls_cert_expiry"));
    // It has a series only while there is a finding. The live tests of two sides check it.
    assert!(expected.remove("autopilot_findings"));
    assert!(expected.len() > 10, "{expected:?}");
    for name in expected {
        // Only a server with a backup schedule has the metrics of backups.
        let server = &cluster[if name.starts_with("autopilot_backup_") { 4 } else { 0 }];
        wait_until(name, async || {
            let response = get(server, "/v1/agent/metrics?format=prometheus").await;
            response.text().lines().any(|line| line.split(['{', ' ']).next() == Some(name))
        })
        .await;
    }
    let json = get_json(&cluster[0], "/v1/agent/metrics").await;
    assert!(list(&json["Gauges"]).iter().any(|gauge| gauge["Name"] == "consul.raft.applied_index"), "{json}");
}
