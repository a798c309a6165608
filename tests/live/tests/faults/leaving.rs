//! Servers that leave, and signals that are no reason to go.

use std::fs;
use std::process::Stdio;

use live_tests::http::{get, put};
use live_tests::{Agent, Cluster, wait};

/// What this server's gossip says of another one.
fn status(cluster: &Cluster, asked: usize, name: &str) -> Result<u64, String> {
    let members = get(&cluster.agents[asked].url("/v1/agent/members"))?.json();
    let list = members.as_array().ok_or("no list")?;
    let member = list.iter().find(|member| member["Name"] == name).ok_or("not known")?;
    member["Status"].as_u64().ok_or_else(|| member.to_string())
}

#[test]
fn a_machine_may_be_switched_off_once_its_server_says_that_it_has_left() {
    let mut cluster = Cluster::start(3);
    let leaver = cluster.follower();
    let answer = put(&cluster.agents[leaver].url("/v1/agent/leave"), b"");
    cluster.agents[leaver].kill();
    assert_eq!(answer.map(|answer| answer.status), Ok(200));
    let name = cluster.agents[leaver].name.clone();
    let members = cluster.members(cluster.leader()).expect("an answer");
    assert!(members.iter().all(|member| member.id != name), "{members:?}");
    for asked in cluster.running() {
        // Failed would be 4, and stay.
        wait("the news", || match status(&cluster, asked, &name)? {
            3 => Ok(()),
            other => Err(other.to_string()),
        });
    }
    cluster.serves("the rest");
}

#[test]
#[ignore = "slow"]
fn machines_that_are_replaced_one_after_the_other_lose_nothing() {
    let mut cluster = Cluster::start(3);
    let value = "written before anybody left";
    wait("a write", || cluster.write(0, "kept", value));
    for leaver in 0..3 {
        cluster.add(&format!("n{}", leaver + 4), &[]);
        let answer = put(&cluster.agents[leaver].url("/v1/agent/leave"), b"").expect("an answer");
        assert_eq!(answer.status, 200, "{}", answer.body);
        let status = cluster.agents[leaver].ended();
        assert!(status.success(), "{status}");
    }
    cluster.settle();
    wait("the value", || match cluster.read_local(5, "kept")? {
        found if found == value => Ok(()),
        other => Err(other),
    });
    cluster.serves("the new ones");
}

#[test]
fn a_hangup_reads_the_configuration_again_and_ends_nobody() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let file = folder.path().join("agent.toml");
    let mut agent = Agent::new(folder.path(), "n1");
    fs::write(&file, "").expect("written");
    agent.start(&["--bootstrap-expect", "1", "--config", file.to_str().expect("text")]);
    let hangup = |text: &str, said: &str| {
        fs::write(&file, text).expect("written");
        agent.signal("HUP");
        wait(said, || {
            let log = agent.log_tail();
            if log.contains(said) { Ok(()) } else { Err(log) }
        });
        get(&agent.url("/v1/status/leader")).expect("it goes on");
    };
    hangup("zone = 7", "nothing was changed: ");
    hangup("zone = 'z1'\n[raft]\ntrailing_logs = 77", "raft.trailing_logs is 77 and was 10240");
    hangup("zone = 'z2'", "restart required for: zone");
    hangup("log_level = 'debug'", "log_level is debug");
    assert!(agent.terminate().success());
}

/// A logger that ended, or a terminal that was closed.
#[test]
fn a_server_whose_log_nobody_reads_any_more_goes_on() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let agent = Agent::new(folder.path(), "n1");
    let mut command = agent.command();
    command.args(["--bootstrap-expect", "1", "--log-level", "trace"]);
    let mut server = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().expect("the binary runs");
    drop(server.stderr.take());
    let written = wait("a write", || put(&agent.url("/v1/kv/k"), b"v")?.ok());
    let ended = server.try_wait().expect("a child");
    let _ = server.kill();
    let _ = server.wait();
    assert_eq!((written.trim(), ended), ("true", None));
}
