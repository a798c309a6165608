//! The alerts and the dashboard of the documentation name only figures that servers tell.

use std::collections::BTreeSet;

use super::{config, get, healthy, start, three, until};
use crate::{Agent, Setup};

const PAGES: [&str; 2] =
    [include_str!("../../../../docs/alerts.yml"), include_str!("../../../../docs/dashboard.json")];

/// The figures that a page names.
fn named(page: &str) -> BTreeSet<&str> {
    let words = page.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    words.filter(|word| ["consul_", "autopilot_"].iter().any(|start| word.starts_with(start))).collect()
}

#[tokio::test]
async fn every_figure_of_the_alerts_and_the_dashboard_is_in_a_real_answer() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let agents = three(dir.path()).await;
    healthy(&agents[0], 3).await;
    // Autopilot has something to decide.
    let _joined = start(dir.path(), "joined", 0, &[&agents[0]]).await;
    let backup = serde_json::json!({ "interval": "1h", "dir": dir.path().join("backups") });
    let keys = serde_json::json!({ "gossip": { "keys": ["BwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwc="] }, "backup": backup });
    let mut locked = Setup::from_settings(&keys).expect("valid");
    locked.config = config(dir.path(), "locked", 0, &[&agents[0]]);
    let locked = Agent::start_with(locked).await.expect("start");

    let mut named: BTreeSet<&str> = PAGES.into_iter().flat_map(named).collect();
    // Only a server with a certificate has it: see `embedded`.
    assert!(named.remove("consul_agent_tls_cert_expiry"));
    // Only a server with a backup schedule has these.
    let scheduled = get(&locked, "/v1/agent/metrics?format=prometheus").await;
    named.retain(|name| !(name.starts_with("autopilot_backup_") && scheduled.text().contains(name)));
    assert!(named.len() > 10, "{named:?}");
    let answer = until(&agents[0], "/v1/agent/metrics?format=prometheus", |answer| {
        let told: BTreeSet<&str> =
            answer.text().lines().filter_map(|line| line.split(['{', ' ']).next()).collect();
        named.is_subset(&told)
    });
    let answer = answer.await;
    if std::env::var_os("SHOW").is_some() {
        println!("{}", answer.text());
    }
    let json = get(&agents[0], "/v1/agent/metrics").await.json();
    let gauges = json["Gauges"].as_array().expect("a list");
    assert!(gauges.iter().any(|gauge| gauge["Name"] == "consul.raft.applied_index"), "{json}");
}
