//! Extracts the caller's credentials from the connection and the request.

use std::net::IpAddr;

use autopilot_operator::http::Call;
use axum::http::header;

use super::Security;
use super::tokens::{Rights, Secret, Who};
use crate::headers::{OWN, SERVER_TOKEN, TOKEN};

/// The remote end of a connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Visitor {
    pub(crate) from: IpAddr,
    /// Whether it presented a server certificate.
    pub(crate) server: bool,
}

/// The sender of a request.
#[derive(Clone, Debug, Default)]
pub(crate) struct Caller {
    pub(crate) token: Option<Secret>,
    /// Whether a server claims to act on its own behalf. Verified once the request is admitted.
    pub(crate) own: bool,
    certified: bool,
    server_token: Option<Secret>,
}

impl Caller {
    /// Returns this server as a caller.
    pub(crate) fn own() -> Self {
        Self { own: true, ..Self::default() }
    }

    /// Takes the token from the query, then Consul's header, then the bearer header, as Consul does.
    pub(crate) fn read(call: &Call) -> Self {
        let (params, visitor) = (&call.params, call.extensions.get::<Visitor>());
        let text = |name: &str| call.header(name);
        let bearer = || {
            let (scheme, token) = text(header::AUTHORIZATION.as_str())?.split_once(' ')?;
            scheme.eq_ignore_ascii_case("bearer").then_some(token.trim())
        };
        let given = |token: &&str| !token.is_empty();
        let token = params.get("token").filter(given).or_else(|| text(TOKEN).filter(given)).or_else(bearer);
        Self {
            token: token.filter(given).map(Secret::new),
            own: text(OWN).is_some(),
            certified: visitor.is_some_and(|visitor| visitor.server),
            server_token: text(SERVER_TOKEN).map(Secret::new),
        }
    }

    pub(crate) fn is_server(&self, security: &Security) -> bool {
        self.certified || self.server_token.as_ref().is_some_and(|token| knows_server(security, token))
    }
}

/// Returns whether this is the servers' shared token.
pub(crate) fn knows_server(security: &Security, token: &Secret) -> bool {
    matches!(security.tokens().who(Some(token)), Who::Known { rights: Rights { server: true, .. }, .. })
}
