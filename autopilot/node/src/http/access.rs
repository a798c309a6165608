//! Authorization. Each endpoint declares a permission, which the caller must have.
//!
//! A forwarding server passes on the client's token and the responder checks it again, so the forwarder need not be
//! trusted. A server marks its own requests as such, and authenticates with its certificate, or else with a server
//! token.

use std::time::Instant;

use autopilot_operator::http::{Access, ApiError, Call, NOT_APPLIED, Permission, Reply};
use axum::http::{HeaderMap, StatusCode};

use crate::headers::{CLUSTER, HOPS, SERVER_TOKEN};
use crate::security::Security;
use crate::security::caller::{Caller, Visitor, knows_server};
use crate::security::tokens::{ANONYMOUS, Secret, Who};

/// Authorizes a request and records the principal.
///
/// # Errors
/// A permission is missing. Nothing was read or changed.
pub(super) fn admit(security: &Security, call: &mut Call, need: Permission) -> Result<(), ApiError> {
    // Once forwarded, a client's claim would pass for this server's.
    let mut caller = Caller::read(call);
    caller.own &= caller.is_server(security);
    call.extensions.insert(caller.clone());
    let tokens = security.tokens();
    (call.may_operate, call.may_write) = (!tokens.is_enabled(), !tokens.is_enabled());
    if !tokens.is_enabled() || matches!(need, Permission::None) {
        return Ok(());
    }
    if caller.own {
        return match need {
            Permission::View | Permission::Server | Permission::OperateOrServer => Ok(()),
            _ => Err(denied("servers may not make this request on their own behalf")),
        };
    }
    let (name, rights) = match tokens.who(caller.token.as_ref()) {
        Who::Anybody => return Ok(()),
        Who::Known { name, rights } => (name, rights),
        Who::Unknown => {
            return Err(denied(
                "this server does not know the token; every server needs a [[token]] entry for it",
            ));
        }
        Who::Nobody => {
            return Err(denied(
                "a token is required; send it in the X-Consul-Token header, or use --token-file",
            ));
        }
    };
    let missing = match need {
        Permission::None | Permission::View => None,
        Permission::Resources(touched) => {
            touched(call)?.into_iter().find(|touch| !rights.allow(touch)).map(|touch| {
                let right = if touch.writes { "write" } else { "read" };
                format!("has no {right} permission for key {:?}", touch.key)
            })
        }
        Permission::Operate | Permission::OperateOrServer => {
            (!rights.operate).then(|| "has no operate permission".to_owned())
        }
        Permission::Everything => {
            let all = rights.allow(&Access::new(true, String::new()));
            (!rights.operate || !all)
                .then(|| "needs operate permission and write permission for all keys".to_owned())
        }
        _ => Some("is not a server token".to_owned()),
    };
    if let Some(missing) = missing {
        return Err(denied(&format!("token {name:?} {missing}")));
    }
    (call.may_operate, call.may_write) = (rights.operate, !rights.write.is_empty());
    call.principal = Some(name).filter(|name| name != ANONYMOUS);
    Ok(())
}

/// Waits for the response to a blocking query, and ends the query as soon as its token no longer permits it.
pub(super) async fn while_permitted(
    security: &Security,
    call: &Call,
    need: Permission,
    response: impl Future<Output = Result<Reply, ApiError>>,
) -> Result<Reply, ApiError> {
    let mut tokens = security.token_changes();
    let mut response = std::pin::pin!(response);
    let check = || admit(security, &mut call.clone(), need);
    loop {
        check()?;
        tokio::select! {
            response = &mut response => return check().and(response),
            _ = tokens.changed() => {}
        }
    }
}

/// Uses Consul's wording, which clients recognize.
fn denied(why: &str) -> ApiError {
    ApiError::Forbidden(format!("Permission denied: {why}"))
}

/// Counts a client's request, and returns a rejection if it exceeds the limit.
pub(super) fn count(
    security: &Security,
    visitor: Visitor,
    headers: &HeaderMap,
    crowded: bool,
) -> Option<Reply> {
    let has = |name: &str| headers.contains_key(name);
    let server = match headers.get(SERVER_TOKEN).and_then(|value| value.to_str().ok()) {
        _ if visitor.server => true,
        Some(token) => knows_server(security, &Secret::new(token)),
        // Without authentication, trust a peer's claim to be a server.
        None => !security.tokens().is_enabled() && (has(HOPS) || has(CLUSTER)),
    };
    if server {
        return None;
    }
    let wait = match security.limits.request(visitor.from, Instant::now()) {
        Ok(()) if !crowded => return None,
        Ok(()) => 1,
        Err(wait) => wait.as_secs() + 1,
    };
    let what = if crowded { "has too many connections" } else { "exceeded the rate limit" };
    let text = format!("your address {} {what}; retry later, or see [limits]", visitor.from);
    let reply = Reply::new(StatusCode::TOO_MANY_REQUESTS, "text/plain; charset=utf-8", text);
    let reply = reply.with_header(NOT_APPLIED, 1).with_header("retry-after", wait);
    Some(if crowded { reply.with_header("connection", "close") } else { reply })
}
