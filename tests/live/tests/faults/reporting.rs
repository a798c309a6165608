//! Responses, logs and metrics report what happened.

use std::io::Write;
use std::process::Stdio;

use live_tests::{Agent, Cluster, wait};

fn metrics(agent: &Agent) -> Result<String, String> {
    agent.ask("GET", "/v1/agent/metrics?format=prometheus", b"")?.ok()
}

#[test]
fn a_write_with_an_unknown_outcome_says_so_and_the_leader_logs_why_it_stepped_down() {
    let cluster =
        Cluster::start_placed(3, |_, agent| agent.flags = vec!["--raft-election-timeout=2s".to_owned()]);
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
                let response = leader.ask(method, path, body).expect("a response");
                assert!(response.outcome_unknown && !response.not_applied, "{path}: {response:?}");
                assert!(response.body.contains("may have been made"), "{path}: {response:?}");
            });
        }
    });
    let reason = "the leader stepped down: a quorum of voters has not responded";
    wait("the log line", || if leader.log().contains(reason) { Ok(()) } else { Err(leader.log_tail()) });
}

#[test]
#[ignore = "slow"]
fn a_server_whose_log_is_not_read_keeps_working_and_counts_dropped_lines() {
    struct Killed(std::process::Child);
    impl Drop for Killed {
        fn drop(&mut self) {
            let _ = self.0.kill().and_then(|()| self.0.wait());
        }
    }
    let folder = tempfile::tempdir().expect("a temporary directory");
    let agent = Agent::new(folder.path(), "n1");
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
    let mut server = Killed(command.spawn().expect("it runs"));
    wait("a write", || agent.ask("PUT", "/v1/kv/a", b"1")?.ok());
    // Each reload logs a line, and the queue holds 4,096.
    for _ in 0..4200 {
        wait("a reload", || agent.ask("PUT", "/v1/agent/reload", b"")?.ok());
    }
    let text = wait("the metrics", || metrics(&agent));
    let dropped = text.lines().find_map(|line| line.strip_prefix("autopilot_log_lines_dropped "));
    assert!(dropped.is_some_and(|lines| lines != "0"), "{dropped:?}");
    assert_eq!(agent.ask("PUT", "/v1/kv/a", b"2").map(|response| response.status), Ok(200));
    agent.ask("PUT", "/v1/agent/leave", b"").expect("a response");
    wait("the server to exit", || server.0.try_wait().ok().flatten().ok_or_else(|| "it runs".to_owned()));
}

#[test]
fn metrics_are_described_and_configuration_changes_are_audited() {
    let cluster = Cluster::start(2);
    let follower = &cluster.agents[cluster.follower()];
    let path = "/v1/operator/autopilot/configuration";
    let mut configuration = follower.ask("GET", path, b"").expect("a response").json();
    configuration["MaxTrailingLogs"] = 7.into();
    follower
        .ask("PUT", &format!("{path}?by=ann"), configuration.to_string().as_bytes())
        .and_then(|it| it.ok())
        .expect("stored");
    let audit = follower.ask("GET", "/v1/agent/autopilot/events?audit", b"").expect("a response").json();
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
