//! Runs the example binaries that `cargo test` built, because users try them first.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use crate::support::restartable_address;

fn example(name: &str) -> Command {
    let test = std::env::current_exe().unwrap();
    let profile = test.ancestors().find(|dir| dir.join("examples").is_dir()).expect("target/<profile>");
    let path = profile.join("examples").join(format!("{name}{}", std::env::consts::EXE_SUFFIX));
    assert!(path.exists(), "`cargo test` without --test builds {}", path.display());
    Command::new(path)
}

fn run(name: &str) -> String {
    let output = example(name).output().unwrap();
    assert!(output.status.success(), "{name}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[test]
fn three_servers_survive_leader_loss() {
    assert!(run("three_servers").contains("the sum is 20"));
}

#[test]
fn durable_state_survives_restarts() {
    let dir = tempfile::tempdir().unwrap();
    for run in 1..=3 {
        let output = example("durable").arg(dir.path()).output().unwrap();
        assert_eq!(String::from_utf8_lossy(&output.stdout), format!("this is run {run}\n"));
    }
}

#[test]
fn three_bare_cores_agree_on_a_command() {
    let printed = run("bare_core");
    assert!(printed.contains(r#"[[b"hello"], [b"hello"], [b"hello"]]"#), "{printed}");
}

#[test]
fn job_runs_only_on_leader() {
    let printed = run("only_on_leader");
    let lines: Vec<_> = printed.lines().collect();
    assert!(lines.len() == 3 && lines[0].ends_with("does the job"), "{printed}");
    assert!(lines.iter().all(|line| *line == lines[0]), "{printed}");
}

/// A process of the `election` example, and the leader that it last printed. Killed on drop.
struct Process {
    child: Child,
    leader: Arc<Mutex<String>>,
}

impl Process {
    fn start(address: &str, peers: &[String]) -> Self {
        let mut child = example("election").arg(address).args(peers).stdout(Stdio::piped()).spawn().unwrap();
        let output = BufReader::new(child.stdout.take().unwrap());
        let leader = Arc::new(Mutex::new(String::from("nobody")));
        let latest = Arc::clone(&leader);
        thread::spawn(move || {
            for line in output.lines().map_while(Result::ok) {
                line.trim_start_matches("leader: ").clone_into(&mut latest.lock().unwrap());
            }
        });
        Self { child, leader }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Waits until all processes agree on a leader among them.
fn wait_for_agreement(processes: &BTreeMap<String, Process>) -> String {
    for _ in 0..6000 {
        let leaders: BTreeSet<_> = processes.values().map(|p| p.leader.lock().unwrap().clone()).collect();
        if let Some(leader) =
            leaders.first().filter(|leader| leaders.len() == 1 && processes.contains_key(*leader))
        {
            return leader.clone();
        }
        thread::sleep(Duration::from_millis(10));
    }
    panic!("no leader within a minute");
}

#[test]
fn election_processes_replace_killed_leader() {
    let peers = [(); 3].map(|()| restartable_address());
    let mut processes: BTreeMap<_, _> =
        peers.iter().map(|address| (address.clone(), Process::start(address, &peers))).collect();
    let first = wait_for_agreement(&processes);
    processes.remove(&first);
    wait_for_agreement(&processes);
}
