//! What tokens allow, at whichever server they are shown, and what they leave behind.

use std::process::Command;

use live_tests::agent::{binary, run};
use live_tests::http::{Access, request_with};
use live_tests::{Agent, wait};
use serde_json::json;

use super::{Keys, command, without_tls};

fn ask(agent: &Agent, access: &Access, method: &str, path: &str, body: &str) -> (u16, String) {
    let answer = request_with(access, method, &agent.url(path), body.as_bytes()).expect("an answer");
    (answer.status, answer.body)
}

#[test]
fn a_token_does_what_its_entry_says_at_every_server() {
    let keys = Keys::new(&["n1", "n2", "n3"]);
    keys.grant(&["app", "--write", "app/", "--read", "shared/"]);
    keys.tell("[[token]]\nname = \"anonymous\"\nread = [\"public/\"]");
    let cluster = keys.cluster(3);
    for key in ["app/1", "shared/1", "public/1", "other"] {
        cluster.write(0, key, "v").expect("ops may write all");
    }
    let (app, nobody) = (keys.access("app"), Access { token: None, ..keys.access("ops") });
    let txn = |verb: &str, key: &str| {
        json!([{"KV": {"Verb": "get", "Key": "app/1"}}, {"KV": {"Verb": verb, "Key": key}}]).to_string()
    };
    for agent in &cluster.agents {
        for (access, method, path, body, status, said) in [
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
            (&nobody, "GET", "/v1/kv/public/1?raw", String::new(), 200, "v"),
            (&nobody, "GET", "/v1/kv/app/1", String::new(), 403, "\"anonymous\" has no read permission"),
            (&nobody, "PUT", "/v1/kv/public/1", String::new(), 403, "has no write permission"),
            (&nobody, "GET", "/v1/kv/app/1?token=guessed", String::new(), 403, "does not know the token"),
        ] {
            let (found, text) = ask(agent, access, method, path, &body);
            assert!(
                found == status && text.contains(said),
                "{}: {method} {path}: {found} {text}",
                agent.name
            );
            assert!(!text.contains(&keys.token("app")) && !text.contains("guessed"), "{text}");
        }
    }
    assert_eq!(cluster.read_local(0, "shared/1").as_deref(), Ok("v"));
}

#[test]
fn changes_carry_the_name_of_the_token_and_tokens_come_as_those_of_consul() {
    let keys = Keys::new(&["n1"]);
    keys.grant(&["night-shift", "--operate"]);
    let cluster = keys.cluster(1);
    let agent = &cluster.agents[0];
    let night = |arguments: &[&str]| {
        let output = run(command(&keys, agent, "night-shift").args(arguments));
        assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).expect("text")
    };
    night(&["operator", "autopilot", "pause", "--by", "ann", "--why", "new disks"]);
    wait("the audit", || {
        let events = night(&["operator", "autopilot", "events", "--audit"]);
        if events.contains("ann (token night-shift)") { Ok(()) } else { Err(events) }
    });

    let (ops, night) = (keys.token("ops"), keys.token("night-shift"));
    let ask = |query: &str, headers: &[(&'static str, String)]| {
        let access = Access { token: None, headers: headers.to_vec(), ..keys.access("ops") };
        request_with(&access, "PUT", &agent.url(&format!("/v1/kv/a{query}")), b"v").expect("an answer").status
    };
    let bearer = |token: &str| ("authorization", format!("Bearer {token}"));
    let own = |token: &str| ("x-consul-token", token.to_owned());
    assert_eq!(ask("", &[bearer(&ops)]), 200);
    assert_eq!(ask("", &[own(&ops), bearer(&night)]), 200, "the header of Consul comes first");
    assert_eq!(ask("", &[own(&night), bearer(&ops)]), 403);
    assert_eq!(ask(&format!("?token={ops}"), &[own(&night)]), 200, "and the query before both");
    assert_eq!(ask(&format!("?token={night}"), &[own(&ops)]), 403);
}

#[test]
fn the_command_line_says_how_to_get_in() {
    let keys = Keys::new(&["n1"]);
    let cluster = keys.cluster(1);
    let agent = &cluster.agents[0];
    let ca = keys.file("ca.pem");
    let refused = |arguments: &[&str], said: &str| {
        let output = run(Command::new(binary()).args(["kv", "get", "a", "--http-addr"]).args(arguments));
        let text = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(!output.status.success() && text.contains(said), "{arguments:?}: {text}");
    };
    let https = format!("https://{}", agent.http);
    refused(&[&agent.http], "https://");
    refused(&[&https], "--ca-file");
    refused(&[&agent.http, "--ca-file", &ca], "--token-file");
    refused(&[&agent.http, "--ca-file", &ca, "--tls-server-name", "n2"], "--tls-server-name");
    refused(&[&agent.http, "--ca-file", &keys.file("n1-key.pem")], "no PEM certificate");
    refused(&[&https, "--ca-file", &ca, "--client-cert", &ca], "--client-key");
    let other = Keys::new(&["n1"]);
    refused(&[&agent.http, "--ca-file", &other.file("ca.pem")], "--ca-file");
    let named =
        ["kv", "put", "a", "b", "--tls-server-name", "n1", "--ca-file", &ca, "--token", &keys.token("ops")];
    let output = run(Command::new(binary()).args(named).args(["--http-addr", &agent.http]));
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn servers_without_certificates_know_each_other_by_a_token() {
    let keys = Keys::new(&["n1"]);
    keys.grant(&["servers", "--servers"]);
    let mut cluster = without_tls(&keys);
    cluster.serves("without TLS");
    // It asks the leader to let it go, which a client without a token may not ask.
    let last = cluster.follower();
    let answer = request_with(
        &Access::default(),
        "DELETE",
        &cluster.agents[last].url("/v1/operator/raft/peer?id=n1"),
        b"",
    );
    assert_eq!(answer.expect("an answer").status, 403);
    let answer = cluster.agents[last].ask("PUT", "/v1/agent/leave?force", b"").expect("an answer");
    assert_eq!(answer.status, 200, "{}", answer.body);
    assert!(cluster.agents[last].ended().success());
    assert_eq!(cluster.members(cluster.leader()).expect("it says").len(), 2);
}
