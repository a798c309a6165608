//! The handler of `/v1/txn`: atomic transactions on keys.
//!
//! Unlike in Consul, read-only transactions also go through the log.
//!
//! A transaction is one log entry, and each operation sees the effects of earlier ones. Base64 values may have line breaks.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use autopilot_node::internals::read::{READ_BY, ReadBy, with_freshness};
use autopilot_operator::http::{Access, ApiError, Call, Reply};
use autopilot_operator::internals::PIECE_BYTES;
use axum::http::StatusCode;
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use serde::de::{Error as _, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;

use super::entry::KvEntry;
use super::service::Service;
use super::session;
use crate::kv::command::{DecodeError, KEY_BYTES_MAX, VALUE_BYTES_MAX};
use crate::kv::session::{Lock, Sessions};
use crate::kv::session_command::{LockRequest, OutcomeWithLocks, SessionCommand, TxnOp};
use crate::kv::transaction::{Failure, Found, OPERATIONS_MAX};
use crate::kv::{Command, Operation, TransactionOutcome};

/// Maximum body size: the largest value in base64, plus space for other operations.
pub(super) const BODY_BYTES_MAX: usize = 1 << 20;
/// A result is in memory as the response to the command, in base64, and as JSON.
const RESULT_COPIES: usize = 3;

/// The requested operations. Parsing stops at the limit.
#[derive(Debug)]
struct Operations(Vec<OperationBody>);

/// One requested operation. Only KV operations are supported.
#[derive(Debug, Deserialize)]
struct OperationBody {
    #[serde(rename = "KV", alias = "kv", alias = "Kv")]
    kv: Option<KvBody>,
    /// The remaining fields; an object here is another kind of operation.
    #[serde(flatten)]
    others: BTreeMap<String, Value>,
}

/// Parsed like Consul's Go JSON decoder: names may be lowercase, null means absent, and unknown fields are ignored.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct KvBody {
    #[serde(alias = "verb")]
    verb: String,
    #[serde(alias = "key")]
    key: Option<String>,
    /// Base64.
    #[serde(alias = "value")]
    value: Option<String>,
    #[serde(alias = "flags")]
    flags: Option<u64>,
    #[serde(alias = "index")]
    index: Option<u64>,
    #[serde(alias = "session")]
    session: Option<String>,
    #[serde(alias = "namespace")]
    namespace: Option<String>,
    #[serde(alias = "partition")]
    partition: Option<String>,
}

/// Consul's response format: one of the two lists is null.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct TxnResponse {
    results: Option<Vec<ResultEntry>>,
    errors: Option<Vec<ErrorEntry>>,
}

#[derive(Debug, Serialize)]
struct ResultEntry {
    #[serde(rename = "KV")]
    kv: KvEntry,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct ErrorEntry {
    op_index: usize,
    what: String,
}

impl<'de> Deserialize<'de> for Operations {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct OperationsVisitor;

        impl<'de> Visitor<'de> for OperationsVisitor {
            type Value = Operations;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "a list of up to {OPERATIONS_MAX} operations")
            }

            fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Operations, A::Error> {
                let mut operations = Vec::new();
                while let Some(operation) = list.next_element()? {
                    if operations.len() == OPERATIONS_MAX {
                        return Err(A::Error::custom(format!("more than {OPERATIONS_MAX} operations")));
                    }
                    operations.push(operation);
                }
                Ok(Operations(operations))
            }
        }

        deserializer.deserialize_seq(OperationsVisitor)
    }
}

/// Returns the keys that a request accesses, for authorization.
pub(super) fn accessed_keys(call: &Call) -> Result<Vec<Access>, ApiError> {
    let accessed_keys = parse(&call.body)?.into_iter().map(|op| match op {
        TxnOp::Kv(
            Operation::Set { key, .. }
            | Operation::Delete { key, .. }
            | Operation::DeleteTree { prefix: key },
        )
        | TxnOp::LockRequest(LockRequest { key, .. }) => Access::new(true, key),
        TxnOp::Kv(
            Operation::Get { key, .. }
            | Operation::GetTree { prefix: key }
            | Operation::CheckIndex { key, .. }
            | Operation::CheckNotExists { key },
        )
        | TxnOp::CheckSession { key, .. } => Access::new(false, key),
    });
    Ok(accessed_keys.collect())
}

