//! The end of certificates that Raft alone has.

use autopilot_node::security::ca::make;

use super::{config, form, healthy, until};
use crate::Agent;
use crate::config::{AgentConfig, RaftTls};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_certificates_of_raft_have_an_end_that_is_a_figure_and_a_note() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    make(dir.path(), &["id-a".parse().expect("a server")], &[], 9).expect("certificates");
    let file = |name: &str| Some(dir.path().join(name));
    let raft_tls = RaftTls {
        cert: file("id-a.pem"),
        key: file("id-a-key.pem"),
        ca: file("ca.pem"),
        ..RaftTls::default()
    };
    let config = AgentConfig { raft_tls, ..config(dir.path(), "a", 1, &[]) };
    let agent = [Agent::start(config).await.expect("start")];
    form(&agent).await;
    healthy(&agent[0], 1).await;
    until(&agent[0], "/v1/operator/autopilot/health", |answer| {
        answer.text().contains("certificate-ends")
            && answer.text().contains("the certificate of a expires on")
    })
    .await;
    until(&agent[0], "/v1/agent/metrics?format=prometheus", |answer| {
        let figure =
            answer.text().lines().find_map(|line| line.strip_prefix("consul_agent_tls_cert_expiry "));
        let days = figure.and_then(|seconds| seconds.parse::<f64>().ok()).map(|seconds| seconds / 86_400.0);
        days.is_some_and(|days| (8.0..9.0).contains(&days))
    })
    .await;
    let [agent] = agent;
    agent.stop().await;
}
