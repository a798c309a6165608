//! The handlers of `/v1/kv`, which read and write keys.

use std::sync::Arc;

use autopilot_operator::http::{Access, ApiError, Call, Reply};
use autopilot_operator::internals::SMALL_BYTES;
use axum::http::StatusCode;

use super::entry::KvEntry;
use super::kv_list::KeyList;
use super::service::Service;
use super::{blocking, session};
use crate::kv::command::KEY_BYTES_MAX;
use crate::kv::session_command::LockRequest;
use crate::kv::store::Reading;
use crate::kv::{Command, Outcome, Topic};

/// The path prefix that precedes the key.
const PREFIX: &str = "/v1/kv/";
/// The JSON of an entry without its key and value.
const ENTRY_BYTES: usize = 80;

fn key_of(call: &Call) -> Result<String, ApiError> {
    let key = call.path_after(PREFIX)?;
    if key.len() > KEY_BYTES_MAX {
        return Err(ApiError::BadRequest(format!(
            "the key has {} bytes, the limit is {KEY_BYTES_MAX}",
            key.len()
        )));
    }
    Ok(key)
}

fn required_key(call: &Call) -> Result<String, ApiError> {
    let key = key_of(call)?;
    if key.is_empty() { Err(ApiError::BadRequest("Missing key name".to_owned())) } else { Ok(key) }
}

/// Returns the keys that a request accesses, for authorization.
pub(super) fn accessed_keys(call: &Call) -> Result<Vec<Access>, ApiError> {
    Ok(vec![Access::new(!call.is_read(), key_of(call)?)])
}

pub(super) fn topic(call: &Call) -> Result<Topic, ApiError> {
    let is_prefix = call.params.flag("keys") || call.params.flag("recurse");
    if is_prefix { key_of(call).map(Topic::Prefix) } else { required_key(call).map(Topic::Key) }
}

/// Estimates from the local keys whether the response to a read is large.
pub(super) fn is_large(service: &Service, call: &Call) -> bool {
    let names = call.params.flag("keys");
    let size = |key: &str, value: usize| key.len() + if names { 3 } else { ENTRY_BYTES + value / 3 * 4 };
    topic(call).is_ok_and(|topic| service.store.exceeds(&topic, SMALL_BYTES, size))
}

/// Reads one key, a prefix, or only key names. With `index`, blocks until there is a change.
pub(super) async fn read(service: Arc<Service>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let (topic, key) = (topic(&call)?, key_of(&call)?);
    let query = || match topic {
        Topic::Key(_) => Ok(query_key(&service, &call, &key)),
        _ => query_prefix(&service, &call, &key),
    };
    blocking::read(&service, &call, &topic, &query).await
}

fn query_key(service: &Service, call: &Call, key: &str) -> (Reply, u64) {
    let (entry, lock) = service.store.get_with_lock(key);
    let reply = match entry.value {
        None => not_found(),
        Some(found) if call.params.flag("raw") => {
            // Values are untrusted data, so a browser must not execute them.
            Reply::new(StatusCode::OK, "text/plain; charset=utf-8", found.value)
                .with_header("x-content-type-options", "nosniff")
                .with_header("content-security-policy", "sandbox")
        }
        Some(found) => Reply::json(call, &[KvEntry::new(key.to_owned(), &found, lock)]),
    };
    (reply, entry.index)
}

fn query_prefix(service: &Service, call: &Call, prefix: &str) -> Result<(Reply, u64), ApiError> {
    let params = &call.params;
    let names = params.flag("keys");
    let Reading { value: view, index } = service.store.view(prefix);
    // Listing key names at the root returns an empty list; any other empty result is a 404.
    if view.is_empty() && !(names && prefix.is_empty()) {
        return Ok((not_found(), index));
    }
    let list = if names {
        KeyList::names(view, params.get("separator").or_else(|| params.get("seperator")), call.pretty)
    } else {
        KeyList::entries(view, call.pretty)
    };
    Ok((Reply::streamed("application/json", list)?, index))
}

fn not_found() -> Reply {
    Reply::empty().with_status(StatusCode::NOT_FOUND)
}

/// Stores the body. Responds with `true`, or `false` if the check-and-set, acquisition or release failed.
pub(super) async fn put(service: Arc<Service>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let key = required_key(&call)?;
    let value = call.body.clone();
    let flags = call.params.number("flags")?.unwrap_or(0);
    let cas = call.params.number("cas")?;
    let command = match (call.params.get("acquire"), call.params.get("release"), cas) {
        (None, None, _) => Command::Put { key, value, flags, cas },
        (acquire @ Some(id), None, None) | (acquire @ None, Some(id), None) => {
            let lock_request =
                LockRequest { is_acquire: acquire.is_some(), session: id.to_owned(), key, value, flags };
            return session::lock(&service, &call, lock_request).await;
        }
        _ => {
            return Err(ApiError::BadRequest(
                "Conflicting flags: give only one of acquire, release and cas".to_owned(),
            ));
        }
    };
    service.node.check_disk_space()?;
    let outcome = Outcome::decode(&service.propose(&command).await?);
    Ok(Reply::json(&call, &(outcome == Outcome::Applied)))
}

/// Removes a key, or with `recurse` all keys with a prefix.
pub(super) async fn delete(service: Arc<Service>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let cas = call.params.number("cas")?;
    let command = if call.params.flag("recurse") {
        if cas.is_some() {
            return Err(ApiError::BadRequest(
                "Conflicting flags: recurse and cas cannot be given together".to_owned(),
            ));
        }
        Command::DeletePrefix { prefix: key_of(&call)? }
    } else {
        Command::Delete { key: required_key(&call)?, cas }
    };
    let outcome = Outcome::decode(&service.propose(&command).await?);
    Ok(Reply::json(&call, &(outcome == Outcome::Applied)))
}
