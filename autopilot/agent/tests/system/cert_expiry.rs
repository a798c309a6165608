//! Expiry of certificates that are configured for Raft only.

use autopilot_agent::config::RaftTls;
use autopilot_node::internals::security::ca;

use super::fixtures::{Cluster, HEALTH, note_text, wait_for, wait_for_json};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn raft_cert_expiry_is_reported() {
    let cluster = Cluster::start_with(1, |config| {
        let dir = config.data_dir.parent().expect("the cluster's directory");
        ca::make(dir, &["id-a".parse().expect("a valid server id")], &[], 9).expect("create certificates");
        let [cert, key, ca] = ["id-a.pem", "id-a-key.pem", "ca.pem"].map(|name| Some(dir.join(name)));
        // The only IP address in the certificate.
        config.raft_addr.set_ip([127, 0, 0, 1].into());
        config.raft_tls = RaftTls { cert, key, ca, ..RaftTls::default() };
    })
    .await;
    wait_for_json(&cluster[0], HEALTH, |body| note_text(body, "certificate-ends").is_some()).await;
    wait_for(&cluster[0], "/v1/agent/metrics?format=prometheus", |response| {
        let metric =
            response.text().lines().find_map(|line| line.strip_prefix("consul_agent_tls_cert_expiry "));
        let days = metric.and_then(|seconds| seconds.parse::<f64>().ok()).map(|seconds| seconds / 86_400.0);
        days.is_some_and(|days| (8.0..9.0).contains(&days))
    })
    .await;
}
