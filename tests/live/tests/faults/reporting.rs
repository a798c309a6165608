//! Responses, logs and metrics report what happened.

use std::io::Write;
use std::process::Stdio;

use live_tests::agent::disable_dead_server_cleanup;
use live_tests::http::Client;
use live_tests::process::Process;
use live_tests::{Agent, Cluster, TIMEOUT, wait_for};

fn metrics(agent: &Agent) -> Result<String, String> {
    agent.request("GET", "/v1/agent/metrics?format=prometheus", b"")?.ok()
}

#[test]
fn unknown_outcome_and_step_down_reason_are_reported() {
    let cluster = Cluster::start(3);
    let leader = &cluster.agents[cluster.leader()];
    cluster.agents.iter().filter(|agent| agent.name != leader.name).for_each(|agent| agent.signal("STOP"));
    let transaction = br#"[{"KV": {"Verb": "set", "Key": "b"}}]"#.as_slice();
    std::thread::scope(|scope| {
        for (method, path, body) in [
            ("PUT", "/v1/kv/a", b"1".as_slice()),
            ("DELETE", "/v1/kv/a", b""),
            ("PUT", "/v1/txn", transaction),
        ] {
            scope.spawn(move || {
                let response = leader.request(method, path, body).expect("a response");
                assert!(response.outcome_unknown && !response.not_applied, "{path}: {response:?}");
            });
        }
    });
    leader.wait_for_log("the leader stepped down: a quorum of voters has not responded");
}

#[test]
fn blocked_log_pipe_drops_and_counts_lines() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let agent = Agent::new(dir.path(), "n1");
    let (_unread, log) = std::io::pipe().expect("a pipe");
    let mut filler = log.try_clone().expect("a pipe");
    // It blocks on the full pipe until the test closes it.
    std::thread::spawn(move || while filler.write_all(&[b'x'; 4096]).is_ok() {});
    let mut command = agent.command();
    command
        .args(["--bootstrap-expect", "1"])
        .stdout(log.try_clone().expect("a pipe"))
        .stderr(log)
        .stdin(Stdio::null());
    let mut server = Process::start(&mut command);
    wait_for("a write", || agent.request("PUT", "/v1/kv/a", b"1")?.ok());
    // Each reload logs a line, and the queue holds 4,096.
    let client = Client::new(&agent.access, TIMEOUT).expect("a client");
    for _ in 0..4200 {
        wait_for("a reload", || client.request("PUT", &agent.url("/v1/agent/reload"), b"")?.ok());
    }
    let text = wait_for("the metrics", || metrics(&agent));
    let dropped = text.lines().find_map(|line| line.strip_prefix("autopilot_log_lines_dropped "));
    assert!(dropped.is_some_and(|lines| lines != "0"), "{dropped:?}");
    assert_eq!(agent.request("PUT", "/v1/kv/a", b"2").map(|response| response.status), Ok(200));
    agent.request("PUT", "/v1/agent/leave", b"").expect("a response");
    server.wait_for_exit();
}

#[test]
fn metrics_are_described_and_configuration_changes_are_audited() {
    let cluster = Cluster::start(2);
    let follower = &cluster.agents[cluster.follower()];
    let path = "/v1/operator/autopilot/configuration";
    let mut configuration = follower.request("GET", path, b"").expect("a response").json();
    configuration["MaxTrailingLogs"] = 7.into();
    follower
        .request("PUT", &format!("{path}?by=ann"), configuration.to_string().as_bytes())
        .and_then(|it| it.ok())
        .expect("failed to store the configuration");
    let audit = follower.request("GET", "/v1/agent/autopilot/events?audit", b"").expect("a response").json();
    let event = audit.as_array().and_then(|events| events.iter().find(|event| event["Kind"] == "configured"));
    let event = event.unwrap_or_else(|| panic!("{audit}"));
    assert_eq!((&event["By"], &event["Text"]), (&"ann".into(), &"MaxTrailingLogs: 250 -> 7".into()));

    let text = metrics(follower).expect("a response");
    for name in text.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next()) {
        assert!(text.contains(&format!("# HELP {name} ")), "{name}");
    }
    for line in [
        "consul_raft_state_leader 0\n",
        "# TYPE consul_raft_commitNumLogs gauge",
        "\nprocess_resident_memory_bytes ",
    ] {
        assert!(text.contains(line), "{line}: {text}");
    }
}

#[test]
fn change_is_logged_once_and_health_explains_a_stopped_server() {
    let mut cluster = Cluster::start_with(3, |_, agent| disable_dead_server_cleanup(agent));
    cluster.add("n4", &[]);
    cluster.wait_until_stable();
    let promotions = wait_for("the promotion in a log", || {
        let logs: String = cluster.agents.iter().map(Agent::log).collect();
        let lines = logs.lines().filter(|line| line.contains("=promote") && line.contains("n4"));
        // A deferred step is no change.
        let lines: Vec<String> = lines.filter(|line| !line.contains("step=")).map(str::to_owned).collect();
        if logs.contains("what=promoted") { Ok(lines) } else { Err(logs) }
    });
    assert_eq!(promotions.len(), 1, "{promotions:#?}");

    let leader = cluster.leader();
    let stopped = &mut cluster.agents[leader];
    assert!(stopped.terminate().success());
    // A busy machine may cause other warnings, such as timeouts.
    let log = stopped.log();
    assert!(!log.lines().any(|line| line.contains("WARN") && line.contains("transferred")), "{log}");

    let expected = format!("Unhealthy: {}: ", stopped.name);
    wait_for("the reason in the health report", || {
        let (Ok(text) | Err(text)) = cluster.agents[(leader + 1) % 4].operator(&["health"]);
        if text.contains(&expected) { Ok(()) } else { Err(text) }
    });
}
