//! `kv export` and `kv import`: copy keys between stores in Consul's JSON format.
//!
//! Keys are imported in atomic batches, and each key is printed once it has been written.

use std::io;

use base64::prelude::{BASE64_STANDARD, Engine};
use clap::Args;
use raft_files::Kind;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::refusal::Refusal;
use super::render::{sanitize, truncate};
use super::{data, spellings};
use crate::cli::args::ClientArgs;
use crate::cli::client::{Client, Method, Request, RequestError};
use crate::cli::outcome::{CommandError, Outcome};
use crate::http::entry::KvEntry;
use crate::kv::command::{KEY_BYTES_MAX, VALUE_BYTES_MAX};

/// The server's transaction limits: operations, and JSON bytes less some headroom.
const BATCH_MAX: usize = 128;
const BATCH_BYTES_MAX: usize = (1 << 20) - 4096;

/// Arguments of `kv export`.
#[derive(Debug, Clone, Args)]
pub(crate) struct ExportArgs {
    /// Key prefix; exports all keys if omitted
    #[arg(default_value = "")]
    prefix: String,
    #[command(flatten)]
    client: ClientArgs,
}

/// Arguments of `kv import`.
#[derive(Debug, Clone, Args)]
pub(crate) struct ImportArgs {
    /// Output of kv export, @FILE to read it from a file, or - to read it from standard input
    data: String,
    /// Prefix to add to every key, separated by a slash
    #[arg(long, default_value = "")]
    prefix: String,
    #[command(flatten)]
    client: ClientArgs,
}

/// A key as Consul exports it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
struct ExportedEntry {
    key: String,
    flags: u64,
    /// Base64.
    value: Option<String>,
}

/// A key as `kv export` or the HTTP API prints it. A misspelled field must not become an empty value.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct ImportedEntry {
    #[serde(alias = "Key")]
    key: String,
    #[serde(default, alias = "Flags")]
    flags: u64,
    #[serde(default, alias = "Value")]
    value: Option<String>,
    #[serde(default, alias = "Namespace")]
    namespace: String,
    #[serde(default, alias = "Partition")]
    partition: String,
    #[serde(default, rename = "CreateIndex")]
    _create_index: IgnoredAny,
    #[serde(default, rename = "ModifyIndex")]
    _modify_index: IgnoredAny,
    #[serde(default, rename = "LockIndex")]
    _lock_index: IgnoredAny,
    #[serde(default, rename = "Session")]
    _session: IgnoredAny,
}

pub(crate) fn export(args: &ExportArgs) -> Result<Outcome, CommandError> {
    export_from(&args.client.client()?, &args.prefix)
}

fn export_from(client: &Client, prefix: &str) -> Result<Outcome, CommandError> {
    let (request, body) =
        spellings::list(client, prefix, |path| Request::new(Method::Get, path).flag("recurse", true))?;
    let entries: Vec<KvEntry> = client.decode(&request, &body)?;
    let exported = |entry: KvEntry| ExportedEntry {
        key: entry.key,
        flags: entry.flags,
        value: Some(entry.value.unwrap_or_default()),
    };
    let exported: Vec<ExportedEntry> = entries.into_iter().map(exported).collect();
    let mut out = Vec::new();
    let formatter = serde_json::ser::PrettyFormatter::with_indent(b"\t");
    let mut serializer = serde_json::Serializer::with_formatter(&mut out, formatter);
    exported.serialize(&mut serializer).expect("keys and values are always JSON");
    out.push(b'\n');
    Ok(Outcome { out, ..Outcome::default() })
}

pub(crate) fn import(args: &ImportArgs) -> Result<Outcome, CommandError> {
    let entries = parse(&data::json(&args.data, Kind::Export)?, &args.prefix).map_err(|error| {
        CommandError::Input { what: data::name(&args.data), error: io::Error::other(error) }
    })?;
    Ok(import_into(&args.client.client()?, &entries))
}

