//! Servers that leave, and signals that must not stop a server.

use std::fs;
use std::process::Stdio;

use live_tests::http::{get, put};
use live_tests::process::Process;
use live_tests::{Agent, Cluster, wait_for};

/// Returns the gossip status of `name` according to the server `via`.
fn status(cluster: &Cluster, via: usize, name: &str) -> Result<u64, String> {
    let members = get(&cluster.agents[via].url("/v1/agent/members"))?.json();
    let list = members.as_array().ok_or("no list")?;
    let member = list.iter().find(|member| member["Name"] == name).ok_or("not known")?;
    member["Status"].as_u64().ok_or_else(|| member.to_string())
}

#[test]
fn server_can_be_killed_once_leave_returns() {
    let mut cluster = Cluster::start(3);
    let leaver = cluster.follower();
    let response = put(&cluster.agents[leaver].url("/v1/agent/leave"), b"");
    cluster.agents[leaver].kill();
    assert_eq!(response.map(|response| response.status), Ok(200));
    let name = cluster.agents[leaver].name.clone();
    let members = wait_for("the members", || cluster.members(cluster.leader()));
    assert!(members.iter().all(|member| member.id != name), "{members:?}");
    for via in cluster.running() {
        // As in Serf, status 3 means left. A failed server would stay at 4.
        wait_for("gossip to report the leave", || match status(&cluster, via, &name)? {
            3 => Ok(()),
            other => Err(other.to_string()),
        });
    }
    cluster.assert_writes_replicate("after the leave");
}

#[test]
fn sighup_reloads_configuration() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let file = dir.path().join("agent.toml");
    let mut agent = Agent::new(dir.path(), "n1");
    fs::write(&file, "").expect("failed to write the file");
    agent.start(&["--bootstrap-expect", "1", "--config", file.to_str().expect("valid UTF-8")]);
    let hangup = |text: &str, expected: &str| {
        fs::write(&file, text).expect("failed to write the file");
        agent.signal("HUP");
        wait_for(expected, || {
            let log = agent.log_tail();
            if log.contains(expected) { Ok(()) } else { Err(log) }
        });
        get(&agent.url("/v1/status/leader")).expect("the server to keep running");
    };
    hangup("zone = 7", "nothing was changed: ");
    hangup("zone = 'z1'\n[raft]\ntrailing_logs = 77", "raft.trailing_logs is 77 and was 10240");
    hangup("zone = 'z2'", "restart required for: zone");
    hangup("log_level = 'debug'", "log_level is debug");
    assert!(agent.terminate().success());
}

/// For example after a log collector exits or a terminal is closed.
#[test]
fn server_survives_closed_log_pipe() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let agent = Agent::new(dir.path(), "n1");
    let mut command = agent.command();
    command.args(["--bootstrap-expect", "1", "--log-level", "trace"]);
    let mut server = Process::start(command.stdout(Stdio::null()).stderr(Stdio::piped()));
    drop(server.0.stderr.take());
    wait_for("a write", || put(&agent.url("/v1/kv/k"), b"v")?.ok());
    assert_eq!(server.0.try_wait().expect("the process status"), None);
}

#[test]
fn server_that_finishes_a_request_at_its_stop_passes_leadership_on() {
    use std::io::Write;
    use std::net::TcpStream;

    let cluster = Cluster::start(3);
    let (leader, stopping) = (&cluster.agents[cluster.leader()], &cluster.agents[cluster.follower()]);
    let mut upload = TcpStream::connect(&stopping.http).expect("a connection");
    upload
        .write_all(b"PUT /v1/kv/slow HTTP/1.1\r\nHost: localhost\r\nContent-Length: 9\r\n\r\nv")
        .expect("a write");
    // The server reads its connections in order, so it has accepted the upload once it responds to this.
    wait_for("a response", || stopping.request("GET", "/v1/status/leader", b"")?.ok());
    stopping.signal("TERM");
    wait_for("the closed port", || {
        TcpStream::connect(&stopping.http).map_or(Ok(()), |_| Err("open".to_owned()))
    });

    let transfer = format!("/v1/operator/raft/transfer-leader?id={}&force", stopping.id);
    wait_for("the transfer", || leader.request("POST", &transfer, b"")?.ok());
    stopping.wait_for_log("passing leadership on");
    wait_for("a write", || leader.request("PUT", "/v1/kv/next", b"v")?.ok());
}