/// Applies the operations in the body atomically.
pub(super) async fn run(service: Arc<Service>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let ops = parse(&call.body)?;
    let adds_data = |op: &TxnOp| {
        matches!(
            op,
            TxnOp::Kv(Operation::Set { .. }) | TxnOp::LockRequest(LockRequest { is_acquire: true, .. })
        )
    };
    if ops.iter().any(adds_data) {
        service.node.check_disk_space()?;
    }
    let is_kv_only = ops.iter().all(|op| matches!(op, TxnOp::Kv(_)));
    let sessions = if is_kv_only { service.store.sessions() } else { session::current(&service).await? };
    let failures = unknown_sessions(&sessions, &call, &ops)?;
    if !failures.is_empty() {
        return reply(&call, Ok(OutcomeWithLocks(TransactionOutcome::RolledBack(failures), Vec::new())));
    }
    let _memory =
        service.node.reserve_memory(&call, RESULT_COPIES * service.store.result_bytes(&ops)).await?;
    // Until the first session exists, a member may run a version that knows only `Command::Transaction`.
    let (response, decode): (_, fn(&Bytes) -> _) = if sessions.index == 0 {
        let operations = ops
            .into_iter()
            .filter_map(|op| if let TxnOp::Kv(operation) = op { Some(operation) } else { None });
        let response = service.propose(&Command::Transaction(operations.collect())).await?;
        (response, |response| Ok(OutcomeWithLocks(TransactionOutcome::decode(response)?, Vec::new())))
    } else {
        (service.propose_session(&SessionCommand::Transaction(ops)).await?, OutcomeWithLocks::decode)
    };
    let reply = if response.len() < PIECE_BYTES {
        reply(&call, decode(&response))
    } else {
        // Encoding tens of thousands of keys would block an async worker thread.
        let work = move || reply(&call, decode(&response));
        tokio::task::spawn_blocking(work).await.expect("writing JSON does not panic")
    };
    Ok(with_freshness(service.node.raft(), reply?))
}

/// Returns a failure for each operation whose session does not exist, or an error if it belongs to another token.
fn unknown_sessions(sessions: &Sessions, call: &Call, ops: &[TxnOp]) -> Result<Vec<Failure>, ApiError> {
    let mut failures = Vec::new();
    for (operation, op) in ops.iter().enumerate() {
        let (key, exists) = match op {
            TxnOp::Kv(_) => continue,
            TxnOp::LockRequest(LockRequest { key, session, .. }) => {
                (key, session::authorized_session(sessions, call, session)?.is_some())
            }
            // A third party checks a holder's session to fence its writes.
            TxnOp::CheckSession { key, session } => (key, sessions.exists(session)),
        };
        failures
            .extend((!exists).then(|| Failure { operation, why: format!("key {key:?}: invalid session") }));
    }
    Ok(failures)
}

fn reply(call: &Call, outcome: Result<OutcomeWithLocks, DecodeError>) -> Result<Reply, ApiError> {
    let OutcomeWithLocks(outcome, locks) = outcome.map_err(|error| {
        ApiError::OutcomeUnknown(format!("the transaction's response is malformed: {error}"))
    })?;
    let (status, body) = match outcome {
        TransactionOutcome::Done(found) => {
            let results = found
                .into_iter()
                .zip(locks.into_iter().chain(std::iter::repeat_with(Lock::default)))
                .map(|(Found { key, entry }, lock)| ResultEntry { kv: KvEntry::new(key, &entry, lock) });
            (StatusCode::OK, TxnResponse { results: Some(results.collect()), errors: None })
        }
        TransactionOutcome::RolledBack(failures) => {
            let errors = failures
                .into_iter()
                .map(|Failure { operation, why }| ErrorEntry { op_index: operation, what: why });
            (StatusCode::CONFLICT, TxnResponse { results: None, errors: Some(errors.collect()) })
        }
        TransactionOutcome::DoneWithoutAnswer => {
            let text = "the transaction was applied, but its results were dropped because too much was read \
                 at once; repeat only the reads";
            return Err(ApiError::Refused(text.to_owned()));
        }
        TransactionOutcome::Unknown => {
            return Err(ApiError::Refused(
                "the transaction cannot be decoded, so nothing was changed".to_owned(),
            ));
        }
    };
    Ok(Reply::json(call, &body).with_status(status).with_header(READ_BY, ReadBy::Log))
}

