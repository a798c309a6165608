//! Who asks, as far as the connection and the headers of a request show it.

use std::net::IpAddr;

use autopilot_operator::http::Call;
use axum::http::header;

use super::Security;
use super::tokens::{Rights, Secret, Who};
use crate::headers::{OWN, SERVER_TOKEN, TOKEN};

/// Who has connected.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Visitor {
    pub(crate) from: IpAddr,
    /// Whether it has shown the certificate of a server.
    pub(crate) server: bool,
}

/// Who sent a request.
#[derive(Clone, Debug, Default)]
pub(crate) struct Caller {
    pub(crate) token: Option<Secret>,
    /// Whether a server asks on its own behalf. Once the request is let in, that is proven.
    pub(crate) own: bool,
    certified: bool,
    server_token: Option<Secret>,
}

impl Caller {
    /// This server itself.
    pub(crate) fn own() -> Self {
        Self { own: true, ..Self::default() }
    }

    /// The token comes from the query, else from Consul's header, else from that for bearers, as in Consul.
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

/// Whether a token is the one that servers show each other.
pub(crate) fn knows_server(security: &Security, token: &Secret) -> bool {
    matches!(security.tokens().who(Some(token)), Who::Known { rights: Rights { server: true, .. }, .. })
}
