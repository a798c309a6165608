//! Copies of a data directory: the runbooks for staging and drills, and the mistakes around them.

use std::path::Path;
use std::process::Command;

use live_tests::agent::{binary, run};
use live_tests::doc_examples::{Example, compare, document, examples};
use live_tests::process::printed;
use live_tests::{Agent, Cluster, wait_for};
use serde_json::{Value, json};

use super::App;

/// Runs a shell command in `dir`, and returns its standard output.
fn shell(dir: &Path, command: &str) -> Result<String, String> {
    let script = format!("autopilot() {{ \"$0\" \"$@\"; }}; {command}");
    let output = run(Command::new("sh").args(["-ec", &script]).arg(binary()).current_dir(dir));
    output
        .status
        .success()
        .then(|| String::from_utf8_lossy(&output.stdout).into())
        .ok_or_else(|| printed(&output))
}

fn follow(dir: &Path, variables: &str, step: &Example) -> Result<(), String> {
    let output = shell(dir, &format!("{variables}\n{}", step.command))?;
    compare(step.result.as_deref().unwrap_or_default(), &output)
}

/// Starts a server as a step says, on ports of its own.
fn start(staging: &mut Cluster, app: App, id: &str, step: &Example) {
    let command = step.command.replace("\"$FIRST\"", staging.agents.first().map_or("", |it| &it.gossip));
    let words: Vec<&str> = command.split_whitespace().collect();
    let ["autopilot", "agent", "--data-dir", data, flags @ ..] = &words[..] else { panic!("{command}") };
    let mut agent = Agent::new(staging.dir(), id);
    agent.data = staging.dir().join(data);
    app.configure(&mut agent);
    agent.start(flags);
    staging.agents.push(agent);
}

fn refused_start(agent: &Agent) -> String {
    let output = run(&mut agent.command());
    assert!(!output.status.success() && output.stdout.is_empty(), "{}", printed(&output));
    printed(&output)
}

/// Removes the file with which a message ends.
fn remove_named_file(message: &str) {
    std::fs::remove_file(message.split_whitespace().last().expect("a message")).expect(message);
}

fn get(agent: &Agent, path: &str) -> Value {
    let body = wait_for(path, || agent.request("GET", path, b"")?.ok());
    serde_json::from_str(&body).expect("JSON")
}

fn runbooks_leave_production_alone(app: App) {
    let steps = examples(&document("docs/operations/copies.md"));
    let [copy, detach, first, second, third, recover] = &steps[..] else { panic!("{steps:?}") };
    let (production, mut staging) = (app.start(3), Cluster::start(0));
    let source = &production.agents[production.follower()];
    wait_for("a pause", || source.operator(&["pause"]));
    let writes = app.write_up_to(source, 5);
    // A server may apply a write before its own log has it.
    wait_for("a snapshot", || {
        source.cli(&["snapshot", "save", "--stale", production.dir().join("saved").to_str().unwrap()])
    });
    source.signal("STOP");
    follow(staging.dir(), &format!("SOURCE='{}'", source.data.display()), copy).unwrap();
    source.signal("CONT");
    follow(staging.dir(), "", detach).unwrap();
    start(&mut staging, app, &source.name, first);
    staging.wait_until_stable();
    app.assert_write_count(&staging, writes);
    assert_eq!(get(&staging.agents[0], "/v1/operator/autopilot/capacity")["Missing"], json!([]));
    assert!(["known-servers.json", "detach"].iter().all(|name| !staging.agents[0].data.join(name).exists()));

    // Production's pause would keep them from voting.
    start(&mut staging, app, "s2", second);
    start(&mut staging, app, "s3", third);
    staging.wait_until_stable();
    staging.agents[1..].iter_mut().for_each(Agent::kill);
    wait_for("the recovery", || {
        follow(staging.dir(), &format!("STAGING={}", staging.agents[0].http), recover)
    });
    app.assert_write_count(&staging, writes);
    app.write_up_to(&staging.agents[0], writes + 5);

    let [original, recovered] = [source, &staging.agents[0]].map(|agent| {
        let id = &get(agent, "/v1/agent/self")["Stats"]["consul"]["cluster"];
        id.as_str().and_then(raft::ClusterId::parse).expect("a cluster id")
    });
    assert_eq!(recovered.generations_after(original), None);
    source.cli(&["join", &staging.agents[0].gossip]).expect_err("another cluster");
    app.assert_write_count(&production, writes);

    // A lost server returns and is fenced. Its data serves again once it is detached.
    let lost = &mut staging.agents[1];
    lost.start(&["--cluster-name=staging"]);
    wait_for("the fence", || std::fs::metadata(lost.data.join("fence")).map_err(|error| error.to_string()));
    lost.kill();
    shell(&lost.data, "autopilot operator raft detach --yes --data-dir .").unwrap();
    lost.start(&[]);
    assert_eq!(wait_for("a read", || app.try_count_writes(lost)), writes);
}

#[test]
fn runbooks_work_for_the_agent() {
    runbooks_leave_production_alone(App::Agent);
}

#[test]
fn runbooks_work_for_a_database() {
    runbooks_leave_production_alone(App::Notes);
}

#[test]
fn copies_and_members_are_told_apart() {
    let app = App::Counter;
    let mut cluster = app.start(3);
    let (member, dir) = (cluster.follower(), cluster.dir().to_owned());
    let name = cluster.agents[member].name.clone();
    // As in the copy of a running server, the log ends before the position that is recorded as synced.
    let copied = app.write_up_to(&cluster.agents[member], 5);
    cluster.agents[member].terminate();
    shell(&dir, &format!("mkdir copy; cp -a {name} copy")).unwrap();
    cluster.restart(member);
    let writes = app.write_up_to(&cluster.agents[member], copied + 5);
    cluster.agents[member].terminate();
    shell(&dir, &format!("cp {name}/log/synced copy/{name}/log")).unwrap();

    // A copy with another cluster name stays out although its original is down, until its advice is followed.
    let mut copy = Agent::new(&dir.join("copy"), &name);
    app.configure(&mut copy);
    copy.flags.push("--cluster-name=staging".into());
    let refusal = refused_start(&copy);
    let advice = refusal.split('`').nth(1).expect(&refusal);
    shell(&dir, advice).expect_err("not confirmed");
    assert!(!copy.data.join("detach").exists());
    shell(&dir, &format!("echo yes | {advice}")).unwrap();
    let (refusal, force) = (refused_start(&copy), copy.data.join("log.force"));
    assert!(refusal.contains(force.to_str().unwrap()), "{refusal}");
    std::fs::write(force, "").unwrap();
    copy.start(&[]);
    // A crash before the request is removed repeats it.
    copy.kill();
    std::fs::write(copy.data.join("detach"), "").unwrap();
    copy.start(&[]);
    assert_eq!(wait_for("a read", || app.try_count_writes(&copy)), copied);
    app.write_up_to(&copy, writes + 5);

    // The original cannot be detached, but can be renamed.
    shell(&dir, &format!("autopilot operator raft detach --yes --data-dir {name}")).unwrap();
    remove_named_file(&refused_start(&cluster.agents[member]));
    cluster.agents[member].start(&["--cluster-name=renamed"]);
    app.assert_write_count(&cluster, writes);

    // At another address, that takes one more step.
    cluster.agents[member] = Agent::new(&dir, &name);
    app.configure(&mut cluster.agents[member]);
    remove_named_file(&refused_start(&cluster.agents[member]));
    cluster.restart(member);
    app.assert_write_count(&cluster, writes);
}
