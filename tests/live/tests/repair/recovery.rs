//! Recovery from quorum loss: `operator raft recover`, and `peers.json` when another survivor has a longer log.

use live_tests::agent::disable_dead_server_cleanup;
use live_tests::agent::run;
use live_tests::{Agent, Cluster, wait_for};
use serde_json::json;

use super::{App, damage_log, wait_for_event};

fn recover(agent: &Agent, extra_flags: &[&str]) -> Result<String, String> {
    agent.cli(&[&["operator", "raft", "recover"], extra_flags].concat())
}

fn wait_for_refusal(agent: &Agent, extra_flags: &[&str], reason: &str) {
    wait_for(reason, || {
        let text = recover(agent, extra_flags).expect_err("a refusal");
        if text.contains(reason) { Ok(()) } else { Err(text) }
    });
}

#[test]
fn one_of_three_agents_recovers() {
    let app = App::Agent;
    let mut cluster = app.start(3);
    let writes = app.write_up_to(&cluster.agents[0], 10);
    wait_for_refusal(&cluster.agents[0], &["--yes"], "has a quorum");
    cluster.agents[1].kill();
    cluster.agents[2].signal("STOP");
    wait_for_refusal(&cluster.agents[0], &[], "If it is n3");
    cluster.agents[2].kill();
    wait_for_refusal(&cluster.agents[0], &[], "was not confirmed");
    wait_for_refusal(&cluster.agents[0], &["--yes", "--lost=n2"], "n3 does not respond, and is not named");

    let process = cluster.agents[0].pid();
    let output = recover(&cluster.agents[0], &["--yes", "--lost=n2,n3"]).expect("the recovery to succeed");
    assert!(output.contains("keep its log") && output.contains("are lost"), "{output}");
    assert!(
        output.contains("unless the lost servers form a quorum") && output.contains("Keep clients away"),
        "{output}"
    );
    app.assert_write_count(&cluster, writes);
    let writes = app.write_up_to(&cluster.agents[0], writes + 5);
    wait_for_event(&cluster, 0, "recovered", "quorum-lost");
    assert_eq!(cluster.agents[0].pid(), process);

    // The lost servers return with their data, and neither serve nor recover, even once their successor is gone.
    (1..3).for_each(|server| cluster.restart(server));
    wait_for("the note", || {
        let health =
            cluster.agents[0].request("GET", "/v1/operator/autopilot/health", b"")?.json().to_string();
        (health.matches("has stopped serving").count() == 2).then_some(()).ok_or(health)
    });
    wait_for_refusal(&cluster.agents[1], &["--yes"], "operator raft rejoin");
    cluster.agents[0].kill();
    cluster.agents[1].kill();
    cluster.agents[2].kill();
    cluster.restart(1);
    let readiness =
        cluster.agents[1].request("GET", "/readyz", b"").and_then(|it| it.ok()).expect_err("not ready");
    assert!(readiness.contains("it is fenced"), "{readiness}");
    cluster.restart(0);
    wait_for("the rejoin", || cluster.agents[1].cli(&["operator", "raft", "rejoin"]));
    cluster.agents[0].kill();
    cluster.restart(0);
    app.assert_write_count(&cluster, writes);
}

/// Three of five voters are lost. The first server lags, and the second has every write.
fn cluster_with_two_survivors(app: App) -> (Cluster, usize) {
    let mut cluster = Cluster::start_with(5, |_, agent| {
        app.configure(agent);
        disable_dead_server_cleanup(agent);
    });
    app.write_up_to(&cluster.agents[0], 5);
    cluster.agents[0].kill();
    let writes = app.write_up_to(&cluster.agents[1], 15);
    cluster.agents[2..].iter_mut().for_each(Agent::kill);
    // Restart the second server. Otherwise the messages that it last sent as leader could bring the first up to date.
    cluster.agents[1].kill();
    cluster.restart(1);
    (cluster, writes)
}

#[test]
fn most_complete_log_is_kept() {
    let app = App::Notes;
    let (mut cluster, writes) = cluster_with_two_survivors(app);
    cluster.restart(0);
    recover(&cluster.agents[0], &["--yes"]).expect("the recovery to succeed");
    app.assert_write_count(&cluster, writes);
    let writes = app.write_up_to(&cluster.agents[0], writes + 5);
    cluster.wait_until_stable();
    cluster.agents[..2].iter_mut().for_each(Agent::kill);
    (0..2).for_each(|server| cluster.restart(server));
    app.assert_write_count(&cluster, writes);
}