/// Checks every entry as the server would, so that a bad file writes nothing.
fn parse(data: &str, prefix: &str) -> Result<Vec<ExportedEntry>, String> {
    let entries: Vec<ImportedEntry> = serde_json::from_str(data.trim_start_matches('\u{feff}'))
        .map_err(|error| raft_files::redact::text(&error.to_string()))?;
    let prefix = prefix.trim_matches('/');
    let check = |(at, entry): (usize, ImportedEntry)| {
        let ImportedEntry { key, flags, value, namespace, partition, .. } = entry;
        let invalid = |problem: String| {
            format!("entry {} ({:?}) {problem}; nothing was imported", at + 1, truncate(&key, 80))
        };
        if let Some(scope) =
            [namespace, partition].iter().find(|scope| !["", "default"].contains(&scope.as_str()))
        {
            return Err(invalid(format!(
                "is in namespace or partition {scope:?}, but these are not supported"
            )));
        }
        let relative = key.trim_start_matches('/');
        let joined = if prefix.is_empty() { key.clone() } else { format!("{prefix}/{relative}") };
        if key.is_empty() || joined.len() > KEY_BYTES_MAX {
            return Err(invalid(format!("needs a key of 1 to {KEY_BYTES_MAX} bytes")));
        }
        let bytes = BASE64_STANDARD.decode(value.as_deref().unwrap_or_default());
        match bytes.map_err(|error| invalid(format!("has a value that is not base64: {error}")))?.len() {
            size if size > VALUE_BYTES_MAX => {
                Err(invalid(format!("has {size} bytes, the limit is {VALUE_BYTES_MAX}")))
            }
            _ => Ok(ExportedEntry { key: joined, flags, value }),
        }
    };
    entries.into_iter().enumerate().map(check).collect()
}

/// The operation that writes a key.
fn operation(entry: &ExportedEntry) -> String {
    let ExportedEntry { key, flags, value } = entry;
    json!({"KV": {"Verb": "set", "Key": key, "Value": value, "Flags": flags}}).to_string()
}

/// Encodes as many entries as fit in one request, and at least one.
fn batch(entries: &[ExportedEntry]) -> (usize, String) {
    let mut body = format!("[{}", operation(&entries[0]));
    let mut count = 1;
    for entry in entries[1..].iter().take(BATCH_MAX - 1) {
        let operation = operation(entry);
        if body.len() + operation.len() > BATCH_BYTES_MAX {
            break;
        }
        body.push(',');
        body += &operation;
        count += 1;
    }
    body.push(']');
    (count, body)
}

/// Stops at the first failed batch, and reports which keys were written.
fn import_into(client: &Client, entries: &[ExportedEntry]) -> Outcome {
    let mut out = String::new();
    let mut rest = entries;
    while !rest.is_empty() {
        let (count, body) = batch(rest);
        if let Err(error) = client.fetch_when_admitted(&Request::new(Method::Put, "/txn").body(body)) {
            let done = entries.len() - rest.len();
            let (first, last) = (&rest[0].key, &rest[count - 1].key);
            let outcome_unknown = matches!(
                error,
                RequestError::TimedOut { .. }
                    | RequestError::Broken { .. }
                    | RequestError::Refused { kind: Refusal::OutcomeUnknown, .. }
            );
            let status_text =
                if outcome_unknown { "may have been written (all or none)" } else { "were not written" };
            let stderr = format!(
                "Error: {error}\n{done} of {} keys imported; {first:?} to {last:?} {status_text}, and no later key was sent; \
                 it is safe to run the command again",
                entries.len()
            );
            return Outcome::text(out).with_note(Some(stderr)).with_code(1);
        }
        out.extend(rest[..count].iter().map(|entry| format!("Imported: {}\n", sanitize(&entry.key))));
        rest = &rest[count..];
    }
    Outcome::text(out)
}

#[cfg(test)]
mod tests {
    use super::super::fake_server::FakeServer;
    use super::*;