fn parse(body: &[u8]) -> Result<Vec<TxnOp>, ApiError> {
    let requested: Operations = serde_json::from_slice(body)
        .map_err(|error| ApiError::BadRequest(format!("Failed to parse the transaction: {error}")))?;
    if requested.0.is_empty() {
        return Err(ApiError::BadRequest("Failed to parse the transaction: no operations".to_owned()));
    }
    let checked = requested.0.into_iter().enumerate().map(|(at, requested)| {
        operation(requested).map_err(|error| match error {
            ApiError::BadRequest(text) => ApiError::BadRequest(format!("operation {at}: {text}")),
            other => other,
        })
    });
    checked.collect()
}

fn operation(requested: OperationBody) -> Result<TxnOp, ApiError> {
    let bad = |text: String| Err(ApiError::BadRequest(text));
    let only_kv = |found: &str| bad(format!("only KV is supported, not {found}: there is no catalog"));
    if let Some((name, _)) = requested.others.iter().find(|(_, value)| value.is_object()) {
        return only_kv(&format!("{name:?}"));
    }
    let Some(requested) = requested.kv else { return only_kv("nothing") };
    let KvBody { verb, key, value, flags, index, session, namespace, partition } = requested;
    let key = key.unwrap_or_default();
    let flags = flags.unwrap_or(0);
    let index = index.unwrap_or(0);
    if let Some(space) =
        [namespace, partition].into_iter().flatten().find(|s| !["", "default"].contains(&s.as_str()))
    {
        return bad(format!("namespaces and partitions are not supported: {space:?}"));
    }
    let session = session.unwrap_or_default();
    if key.len() > KEY_BYTES_MAX {
        return bad(format!("the key has {} bytes, the limit is {KEY_BYTES_MAX}", key.len()));
    }
    if key.is_empty() && !matches!(verb.as_str(), "get-tree" | "delete-tree") {
        return bad("Missing key name".to_owned());
    }
    Ok(TxnOp::Kv(match verb.as_str() {
        "lock" | "unlock" => {
            return Ok(TxnOp::LockRequest(LockRequest {
                is_acquire: verb == "lock",
                session,
                key,
                value: decode_value(value)?,
                flags,
            }));
        }
        "check-session" => return Ok(TxnOp::CheckSession { key, session }),
        "set" => Operation::Set { key, value: decode_value(value)?, flags, cas: None },
        "cas" => Operation::Set { key, value: decode_value(value)?, flags, cas: Some(index) },
        "delete" => Operation::Delete { key, cas: None },
        "delete-cas" => Operation::Delete { key, cas: Some(index) },
        "delete-tree" => Operation::DeleteTree { prefix: key },
        "get" => Operation::Get { key, required: true },
        "get-or-empty" => Operation::Get { key, required: false },
        "get-tree" => Operation::GetTree { prefix: key },
        "check-index" => Operation::CheckIndex { key, index },
        "check-not-exists" => Operation::CheckNotExists { key },
        _ => return bad(format!("unknown verb {verb:?}")),
    }))
}