#[test]
fn recovery_resumes_after_crash_between_steps() {
    let (mut cluster, writes) = cluster_with_two_survivors(App::Agent);
    cluster.restart(0);
    let source = &cluster.agents[1];
    let last = source.request("GET", "/v1/agent/recovery", b"").expect("a report").json()["Last"].clone();
    let servers: Vec<_> = cluster.agents[..2]
        .iter()
        .map(|it| json!({"id": it.name, "address": it.raft, "suffrage": "Voter"}))
        .collect();
    // Performs only the first step, which bootstraps a new cluster from this log.
    let step =
        json!({"Id": source.name, "Expected": last, "By": "test", "Action": {"Found": {"servers": servers}}});
    source
        .request("PUT", "/v1/agent/recovery", step.to_string().as_bytes())
        .and_then(|it| it.ok())
        .expect("the first step");
    cluster.agents[..2].iter_mut().for_each(Agent::kill);
    (0..2).for_each(|server| cluster.restart(server));

    recover(&cluster.agents[0], &["--yes", "--lost=n3,n4,n5"]).expect("the recovery to resume");
    App::Agent.assert_write_count(&cluster, writes);
    cluster.wait_until_stable();
}

#[test]
fn peers_json_drops_a_survivors_writes_only_if_forced() {
    let (mut cluster, writes) = cluster_with_two_survivors(App::Agent);
    let lagging = &cluster.agents[0];
    std::fs::write(
        lagging.data.join("peers.json"),
        json!([{"id": lagging.name, "address": lagging.raft}]).to_string(),
    )
    .expect("failed to write the file");
    let error = String::from_utf8_lossy(&run(&mut lagging.command()).stderr).into_owned();
    assert!(error.contains("n2 holds entries up to") && error.contains("peers.json.refused"), "{error}");

    std::fs::rename(lagging.data.join("peers.json.refused"), lagging.data.join("peers.json"))
        .expect("failed to rename the file");
    std::fs::write(lagging.data.join("peers.force"), "").expect("failed to write the file");
    cluster.restart(0);
    assert!(wait_for("a read", || App::Agent.try_count_writes(&cluster.agents[0])) < writes);
    assert!(!cluster.agents[0].data.join("peers.force").exists());
}

#[test]
fn peers_json_never_replaces_a_working_cluster() {
    let mut cluster = App::Agent.start(3);
    cluster.agents[0].kill();
    let writes = App::Agent.write_up_to(&cluster.agents[1], 1);
    let stopped = &cluster.agents[0];
    for (name, text) in [
        ("peers.json", json!([{"id": stopped.name, "address": stopped.raft}]).to_string()),
        ("peers.force", String::new()),
    ] {
        std::fs::write(stopped.data.join(name), text).expect("failed to write the file");
    }
    let error = String::from_utf8_lossy(&run(&mut stopped.command()).stderr).into_owned();
    assert!(error.contains("would replace a cluster that has a quorum"), "{error}");
    assert!(!stopped.data.join("peers.json").exists() && !stopped.data.join("peers.force").exists());

    // After a power cut, it starts first.
    cluster.agents[1..].iter_mut().for_each(Agent::kill);
    (0..3).for_each(|server| cluster.restart(server));
    App::Agent.assert_write_count(&cluster, writes);
}

#[test]
fn peers_json_does_not_outlast_a_failed_start() {
    let mut cluster = App::Agent.start(1);
    let agent = &mut cluster.agents[0];
    let (file, refused) = (agent.data.join("peers.json"), agent.data.join("peers.json.refused"));
    std::fs::write(&file, json!([{"id": agent.name, "address": agent.raft}]).to_string()).expect("a file");
    assert!(!run(&mut agent.command()).status.success());
    assert!(file.exists(), "the directory belongs to the running server");

    agent.kill();
    let _taken = std::net::TcpListener::bind(&agent.raft).expect("the free port");
    let output = run(&mut agent.command());
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(text.contains("cannot open the") && text.contains("peers.json.refused"), "{text}");
    assert!(!file.exists() && refused.exists());
}

#[test]
fn damaged_lost_server_is_told_how_to_join() {
    let mut cluster = App::Agent.start(3);
    App::Agent.write_up_to(&cluster.agents[0], 5);
    cluster.agents[1..].iter_mut().for_each(Agent::kill);
    wait_for("the recovery", || recover(&cluster.agents[0], &["--yes"]));
    let writes = App::Agent.write_up_to(&cluster.agents[0], 6);

    let lost = &mut cluster.agents[1];
    damage_log(lost);
    let error = String::from_utf8_lossy(&run(&mut lost.command()).stderr).into_owned();
    assert!(
        error.contains("move this data directory to safe storage and start with an empty one"),
        "{error}"
    );
    lost.data.set_extension("new");
    cluster.restart(1);
    App::Agent.assert_write_count(&cluster, writes);
}
