//! Two histories of one cluster. The tests follow `docs/operations/recovery.md` and the advice in the messages.

use std::path::Path;
use std::process::Command;

use live_tests::{Agent, Cluster, wait_for};

use super::{App, files_matching, flip_bit};

/// Runs a command that `advice` names.
fn follow(agent: &Agent, advice: &str, command: &str, arguments: &[&str]) {
    assert!(advice.contains(command), "{advice}");
    let words: Vec<&str> = command.split(' ').chain(arguments.iter().copied()).collect();
    wait_for(command, || agent.cli(&words));
}

fn wait_for_fence(agent: &Agent) -> String {
    wait_for("the fence", || match agent.request("GET", "/v1/operator/autopilot/state", b"")?.ok() {
        Err(text) if text.contains("from index") => Ok(text),
        other => Err(format!("{other:?}")),
    })
}

fn restart(cluster: &mut Cluster, servers: std::ops::Range<usize>) {
    cluster.agents[servers.clone()].iter_mut().for_each(Agent::kill);
    servers.for_each(|server| cluster.restart(server));
}

fn restore(cluster: &Cluster, backup: &Path) {
    wait_for("the restore", || cluster.agents[1].cli(&["snapshot", "restore", &backup.to_string_lossy()]));
}

fn mistaken_recovery_is_undone(app: App) {
    let mut cluster = app.start(3);
    app.write_up_to(&cluster.agents[0], 5);
    cluster.agents[0].kill();
    let original = app.write_up_to(&cluster.agents[1], 15);
    cluster.agents[1..].iter_mut().for_each(Agent::kill);
    cluster.restart(0);
    wait_for("the recovery", || cluster.agents[0].cli(&["operator", "raft", "recover", "--yes"]));
    let recovered = app.write_up_to(&cluster.agents[0], 60);

    cluster.restart(1);
    let advice = wait_for_fence(&cluster.agents[1]);
    cluster.agents[1].cli(&["operator", "raft", "keep", "--yes"]).expect_err("one of three is no quorum");
    cluster.restart(2);
    wait_for_fence(&cluster.agents[2]);
    let backup = cluster.dir().join("original.snap");
    follow(&cluster.agents[1], &advice, "snapshot save --stale", &[&backup.to_string_lossy()]);
    follow(&cluster.agents[1], &advice, "operator raft keep", &["--yes"]);

    // It runs alone, so only its own files can fence it.
    cluster.agents.iter_mut().for_each(Agent::kill);
    flip_bit(&cluster.agents[0].data.join("fence"), 20);
    cluster.restart(0);
    let advice = wait_for_fence(&cluster.agents[0]);
    (1..3).for_each(|server| cluster.restart(server));
    follow(&cluster.agents[0], &advice, "operator raft rejoin", &[]);
    app.assert_write_count(&cluster, original);
    let writes = app.write_up_to(&cluster.agents[0], original + 1);
    restart(&mut cluster, 0..1);
    app.assert_write_count(&cluster, writes);
    wait_for("equal replicas", || cluster.agents[0].cli(&["operator", "raft", "verify"]));

    restore(&cluster, &files_matching(&cluster.agents[0].data, "set-aside-")[0].join("backup.snap"));
    app.assert_write_count(&cluster, recovered);
}

#[test]
fn mistaken_recovery_of_agents_is_undone() {
    mistaken_recovery_is_undone(App::Agent);
}

#[test]
fn mistaken_recovery_of_a_durable_state_is_undone() {
    mistaken_recovery_is_undone(App::Notes);
}

/// The first two servers are rolled back. Returns the writes that they and the third have, and the health report.
fn rolled_back(app: App) -> (Cluster, [usize; 2], String) {
    let mut cluster = app.start(3);
    let before = app.write_up_to(&cluster.agents[0], 5);
    cluster.agents.iter_mut().for_each(Agent::kill);
    for Agent { data, .. } in &cluster.agents[..2] {
        let copied = Command::new("cp").arg("-a").arg(data).arg(data.with_extension("image")).status();
        assert!(copied.expect("cp runs").success());
    }
    // With two running servers, the third has every write.
    (1..3).for_each(|server| cluster.restart(server));
    let after = app.write_up_to(&cluster.agents[2], 20);
    cluster.agents[1..].iter_mut().for_each(Agent::kill);
    for server in 0..2 {
        let data = &cluster.agents[server].data;
        std::fs::remove_dir_all(data).expect("failed to remove");
        std::fs::rename(data.with_extension("image"), data).expect("failed to rename");
        cluster.restart(server);
    }
    let before = app.write_up_to(&cluster.agents[0], before + 2);
    cluster.restart(2);
    let health = wait_for("the conflict", || {
        let health =
            cluster.agents[0].request("GET", "/v1/operator/autopilot/health", b"")?.json().to_string();
        if health.contains("log-conflict") && health.contains("against n3") {
            Ok(health)
        } else {
            Err(health)
        }
    });
    (cluster, [before, after], health)
}

#[test]
fn intact_server_is_kept_after_a_rollback() {
    let (cluster, [_, intact], advice) = rolled_back(App::Counter);
    follow(&cluster.agents[2], &advice, "operator raft keep", &["--yes"]);
    for agent in &cluster.agents[..2] {
        follow(agent, &wait_for_fence(agent), "operator raft rejoin", &[]);
    }
    App::Counter.assert_write_count(&cluster, intact);
}

#[test]
fn intact_server_rejoins_after_a_rollback_and_its_data_stays_usable() {
    let (mut cluster, [majority, intact], advice) = rolled_back(App::Agent);
    follow(&cluster.agents[2], &advice, "operator raft rejoin", &[]);
    App::Agent.assert_write_count(&cluster, majority);
    cluster.wait_until_stable();

    cluster.agents.iter_mut().for_each(Agent::kill);
    let agent = &mut cluster.agents[2];
    agent.data = files_matching(&agent.data, "set-aside-").remove(0);
    std::fs::write(agent.data.join("detach"), "").expect("failed to write the file");
    cluster.restart(2);
    App::Agent.assert_write_count(&cluster, intact);
}
