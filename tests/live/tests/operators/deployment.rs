//! Running under Kubernetes: readiness and liveness probes, JSON logs, settings from the environment, mounted Secrets,
//! and a safe shutdown.

use std::os::unix::fs::{PermissionsExt, symlink};
use std::process::Command;

use live_tests::agent::{binary, run};
use live_tests::{Agent, Cluster, wait_for};
use serde_json::Value;

use super::rolling_restart::with_concurrent_writes;

fn probe(agent: &Agent, path: &str, status: u16) {
    wait_for(&format!("{path} of {} to be {status}", agent.name), || {
        let response = agent.request("GET", path, b"")?;
        if response.status == status { Ok(()) } else { Err(response.body) }
    });
}

#[test]
fn readiness_requires_membership_and_a_leader() {
    let mut cluster = Cluster::start(4);
    let removed = cluster.follower();
    let path = format!("/v1/operator/raft/peer?id={}", cluster.agents[removed].name);
    probe(&cluster.agents[removed], "/readyz", 200);
    assert_eq!(cluster.agents[0].request("DELETE", &path, b"").map(|response| response.status), Ok(200));
    probe(&cluster.agents[removed], "/readyz", 503);
    probe(&cluster.agents[removed], "/livez", 200);
    cluster.agents[removed].kill();

    let down = cluster.follower();
    cluster.agents[down].kill();
    let (leader, follower) = (cluster.leader(), cluster.follower());
    probe(&cluster.agents[leader], "/v1/operator/autopilot/health", 429);
    probe(&cluster.agents[leader], "/readyz", 200);
    probe(&cluster.agents[follower], "/readyz", 200);
    cluster.agents[follower].kill();
    probe(&cluster.agents[leader], "/readyz", 503);
    probe(&cluster.agents[leader], "/livez", 200);
}

#[test]
fn settings_load_from_environment_and_mounted_secret() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (mount, files) = (dir.path(), dir.path().join("..2026_01_01"));
    std::fs::create_dir(&files).expect("a directory");
    assert!(run(Command::new(binary()).current_dir(&files).args(["tls", "init", "n1"])).status.success());
    let tokens = run(Command::new(binary()).current_dir(&files).args(["token", "new", "ops"])).stdout;
    std::fs::write(mount.join("agent.toml"), tokens).expect("failed to write the file");
    std::fs::set_permissions(files.join("n1-key.pem"), PermissionsExt::from_mode(0o644)).expect("chmod");

    let mut agent = Agent::new(mount, "n1");
    agent.access.ca = Some(files.join("ca.pem"));
    agent.env = vec![
        ("AUTOPILOT_AGENT_CONFIG", mount.join("agent.toml")),
        ("AUTOPILOT_AGENT_TLS_CA", files.join("ca.pem")),
        ("AUTOPILOT_AGENT_TLS_CERT", files.join("n1.pem")),
        ("AUTOPILOT_AGENT_TLS_KEY", files.join("n1-key.pem")),
        ("AUTOPILOT_AGENT_BOOTSTRAP_EXPECT", "1".into()),
        ("AUTOPILOT_AGENT_LOG_JSON", "true".into()),
        ("AUTOPILOT_AGENT_NODE_ID", "overridden".into()),
        ("AUTOPILOT_AGENT_BIND", "".into()),
    ];
    let refused: Value = serde_json::from_slice(&run(&mut agent.command()).stderr).expect("one JSON line");
    assert!(refused["message"].as_str().is_some_and(|text| text.contains("chmod")), "{refused}");

    // Kubernetes mounts a Secret through these links. A world-readable key is accepted only in that layout.
    symlink("..2026_01_01", mount.join("..data")).expect("a link");
    symlink("..data/n1-key.pem", mount.join("n1-key.pem")).expect("a link");
    agent.env[3].1 = mount.join("n1-key.pem");
    agent.start(&[]);
    for (path, status) in
        [("/readyz", 200), ("/livez", 200), ("/v1/status/leader", 200), ("/v1/status/peers", 403)]
    {
        probe(&agent, path, status);
    }
    agent.terminate();
    let lines: Vec<Value> = agent.log().lines().map(|line| serde_json::from_str(line).expect(line)).collect();
    assert!(
        lines
            .iter()
            .any(|line| line["message"] == "started" && line["id"] == "n1" && line["level"] == "INFO")
    );
}

/// With `shutdown_wait`, a server that gets SIGTERM waits for the leader to approve its stop as safe for the quorum.
#[test]
fn stopping_three_of_six_servers_keeps_quorum() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let config = dir.path().join("agent.toml");
    std::fs::write(&config, "shutdown_wait = \"50s\"\n").expect("failed to write the file");
    let mut cluster =
        Cluster::start_with(6, |_, agent| agent.flags = vec![format!("--config={}", config.display())]);
    let leader = cluster.leader();
    let stopped: Vec<usize> = (0..3).map(|offset| (leader + offset) % 6).collect();
    with_concurrent_writes(&mut cluster, |cluster| {
        stopped.iter().for_each(|server| cluster.agents[*server].signal("TERM"));
        for server in &stopped {
            assert!(cluster.agents[*server].wait_for_exit().success());
            assert!(!cluster.agents[*server].log().contains("without approval"));
        }
        cluster.wait_until_stable();
    });
    cluster.assert_writes_replicate("after the scale-down");
}
