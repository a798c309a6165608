//! Tests of `kv` against a fake server.

use clap::Parser;

use super::super::fake_server::FakeServer;
use super::*;
use crate::tests::args;

#[derive(Debug, Parser)]
struct TestCli {
    #[command(subcommand)]
    command: KvCommand,
}

/// Runs a command line against a server with a fixed response, and also returns the requests it received.
fn check(
    line: &[&str],
    status: u16,
    body: &'static str,
) -> (Result<Outcome, CommandError>, Vec<String>, FakeServer) {
    let fake = FakeServer::start(move |_| (status, body.into()));
    let TestCli { command } =
        TestCli::try_parse_from([&["kv"], line].concat()).expect("a valid command line");
    let client = fake.client();
    let outcome = match &command {
        KvCommand::Get(args) => get(&client, args, false),
        KvCommand::Put(args) => value(args).and_then(|value| put(&client, args, value)),
        KvCommand::Delete(args) => delete(&client, args),
        KvCommand::Export(_) | KvCommand::Import(_) => unreachable!("covered by the tests in kv_json"),
    };
    let requests = fake.requests();
    (outcome, requests, fake)
}

fn text(line: &[&str], body: &'static str) -> String {
    String::from_utf8(check(line, 200, body).0.expect("a response").out).expect("valid UTF-8")
}

const ONE_ENTRY: &str =
    r#"[{"LockIndex":0,"Key":"a","Flags":7,"Value":"eHl6","CreateIndex":3,"ModifyIndex":5}]"#;
const TWO_ENTRIES: &str = r#"[{"Key":"a","Value":"eHl6"},{"Key":"a/b","Value":null}]"#;

#[test]
fn get_prints_the_value() {
    assert_eq!(text(&["get", "a"], ONE_ENTRY), "xyz\n");
    assert_eq!(text(&["get", "a", "--base64"], ONE_ENTRY), "eHl6\n");
    let (_, requests, _) = check(&["get", "/a b/c"], 404, "");
    assert_eq!(requests, ["GET /v1/kv//a%20b/c", "GET /v1/kv/a%20b/c"]);
}

#[test]
fn get_detailed_prints_everything() {
    let expected = "\
CreateIndex      3
Flags            7
Key              a
LockIndex        0
ModifyIndex      5
Session          -
Value            xyz
";
    assert_eq!(text(&["get", "--detailed", "a"], ONE_ENTRY), expected);
}

