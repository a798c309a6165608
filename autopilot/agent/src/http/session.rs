//! The handlers of `/v1/session`, and the acquisition and release of keys.
//!
//! `renew`, `info`, `list` and `node` return a list of sessions; the last three return `[]` if there is none. `node/:name`
//! matches a session's `Node`. `destroy` returns `true` even if the session has ended. A holder may repeat `acquire`, which
//! keeps `LockIndex`, and so does `release`.

use std::sync::Arc;
use std::time::Instant;

use autopilot_node::internals::read;
use autopilot_operator::http::params::Consistency;
use autopilot_operator::http::{ApiError, Call, Reply};
use autopilot_operator::internals::SMALL_BYTES;

use super::service::Service;
use super::session_body::{self, SessionEntry};
use super::{blocking, expiry};
use crate::kv::session::{SESSIONS_MAX, Session, Sessions};
use crate::kv::session_command::{INVALID_SESSION, LockRequest, SessionCommand};
use crate::kv::{Outcome, Topic};

/// Returns a random UUID.
fn new_id() -> String {
    uuid::Uuid::from_u128(rand::random()).to_string()
}

/// Returns the current sessions, after confirming that this server is the leader.
pub(super) async fn current(service: &Service) -> Result<Sessions, ApiError> {
    Ok(read::read(service.node.raft(), Consistency::Default, || Ok(service.store.sessions())).await?.0)
}

/// Returns a session if it exists. Every reader of a locked key sees the session's id, so only the token that created
/// the session, or an operator, may use it.
pub(super) fn authorized_session(
    sessions: &Sessions,
    call: &Call,
    id: &str,
) -> Result<Option<(Session, u64)>, ApiError> {
    let Some((session, index)) = sessions.get(id) else { return Ok(None) };
    let is_owner = if session.owner.is_empty() {
        call.may_write
    } else {
        call.principal.as_ref() == Some(&session.owner)
    };
    if !is_owner && !call.may_operate {
        return Err(ApiError::Forbidden(format!("Permission denied: session {id} belongs to another token")));
    }
    Ok(Some((session, index)))
}

pub(super) async fn create(service: Arc<Service>, call: Arc<Call>) -> Result<Reply, ApiError> {
    if !call.may_write {
        return Err(ApiError::Forbidden(
            "Permission denied: a session needs a token that may write some key".to_owned(),
        ));
    }
    let mut session = session_body::parse(&call.body)?;
    session.owner = call.principal.clone().unwrap_or_default();
    bind_to_server(&service, &call, &mut session);
    service.node.check_disk_space()?;
    let implied = session_body::implied_details(&session);
    session.details.take_if(|details| *details == implied);
    session.fit_to_format(service.node.advertised_format());
    let id = new_id();
    match Outcome::decode(
        &service.propose_session(&SessionCommand::Create { id: id.clone(), session }).await?,
    ) {
        Outcome::Applied => Ok(Reply::json(&call, &serde_json::json!({ "ID": id }))),
        _ => Err(ApiError::Busy(format!(
            "no session was created: the limit of {SESSIONS_MAX} sessions is reached; destroy some, or retry later"
        ))),
    }
}

/// Defaults `Node` to the server that received the request. A session without a TTL ends when the server of that name
/// fails.
fn bind_to_server(service: &Service, call: &Call, session: &mut Session) {
    let receiver = service.node.receiver(call);
    let server = if session.node.is_empty() || session.node == receiver {
        session.node = receiver;
        Some(service.node.receiver_id(call).to_string())
    } else {
        let members = service.node.members().list();
        let named = members.iter().filter(|member| member.profile.name == session.node);
        named.min_by_key(|member| member.liveness).map(|member| member.profile.id.clone())
    };
    if let Some(details) = session.details.as_mut().filter(|it| it.has_node_check && session.ttl.is_zero()) {
        details.server = server.unwrap_or_default();
    }
}

/// Renews a session's TTL without writing a log entry. The timer restarts before leadership is confirmed, so any later
/// leader starts its own timer after the client sent this request.
pub(super) async fn renew(service: Arc<Service>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let id = call.path_after("/v1/session/renew/")?;
    let renew = || {
        let term = service.node.raft().current_metrics().term;
        let mut timers = expiry::timers(&service, term);
        let found = authorized_session(&service.store.sessions(), &call, &id)?;
        Ok(found
            .filter(|(session, _)| session.ttl.is_zero() || timers.renew(&id, session.ttl, Instant::now())))
    };
    let (session, index) = read::read(service.node.raft(), Consistency::Default, renew)
        .await?
        .0
        .ok_or_else(|| ApiError::NotFound(format!("Session id '{id}' not found")))?;
    Ok(Reply::json(&call, &[SessionEntry::new(&id, session, index)]))
}

/// Destroys a session. This also succeeds if the session does not exist.
pub(super) async fn destroy(service: Arc<Service>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let id = call.path_after("/v1/session/destroy/")?;
    if authorized_session(&current(&service).await?, &call, &id)?.is_some() {
        service.propose_session(&SessionCommand::Destroy { id }).await?;
    }
    Ok(Reply::json(&call, &true))
}

/// Estimates from the local sessions whether the response to [`list`] is large.
pub(super) fn is_large(service: &Service, call: &Call) -> bool {
    const SESSION_BYTES: usize = 256;
    !call.path.starts_with("/v1/session/info/")
        && service.store.sessions().all().nth(SMALL_BYTES / SESSION_BYTES).is_some()
}

/// Serves `info/:id`, `list` and `node/:name`.
pub(super) async fn list(service: Arc<Service>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let path = call.path_after("/v1/session/")?;
    let query = || {
        let sessions = service.store.sessions();
        let entries: Vec<_> = match path.split_once('/') {
            Some(("info", id)) => sessions
                .get(id)
                .map(|(session, index)| SessionEntry::new(id, session, index))
                .into_iter()
                .collect(),
            node => {
                let matching = sessions
                    .all()
                    .filter(|(_, session, _)| node.is_none_or(|(_, name)| session.node == name));
                matching.map(|(id, session, index)| SessionEntry::new(id, session, index)).collect()
            }
        };
        Ok((Reply::json(&call, &entries), sessions.index.max(1)))
    };
    blocking::read(&service, &call, &Topic::Sessions, &query).await
}

/// Serves `?acquire=` and `?release=`.
pub(super) async fn lock(
    service: &Service,
    call: &Call,
    lock_request: LockRequest,
) -> Result<Reply, ApiError> {
    // Patroni matches on this status and the first two words.
    let invalid =
        ApiError::Refused(format!("invalid session {:?}; nothing was changed", lock_request.session));
    if authorized_session(&current(service).await?, call, &lock_request.session)?.is_none() {
        return if lock_request.is_acquire { Err(invalid) } else { Ok(Reply::json(call, &false)) };
    }
    if lock_request.is_acquire {
        service.node.check_disk_space()?;
    }
    match service.propose_session(&SessionCommand::LockRequest(lock_request)).await? {
        response if response == INVALID_SESSION => Err(invalid),
        response => Ok(Reply::json(call, &(Outcome::decode(&response) == Outcome::Applied))),
    }
}
