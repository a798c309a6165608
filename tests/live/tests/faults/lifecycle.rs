//! A cluster grows, loses its leader and heals without an operator.

use std::process::{Command, Stdio};

use live_tests::agent::binary;
use live_tests::process::Process;
use live_tests::{Cluster, wait_for};

fn wait_for_voters(cluster: &Cluster, count: usize) {
    wait_for("the voters", || {
        let members = cluster.members(cluster.leader())?;
        let voters = members.iter().filter(|member| member.voter).count();
        if voters == count && members.len() == count { Ok(()) } else { Err(format!("{members:?}")) }
    });
}

#[test]
fn servers_join_get_promoted_and_replace_dead_voter() {
    let mut cluster = Cluster::start(3);
    cluster.add("n4", &[]);
    cluster.add("n5", &[]);
    wait_for_voters(&cluster, 5);
    let value = "written before the leader dies";
    wait_for("a write", || cluster.write(0, "kept", value));

    let dead = cluster.leader();
    let name = cluster.agents[dead].name.clone();
    cluster.agents[dead].kill();
    let leader = cluster.leader();
    assert_ne!(leader, dead);
    wait_for("the dead server to be removed", || {
        let members = cluster.members(cluster.leader())?;
        if members.iter().any(|member| member.id == name) { Err(format!("{members:?}")) } else { Ok(()) }
    });
    wait_for_voters(&cluster, 4);

    let replacement = cluster.add("n6", &[]);
    wait_for_voters(&cluster, 5);
    cluster.wait_until_stable();
    wait_for("the replacement to catch up", || {
        let found = cluster.read_local(replacement, "kept")?;
        if found == value { Ok(()) } else { Err(found) }
    });
    cluster.assert_writes_replicate("after the replacement");
}

fn signal(name: &str, pid: &str) {
    assert!(
        Command::new("kill").args([&format!("-{name}"), pid]).status().expect("failed to run kill").success()
    );
}

/// One server is frozen, so the graceful shutdown after the first interrupt would take long.
#[test]
fn second_interrupt_stops_dev_and_deletes_its_data() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let data = dir.path().join("data");
    let mut dev = Command::new(binary());
    dev.arg("dev")
        .arg("--data-dir")
        .arg(&data)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    let mut dev = Process::start(&mut dev);
    let id = dev.0.id().to_string();
    let servers = wait_for("three servers", || {
        let listed = std::fs::read_to_string(format!("/proc/{id}/task/{id}/children"));
        let listed = listed.map_err(|error| error.to_string())?;
        let servers: Vec<String> = listed.split_whitespace().map(str::to_owned).collect();
        if servers.len() >= 3 && data.join("n3").exists() { Ok(servers) } else { Err(listed) }
    });
    signal("STOP", &servers[0]);
    signal("INT", &id);
    std::thread::sleep(std::time::Duration::from_millis(500));
    signal("INT", &id);
    assert_eq!(dev.wait_for_exit().code(), Some(130));
    assert!(!data.exists(), "the data directory was not deleted");
}
