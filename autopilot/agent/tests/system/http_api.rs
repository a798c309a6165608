//! The HTTP API: every endpoint on every server, and the errors for bad requests.

use autopilot_agent::Agent;
use axum::http::StatusCode;
use bytes::Bytes;
use serde_json::Value;

use super::fixtures::{
    CONFIGURATION, Cluster, MEMBERS, RAFT, STATE, STATUS_ALIVE, call, call_ok, get, get_json, list, wait_for,
    wait_for_healthy, wait_for_json,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_servers_form_a_cluster_and_serve_requests() {
    let cluster = Cluster::start(3).await;
    let [leader, follower] = [&cluster[0], &cluster[1]];
    assert_eq!(call(follower, "PUT", "/v1/kv/a/b?flags=7", "hello").await.text(), "true");
    for agent in &cluster.agents {
        let raw = get(agent, "/v1/kv/a/b?raw").await;
        assert_eq!(raw.text(), "hello", "on {}", agent.id());
        assert_eq!(raw.headers["x-content-type-options"], "nosniff");
        assert_eq!(raw.headers["content-security-policy"], "sandbox");
        wait_for_healthy(agent, 3).await;
    }

    let entry = get(follower, "/v1/kv/a/b").await;
    let index = entry.index();
    assert_eq!(entry.json()[0]["Value"], "aGVsbG8=");
    assert_eq!(entry.json()[0]["Flags"], 7);
    assert_eq!(entry.json()[0]["ModifyIndex"], index);
    assert_eq!(entry.headers["x-consul-knownleader"], "true");
    let cas = |index: u64| format!("/v1/kv/a/b?cas={index}");
    assert_eq!(call(follower, "PUT", &cas(index + 1), "no").await.text(), "false");
    assert_eq!(call(leader, "PUT", &cas(index), "yes").await.text(), "true");
    assert_eq!(get(follower, "/v1/kv/a/b?raw&consistent").await.text(), "yes");

    check_read_consistency_headers(leader, follower).await;
    check_transactions_are_atomic(follower).await;
    for agent in &cluster.agents {
        check_all_endpoints(agent).await;
    }
}

/// Checks the consistency headers of reads, including those that a follower forwards to the leader.
async fn check_read_consistency_headers(leader: &Agent, follower: &Agent) {
    for (agent, query, consistency, read_by) in [
        (leader, "", "leader", "read-index"),
        (follower, "", "leader", "read-index"),
        (follower, "?recurse", "leader", "read-index"),
        (leader, "?index=1", "leader", "read-index"),
        (leader, "?consistent", "consistent", "read-index"),
        (follower, "?consistent", "consistent", "read-index"),
        (follower, "?stale", "stale", "local"),
    ] {
        let path = format!("/v1/kv/a/b{query}");
        let response = wait_for(agent, &path, |response| {
            response.headers.get("x-autopilot-read-by").is_some_and(|value| value == read_by)
        })
        .await;
        assert_eq!(response.headers["x-consul-effective-consistency"], consistency, "{path}");
    }
}

/// Deletes the key that it writes.
async fn check_transactions_are_atomic(agent: &Agent) {
    let run = async |body: &str| call(agent, "PUT", "/v1/txn", body.to_owned()).await;
    let done = run(r#"[{"KV": {"Verb": "set", "Key": "t", "Value": "aGVsbG8=", "Flags": 7}},
            {"KV": {"Verb": "get", "Key": "t"}},
            {"KV": {"Verb": "get-or-empty", "Key": "nothing"}}]"#)
    .await;
    done.assert_status(StatusCode::OK);
    assert_eq!(done.headers["x-autopilot-read-by"], "log");
    let done = done.json();
    let index = &done["Results"][0]["KV"]["ModifyIndex"];
    let entry = serde_json::json!({
        "LockIndex": 0, "Key": "t", "Flags": 7, "Value": "aGVsbG8=", "CreateIndex": index, "ModifyIndex": index,
    });
    assert_eq!(done["Results"][0]["KV"]["Value"], Value::Null);
    assert_eq!(done["Results"][1]["KV"], entry);
    assert_eq!(done["Results"][2]["KV"]["Value"], Value::Null);
    assert_eq!(done["Errors"], Value::Null);

    let rolled_back = run(r#"[{"KV": {"Verb": "delete", "Key": "t"}},
            {"KV": {"Verb": "get", "Key": "t"}},
            {"KV": {"Verb": "check-not-exists", "Key": "a/b"}}]"#)
    .await;
    let rolled_back = rolled_back.assert_status(StatusCode::CONFLICT).json();
    assert_eq!(rolled_back["Results"], Value::Null);
    let failed: Vec<_> = list(&rolled_back["Errors"]).iter().map(|error| &error["OpIndex"]).collect();
    assert_eq!(failed, [1, 2]);

    assert_eq!(get_json(agent, "/v1/kv/t").await[0], entry, "the deletion was rolled back");
    let deleted =
        run(&format!(r#"[{{"KV": {{"Verb": "delete-cas", "Key": "t", "Index": {index}}}}}]"#)).await;
    assert_eq!((deleted.status, &deleted.json()["Results"]), (StatusCode::OK, &serde_json::json!([])));
}

async fn check_all_endpoints(agent: &Agent) {
    let ok = async |path: &str| call_ok(agent, "GET", path).await.json();
    assert_eq!(list(&ok("/v1/status/peers").await).len(), 3);
    let state =
        wait_for_json(agent, &format!("{STATE}?pretty"), |state| state["FailureTolerance"] == 1).await;
    assert_eq!(list(&state["Voters"]).len(), 3);
    let leader = &state["Servers"][state["Leader"].as_str().expect("an id")];
    assert_eq!([&leader["Status"], &leader["RedundancyZone"]], ["leader", "z1"]);
    assert_eq!(ok(CONFIGURATION).await["LastContactThreshold"], "3s");
    let raft = ok(RAFT).await;
    assert_eq!(list(&raft["Servers"]).len(), 3);
    assert!(raft["Servers"][0]["LastIndex"].as_u64() > Some(0), "{raft}");
    ok(&format!("{RAFT}?stale")).await;
    let is_alive = |member: &Value| member["Status"] == STATUS_ALIVE && member["Tags"]["role"] == "consul";
    let members = wait_for_json(agent, MEMBERS, |body| list(body).iter().all(is_alive)).await;
    assert_eq!(list(&members).iter().map(|member| &member["Name"]).collect::<Vec<_>>(), ["a", "b", "c"]);
    let info = ok("/v1/agent/self").await;
    assert_eq!(info["Config"]["NodeID"], agent.id().as_str());
    assert!(info["Stats"]["raft"]["commit_index"].as_str().is_some_and(|index| index != "0"));
    ok("/v1/agent/autopilot/events").await;
    assert_eq!(ok("/v1/kv/?keys").await, serde_json::json!(["a/b"]));
    assert_eq!(ok("/v1/kv/a?recurse").await[0]["Key"], "a/b");
    let missing = get(agent, "/v1/kv/missing").await;
    assert_eq!((missing.status, missing.body.len()), (StatusCode::NOT_FOUND, 0));
    assert!(missing.index() > 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bad_requests_return_status_and_reason() {
    let cluster = Cluster::start(1).await;
    let agent = &cluster[0];
    let check = async |method: &str, path: &str, body: Bytes, status: u16, expected: &str| {
        let response = call(agent, method, path, body).await;
        assert_eq!(response.status.as_u16(), status, "{method} {path}: {}", response.text());
        assert!(response.text().contains(expected), "{method} {path}: {}", response.text());
        assert_eq!(response.text().trim().lines().count(), 1, "{method} {path}: {}", response.text());
    };
    let none = Bytes::new;
    let large = |size: usize| Bytes::from(vec![b'x'; size]);
    check("PUT", "/v1/kv/full", large(512 * 1024), 200, "true").await;
    check("PUT", "/v1/kv/large", large(512 * 1024 + 1), 413, "524288").await;
    check("PUT", CONFIGURATION, large(65 * 1024), 413, "65536").await;
    check("PUT", CONFIGURATION, "{".into(), 400, "autopilot config").await;
    check("PUT", CONFIGURATION, r#"{"MinQuorom":3}"#.into(), 400, "MinQuorom").await;
    let soon = r#"{"ServerStabilizationTime":"soon"}"#;
    check("PUT", CONFIGURATION, soon.into(), 400, "soon").await;
    check("PUT", "/v1/operator/autopilot/configuration?cas=x", "{}".into(), 400, "cas").await;
    check("PUT", "/v1/operator/autopilot/configuration?cas=1", "{}".into(), 200, "false").await;
    check("PUT", "/v1/kv/", "x".into(), 400, "Missing key name").await;
    check("PUT", "/v1/txn", "[".into(), 400, "Failed to parse the transaction").await;
    check("PUT", "/v1/txn", r#"[{"KV":{"Verb":"lock","Key":"a"}}]"#.into(), 409, "invalid session").await;
    check("PUT", "/v1/txn", large((1 << 20) + 1), 413, "1048576").await;
    let escaped = format!(r#"[{{"KV":{{"Verb":"get","Key":"{}"}}}}]"#, r"\\".repeat(700));
    check("PUT", "/v1/txn", escaped.into(), 409, "doesn't exist").await;
    check("PUT", "/v1/kv/a?acquire=s", "x".into(), 500, "invalid session").await;
    check("PUT", "/v1/kv/a?acquire=s&cas=0", "x".into(), 400, "Conflicting flags").await;
    check("PUT", "/v1/session/renew/s", none(), 404, "not found").await;
    check("PUT", "/v1/kv/a?cas=-1", "x".into(), 400, "cas").await;
    check("PUT", &format!("/v1/kv/{}", "k".repeat(8193)), "x".into(), 400, "8192").await;
    check("DELETE", "/v1/kv/a?recurse&cas=1", none(), 400, "recurse").await;
    check("GET", "/v1/kv/a?stale&consistent", none(), 400, "conflicting").await;
    check("GET", "/v1/kv/a?index=1&wait=soon", none(), 400, "Invalid wait time").await;
    check("GET", "/v1/kv/a?index=1&wait=30", none(), 400, "write 30s").await;
    check("PUT", "/v1/operator/autopilot/pause?for=5M", none(), 400, "write 5m").await;
    check("PUT", CONFIGURATION, r#"{"ServerStabilizationTime":"30"}"#.into(), 400, "write 30s").await;
    let old = format!("{CONFIGURATION}?cas=1");
    check("PUT", &old, r#"{"LastContactThreshold":null}"#.into(), 200, "false").await;
    check("GET", "/v1/kv/a?index=x", none(), 400, "Invalid index").await;
    check("GET", "/v1/kv/%ff", none(), 400, "UTF-8").await;
    check("GET", "/v1/kv/a?dc=elsewhere", none(), 500, "No path to datacenter").await;
    check("GET", "/v1/operator/autopilot/health?severity=bad", none(), 400, "quorum-at-risk").await;
    check("PUT", "/v1/operator/autopilot/safe-to-stop?server=a&by=a%0Ab", none(), 400, "Invalid by").await;
    check("DELETE", "/v1/operator/raft/peer?id=id-a&by=a%0Ab", none(), 400, "Invalid by").await;
    check("DELETE", "/v1/operator/raft/peer", none(), 400, "Must specify").await;
    check("DELETE", "/v1/operator/raft/peer?id=a&address=b", none(), 400, "only one").await;
    check("DELETE", "/v1/operator/raft/peer?id=missing", none(), 500, "\"missing\" was not found").await;
    check("DELETE", "/v1/operator/raft/peer?id=id-a", none(), 500, "no voter").await;
    check("POST", "/v1/operator/raft/transfer-leader?id=missing", none(), 404, "missing").await;
    check("POST", "/v1/operator/raft/transfer-leader", none(), 500, "voter").await;
    check("PUT", "/v1/agent/force-leave/missing", none(), 500, "missing").await;
    check("PUT", "/v1/agent/join/127.0.0.1:port", none(), 400, "10.0.0.1:8301").await;
    check("PUT", "/v1/agent/join/a,b", none(), 400, "one server").await;
    check("GET", "/v1/nothing", none(), 404, "/v1/nothing").await;
    check("PATCH", "/v1/kv/a", "x".into(), 405, "PATCH").await;
    check("PUT", CONFIGURATION, r#"{"MinQuorum":"many"}"#.into(), 400, "many").await;
    for path in ["/v1/status/leader", "/v1/kv/a", "/"] {
        let response = call(agent, "OPTIONS", path, "").await;
        assert_eq!(response.status, StatusCode::OK, "{path}");
        assert!(
            response.headers["allow"].to_str().expect("valid UTF-8").contains("GET"),
            "{:?}",
            response.headers
        );
    }
    let wrong = call(agent, "POST", "/v1/status/leader", "").await;
    assert_eq!(wrong.status, StatusCode::METHOD_NOT_ALLOWED);
    assert!(wrong.headers["allow"].to_str().expect("valid UTF-8").contains("GET"), "{:?}", wrong.headers);
    assert_eq!(get(agent, "/v1/kv/full?raw").await.body.len(), 512 * 1024, "nothing was lost");
}
