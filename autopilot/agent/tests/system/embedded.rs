//! Embeds a server with TLS and tokens, through the public API only.

use autopilot_agent::{Agent, Setup};
use autopilot_node::internals::security::Secret;
use autopilot_node::internals::security::ca;
use raft::transport::tls::crypto_provider;
use serde_json::json;
use ureq::tls::{PemItem, RootCerts, TlsConfig, parse_pem};

/// Returns the status of a GET request, or `None` if there is no response.
async fn status(ca: &[u8], url: String, token: Option<&str>) -> Option<u16> {
    let trusted = parse_pem(ca).filter_map(|item| match item {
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
    let response =
        tokio::task::spawn_blocking(move || request.call()).await.expect("the request does not panic");
    response.ok().map(|response| response.status().as_u16())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn embedded_secured_server_reloads_its_tokens() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    ca::make(dir.path(), &["n1".parse().expect("a valid server id")], &[], 30).expect("create certificates");
    let file = |name: &str| dir.path().join(name);
    let setup = |token: &str| {
        let any_port = "127.0.0.1:0";
        Setup::from_settings(&json!({
            "node_id": "n1",
            "data_dir": file("data"),
            "raft_addr": any_port,
            "http_addr": any_port,
            "gossip_addr": any_port,
            "tls": { "cert": file("n1.pem"), "key": file("n1-key.pem"), "ca": file("ca.pem") },
            "token": [{ "name": "ops", "hash": Secret::new(token).hash().to_string(), "operate": true }],
        }))
        .expect("valid input")
    };
    let agent = Agent::start_with(setup("first")).await.expect("the agent starts");
    let address = agent.addresses().http;
    let ca = std::fs::read(file("ca.pem")).expect("read the CA certificate");
    let status_with = |token| status(&ca, format!("https://{address}/v1/agent/self"), token);
    assert_eq!([status_with(None).await, status_with(Some("first")).await], [Some(403), Some(200)]);
    let plain = status(&ca, format!("http://{address}/v1/agent/self"), Some("first")).await;
    assert_ne!(plain, Some(200), "plain HTTP must fail");

    let scraped = status(&ca, format!("https://{address}/v1/agent/metrics"), Some("first")).await;
    assert_eq!(scraped, Some(200));
    assert!(agent.node().metrics().render().contains("\nconsul_agent_tls_cert_expiry "));

    agent.reload_with(setup("second")).await.expect("reload");
    assert_eq!([status_with(Some("first")).await, status_with(Some("second")).await], [Some(403), Some(200)]);
    agent.stop().await;
}