#[test]
fn get_lists_keys_by_prefix() {
    assert_eq!(text(&["get", "--recurse", "a"], TWO_ENTRIES), "a:xyz\na/b:\n");
    assert_eq!(text(&["get", "--keys", "a"], r#"["a","a/"]"#), "a\na/\n");
    assert_eq!(check(&["get", "--keys"], 200, "[]").1, ["GET /v1/kv/?keys&separator=%2F"]);
    assert_eq!(check(&["get", "--keys", "--separator="], 200, "[]").1, ["GET /v1/kv/?keys"]);
    assert_eq!(check(&["get", "--keys", "--recurse"], 200, "[]").1, ["GET /v1/kv/?keys"]);
}

#[test]
fn control_characters_are_replaced_only_on_terminals() {
    let key = "a\u{1b}[2J";
    for (line, body) in [
        (["kv", "get", "--keys"], r#"["a\u001b[2J"]"#),
        (["kv", "get", "--recurse"], r#"[{"Key":"a\u001b[2J"}]"#),
    ] {
        let TestCli { command: KvCommand::Get(args) } =
            TestCli::try_parse_from(line).expect("a valid command line")
        else {
            panic!("expected kv get")
        };
        let fake = FakeServer::start(move |_| (200, body.into()));
        let output = |terminal| {
            String::from_utf8(get(&fake.client(), &args, terminal).expect("a response").out)
                .expect("valid UTF-8")
        };
        assert!(output(false).starts_with(key), "{:?}", output(false));
        assert!(output(true).starts_with("a\u{fffd}[2J"), "{:?}", output(true));
    }
}

#[test]
fn missing_key_fails_but_empty_listing_succeeds() {
    let error = check(&["get", "a"], 404, "").0.expect_err("no such key");
    assert!(matches!(&error, CommandError::NoKey(key) if key == "a"), "{error:?}");
    assert_eq!(check(&["get", "--recurse", "a"], 404, "").0.expect("empty listing"), Outcome::default());
    assert_eq!(
        check(&["get", "--keys", "a", "--format=json"], 404, "").0.expect("[]"),
        Outcome::text("[]\n")
    );
}

#[test]
fn get_rejects_invalid_base64_value() {
    let error =
        check(&["get", "a"], 200, r#"[{"Key":"a","Value":"?"}]"#).0.expect_err("not base64").to_string();
    assert!(error.contains("the value that the server sent for \"a\" is not base64"), "{error}");
}

#[test]
fn put_reads_argument_or_file() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(file.path(), b"from file\xff").expect("write succeeds");
    let at_file = format!("@{}", file.path().display());
    for (line, expected) in [
        (vec!["put", "a", "v"], &b"v"[..]),
        (vec!["put", "a"], b""),
        (vec!["put", "a", "--base64", "eHl6\r\neHl6\n"], b"xyzxyz"),
        (vec!["put", "a", &at_file], b"from file\xff"),
        (vec!["put", "a", "--base64", "eHl6"], b"xyz"),
        (vec!["put", "a", "-5"], b"-5"),
        (vec!["put", "a", "-heap=5g", "--flags=1"], b"-heap=5g"),
        (vec!["put", "--flags=1", "a", "-----BEGIN KEY-----\nA=="], b"-----BEGIN KEY-----\nA=="),
    ] {
        let (outcome, _, fake) = check(&line, 200, "true");
        assert_eq!(outcome.expect("write succeeds"), Outcome::line("Success! Data written to: a"));
        assert_eq!(fake.last_body(), expected, "{line:?}");
    }
}

#[test]
fn put_supports_check_and_set() {
    let line = ["put", "a", "v", "--cas", "--modify-index=5", "--flags=9"];
    let (outcome, requests, _) = check(&line, 200, "false");
    assert_eq!(requests, ["PUT /v1/kv/a?flags=9&cas=5"]);
    let error = outcome.expect_err("stale modify index").to_string();
    assert!(error.starts_with("did not write \"a\""), "{error}");
    for incomplete in [["put", "a", "v", "--cas"], ["put", "a", "v", "--modify-index=5"]] {
        assert!(TestCli::try_parse_from([&["kv"], &incomplete[..]].concat()).is_err(), "{incomplete:?}");
    }
}

#[test]
fn put_rejects_unreadable_value_before_sending() {
    let (outcome, requests, _) = check(&["put", "a", "@/no/such/file"], 200, "true");
    let error = outcome.expect_err("no such file").to_string();
    assert!(error.starts_with("cannot read /no/such/file"), "{error}");
    assert!(requests.is_empty());
    let error = check(&["put", "a", "--base64", "?"], 200, "true").0.expect_err("not base64").to_string();
    assert!(error.starts_with("the value is not base64"), "{error}");
}

#[test]
fn delete_removes_key_or_prefix() {
    let (outcome, requests, _) = check(&["delete", "a"], 200, "true");
    assert_eq!(outcome.expect("deleted"), Outcome::line("Success! Deleted key: a"));
    assert_eq!(requests, ["DELETE /v1/kv/a"]);
    let (outcome, requests, _) = check(&["delete", "--recurse", "a/"], 200, "true");
    assert_eq!(outcome.expect("deleted"), Outcome::line("Success! Deleted keys with prefix: a/"));
    assert_eq!(requests, ["DELETE /v1/kv/a/?recurse"]);
    let (outcome, requests, _) = check(&["delete", "a", "--cas", "--modify-index=5"], 200, "false");
    assert!(matches!(outcome, Err(CommandError::KeyChanged { verb: "delete", .. })));
    assert_eq!(requests, ["DELETE /v1/kv/a?cas=5"]);
}

/// A server with these keys, each of which has its name as its value.
fn store(keys: &'static [&str], merges_slashes: bool) -> FakeServer {
    FakeServer::start(move |request| {
        let target = if merges_slashes { request.target.replace("//", "/") } else { request.target.clone() };
        let target = &target["/v1/kv/".len()..];
        let (wanted, query) = target.split_once('?').unwrap_or((target, ""));
        let found =
            keys.iter().filter(|key| **key == wanted || (!query.is_empty() && key.starts_with(wanted)));
        let entry = |key: &&str| match query.starts_with("keys") {
            true => serde_json::json!(key),
            false => serde_json::json!({"Key": key, "Value": STANDARD.encode(key)}),
        };
        match found.map(entry).collect::<Vec<_>>() {
            _ if request.method != "GET" => (200, "true".to_owned()),
            entries if entries.is_empty() => (404, String::new()),
            entries => (200, serde_json::to_string(&entries).expect("JSON")),
        }
    })
}

#[test]
fn proxy_that_merges_slashes_does_not_double_a_key() {
    let fake = store(&["app/a"], true);
    let client = fake.client();
    for (line, expected) in [(&["/app/a"][..], "app/a\n"), (&["--recurse", "/app/"], "app/a:app/a\n")] {
        assert_eq!(get(&client, &args(line), false).expect("the key"), Outcome::text(expected));
    }
    assert_eq!(put(&client, &args(&["/app/a", "1"]), Vec::new()).expect("a write").stderr, None);
    delete(&client, &args(&["--recurse", "/app/"])).expect("a deletion");
}

#[test]
fn key_in_both_spellings_is_taken_as_written_with_a_warning() {
    let fake = store(&["/a", "a"], false);
    let client = fake.client();
    let read = get(&client, &args(&["/a"]), false).expect("the key");
    assert_eq!(read.out, b"/a\n");
    let written = put(&client, &args(&["/a", "1"]), Vec::new()).expect("a write");
    let deleted = delete(&client, &args(&["/a"])).expect("a deletion");
    assert!([read, written, deleted].iter().all(|outcome| outcome.stderr.is_some()));
    delete(&client, &args(&["--recurse", "/a"])).expect_err("either choice could be wrong");
    let changes: Vec<_> = fake.requests().into_iter().filter(|it| !it.starts_with("GET")).collect();
    assert_eq!(changes, ["PUT /v1/kv//a", "DELETE /v1/kv//a"]);
}

#[test]
fn listing_has_both_spellings() {
    for keys in [&["/a"][..], &["a"], &["/a", "a"], &[]] {
        let listed = get(&store(keys, false).client(), &args(&["--keys", "/a"]), false).expect("a listing");
        assert_eq!(String::from_utf8_lossy(&listed.out).lines().collect::<Vec<_>>(), keys);
    }
}
