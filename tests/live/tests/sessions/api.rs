//! Consul's session API through a follower, with its permissions, backups, and unsupported parameters.

use std::process::Command;

use live_tests::agent::{binary, run};
use live_tests::{Agent, Cluster, wait_for};
use serde_json::json;

use super::{acquire, create_session, kv_entry, request};

#[test]
fn locks_work_through_a_follower() {
    let cluster = Cluster::start(3);
    let agent = &cluster.agents[cluster.follower()];
    assert_eq!(request(agent, "GET", "agent/self", "").json()["Config"]["SessionTTLMin"], 10_000_000_000_u64);
    let refused = request(agent, "PUT", "session/create", r#"{"TTL":"1s"}"#);
    assert!(refused.status == 500 && refused.body.starts_with("Invalid Session TTL"), "{refused:?}");

    let first = create_session(agent, r#"{"Name":"first","TTL":"90s","LockDelay":"60s"}"#);
    let second = create_session(agent, r#"{"Behavior":"delete","LockDelay":"1s"}"#);
    let renewed = request(agent, "PUT", &format!("session/renew/{first}"), "").json();
    assert_eq!(
        (&renewed[0]["TTL"], &renewed[0]["Node"], &renewed[0]["LockDelay"]),
        (&json!("90s"), &json!(agent.name), &json!(60_000_000_000_u64))
    );
    assert_eq!(request(agent, "GET", &format!("session/info/{first}"), "").json(), renewed);
    let count = |path: &str| request(agent, "GET", path, "").json().as_array().map(Vec::len);
    assert_eq!(
        [count("session/list"), count(&format!("session/node/{}", agent.name)), count("session/node/other")],
        [Some(2), Some(2), Some(0)]
    );

    assert!(
        acquire(agent, "a/lock", &first)
            && !acquire(agent, "a/lock", &second)
            && acquire(agent, "b", &second)
    );
    assert_eq!(request(agent, "GET", "kv/a/?recurse", "").json()[0]["Session"], first);
    let fenced = json!([{"KV": {"Verb": "check-session", "Key": "a/lock", "Session": first}}, {"KV": {"Verb": "set", "Key": "data"}}]).to_string();
    assert_eq!(request(agent, "PUT", "txn", &fenced).json()["Results"][0]["KV"]["LockIndex"], 1);

    // The end of a session wakes queries on its keys and on the sessions.
    std::thread::scope(|scope| {
        let blocked = ["kv/a/lock?", "kv/a/?recurse&", "session/list?"].map(|path| {
            let index = request(agent, "GET", path, "").index;
            scope.spawn(move || {
                (index, request(agent, "GET", &format!("{path}index={index}&wait=5m"), "").index)
            })
        });
        assert_eq!(request(agent, "PUT", &format!("session/destroy/{first}"), "").json(), true);
        assert!(
            blocked
                .map(|query| query.join().expect("a response"))
                .iter()
                .all(|(before, after)| after > before)
        );
    });
    assert!(
        kv_entry(agent, "a/lock")["Session"].is_null() && !acquire(agent, "a/lock", &second),
        "the lock delay"
    );
    assert_eq!(request(agent, "PUT", "txn", &fenced).status, 409);
    let late = request(agent, "PUT", &format!("kv/a/lock?acquire={first}"), "");
    assert!(late.status == 500 && late.body.starts_with("invalid session"), "{late:?}");

    request(agent, "PUT", &format!("session/destroy/{second}"), "");
    assert!(kv_entry(agent, "b").is_null());
    let third = create_session(agent, "");
    wait_for("the end of the lock delay", || {
        acquire(agent, "b", &third).then_some(()).ok_or_else(String::new)
    });
    let cli = |flag: &str| {
        let arguments = ["kv", "put", "--http-addr", &agent.http, flag, "--session", &third, "c"];
        run(Command::new(binary()).args(arguments)).status.code()
    };
    assert_eq!([cli("--acquire"), cli("--release"), cli("--release")], [Some(0), Some(0), Some(1)]);
}

#[test]
fn blocking_query_moves_from_frozen_leader_to_next() {
    let cluster = Cluster::start(3);
    let (leader, agent) = (&cluster.agents[cluster.leader()], &cluster.agents[cluster.follower()]);
    let session = create_session(agent, "");
    let path = format!("/v1/kv/lock?index={}&wait=5m", request(agent, "GET", "kv/lock", "").index);
    leader.signal("STOP");
    let mut query = live_tests::http::send_get(&agent.http, &path).expect("failed to send");
    assert!(acquire(agent, "lock", &session));
    let mut status = [0; 12];
    std::io::Read::read_exact(&mut query, &mut status).expect("a response");
    assert_eq!(&status, b"HTTP/1.1 200");
}

#[test]
fn blocking_query_outlasts_a_pause_of_its_server() {
    let cluster = Cluster::start(3);
    let (leader, agent) = (&cluster.agents[cluster.leader()], &cluster.agents[cluster.follower()]);
    let mut query = live_tests::http::send_get(&agent.http, "/v1/kv/k?index=1").expect("failed to send");
    // Once this returns, the first query waits too.
    request(agent, "GET", "kv/k?index=1&wait=1s", "");
    agent.signal("STOP");
    std::thread::sleep(std::time::Duration::from_secs(8));
    request(leader, "PUT", "kv/k", "1");
    agent.signal("CONT");
    let mut status = [0; 12];
    std::io::Read::read_exact(&mut query, &mut status).expect("a response");
    assert_eq!(&status, b"HTTP/1.1 200");
}

#[test]
fn token_uses_only_its_own_sessions_and_keys() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let new_token = |arguments: &str| {
        run(Command::new(binary()).current_dir(dir.path()).args(["token", "new"]).args(arguments.split(' ')))
            .stdout
    };
    let entries =
        ["servers --servers", "one --write one/", "two --write one/ --write two/", "viewer", "ops --operate"]
            .map(new_token);
    let config = dir.path().join("agent.toml");
    std::fs::write(&config, entries.concat()).expect("failed to write the file");
    let token = |name: &str| {
        std::fs::read_to_string(dir.path().join(format!("{name}.token"))).ok().map(|it| it.trim().to_owned())
    };
    let mut cluster = Cluster::start_with(3, |_, agent| {
        agent.flags = vec![format!("--config={}", config.display())];
        agent.access.token = token("one");
    });
    let follower = cluster.follower();
    let agent = &mut cluster.agents[follower];
    let session = create_session(agent, r#"{"TTL":"1h"}"#);
    assert!(acquire(agent, "one/lock", &session));
    let txn = |verb: &str| json!([{"KV": {"Verb": verb, "Key": "one/lock", "Session": session}}]).to_string();
    for (name, path, body, status) in [
        ("one", format!("kv/two/lock?acquire={session}"), String::new(), 403),
        ("viewer", "session/create".to_owned(), String::new(), 403),
        ("two", format!("session/destroy/{session}"), String::new(), 403),
        ("two", format!("session/renew/{session}"), String::new(), 403),
        ("two", format!("kv/one/lock?release={session}"), String::new(), 403),
        ("two", "txn".to_owned(), txn("unlock"), 403),
        ("two", "txn".to_owned(), txn("check-session"), 200),
        ("ops", format!("session/destroy/{session}"), String::new(), 200),
        ("one", format!("session/renew/{session}"), String::new(), 404),
    ] {
        agent.access.token = token(name);
        assert_eq!(request(agent, "PUT", &path, &body).status, status, "{name}: {path} {body}");
    }
}

#[test]
fn first_session_is_granted_with_a_server_down() {
    let mut cluster = Cluster::start(3);
    // Sessions need format 2 on all servers. Each server stores the formats that its peers support.
    wait_for("the supported versions to be stored", || {
        let stored = |agent: &Agent| {
            std::fs::read_to_string(agent.data.join("known-servers.json")).unwrap_or_default()
        };
        cluster
            .agents
            .iter()
            .all(|agent| stored(agent).matches("\"Format\": 2").count() == 2)
            .then_some(())
            .ok_or_else(String::new)
    });
    cluster.agents.iter_mut().for_each(Agent::kill);
    (0..2).for_each(|server| cluster.restart(server));
    let (agent, name) = (&cluster.agents[cluster.leader()], "n".repeat(1000));
    let session = create_session(agent, &json!({ "Name": name }).to_string());
    assert!(acquire(agent, &"deep/".repeat(1000), &session));

    cluster.restart(2);
    wait_for("the session to be replicated", || {
        let info = request(&cluster.agents[2], "GET", &format!("session/info/{session}?stale"), "");
        if info.json()[0]["Name"] == name { Ok(()) } else { Err(info.body) }
    });
}

#[test]
fn unsupported_scopes_are_refused() {
    let mut cluster = Cluster::start(1);
    let agent = &mut cluster.agents[0];
    request(agent, "PUT", "kv/app?ns=default&partition=", "production");
    for (method, path, body, status) in [
        ("PUT", "kv/app?ns=staging", "staging", 400),
        ("PUT", "kv/app?ns=&ns=staging", "staging", 400),
        ("PUT", "kv/app?datacenter=staging", "staging", 500),
        ("DELETE", "kv/?recurse&partition=staging", "", 400),
        ("GET", "kv/app?peer=other", "", 400),
        ("GET", "agent/members?filter=Name==a", "", 400),
        ("PUT", "agent/force-leave/n1?wan=1", "", 400),
        ("PUT", "session/create?ns=staging", "", 400),
        ("PUT", "txn", r#"[{"KV":{"Verb":"lock","Key":"app"}}]"#, 409),
    ] {
        assert_eq!(request(agent, method, path, body).status, status, "{path}");
    }
    let mut delete = Command::new(binary());
    delete.args(["kv", "delete", "--http-addr", &agent.http, "app"]).env("CONSUL_NAMESPACE", "staging");
    assert_eq!(run(&mut delete).status.code(), Some(1));
    agent.access.headers = vec![("x-consul-namespace", "staging".to_owned())];
    assert_eq!(request(agent, "DELETE", "kv/app", "").status, 400);
    agent.access.headers.clear();
    assert_eq!(request(agent, "GET", "kv/app?raw", "").body, "production");
}
