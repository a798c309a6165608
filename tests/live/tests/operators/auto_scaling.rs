//! Runs the manual's script for auto-scaling groups. `LIVE_KILLS` sets how many machines are killed.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Stdio};

use live_tests::doc_examples::document;
use live_tests::process::Process;
use live_tests::{Agent, Cluster, wait_for};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::with_concurrent_writes;

/// The commands that the script needs. They record its requests, because the test owns the server processes.
const COMMANDS: [(&str, &str); 3] = [
    ("list-machines", "echo >> listed; cat *.machine"),
    ("start-machine", r#"echo "$1 $2" >> started"#),
    ("terminate-machine", r#"rm "$1.machine" "$1.gossip"; echo "$1" >> terminated"#),
];

/// A cloud provider whose machines are files.
struct Cloud(TempDir);

impl Cloud {
    fn run_script(&self) -> Process {
        for (name, body) in COMMANDS {
            self.write(name, &format!("#!/bin/sh\n{body}"));
            fs::set_permissions(self.0.path().join(name), Permissions::from_mode(0o755)).expect("a file");
        }
        let script = document("docs/operations/scale.sh");
        let path = format!("{}:{}", self.0.path().display(), std::env::var("PATH").unwrap_or_default());
        let mut bash = Command::new("bash");
        bash.args(["-c", &script, "script", "3"]).env("PATH", path).env("no_proxy", "*");
        Process::start(bash.current_dir(&self.0).stdin(Stdio::null()))
    }

    fn register(&self, agent: &mut Agent, zone: &str) {
        self.write(&format!("{}.machine", agent.name), &format!("{} {}", agent.name, agent.url("")));
        self.write(&format!("{}.gossip", agent.name), &agent.gossip);
        let join = format!("--join=exec=cat '{}'/*.gossip", self.0.path().display());
        agent.flags.extend([format!("--zone={zone}"), join]);
    }

    fn write(&self, file: &str, text: &str) {
        fs::write(self.0.path().join(file), format!("{text}\n")).expect("failed to write the file");
    }

    /// Waits until a file has at least this many lines, and returns all of them.
    fn lines(&self, file: &str, count: usize) -> Vec<String> {
        wait_for(&format!("{count} lines in {file}"), || {
            let text = fs::read_to_string(self.0.path().join(file)).unwrap_or_default();
            if text.lines().count() >= count {
                Ok(text.lines().map(str::to_owned).collect())
            } else {
                Err(text)
            }
        })
    }
}

/// Waits until the only members are three healthy voters in three zones, and no server is missing.
fn wait_until_complete(cluster: &Cluster) {
    wait_for("three voters in three zones", || {
        let agent = &cluster.agents[cluster.running()[0]];
        let get = |path| agent.request("GET", &format!("/v1/operator/autopilot/{path}"), b"");
        let (state, capacity) = (get("state")?.json(), get("capacity")?.json());
        let has_three = |key: &str| state[key].as_object().is_some_and(|map| map.len() == 3);
        let is_complete = state["FailureTolerance"] == 1
            && state["Promoter"] == "policies"
            && has_three("Servers")
            && has_three("RedundancyZones")
            && capacity["Wanted"] == 3
            && capacity["Missing"] == json!([]);
        if is_complete { Ok(()) } else { Err(format!("{capacity} {state}")) }
    });
}

/// On a busy machine a reboot can outlast the test's short delay, so it has a longer one.
fn reboot(cluster: &mut Cluster) {
    let set = |cluster: &Cluster, flag| {
        wait_for(flag, || cluster.agents[cluster.leader()].operator(&["set-config", flag]))
    };
    set(cluster, "--missing-after=2m");
    let server = cluster.follower();
    cluster.agents[server].kill();
    wait_for("the failure to be noticed", || {
        let health =
            cluster.agents[cluster.leader()].request("GET", "/v1/operator/autopilot/health", b"")?.json();
        if health.to_string().contains(r#""SerfStatus":"failed""#) { Ok(()) } else { Err(health.to_string()) }
    });
    cluster.agents[server].start(&[]);
    wait_until_complete(cluster);
    set(cluster, "--missing-after=1s");
}

#[test]
#[ignore = "needs curl and jq"]
fn documented_script_replaces_machines_killed_in_turn() {
    let kills: usize =
        std::env::var("LIVE_KILLS").map_or(2, |text| text.parse().expect("LIVE_KILLS is a number"));
    let cloud = Cloud(TempDir::new().expect("a temporary directory"));
    let mut cluster =
        Cluster::start_with(3, |number, agent| cloud.register(agent, &format!("zone-{number}")));
    wait_for("the policy", || {
        cluster.agents[0].operator(&["set-config", "--redundancy-zone-tag=zone", "--missing-after=1s"])
    });
    wait_until_complete(&cluster);
    // The writing client needs all addresses in advance.
    for number in 0..kills {
        cluster.agents.push(Agent::new(cluster.dir(), &format!("replacement-{number}")));
    }
    let _script = cloud.run_script();
    wait_for("the stated size", || {
        let config = cluster.agents[0].operator(&["get-config"])?;
        if config.contains("WantedServers = 3") { Ok(()) } else { Err(config) }
    });
    let mut killed = Vec::new();
    with_concurrent_writes(&mut cluster, |cluster| {
        for turn in 0..kills {
            let victim = if turn % 2 == 0 { cluster.follower() } else { cluster.leader() };
            cluster.agents[victim].kill();
            killed.push(cluster.agents[victim].name.clone());
            let request = cloud.lines("started", turn + 1).remove(turn);
            if turn == 0 {
                // The machine boots slowly, so the script sees again that a server is missing. Every URL leads to a
                // running server meanwhile, so that its query succeeds.
                let dead = format!("{}.machine", killed[0]);
                cloud.write(&dead, &format!("{} {}", killed[0], cluster.agents[cluster.leader()].url("")));
                cloud.lines("listed", cloud.lines("listed", 0).len() + 2);
            }
            let (name, tags) = request.split_once(' ').expect("a name and tags");
            let tags: Value = serde_json::from_str(tags).expect("valid JSON");
            let replacement = &mut cluster.agents[3 + turn];
            name.clone_into(&mut replacement.name);
            cloud.register(replacement, tags["zone"].as_str().expect("a zone"));
            replacement.start(&[]);
            assert_eq!(cloud.lines("terminated", turn + 1), killed);
            wait_until_complete(cluster);
            assert_eq!(cloud.lines("started", 0).len(), turn + 1, "one machine is started for each failure");
            if turn + 1 < kills {
                reboot(cluster);
            }
        }
    });
    assert_eq!(cloud.lines("terminated", 0), killed);
    cluster.assert_writes_replicate("after all replacements");
}
