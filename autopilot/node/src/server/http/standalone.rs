//! The HTTP server without a Raft server behind it.

use std::net::SocketAddr;
use std::sync::Arc;

use async_trait::async_trait;
use autopilot_operator::http::{self, ApiError, Call, Endpoint, Gateway, Reply};
use axum::Router;
use tokio::net::TcpListener;

use super::access::if_permitted;
use super::unsupported;
use crate::config::{ApiArgs, ConfigError, SecurityConfig};
use crate::network::security::Security;
use crate::network::security::certificates::Certificates;

const UNSUPPORTED: ApiError = ApiError::NotImplemented(
    "this process runs autopilot for another Raft engine, and serves only the operator API and the web UI at ui/; use \
     that engine's own tools for keys, snapshots and membership changes",
);

/// Serves endpoints and the web UI with a node's TLS, tokens and limits, for a program that runs autopilot for another
/// Raft engine, such as etcd.
#[derive(Debug)]
pub struct ApiServer {
    args: ApiArgs,
    started: SecurityConfig,
    security: Arc<Security>,
}

impl ApiServer {
    /// Reads the settings and certificates.
    ///
    /// # Errors
    /// A file is unreadable or a setting is invalid.
    pub fn new(args: ApiArgs) -> Result<Self, ConfigError> {
        let config = args.load()?;
        let mut security = config.without_tls();
        security.certificates = config.tls.clone().map(|tls| Certificates::load(tls, None)).transpose()?;
        Ok(Self { args, started: config, security: Arc::new(security) })
    }

    /// Checks an address before a listener is bound to it.
    ///
    /// # Errors
    /// It is not loopback, clients need no TLS or no credentials, and `insecure` is not set.
    pub fn check_address(&self, address: SocketAddr) -> Result<(), ConfigError> {
        self.started.check_http_address(address)
    }

    /// Returns a server for a second port, without TLS and tokens. It keeps `insecure` and `http_names`.
    #[must_use]
    pub fn without_authentication(&self) -> Self {
        let SecurityConfig { insecure, http_names, .. } = self.started.clone();
        let started = SecurityConfig { insecure, http_names, ..SecurityConfig::default() };
        Self { args: ApiArgs::default(), security: Arc::new(started.without_tls()), started }
    }

    /// Reads the files again, and applies changed certificates, tokens and limits. Blocks.
    ///
    /// # Errors
    /// A file is invalid, or the change needs a restart because it weakens security or enables TLS. Nothing was
    /// changed.
    pub fn reload(&self) -> Result<(), ConfigError> {
        let config = self.args.load()?;
        let security = &self.security;
        let needs_restart =
            |key| Err(ConfigError::Value { key, message: "this change needs a restart".to_owned() });
        let tokens = security.tokens();
        if (tokens.is_enabled() && !config.tokens.is_enabled())
            || (!tokens.is_open() && config.tokens.is_open())
        {
            return needs_restart("token");
        }
        match (&security.certificates, config.tls) {
            (None, None) => {}
            (Some(running), Some(tls)) if tls.verify_clients || !running.current().config.verify_clients => {
                // `false` says that this process has no Raft peers.
                if let Some(loaded) = running.prepare(tls, false)? {
                    running.replace(loaded);
                }
            }
            _ => return needs_restart("tls"),
        }
        security.replace_tokens(config.tokens);
        security.limits.renew(config.limits);
        Ok(())
    }

    /// Returns a future that serves until it is dropped.
    pub fn serve(&self, listener: TcpListener, endpoints: Vec<Endpoint>) -> impl Future<Output = ()> + use<> {
        let gateway = Arc::new(AuthGateway(Arc::clone(&self.security)));
        let router = http::router(endpoints, &gateway)
            .merge(autopilot_operator::web_ui())
            .fallback(async || UNSUPPORTED);
        self.serve_router(listener, router)
    }

    /// Like [`ApiServer::serve`], for routes that need no token.
    pub fn serve_router(&self, listener: TcpListener, router: Router) -> impl Future<Output = ()> + use<> {
        super::server::serve(listener, router, Arc::clone(&self.security), super::server::Stop::default())
    }
}

/// Authorizes each request and serves it locally.
struct AuthGateway(Arc<Security>);

#[async_trait]
impl Gateway for AuthGateway {
    async fn serve(&self, call: Call, endpoint: &Endpoint) -> Result<Reply, ApiError> {
        let serve = |call: Arc<Call>| async move {
            if unsupported::is_built_in(&call) {
                unsupported::refuse(&call)?;
            }
            endpoint.handle(call).await
        };
        if_permitted(&self.0, Arc::new(call), endpoint.permission, serve).await
    }
}
