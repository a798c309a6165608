//! The HTTP server without a Raft server behind it.

use std::sync::Arc;

use async_trait::async_trait;
use autopilot_operator::http::{self, ApiError, Call, Endpoint, Gateway, Reply};
use tokio::net::TcpListener;

use super::access::if_permitted;
use super::unsupported;
use crate::config::{ApiArgs, ConfigError};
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
    security: Arc<Security>,
}

impl ApiServer {
    /// Reads the settings and certificates.
    ///
    /// # Errors
    /// A file is unreadable or a setting is invalid.
    pub fn new(args: ApiArgs) -> Result<Self, ConfigError> {
        let config = args.load()?;
        let certificates = config.tls.map(|tls| Certificates::load(tls, None)).transpose()?;
        Ok(Self { args, security: Arc::new(Security::new(certificates, None, config.tokens, config.limits)) })
    }

    /// Returns whether clients need both TLS and a token.
    #[must_use]
    pub fn is_secured(&self) -> bool {
        let tls = self.security.certificates.as_ref().is_some_and(|it| !it.current().config.optional);
        tls && self.security.tokens().is_enabled()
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
        if security.tokens().is_enabled() && !config.tokens.is_enabled() {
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
