//! The watcher's listeners: the operator API and the plain metrics port.

use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::{Context, bail};
use autopilot_node::config::ConfigError;
use autopilot_node::internals::ApiServer;
use autopilot_operator::http::{Permission, Place, Reply, Routes};
use autopilot_operator::{Host, Metrics, Operator};
use axum::Router;
use axum::http::{Method, StatusCode};
use axum::routing::get;
use tokio::net::TcpListener;

use super::args::EtcdArgs;
use super::backend::ApiBackend;

async fn bind(server: &ApiServer, address: SocketAddr, remedy: &str) -> anyhow::Result<TcpListener> {
    if let Err(ConfigError::Value { message, .. }) = server.check_address(address) {
        bail!(
            "{message}; {remedy}, or, on a trusted network, set AUTOPILOT_WATCH_INSECURE=true (--insecure)"
        );
    }
    TcpListener::bind(address).await.with_context(|| format!("cannot listen on {address}"))
}

fn scrape(backend: &ApiBackend) -> String {
    backend.metrics.record(|| backend.report_metrics());
    backend.metrics.render()
}

/// Starts the listeners that the flags ask for. Returns the API server, if any, for reloads.
pub(super) async fn start(args: &EtcdArgs, backend: &Arc<ApiBackend>) -> anyhow::Result<Option<ApiServer>> {
    let operator = Arc::new(Operator::with(Arc::clone(backend), backend.metrics.clone(), None));
    tokio::spawn(Arc::clone(&operator).run());
    if args.listen.is_none() && args.metrics_addr.is_none() {
        return Ok(None);
    }
    let server = ApiServer::new(args.api.clone())?;
    if let Some(address) = args.metrics_addr {
        let backend = Arc::clone(backend);
        let text = get(async move || ([("content-type", Metrics::CONTENT_TYPE)], scrape(&backend)));
        let router = Router::new().route("/metrics", text.clone()).route("/v1/agent/metrics", text);
        let open = server.without_authentication();
        let remedy = "instead of --metrics-addr, use /metrics of --listen with TLS and a token";
        tokio::spawn(open.serve_router(bind(&open, address, remedy).await?, router));
    }
    let Some(address) = args.listen else { return Ok(None) };
    let listener = bind(&server, address, "give --listen certificates, and tokens in --config").await?;
    let metrics = Routes::new(Arc::clone(backend)).route(
        Method::GET,
        "/metrics",
        Place::Local,
        Permission::View,
        async |backend, _| Ok(Reply::new(StatusCode::OK, Metrics::CONTENT_TYPE, scrape(&backend))),
    );
    tokio::spawn(server.serve(listener, [operator.standalone_endpoints(), metrics.finish()].concat()));
    Ok(Some(server))
}
