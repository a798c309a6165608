//! A program that runs a locked server in itself, by what is public.

use autopilot_node::security::Secret;
use autopilot_node::security::ca::make;
use raft::transport::tls::crypto_provider;
use serde_json::json;
use ureq::tls::{PemItem, RootCerts, TlsConfig, parse_pem};

use crate::{Agent, Setup};

/// The status of an answer; `None`: there is none.
async fn status(authority: &[u8], url: String, token: Option<&str>) -> Option<u16> {
    let trusted = parse_pem(authority).filter_map(|item| match item {
        Ok(PemItem::Certificate(certificate)) => Some(certificate),
        _ => None,
    });
    let tls = TlsConfig::builder()
        .root_certs(RootCerts::new_with_certs(&trusted.collect::<Vec<_>>()))
        .unversioned_rustls_crypto_provider(crypto_provider())
        .build();
    let client = ureq::Agent::config_builder().tls_config(tls).proxy(None).http_status_as_error(false);
    let mut request = ureq::Agent::from(client.build()).get(url);
    if let Some(token) = token {
        request = request.header("x-consul-token", token);
    }
    let answer = tokio::task::spawn_blocking(move || request.call()).await.expect("no panic");
    answer.ok().map(|answer| answer.status().as_u16())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_program_starts_a_locked_server_and_changes_its_tokens() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    make(dir.path(), &["n1".parse().expect("a server")], &[], 30).expect("certificates");
    let file = |name: &str| dir.path().join(name);
    let setup = |token: &str| {
        let free = "127.0.0.1:0";
        Setup::from_settings(&json!({
            "node_id": "n1",
            "data_dir": file("data"),
            "raft_addr": free,
            "http_addr": free,
            "gossip_addr": free,
            "tls": { "cert": file("n1.pem"), "key": file("n1-key.pem"), "ca": file("ca.pem") },
            "token": [{ "name": "ops", "hash": Secret::new(token).hash().to_string(), "operate": true }],
        }))
        .expect("valid")
    };
    let agent = Agent::start_with(setup("first")).await.expect("start");
    let address = agent.addresses().http;
    let authority = std::fs::read(file("ca.pem")).expect("it was made");
    let ask = |token| status(&authority, format!("https://{address}/v1/agent/self"), token);
    assert_eq!([ask(None).await, ask(Some("first")).await], [Some(403), Some(200)]);
    let plain = status(&authority, format!("http://{address}/v1/agent/self"), Some("first")).await;
    assert_ne!(plain, Some(200), "without TLS");

    let scraped = status(&authority, format!("https://{address}/v1/agent/metrics"), Some("first")).await;
    assert_eq!(scraped, Some(200));
    assert!(agent.node().metrics().render().contains("\nconsul_agent_tls_cert_expiry "));

    agent.reload_with(setup("second")).await.expect("it fits");
    assert_eq!([ask(Some("first")).await, ask(Some("second")).await], [Some(403), Some(200)]);
    agent.stop().await;
}
