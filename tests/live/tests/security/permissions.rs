//! Token permissions on every server, and the audit trail.

use std::process::Command;

use live_tests::agent::{binary, run};
use live_tests::http::{Access, request_with};
use live_tests::{Agent, wait_for};
use serde_json::json;

use super::{Credentials, command, start_cluster_without_tls};

fn send(agent: &Agent, access: &Access, method: &str, path: &str, body: &str) -> (u16, String) {
    let response = request_with(access, method, &agent.url(path), body.as_bytes()).expect("a response");
    (response.status, response.body)
}

#[test]
fn token_permissions_apply_on_every_server() {
    let credentials = Credentials::new(&["n1", "n2", "n3"]);
    credentials.add_token(&["app", "--write", "app/", "--read", "shared/"]);
    credentials.append_config("[[token]]\nname = \"anonymous\"\nread = [\"public/\"]");
    let cluster = credentials.start_cluster(3);
    for key in ["app/1", "shared/1", "public/1", "other"] {
        cluster.write(0, key, "v").expect("the token ops may write any key");
    }
    let app = credentials.access("app");
    let anonymous = Access { token: None, ..credentials.access("ops") };
    let txn = |verb: &str, key: &str| {
        json!([{"KV": {"Verb": "get", "Key": "app/1"}}, {"KV": {"Verb": verb, "Key": key}}]).to_string()
    };
    for agent in &cluster.agents {
        for (access, method, path, body, status, expected) in [
            (&app, "PUT", "/v1/kv/app/2", String::new(), 200, "true"),
            (&app, "GET", "/v1/kv/app/1?raw", String::new(), 200, "v"),
            (&app, "GET", "/v1/kv/shared/?keys", String::new(), 200, "shared/1"),
            (
                &app,
                "PUT",
                "/v1/kv/shared/1",
                String::new(),
                403,
                "has no write permission for key \"shared/1\"",
            ),
            (&app, "GET", "/v1/kv/public/1", String::new(), 403, "\"app\" has no read permission"),
            (&app, "GET", "/v1/kv/?recurse", String::new(), 403, "has no read permission"),
            (&app, "GET", "/v1/kv/ap?recurse&stale", String::new(), 403, "has no read permission"),
            (&app, "DELETE", "/v1/kv/ap?recurse", String::new(), 403, "has no write permission"),
            (&app, "DELETE", "/v1/kv/?recurse", String::new(), 403, "has no write permission"),
            (&app, "PUT", "/v1/txn", txn("get-tree", "shared/"), 200, "shared/1"),
            (&app, "PUT", "/v1/txn", txn("delete-tree", "shared/"), 403, "\"shared/\""),
            (&app, "PUT", "/v1/txn", txn("get-tree", ""), 403, "has no read permission"),
            (&app, "GET", "/v1/agent/members", String::new(), 200, "n1"),
            (
                &app,
                "GET",
                "/v1/snapshot",
                String::new(),
                403,
                "needs operate permission and write permission for all keys",
            ),
            (
                &app,
                "PUT",
                "/v1/operator/autopilot/pause",
                String::new(),
                403,
                "\"app\" has no operate permission",
            ),
            (&app, "DELETE", "/v1/operator/raft/peer?id=n1", String::new(), 403, "has no operate permission"),
            (&anonymous, "GET", "/v1/kv/public/1?raw", String::new(), 200, "v"),
            (&anonymous, "GET", "/v1/kv/app/1", String::new(), 403, "\"anonymous\" has no read permission"),
            (&anonymous, "PUT", "/v1/kv/public/1", String::new(), 403, "has no write permission"),
            (&anonymous, "GET", "/v1/kv/app/1?token=guessed", String::new(), 403, "does not know the token"),
        ] {
            let (actual, text) = send(agent, access, method, path, &body);
            assert!(
                actual == status && text.contains(expected),
                "{}: {method} {path}: {actual} {text}",
                agent.name
            );
            assert!(!text.contains(&credentials.token("app")) && !text.contains("guessed"), "{text}");
        }
    }
    assert_eq!(cluster.read_local(0, "shared/1").as_deref(), Ok("v"));
}

