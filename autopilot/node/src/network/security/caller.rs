//! Extracts the caller's credentials from the connection and the HTTP request.

use std::net::{IpAddr, Ipv4Addr};

use autopilot_operator::http::Call;
use axum::http::header;

use super::Security;
use super::tokens::{Authentication, Permissions, Secret};
use crate::network::headers::{INTERNAL, SERVER_TOKEN, TOKEN};

/// The remote end of a connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Remote {
    pub(crate) from: IpAddr,
    /// Whether it presented a server certificate.
    pub(crate) server: bool,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Caller {
    pub(crate) token: Option<Secret>,
    /// Whether the sender claims to be a server acting on its own behalf, rather than forwarding a client's request.
    /// The claim is verified during authorization.
    pub(crate) is_internal: bool,
    /// The client's address, also if a server has forwarded its request.
    pub(crate) address: Option<IpAddr>,
    has_server_certificate: bool,
    server_token: Option<Secret>,
}

impl Caller {
    /// Returns this server as a caller.
    pub(crate) fn internal() -> Self {
        Self { is_internal: true, ..Self::default() }
    }

    /// Takes the token from the query, then Consul's header, then the bearer header, as Consul does.
    pub(crate) fn read(call: &Call) -> Self {
        let params = &call.params;
        let remote = call.extensions.get::<Remote>();
        let text = |name: &str| call.header(name);
        let bearer = || {
            let (scheme, token) = text(header::AUTHORIZATION.as_str())?.split_once(' ')?;
            scheme.eq_ignore_ascii_case("bearer").then_some(token.trim())
        };
        let is_present = |token: &&str| !token.is_empty();
        let token =
            params.get("token").filter(is_present).or_else(|| text(TOKEN).filter(is_present)).or_else(bearer);
        Self {
            token: token.filter(is_present).map(Secret::new),
            is_internal: text(INTERNAL).is_some(),
            address: remote.map(|remote| remote.from),
            has_server_certificate: remote.is_some_and(|remote| remote.server),
            server_token: text(SERVER_TOKEN).map(Secret::new),
        }
    }

    pub(crate) fn is_server(&self, security: &Security) -> bool {
        self.has_server_certificate
            || self.server_token.as_ref().is_some_and(|token| is_server_token(security, token))
    }
}

/// Returns the address whose share a request uses.
pub(crate) fn client_address(call: &Call) -> IpAddr {
    call.extensions.get::<Caller>().and_then(|caller| caller.address).unwrap_or(Ipv4Addr::UNSPECIFIED.into())
}

/// Returns whether this is the servers' shared token.
pub(crate) fn is_server_token(security: &Security, token: &Secret) -> bool {
    matches!(
        security.tokens().authenticate(Some(token)),
        Authentication::Known { permissions: Permissions { server: true, .. }, .. }
    )
}
