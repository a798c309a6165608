//! The JSON request and response bodies of Consul's session API.

use std::time::Duration;

use autopilot_operator::duration;
use autopilot_operator::http::ApiError;
use serde::Serialize;
use serde_json::{Map, Value};

use crate::kv::session::{Details, Session, TEXT_BYTES_MAX};

pub(crate) const TTL_MIN: Duration = Duration::from_secs(10);
const TTL_MAX: Duration = Duration::from_secs(24 * 3600);
const LOCK_DELAY: Duration = Duration::from_secs(15);
const LOCK_DELAY_MAX: Duration = Duration::from_secs(60);
/// The check that Consul's clients ask for by default. It ties a session without a TTL to a server.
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
    node_checks: Vec<&'static str>,
    service_checks: Option<()>,
    create_index: u64,
    modify_index: u64,
}

/// The details of a session that has none stored.
pub(super) fn implied_details(session: &Session) -> Details {
    let ttl_text = if session.ttl.is_zero() { String::new() } else { duration::format(session.ttl) };
    Details { ttl_text, ..Details::default() }
}

impl SessionEntry {
    pub(super) fn new(id: &str, mut session: Session, index: u64) -> Self {
        let details = session.details.take().unwrap_or_else(|| implied_details(&session));
        Self {
            id: id.to_owned(),
            name: session.name + &details.name_overflow,
            node: session.node,
            lock_delay: session.lock_delay.as_nanos(),
            behavior: if session.delete_keys { "delete" } else { "release" },
            ttl: details.ttl_text,
            node_checks: details.has_node_check.then_some(NODE_CHECK).into_iter().collect(),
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
    let fields: Option<Map<String, Value>> =
        if body.trim_ascii().is_empty() { None } else { serde_json::from_slice(body).map_err(invalid)? };
    let find =
        |name: &str| fields.iter().flatten().find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|it| it.1);
    let field = |name: &str| find(name).unwrap_or(&Value::Null);
    let text = |name: &str| match field(name) {
        Value::Null => Ok(""),
        Value::String(text) if name == "Name" || text.len() <= TEXT_BYTES_MAX => Ok(text.as_str()),
        Value::String(_) => Err(invalid(format!("{name} must have at most {TEXT_BYTES_MAX} bytes"))),
        _ => Err(invalid(format!("{name} must be a string"))),
    };
    for name in ["Checks", "NodeChecks", "ServiceChecks"] {
        let checks = field(name);
        if !checks.is_null()
            && !checks.as_array().is_some_and(|checks| checks.iter().all(|check| check == NODE_CHECK))
        {
            return Err(invalid(format!("{name}: the only health check is {NODE_CHECK}; use a TTL")));
        }
    }
    for name in ["Namespace", "Partition"] {
        if !["", "default"].contains(&text(name)?) {
            return Err(invalid(format!("{name}: namespaces and partitions are not supported")));
        }
    }
    // As in Consul, either list turns the default check off by being empty or null.
    let mut lists = ["Checks", "NodeChecks"].into_iter().filter_map(find);
    let has_node_check = lists.all(|list| list.as_array().is_some_and(|list| !list.is_empty()));
    let delete_keys = match text("Behavior")? {
        "" | "release" => false,
        "delete" => true,
        other => return Err(invalid(format!("Behavior must be release or delete, not {other:?}"))),
    };
    let (name, ttl_text) = (text("Name")?, text("TTL")?);
    let (name, rest) = (0..=TEXT_BYTES_MAX.min(name.len()))
        .rev()
        .find_map(|at| name.split_at_checked(at))
        .unwrap_or_default();
    let details = Details {
        name_overflow: rest.to_owned(),
        ttl_text: ttl_text.to_owned(),
        has_node_check,
        ..Details::default()
    };
    Ok(Session {
        name: name.to_owned(),
        node: text("Node")?.to_owned(),
        owner: String::new(),
        ttl: ttl(ttl_text)?,
        lock_delay: lock_delay(field("LockDelay"))?,
        delete_keys,
        details: Some(details),
    })
}

fn ttl(text: &str) -> Result<Duration, ApiError> {
    match if text.is_empty() { Ok(Duration::ZERO) } else { duration::parse(text) } {
        Ok(ttl) if ttl.is_zero() || (TTL_MIN..=TTL_MAX).contains(&ttl) => Ok(ttl),
        // Patroni matches on this status and the first three words.
        _ => Err(ApiError::Refused(format!(
            "Invalid Session TTL {text:?}, must be between 10s and 24h; no session was created"
        ))),
    }
}

/// Clamps the delay to its range, as Consul does.
fn lock_delay(value: &Value) -> Result<Duration, ApiError> {
    let delay = match value {
        Value::Null => Some(LOCK_DELAY),
        Value::String(text) => match text.strip_prefix('-') {
            Some(negative) => duration::parse(negative).ok().map(|_| Duration::ZERO),
            None => duration::parse(text).ok(),
        },
        // As in Consul, a small number is seconds, and a large one nanoseconds.
        _ => value.as_f64().map(|number| {
            let seconds = if number < 1000.0 { number } else { number / 1e9 };
            Duration::from_secs_f64(seconds.clamp(0.0, LOCK_DELAY_MAX.as_secs_f64()))
        }),
    };
    delay
        .map(|delay| delay.min(LOCK_DELAY_MAX))
        .ok_or_else(|| invalid("LockDelay must be a duration, such as \"15s\""))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn real_client_bodies_are_accepted() {
        let patroni =
            r#"{"name": "pg-p1", "checks": [], "lockdelay": "0.001s", "behavior": "delete", "ttl": "15.0s"}"#;
        for (body, ttl, delay_ms, delete_keys) in [
            (patroni, 15, 1, true),
            (r#"{"LockDelay":"5000ms","Name":"Consul API Lock","TTL":"15s"}"#, 15, 5000, false),
            (
                r#"{"LockDelay":5,"TTL":"0s","NodeChecks":["serfHealth"],"ServiceChecks":null}"#,
                0,
                5000,
                false,
            ),
            (r#"{"LockDelay":2000000000}"#, 0, 2000, false),
            (r#"{"LockDelay":"120s"}"#, 0, 60_000, false),
            (r#"{"LockDelay":1e300}"#, 0, 60_000, false),
            (r#"{"LockDelay":15.0}"#, 0, 15_000, false),
            (r#"{"LockDelay":-5}"#, 0, 0, false),
            (r#"{"LockDelay":"-5s"}"#, 0, 0, false),
            ("", 0, 15_000, false),
            ("null", 0, 15_000, false),
        ] {
            let session = parse(body.as_bytes()).expect(body);
            assert_eq!(
                (session.ttl.as_secs(), session.lock_delay.as_millis(), session.delete_keys),
                (ttl, delay_ms, delete_keys),
                "{body}"
            );
        }
    }

    #[test]
    fn name_ttl_and_checks_are_echoed() {
        let name = "€".repeat(200);
        for (body, key, echoed) in [
            (json!({ "Name": name }), "Name", json!(name)),
            (json!({ "TTL": "90.0s" }), "TTL", json!("90.0s")),
            (json!({}), "NodeChecks", json!([NODE_CHECK])),
            (json!({ "Checks": [NODE_CHECK] }), "NodeChecks", json!([NODE_CHECK])),
            (json!({ "Checks": [] }), "NodeChecks", json!([])),
            (json!({ "NodeChecks": null }), "NodeChecks", json!([])),
        ] {
            let session = parse(body.to_string().as_bytes()).expect("valid input");
            assert_eq!(json!(SessionEntry::new("id", session, 1))[key], echoed, "{body}");
        }
    }

    #[test]
    fn unsupported_options_are_rejected() {
        for (body, status, text) in [
            (r#"{"TTL":"9s"}"#, 500, "Invalid Session TTL"),
            (r#"{"TTL":"25h"}"#, 500, "Invalid Session TTL"),
            (r#"{"TTL":15}"#, 400, "TTL must be a string"),
            (r#"{"LockDelay":"soon"}"#, 400, "LockDelay"),
            (r#"{"Namespace":"staging"}"#, 400, "not supported"),
            (r#"{"Checks":["service:web"]}"#, 400, "the only health check"),
            (r#"{"Behavior":"keep"}"#, 400, "Behavior"),
            ("[", 400, "decode"),
        ] {
            let error = parse(body.as_bytes()).expect_err(body);
            assert!(error.status() == status && error.to_string().contains(text), "{body}: {error}");
        }
    }
}
