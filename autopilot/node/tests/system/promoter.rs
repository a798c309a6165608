//! Tests an application's own promoter. Its run-time settings, its memory and the audit log must survive a failover.

use std::time::Duration;

use autopilot_node::autopilot::promoter::{Configurable, PromoterMemory};
use autopilot_node::autopilot::{Changes, Promoter, PromoterInput};
use autopilot_node::testing::TestCluster;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::{counter, http, start, text, tolerate_load, wait_until};

#[derive(Serialize, Deserialize)]
struct FixedSize {
    voters: usize,
}

impl Promoter for FixedSize {
    fn name(&self) -> &'static str {
        "sized"
    }

    /// Selects the first `self.voters` of the healthy voters, followed by the promotable non-voters.
    fn changes(&self, input: &PromoterInput<'_>) -> Changes {
        input.changes_to(input.reliable_voters().chain(input.candidates()).take(self.voters), "sized")
    }

    fn remember(&self, input: &PromoterInput<'_>, memory: &mut PromoterMemory) {
        if memory.age("first leader").is_none() {
            memory.set("first leader", &input.state.leader);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn settings_memory_and_audit_survive_a_crash() {
    let builder = || counter().promoter(Configurable::new(FixedSize { voters: 5 }));
    let mut cluster = TestCluster::start_with(4, builder, |config| {
        tolerate_load(config);
        // A busy machine must not change the leader before the test does.
        config.raft.election_timeout = Duration::from_secs(2);
    })
    .await;
    let leader = cluster.leader().await;
    let node = cluster.node(leader).clone();
    let voters = || node.raft().configuration().configuration.voters_count();
    wait_until("autopilot reports four healthy voters", async || {
        voters() == 4 && http(&node, "GET /v1/operator/autopilot/health", b"").await.0 == 200
    })
    .await;
    let put = async |path: &str, settings: Value| {
        let (_, current) = http(&node, "GET /v1/operator/autopilot/configuration", b"").await;
        let mut body: Value = serde_json::from_slice(&current).expect("JSON");
        body["Policy"] = json!({ "Promoter": settings });
        let request = format!("PUT /v1/operator/autopilot/{path}");
        let (status, body) = http(&node, &request, body.to_string().as_bytes()).await;
        (status, text(&body))
    };
    for path in ["preview", "configuration"] {
        let (status, body) = put(path, json!({ "votres": 3 })).await;
        assert!(status == 400 && body.contains("votres"), "{status} {body}");
    }
    let (_, preview) = put("preview", json!({ "voters": 3 })).await;
    assert!(preview.contains("demote") && !preview.contains("policy-ignored"), "{preview}");
    assert_eq!(voters(), 4);

    assert_eq!(put("configuration", json!({ "voters": 3 })).await.0, 200);
    wait_until("three voters remain", async || voters() == 3).await;
    // A cordon returns only once the ledger, which includes the promoter's memory, is replicated.
    node.autopilot().expect("the leader").cordon("spare", "").await.expect("stored");

    cluster.crash(leader).await;
    let next = cluster.node(cluster.leader().await);
    wait_until("the audit log is inherited", async || {
        let (_, audit) = http(next, "GET /v1/agent/autopilot/events?audit", b"").await;
        ["Policy.Promoter.voters: null -> 3", "demoted", "cordoned"]
            .iter()
            .all(|part| text(&audit).contains(part))
    })
    .await;
    let autopilot = next.autopilot().expect("the leader");
    wait_until("the promoter's memory is inherited", async || {
        let state = autopilot.compute_state().await;
        state.is_ok_and(|state| state.promoter_memory().get("first leader") == Some(node.id().clone()))
    })
    .await;
    let settings = autopilot.recorded_rounds().await.expect("rounds").pop().and_then(|round| round.settings);
    assert!(settings.expect("settings").contains(r#""Promoter":{"voters":3}"#));
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nested_setting_keeps_its_stored_siblings() {
    let cluster = start(1, || counter().promoter(promoter_plugins::Policies::default())).await;
    let node = cluster.node(0).clone();
    let path = "/v1/operator/autopilot/configuration";
    let get = async || serde_json::from_slice::<Value>(&http(&node, &format!("GET {path}"), b"").await.1);
    for upgrade in [json!({"tag": "build"}), json!({"canary": "1h"})] {
        let mut body = get().await.expect("JSON");
        body["Policy"] = json!({"Promoter": {"upgrade": upgrade}});
        let (status, body) = http(&node, &format!("PUT {path}"), body.to_string().as_bytes()).await;
        assert_eq!(status, 200, "{}", text(&body));
    }
    let stored = &get().await.expect("JSON")["Policy"]["Promoter"]["upgrade"];
    assert_eq!((&stored["tag"], &stored["canary"]), (&json!("build"), &json!("1h")));
    cluster.shutdown().await;
}