    fn entries(count: usize, bytes: usize) -> Vec<ExportedEntry> {
        let value = Some("A".repeat(bytes));
        let entry_at = |at| ExportedEntry { key: format!("k{at:03}"), flags: 7, value: value.clone() };
        (0..count).map(entry_at).collect()
    }

    #[test]
    fn export_matches_consul_and_round_trips() {
        let fake = FakeServer::start(|request| match request.target.as_str() {
            "/v1/kv/a%20b/?recurse" => {
                (200, r#"[{"Key":"a b/c","Value":"MQ==","Flags":7},{"Key":"a b/d","Value":null}]"#.into())
            }
            _ => (404, String::new()),
        });
        let outcome = export_from(&fake.client(), "/a b/").expect("a response");
        let text = String::from_utf8(outcome.out).expect("valid UTF-8");
        assert!(
            text.starts_with(
                "[\n\t{\n\t\t\"key\": \"a b/c\",\n\t\t\"flags\": 7,\n\t\t\"value\": \"MQ==\"\n\t},"
            ),
            "{text}"
        );
        let parsed = parse(&text, "x/").expect("exported JSON parses");
        assert_eq!(parsed.iter().map(|entry| entry.key.as_str()).collect::<Vec<_>>(), ["x/a b/c", "x/a b/d"]);
        assert_eq!(export_from(&fake.client(), "none").expect("a response").out, b"[]\n");
    }

    #[test]
    fn one_invalid_entry_rejects_the_import() {
        assert!(parse(r#"[{"key":"a"},{"value":"x"}]"#, "").is_err());
        assert!(parse(r#"[{"key":"a","namespace":"team"}]"#, "").is_err_and(|error| error.contains("team")));
        assert!(parse(r#"[{"key":"a","namespace":"default","value":null}]"#, "").is_ok());
        let large =
            format!(r#""key":"b","value":"{}""#, BASE64_STANDARD.encode(vec![0; VALUE_BYTES_MAX + 1]));
        for (entry, expected) in [
            (r#""key":"b","val":"MQ==""#, "unknown field `val`"),
            (r#""key":"b","value":"plain text""#, "entry 2 (\"b\") has a value that is not base64"),
            (r#""key":"""#, "needs a key"),
            (&large, "the limit is"),
        ] {
            let error = parse(&format!(r#"[{{"key":"a"}},{{{entry}}}]"#), "").expect_err(expected);
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn http_api_output_imports_under_prefix() {
        let data = "\u{feff}[{\"Key\":\"a/\",\"Value\":\"MQ==\",\"Flags\":7,\"ModifyIndex\":3}]";
        let expected = ExportedEntry { key: "x/a/".to_owned(), flags: 7, value: Some("MQ==".to_owned()) };
        for prefix in ["x", "x/", "/x", "/x/"] {
            assert_eq!(parse(data, prefix), Ok(vec![expected.clone()]), "{prefix}");
        }
    }

    #[test]
    fn batches_respect_server_limits() {
        assert_eq!(batch(&entries(300, 1)).0, BATCH_MAX);
        let (count, body) = batch(&entries(9, 300_000));
        assert!(count == 3 && body.len() < BATCH_BYTES_MAX, "{count} keys in {} bytes", body.len());
        assert_eq!(batch(&entries(2, 700_000)).0, 1);
    }

    #[test]
    fn failed_import_reports_written_keys() {
        let fake =
            FakeServer::start(|request| match request.body.windows(6).any(|part| part == b"\"k128\"") {
                true => (400, "the key is too long".into()),
                false => (200, "{}".into()),
            });
        let outcome = import_into(&fake.client(), &entries(300, 1));
        assert_eq!(outcome.code, 1);
        assert_eq!(String::from_utf8(outcome.out).expect("valid UTF-8").lines().count(), 128);
        let stderr = outcome.stderr.expect("an error message");
        assert!(
            stderr.contains("128 of 300 keys imported; \"k128\" to \"k255\" were not written"),
            "{stderr}"
        );
        assert_eq!(fake.requests(), ["PUT /v1/txn", "PUT /v1/txn"]);
    }
}
