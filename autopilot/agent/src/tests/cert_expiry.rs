//! Expiry of certificates that are configured for Raft only.

use autopilot_node::security::ca;

use super::fixtures::{bootstrap, config, wait_for, wait_for_healthy};
use crate::Agent;
use crate::config::{AgentConfig, RaftTls};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn raft_cert_expiry_is_reported() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    ca::make(dir.path(), &["id-a".parse().expect("a valid server id")], &[], 9).expect("create certificates");
    let file = |name: &str| Some(dir.path().join(name));
    let raft_tls = RaftTls {
        cert: file("id-a.pem"),
        key: file("id-a-key.pem"),
        ca: file("ca.pem"),
        ..RaftTls::default()
    };
    let config = AgentConfig { raft_tls, ..config(dir.path(), "a", 1, &[]) };
    let agent = [Agent::start(config).await.expect("the agent starts")];
    bootstrap(&agent).await;
    wait_for_healthy(&agent[0], 1).await;
    wait_for(&agent[0], "/v1/operator/autopilot/health", |response| {
        response.text().contains("certificate-ends")
            && response.text().contains("the certificate of a expires on")
    })
    .await;
    wait_for(&agent[0], "/v1/agent/metrics?format=prometheus", |response| {
        let metric =
            response.text().lines().find_map(|line| line.strip_prefix("consul_agent_tls_cert_expiry "));
        let days = metric.and_then(|seconds| seconds.parse::<f64>().ok()).map(|seconds| seconds / 86_400.0);
        days.is_some_and(|days| (8.0..9.0).contains(&days))
    })
    .await;
    let [agent] = agent;
    agent.stop().await;
}
