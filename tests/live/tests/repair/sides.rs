//! Two histories of one cluster. The tests follow `docs/operations/recovery.md` and the advice in the messages.

use std::path::Path;
use std::process::Command;

use live_tests::agent::run;
use live_tests::{Agent, Cluster, wait_for};

use super::{App, damage_log, files_matching, flip_bit};

const WAITING: &str = "another side of its cluster is in use; run operator raft keep";

/// Runs a command that `advice` names.
pub(super) fn follow(agent: &Agent, advice: &str, command: &str, arguments: &[&str]) {
    assert!(advice.contains(command), "{advice}");
    let words: Vec<&str> = command.split(' ').chain(arguments.iter().copied()).collect();
    wait_for(command, || agent.cli(&words));
}

pub(super) fn wait_for_fence(agent: &Agent) -> String {
    wait_for("the fence", || match agent.request("GET", "/v1/operator/autopilot/state", b"")?.ok() {
        Err(text) if text.contains("is fenced") && text.contains("from index") => Ok(text),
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

#[test]
fn mistaken_recovery_is_undone() {
    let app = App::Notes;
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

/// Waits for the finding that counts the writes of both sides.
fn wait_for_write_counts(agent: &Agent) -> String {
    wait_for("the finding", || {
        let health = agent.request("GET", "/v1/operator/autopilot/health", b"")?.json().to_string();
        if health.contains("of the clients' writes") { Ok(health) } else { Err(health) }
    })
}

#[test]
fn original_in_use_serves_until_an_operator_chooses() {
    let app = App::Agent;
    let mut cluster = app.start(3);
    app.write_up_to(&cluster.agents[0], 5);
    cluster.agents.iter_mut().for_each(Agent::kill);
    cluster.restart(0);
    wait_for("the recovery", || cluster.agents[0].cli(&["operator", "raft", "recover", "--yes"]));
    cluster.agents[0].kill();
    (1..3).for_each(|server| cluster.restart(server));
    app.write_up_to(&cluster.agents[1], 15);

    cluster.restart(0);
    wait_for_write_counts(&cluster.agents[0]);
    let advice = wait_for_write_counts(&cluster.agents[1]);
    let writes = app.write_up_to(&cluster.agents[2], 20);

    follow(&cluster.agents[1], &advice, "operator raft keep", &["--yes"]);
    follow(&cluster.agents[0], &wait_for_fence(&cluster.agents[0]), "operator raft rejoin", &[]);
    app.assert_write_count(&cluster, writes);
}

#[test]
fn sides_in_use_wait_across_restarts_and_keep_their_locks() {
    let app = App::Agent;
    let mut cluster = app.start(3);
    app.write_up_to(&cluster.agents[0], 5);
    cluster.agents.iter_mut().for_each(Agent::kill);
    cluster.restart(0);
    wait_for("the recovery", || cluster.agents[0].cli(&["operator", "raft", "recover", "--yes"]));
    let recovered = &cluster.agents[0];
    let writes = app.write_up_to(recovered, 8);
    wait_for("a session", || recovered.request("PUT", "/v1/session/create", br#"{"TTL": "10s"}"#)?.ok());
    recovered.signal("STOP");
    (1..3).for_each(|server| cluster.restart(server));
    app.write_up_to(&cluster.agents[1], 15);
    cluster.agents[0].signal("CONT");

    for agent in &cluster.agents {
        way_out(agent, WAITING);
        for (method, path) in [("PUT", "/v1/kv/lock?cas=0"), ("GET", "/v1/kv/lock")] {
            let response = agent.request(method, path, b"").expect("a response");
            assert!(response.not_applied && response.body.contains("operator raft keep"), "{response:?}");
        }
    }
    cluster.agents.iter_mut().for_each(Agent::kill);
    cluster.restart(0);
    let recovered = &cluster.agents[0];
    let advice = way_out(recovered, WAITING);
    let sessions = |query| {
        wait_for("the sessions", || recovered.request("GET", &format!("/v1/session/list{query}"), b"")?.ok())
    };
    let before = sessions("?stale");
    // A session lasts two TTLs.
    std::thread::sleep(std::time::Duration::from_secs(22));
    assert_eq!(sessions("?stale"), before);
    follow(recovered, advice, "operator raft keep", &["--yes"]);
    assert_eq!(sessions(""), before);
    assert_eq!(app.write_up_to(recovered, writes + 1), writes + 1);
}

fn wait_for_metric(agent: &Agent, line: &str) {
    wait_for(line, || {
        let metrics = agent.request("GET", "/v1/agent/metrics?format=prometheus", b"")?.ok()?;
        if metrics.lines().any(|it| it == line) { Ok(()) } else { Err(metrics) }
    });
}

/// The survivor is recovered on another machine, and has only been read. No address that the lost servers know leads to it.
#[test]
fn recovery_at_a_new_address_serves_and_finds_its_lost_servers() {
    let app = App::Agent;
    let mut cluster = app.start(3);
    let writes = app.write_up_to(&cluster.agents[0], 5);
    cluster.agents.iter_mut().for_each(Agent::kill);
    cluster.agents[0] = Agent::new(cluster.dir(), "n1");
    cluster.agents[0].start(&[]);
    let plan = wait_for("the recovery", || cluster.agents[0].cli(&["operator", "raft", "recover", "--yes"]));
    assert!(plan.contains("n1 has a new address"), "{plan}");
    cluster.agents[0].wait_for_log("looking for the lost servers");

    // As after some days, gossip has forgotten them.
    cluster.agents[0].kill();
    std::fs::remove_file(cluster.agents[0].data.join("known-servers.json")).expect("failed to remove");
    cluster.agents[0].start(&[]);
    wait_for_metric(&cluster.agents[0], "autopilot_other_side_serves 0");
    let join = format!("--join={}", cluster.agents[1].gossip);
    cluster.agents[1].start(&[]);
    cluster.agents[2].start(&[&join]);
    for agent in &cluster.agents {
        wait_for_metric(agent, "autopilot_other_side_serves 1");
    }
    wait_for_metric(&cluster.agents[0], "autopilot_findings{code=\"related-cluster\"} 1");
    // Release 0.1.5 fenced the recovered side at this point.
    wait_for("the undecided sides", || {
        let logs = cluster.agents[1].log() + &cluster.agents[2].log();
        if logs.contains("neither side is fenced") { Ok(()) } else { Err(logs) }
    });
    app.assert_write_count(&cluster, writes);

    let advice = wait_for_write_counts(&cluster.agents[0]);
    follow(&cluster.agents[0], &advice, "operator raft keep", &["--yes"]);
    for agent in &cluster.agents[1..] {
        follow(agent, &wait_for_fence(agent), "operator raft rejoin", &[]);
    }
    let writes = app.write_up_to(&cluster.agents[0], writes + 5);
    app.assert_write_count(&cluster, writes);
    wait_for_metric(&cluster.agents[0], "autopilot_other_side_serves 0");
}

#[test]
fn expiry_of_a_session_does_not_protect_lost_servers() {
    let mut cluster = App::Agent.start(3);
    let session = br#"{"TTL": "10s"}"#;
    wait_for("the session", || cluster.agents[0].request("PUT", "/v1/session/create", session)?.ok());
    App::Agent.write_up_to(&cluster.agents[0], 5);
    cluster.agents.iter_mut().for_each(Agent::kill);
    cluster.restart(0);
    wait_for("the recovery", || cluster.agents[0].cli(&["operator", "raft", "recover", "--yes"]));
    cluster.agents[0].kill();
    (1..3).for_each(|server| cluster.restart(server));
    wait_for("the expiry", || {
        let sessions = cluster.agents[1].request("GET", "/v1/session/list?consistent", b"")?.ok()?;
        if sessions.trim() == "[]" { Ok(()) } else { Err(sessions) }
    });

    cluster.restart(0);
    wait_for_fence(&cluster.agents[1]);
    wait_for_fence(&cluster.agents[2]);
}

fn save_image(Agent { data, .. }: &Agent) {
    let copied = Command::new("cp").arg("-a").arg(data).arg(data.with_extension("image")).status();
    assert!(copied.expect("cp runs").success());
}

fn roll_back(Agent { data, .. }: &Agent) {
    std::fs::remove_dir_all(data).expect("failed to remove");
    std::fs::rename(data.with_extension("image"), data).expect("failed to rename");
}

fn wait_for_conflict(agent: &Agent) -> String {
    wait_for("the conflict", || {
        let health = agent.request("GET", "/v1/operator/autopilot/health", b"")?.json().to_string();
        if health.contains("log-conflict") { Ok(health) } else { Err(health) }
    })
}

/// Waits until `/readyz` has this status, and returns its way out from the manual.
pub(super) fn way_out(agent: &Agent, status: &str) -> &'static str {
    wait_for(status, || {
        let body = agent.request("GET", "/readyz", b"")?.body;
        if body.trim_end().strip_prefix("not ready: ") == Some(status) { Ok(()) } else { Err(body) }
    });
    let mut rows = include_str!("../../../../docs/operations/cluster-down.md").lines();
    rows.find(|row| row.starts_with(&format!("| `{status}` |")))
        .and_then(|row| row.split('|').nth(3))
        .expect("a row")
}

/// The first two servers are rolled back. Returns the writes that they and the third have, and the advice for the third.
fn rolled_back(app: App) -> (Cluster, [usize; 2], String) {
    let mut cluster = app.start(3);
    let before = app.write_up_to(&cluster.agents[0], 5);
    cluster.agents.iter_mut().for_each(Agent::kill);
    cluster.agents[..2].iter().for_each(save_image);
    // With two running servers, the third has every write.
    (1..3).for_each(|server| cluster.restart(server));
    let after = app.write_up_to(&cluster.agents[2], 20);
    cluster.agents[1..].iter_mut().for_each(Agent::kill);
    for server in 0..2 {
        roll_back(&cluster.agents[server]);
        cluster.restart(server);
    }
    let before = app.write_up_to(&cluster.agents[0], before + 2);
    cluster.restart(2);
    wait_for_conflict(&cluster.agents[0]);
    let advice = way_out(&cluster.agents[2], "its committed entries conflict with the leader's");
    (cluster, [before, after], advice.to_owned())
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
    App::Agent.try_count_writes(&cluster.agents[2]).expect_err("its clients must not reach the other side");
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

#[test]
fn recovery_after_a_rollback_stays_on_its_side() {
    let (mut cluster, [majority, _], _) = rolled_back(App::Agent);
    let recover = |agent: &Agent, flag| agent.cli(&["operator", "raft", "recover", flag]);
    cluster.agents[1].kill();
    wait_for("the refusal", || match recover(&cluster.agents[0], "--dry-run") {
        Err(text) if text.contains("n3") && text.contains("different sides") => Ok(()),
        other => Err(format!("{other:?}")),
    });
    cluster.restart(1);
    wait_for("the choice", || cluster.agents[0].cli(&["operator", "raft", "keep", "--yes"]));
    wait_for_fence(&cluster.agents[2]);

    cluster.agents[1].kill();
    let plan = wait_for("the recovery", || recover(&cluster.agents[0], "--yes"));
    assert!(plan.contains("n3 is fenced and takes no part") && !plan.contains("replace its log"), "{plan}");
    wait_for("the rejoin", || cluster.agents[2].cli(&["operator", "raft", "rejoin"]));
    App::Agent.assert_write_count(&cluster, majority);
}

#[test]
fn repair_keeps_the_only_copy_of_writes() {
    let (mut cluster, [majority, _], _) = rolled_back(App::Agent);
    let agent = &mut cluster.agents[2];
    agent.kill();
    damage_log(agent);
    // As if the damage had come before the server met the others.
    for path in files_matching(&agent.data, "fence") {
        std::fs::remove_file(path).expect("failed to remove");
    }
    let error = String::from_utf8(run(&mut agent.command()).stderr).expect("text");
    assert!(
        error.contains("move this data directory to safe storage and start with an empty one"),
        "{error}"
    );
    assert!(files_matching(&agent.data, "damaged").is_empty());
    agent.data.set_extension("new");
    cluster.restart(2);
    App::Agent.assert_write_count(&cluster, majority);
}

/// The first server returns to a disk from when it was the only one.
#[test]
fn operator_chooses_between_two_quorums_with_one_cluster_id() {
    const FENCED: &str = "it is fenced: another side of its cluster continues";
    let (app, mut cluster) = (App::Agent, App::Agent.start(1));
    cluster.agents[0].kill();
    save_image(&cluster.agents[0]);
    cluster.restart(0);
    cluster.add("n2", &[]);
    cluster.add("n3", &[]);
    cluster.wait_until_stable();
    cluster.agents[0].kill();
    let intact = app.write_up_to(&cluster.agents[1], 20);
    cluster.agents.iter_mut().for_each(Agent::kill);
    roll_back(&cluster.agents[0]);
    cluster.restart(0);
    app.write_up_to(&cluster.agents[0], 2);
    (1..3).for_each(|server| cluster.restart(server));

    let [advice, _] = [0, 1].map(|server| wait_for_conflict(&cluster.agents[server]));
    // Only the first server has had a client since it started.
    way_out(&cluster.agents[1], WAITING);
    assert!(app.write_up_to(&cluster.agents[0], 3) < 20);
    follow(&cluster.agents[0], &advice, "operator raft keep", &["--yes"]);
    way_out(&cluster.agents[1], FENCED);
    restart(&mut cluster, 1..3);
    follow(&cluster.agents[1], way_out(&cluster.agents[1], FENCED), "operator raft keep", &["--yes"]);
    follow(&cluster.agents[0], way_out(&cluster.agents[0], FENCED), "operator raft rejoin", &[]);
    restart(&mut cluster, 0..1);
    app.assert_write_count(&cluster, intact);
}