fn decode_value(value: Option<String>) -> Result<Bytes, ApiError> {
    let value = BASE64
        .decode(value.unwrap_or_default().replace(['\r', '\n'], ""))
        .map_err(|error| ApiError::BadRequest(format!("the value is not base64: {error}")))?;
    if value.len() > VALUE_BYTES_MAX {
        return Err(ApiError::TooLarge { limit: VALUE_BYTES_MAX });
    }
    Ok(value.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_verb_is_parsed() {
        let body = br#"[
            {"KV": {"Verb": "set", "Key": "a", "Value": "aGVs\r\nbG8=\n", "Flags": 7}, "Node": null},
            {"KV": {"Verb": "cas", "Key": "a", "Value": null, "Index": 3, "Session": ""}},
            {"KV": {"Verb": "delete", "Key": "a"}},
            {"KV": {"Verb": "delete-cas", "Key": "a", "Index": 4}},
            {"KV": {"Verb": "delete-tree", "Key": ""}},
            {"KV": {"Verb": "get", "Key": "a"}},
            {"KV": {"Verb": "get-or-empty", "Key": "a"}},
            {"KV": {"Verb": "get-tree", "Key": "a/"}},
            {"KV": {"Verb": "check-index", "Key": "a", "Index": 5}},
            {"KV": {"Verb": "check-not-exists", "Key": "a"}}
        ]"#;
        let key = || "a".to_owned();
        let expected = vec![
            Operation::Set { key: key(), value: "hello".into(), flags: 7, cas: None },
            Operation::Set { key: key(), value: Bytes::new(), flags: 0, cas: Some(3) },
            Operation::Delete { key: key(), cas: None },
            Operation::Delete { key: key(), cas: Some(4) },
            Operation::DeleteTree { prefix: String::new() },
            Operation::Get { key: key(), required: true },
            Operation::Get { key: key(), required: false },
            Operation::GetTree { prefix: "a/".into() },
            Operation::CheckIndex { key: key(), index: 5 },
            Operation::CheckNotExists { key: key() },
        ];
        assert_eq!(parse(body), Ok(expected.into_iter().map(TxnOp::Kv).collect()));
    }

    #[test]
    fn parsing_matches_go_and_drops_no_operation() {
        let body = br#"[
            {"kv": {"verb": "set", "key": "a", "value": "aGVsbG8=", "flags": null, "index": null}, "Comment": "x"},
            {"KV": {"Verb": "cas", "Key": "a", "Index": 3, "Namespace": "default", "LockIndex": 0}}
        ]"#;
        let key = || "a".to_owned();
        let expected = vec![
            Operation::Set { key: key(), value: "hello".into(), flags: 0, cas: None },
            Operation::Set { key: key(), value: Bytes::new(), flags: 0, cas: Some(3) },
        ];
        assert_eq!(parse(body), Ok(expected.into_iter().map(TxnOp::Kv).collect()));
        let get = r#"{"Verb": "get", "Key": "a"}"#;
        for (operation, expected) in [
            (format!(r#"{{"KV": {get}, "kv": {get}}}"#), "duplicate field"),
            (format!(r#"{{"KV": {get}, "Node": {{"Verb": "get"}}}}"#), "not \"Node\""),
            (format!(r#"{{"KVS": {get}}}"#), "not \"KVS\""),
            (r#"{"KV": {"Verb": "get", "Key": "a", "Namespace": "b"}}"#.to_owned(), "not supported: \"b\""),
        ] {
            let Err(ApiError::BadRequest(text)) = parse(format!("[{operation}]").as_bytes()) else {
                panic!("{operation} was accepted")
            };
            assert!(text.contains(expected), "{operation}: {text}");
        }
    }

    #[test]
    fn invalid_operations_are_rejected_with_position() {
        let as_second = |kv: &str| format!(r#"[{{"KV": {{"Verb": "get", "Key": "a"}}}}, {{"KV": {kv}}}]"#);
        let long = format!(r#"{{"Verb": "get", "Key": "{}"}}"#, "k".repeat(KEY_BYTES_MAX + 1));
        let many = format!("[{}{{}}]", "{},".repeat(OPERATIONS_MAX));
        for (body, expected) in [
            ("[".to_owned(), "EOF"),
            ("{}".to_owned(), "a list of up to 128 operations"),
            ("[]".to_owned(), "no operations"),
            (many, "more than 128 operations"),
            ("[{}]".to_owned(), "operation 0: only KV"),
            (r#"[{"Node": {"Verb": "get"}}]"#.to_owned(), "operation 0: only KV"),
            (as_second(r#"{"Key": "a"}"#), "Verb"),
            (as_second(r#"{"Verb": "gett", "Key": "a"}"#), "operation 1: unknown verb \"gett\""),
            (as_second(r#"{"Verb": "get", "Key": ""}"#), "operation 1: Missing key name"),
            (
                as_second(r#"{"Verb": "set", "Key": "a", "Value": "?"}"#),
                "operation 1: the value is not base64",
            ),
            (as_second(r#"{"Verb": "set", "Key": "a", "Index": -1}"#), "-1"),
            (as_second(&long), "8192"),
        ] {
            let Err(ApiError::BadRequest(text)) = parse(body.as_bytes()) else {
                panic!("{body} was accepted")
            };
            assert!(text.contains(expected), "{body}: {text}");
        }
        let large = BASE64.encode(vec![7; VALUE_BYTES_MAX + 1]);
        let large = as_second(&format!(r#"{{"Verb": "set", "Key": "a", "Value": "{large}"}}"#));
        assert_eq!(parse(large.as_bytes()), Err(ApiError::TooLarge { limit: VALUE_BYTES_MAX }));
    }
}
