//! Authorization. Each endpoint declares a permission, which the caller must have.
//!
//! A forwarding server passes on the client's token and the responder checks it again, so the forwarder need not be
//! trusted. A server marks the requests that it makes on its own behalf as internal, and authenticates with its
//! certificate, or else with a server token.
//!
//! Tokens are part of each server's configuration. Replicating them, as Consul does, would allow central changes. But the
//! first client of an unsecured cluster could then lock out its owner, and after quorum loss no operator could be granted
//! access to recover the cluster. The cost is that all servers need identical entries. The second check also covers a
//! follower that has missed a revocation.

use std::sync::Arc;
use std::time::Instant;

use autopilot_operator::http::{Access, ApiError, Call, Permission, Reply};
use autopilot_operator::internals::{NOT_APPLIED, is_rebinding_safe};
use axum::http::{HeaderMap, StatusCode, header};

use crate::network::headers::{CLIENT, CLUSTER, HOPS, SERVER_TOKEN};
use crate::network::security::Security;
use crate::network::security::caller::{Caller, Remote, is_server_token};
use crate::network::security::capacity::Limit;
use crate::network::security::tokens::{ANONYMOUS, Authentication, Secret};

/// Returns the caller, whose credentials are read once for each request.
fn identify(security: &Security, call: &mut Call) -> Caller {
    if let Some(caller) = call.extensions.get::<Caller>() {
        return caller.clone();
    }
    // Verify the claim to be internal now: once forwarded, a client's claim would look like this server's.
    let mut caller = Caller::read(call);
    caller.is_internal = caller.is_internal && caller.is_server(security);
    if let Some(client) = call.header(CLIENT).and_then(|text| text.parse().ok())
        && (caller.is_server(security) || !security.tokens().is_enabled())
    {
        caller.address = Some(client);
    }
    call.extensions.insert(caller.clone());
    caller
}

/// Authorizes a request and records the principal.
///
/// # Errors
/// A permission is missing. Nothing was read or changed.
pub(super) fn admit(security: &Security, call: &mut Call, required: Permission) -> Result<(), ApiError> {
    let caller = identify(security, call);
    let tokens = security.tokens();
    call.may_operate = !tokens.is_enabled();
    call.may_write = !tokens.is_enabled();
    if !tokens.is_enabled() || matches!(required, Permission::None) {
        return Ok(());
    }
    // The server's token may have been revoked since.
    if caller.is_internal && caller.is_server(security) {
        return match required {
            Permission::View | Permission::Server | Permission::OperateOrServer => Ok(()),
            _ => Err(denied("servers may not make this request on their own behalf")),
        };
    }
    let (name, permissions) = match tokens.authenticate(caller.token.as_ref()) {
        Authentication::Disabled => return Ok(()),
        Authentication::Known { name, permissions } => (name, permissions),
        Authentication::Unknown => {
            return Err(denied(
                "this server does not know the token; every server needs a [[token]] entry for it",
            ));
        }
        Authentication::MissingToken => {
            return Err(denied(
                "a token is required; send it in the X-Consul-Token header, or use --token-file",
            ));
        }
    };
    let missing = match required {
        Permission::None | Permission::View => None,
        Permission::Resources(resources) => {
            resources(call)?.into_iter().find(|access| !permissions.allow(access)).map(|access| {
                let right = if access.writes { "write" } else { "read" };
                format!("has no {right} permission for key {:?}", access.key)
            })
        }
        Permission::Operate | Permission::OperateOrServer => {
            (!permissions.operate).then(|| "has no operate permission".to_owned())
        }
        Permission::Everything => {
            let writes_all_keys = permissions.allow(&Access::new(true, String::new()));
            (!permissions.operate || !writes_all_keys)
                .then(|| "needs operate permission and write permission for all keys".to_owned())
        }
        _ => Some("is not a server token".to_owned()),
    };
    if let Some(missing) = missing {
        return Err(denied(&format!("token {name:?} {missing}")));
    }
    call.may_operate = permissions.operate;
    call.may_write = !permissions.write.is_empty();
    call.principal = Some(name).filter(|name| name != ANONYMOUS);
    Ok(())
}

/// Authorizes a request and serves it. A blocking query ends as soon as its token no longer permits it.
pub(super) async fn if_permitted<F: Future<Output = Result<Reply, ApiError>>>(
    security: &Security,
    mut call: Arc<Call>,
    required: Permission,
    serve: impl FnOnce(Arc<Call>) -> F,
) -> Result<Reply, ApiError> {
    let mut tokens = call.is_read().then(|| security.token_changes());
    admit(security, Arc::make_mut(&mut call), required)?;
    let revoked = async {
        while let Some(tokens) = &mut tokens
            && tokens.changed().await.is_ok()
        {
            admit(security, &mut Call::clone(&call), required)?;
        }
        std::future::pending().await
    };
    tokio::select! {
        biased;
        error = revoked => error,
        reply = serve(Arc::clone(&call)) => reply,
    }
}

/// Uses Consul's wording, which clients recognize.
fn denied(reason: &str) -> ApiError {
    ApiError::Forbidden(format!("Permission denied: {reason}"))
}

/// Refuses a request that a browser may have sent for another site, whose name now resolves to this machine.
pub(super) fn refuse_foreign_host(security: &Security, headers: &HeaderMap) -> Option<Reply> {
    let names = security.hosts.as_ref()?;
    let host = headers.get(header::HOST)?.to_str().unwrap_or("?");
    if is_rebinding_safe(host) || !security.tokens().is_open() {
        return None;
    }
    let name = host.rsplit_once(':').map_or(host, |(name, _)| name);
    if names.iter().any(|allowed| allowed.eq_ignore_ascii_case(name)) {
        return None;
    }
    let text = format!(
        "Permission denied: this server has no tokens, so it does not serve the host {name:?}; use its IP address or \
         localhost, or add a name of your own to its setting http_names"
    );
    Some(Reply::new(StatusCode::FORBIDDEN, "text/plain; charset=utf-8", text))
}

/// Counts a client's request, and returns a rejection if it exceeds the limit.
pub(super) fn rate_limit(
    security: &Security,
    remote: Remote,
    headers: &HeaderMap,
    over_connection_limit: bool,
) -> Option<Reply> {
    let has = |name: &str| headers.contains_key(name);
    let is_server = match headers.get(SERVER_TOKEN).and_then(|value| value.to_str().ok()) {
        _ if remote.server => true,
        Some(token) => is_server_token(security, &Secret::new(token)),
        // Without authentication, trust the headers that only servers send.
        None => !security.tokens().is_enabled() && (has(HOPS) || has(CLUSTER)),
    };
    if is_server {
        return None;
    }
    let wait = match security.limits.request(remote.from, Instant::now()) {
        Ok(()) if !over_connection_limit => return None,
        Ok(()) => 1,
        Err(wait) => wait.as_secs() + 1,
    };
    let (limit, what) = match over_connection_limit {
        true => (Limit::ClientConnections, "has too many connections"),
        false => (Limit::ClientRate, "exceeded the rate limit"),
    };
    security.capacity.record_refusal(limit, remote.from);
    let text = format!("your address {} {what}; retry later, or see [limits]", remote.from);
    let reply = Reply::new(StatusCode::TOO_MANY_REQUESTS, "text/plain; charset=utf-8", text);
    let reply = reply.with_header(NOT_APPLIED, 1).with_header("retry-after", wait);
    Some(if over_connection_limit { reply.with_header("connection", "close") } else { reply })
}

#[cfg(test)]
mod tests;