#[test]
fn audit_names_token_and_token_precedence_matches_consul() {
    let credentials = Credentials::new(&["n1"]);
    credentials.add_token(&["night-shift", "--operate"]);
    let cluster = credentials.start_cluster(1);
    let agent = &cluster.agents[0];
    let operator = |arguments: &[&str]| {
        let output = run(command(&credentials, agent, "night-shift").args(arguments));
        assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).expect("valid UTF-8")
    };
    operator(&["operator", "autopilot", "pause", "--by", "ann", "--why", "new disks"]);
    wait_for("the audit", || {
        let events = operator(&["operator", "autopilot", "events", "--audit"]);
        if events.contains("ann (token night-shift)") { Ok(()) } else { Err(events) }
    });

    let (ops, night_shift) = (credentials.token("ops"), credentials.token("night-shift"));
    let put_status = |query: &str, headers: &[(&'static str, String)]| {
        let access = Access { token: None, headers: headers.to_vec(), ..credentials.access("ops") };
        request_with(&access, "PUT", &agent.url(&format!("/v1/kv/a{query}")), b"v")
            .expect("a response")
            .status
    };
    let bearer = |token: &str| ("authorization", format!("Bearer {token}"));
    let consul_header = |token: &str| ("x-consul-token", token.to_owned());
    assert_eq!(put_status("", &[bearer(&ops)]), 200);
    assert_eq!(
        put_status("", &[consul_header(&ops), bearer(&night_shift)]),
        200,
        "X-Consul-Token takes precedence over Authorization"
    );
    assert_eq!(put_status("", &[consul_header(&night_shift), bearer(&ops)]), 403);
    assert_eq!(
        put_status(&format!("?token={ops}"), &[consul_header(&night_shift)]),
        200,
        "the query takes precedence over both headers"
    );
    assert_eq!(put_status(&format!("?token={night_shift}"), &[consul_header(&ops)]), 403);
}

#[test]
fn cli_errors_suggest_the_missing_credential() {
    let credentials = Credentials::new(&["n1"]);
    let cluster = credentials.start_cluster(1);
    let agent = &cluster.agents[0];
    let ca = credentials.file("ca.pem");
    let assert_refused = |arguments: &[&str], expected: &str| {
        let output = run(Command::new(binary()).args(["kv", "get", "a", "--http-addr"]).args(arguments));
        let text = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(!output.status.success() && text.contains(expected), "{arguments:?}: {text}");
    };
    let https = format!("https://{}", agent.http);
    assert_refused(&[&agent.http], "https://");
    assert_refused(&[&https], "--ca-file");
    assert_refused(&[&agent.http, "--ca-file", &ca], "--token-file");
    assert_refused(&[&agent.http, "--ca-file", &ca, "--tls-server-name", "n2"], "--tls-server-name");
    assert_refused(&[&agent.http, "--ca-file", &credentials.file("n1-key.pem")], "no PEM certificate");
    assert_refused(&[&https, "--ca-file", &ca, "--client-cert", &ca], "--client-key");
    let other = Credentials::new(&["n1"]);
    assert_refused(&[&agent.http, "--ca-file", &other.file("ca.pem")], "--ca-file");
    let arguments = [
        "kv",
        "put",
        "a",
        "b",
        "--tls-server-name",
        "n1",
        "--ca-file",
        &ca,
        "--token",
        &credentials.token("ops"),
    ];
    let output = run(Command::new(binary()).args(arguments).args(["--http-addr", &agent.http]));
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn servers_without_tls_authenticate_by_token() {
    let credentials = Credentials::new(&["n1"]);
    credentials.add_token(&["servers", "--servers"]);
    let mut cluster = start_cluster_without_tls(&credentials);
    cluster.assert_writes_replicate("without TLS");
    // A leaving server requests its own removal, which a client without a token may not do.
    let leaver = cluster.follower();
    let response = request_with(
        &Access::default(),
        "DELETE",
        &cluster.agents[leaver].url("/v1/operator/raft/peer?id=n1"),
        b"",
    );
    assert_eq!(response.expect("a response").status, 403);
    let response = cluster.agents[leaver].request("PUT", "/v1/agent/leave?force", b"").expect("a response");
    assert_eq!(response.status, 200, "{}", response.body);
    assert!(cluster.agents[leaver].wait_for_exit().success());
    assert_eq!(wait_for("the members", || cluster.members(cluster.leader())).len(), 2);
}
