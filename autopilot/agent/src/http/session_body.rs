//! The JSON forms of a session.

use std::time::Duration;

use autopilot_operator::duration;
use autopilot_operator::http::ApiError;
use serde::Serialize;
use serde_json::{Map, Value};

use crate::kv::session::{Session, TEXT_BYTES_MAX};

pub(crate) const TTL_MIN: Duration = Duration::from_secs(10);
const TTL_MAX: Duration = Duration::from_secs(24 * 3600);
const LOCK_DELAY: Duration = Duration::from_secs(15);
const LOCK_DELAY_MAX: Duration = Duration::from_secs(60);
/// The check that Consul's clients ask for by default. It has no effect: a session does not depend on any server.
const NODE_CHECK: &str = "serfHealth";

/// A session in a response.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct SessionEntry {
    #[serde(rename = "ID")]
    id: String,
    name: String,
    node: String,
    /// In nanoseconds.
    lock_delay: u128,
    behavior: &'static str,
    #[serde(rename = "TTL")]
    ttl: String,
    node_checks: [(); 0],
    service_checks: Option<()>,
    create_index: u64,
    modify_index: u64,
}

impl SessionEntry {
    pub(super) fn new(id: &str, session: Session, index: u64) -> Self {
        Self {
            id: id.to_owned(),
            name: session.name,
            node: session.node,
            lock_delay: session.lock_delay.as_nanos(),
            behavior: if session.deletes { "delete" } else { "release" },
            ttl: if session.ttl.is_zero() { String::new() } else { duration::format(session.ttl) },
            node_checks: [],
            service_checks: None,
            create_index: index,
            modify_index: index,
        }
    }
}

fn invalid(problem: impl std::fmt::Display) -> ApiError {
    ApiError::BadRequest(format!("Request decode failed: {problem}"))
}

/// Parses the body of `session/create` as Go does: keys in any case, null for absent, and unknown keys ignored.
pub(super) fn parse(body: &[u8]) -> Result<Session, ApiError> {
    let given: Option<Map<String, Value>> =
        if body.trim_ascii().is_empty() { None } else { serde_json::from_slice(body).map_err(invalid)? };
    let field = |name: &str| {
        given
            .iter()
            .flatten()
            .find(|(key, _)| key.eq_ignore_ascii_case(name))
            .map_or(&Value::Null, |(_, value)| value)
    };
    let text = |name: &str| match field(name) {
        Value::Null => Ok(""),
        Value::String(text) if text.len() <= TEXT_BYTES_MAX => Ok(text.as_str()),
        _ => Err(invalid(format!("{name} must be a string of at most {TEXT_BYTES_MAX} bytes"))),
    };
    for name in ["Checks", "NodeChecks", "ServiceChecks"] {
        let checks = field(name);
        if !checks.is_null()
            && !checks.as_array().is_some_and(|checks| checks.iter().all(|check| check == NODE_CHECK))
        {
            return Err(invalid(format!("{name}: there are no health checks; use a TTL")));
        }
    }
    let deletes = match text("Behavior")? {
        "" | "release" => false,
        "delete" => true,
        other => return Err(invalid(format!("Behavior must be release or delete, not {other:?}"))),
    };
    let (name, node) = (text("Name")?.to_owned(), text("Node")?.to_owned());
    Ok(Session {
        name,
        node,
        owner: String::new(),
        ttl: ttl(text("TTL")?)?,
        lock_delay: lock_delay(field("LockDelay"))?,
        deletes,
    })
}

fn ttl(text: &str) -> Result<Duration, ApiError> {
    match if text.is_empty() { Ok(Duration::ZERO) } else { duration::parse(text) } {
        Ok(ttl) if ttl.is_zero() || (TTL_MIN..=TTL_MAX).contains(&ttl) => Ok(ttl),
        // Patroni recognizes this status and the first three words.
        _ => Err(ApiError::Failed(format!(
            "Invalid Session TTL {text:?}, must be between 10s and 24h; no session was created"
        ))),
    }
}

fn lock_delay(given: &Value) -> Result<Duration, ApiError> {
    let delay = match given {
        Value::Null => Some(LOCK_DELAY),
        Value::String(text) => duration::parse(text).ok(),
        // As in Consul, a small number is seconds, and a large one nanoseconds.
        _ => given.as_u64().map(|number| {
            if number < 1000 { Duration::from_secs(number) } else { Duration::from_nanos(number) }
        }),
    };
    delay
        .filter(|delay| *delay <= LOCK_DELAY_MAX)
        .ok_or_else(|| invalid("LockDelay must be a duration from 0s to 60s"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bodies_of_real_clients_are_accepted() {
        let patroni =
            r#"{"name": "pg-p1", "checks": [], "lockdelay": "0.001s", "behavior": "delete", "ttl": "15.0s"}"#;
        for (body, ttl, delay_ms, deletes) in [
            (patroni, 15, 1, true),
            (r#"{"LockDelay":"5000ms","Name":"Consul API Lock","TTL":"15s"}"#, 15, 5000, false),
            (
                r#"{"LockDelay":5,"TTL":"0s","NodeChecks":["serfHealth"],"ServiceChecks":null}"#,
                0,
                5000,
                false,
            ),
            (r#"{"LockDelay":2000000000}"#, 0, 2000, false),
            ("", 0, 15_000, false),
            ("null", 0, 15_000, false),
        ] {
            let session = parse(body.as_bytes()).expect(body);
            assert_eq!(
                (session.ttl.as_secs(), session.lock_delay.as_millis(), session.deletes),
                (ttl, delay_ms, deletes),
                "{body}"
            );
        }
    }

    #[test]
    fn what_cannot_be_honoured_is_refused() {
        for (body, status, text) in [
            (r#"{"TTL":"9s"}"#, 500, "Invalid Session TTL"),
            (r#"{"TTL":"25h"}"#, 500, "Invalid Session TTL"),
            (r#"{"TTL":15}"#, 400, "TTL must be a string"),
            (r#"{"LockDelay":"61s"}"#, 400, "LockDelay"),
            (r#"{"Checks":["service:web"]}"#, 400, "no health checks"),
            (r#"{"Behavior":"keep"}"#, 400, "Behavior"),
            ("[", 400, "decode"),
        ] {
            let error = parse(body.as_bytes()).expect_err(body);
            assert!(error.status() == status && error.to_string().contains(text), "{body}: {error}");
        }
    }
}
