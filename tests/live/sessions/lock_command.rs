//! `autopilot lock`.

use std::path::Path;
use std::process::{Child, Command, Stdio};

use live_tests::agent::{binary, run};
use live_tests::{Cluster, wait};

use super::{ask, entry};

fn lock(address: &str, flags: &[&str], command: &[&str]) -> Command {
    let mut lock = Command::new(binary());
    lock.args(["lock", "--http-addr", address]).args(flags).arg("job").args(command).stdin(Stdio::null());
    lock
}

/// A `lock` process, and the process id of a grandchild.
struct Holder(Child, String);

impl Holder {
    fn start(address: &str, folder: &Path) -> Self {
        let file = folder.join("pid");
        let _ = std::fs::remove_file(&file);
        let mut command = lock(address, &["--ttl", "10s"], &["sleep 300 & echo $! > new; mv new pid; wait"]);
        let mut holder = Self(command.current_dir(folder).spawn().expect("the binary runs"), String::new());
        holder.1 = wait("the command", || std::fs::read_to_string(&file).map_err(|error| error.to_string()));
        holder
    }

    /// A zombie has no command line.
    fn is_running(&self) -> bool {
        std::fs::read(format!("/proc/{}/cmdline", self.1.trim())).is_ok_and(|line| !line.is_empty())
    }

    fn stops(&mut self) -> Option<i32> {
        wait("the command to stop", || (!self.is_running()).then_some(()).ok_or_else(String::new));
        self.exit_code()
    }

    fn exit_code(&mut self) -> Option<i32> {
        wait("lock to exit", || self.0.try_wait().ok().flatten().ok_or_else(String::new)).code()
    }

    fn signal(&self, name: &str) {
        let mut kill = Command::new("sh");
        kill.args(["-c", r#"kill -s "$0" "$1""#, name, &self.0.id().to_string()]);
        assert!(kill.status().expect("the shell runs").success());
    }
}

impl Drop for Holder {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn the_command_gets_its_arguments_and_the_lock_index_and_sets_the_exit_code() {
    let cluster = Cluster::start(1);
    let address = &cluster.agents[0].http;
    let output = run(&mut lock(address, &["-name", "n"], &["printf", "%s|", "-name", "--ttl=x", "$HOME"]));
    assert_eq!(String::from_utf8_lossy(&output.stdout), "-name|--ttl=x|$HOME|");
    assert_eq!(
        run(&mut lock(address, &[], &["exit $((40 + AUTOPILOT_LOCK_INDEX))"])).status.code(),
        Some(42)
    );
    assert_eq!(ask(&cluster.agents[0], "GET", "session/list", "").body.trim(), "[]");
}

#[test]
fn the_command_survives_its_server_and_stops_when_the_lock_is_lost_or_its_supervisor_dies() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader();
    let mut holder = Holder::start(&cluster.agents[leader].http, cluster.folder());
    cluster.agents[leader].kill();
    let agent = &cluster.agents[cluster.leader()];
    let refused = run(&mut lock(&agent.http, &["--timeout", "1s"], &["echo ran"]));
    assert!(
        refused.stdout.is_empty()
            && String::from_utf8_lossy(&refused.stderr).contains("another session holds it"),
        "{refused:?}"
    );
    assert!(holder.is_running());

    ask(agent, "DELETE", "kv/job/.lock", "");
    assert_eq!(holder.stops(), Some(1));

    let mut holder = Holder::start(&agent.http, cluster.folder());
    holder.0.kill().expect("killed");
    assert_eq!(holder.stops(), None);
    assert!(entry(agent, "job/.lock")["Session"].is_string());
}

#[test]
#[ignore = "slow"]
fn the_command_stops_when_no_renewal_succeeds() {
    let cluster = Cluster::start(1);
    let mut holder = Holder::start(&cluster.agents[0].http, cluster.folder());
    cluster.agents[0].signal("STOP");
    assert_eq!(holder.stops(), Some(1));
}

#[test]
#[ignore = "slow"]
fn a_waiter_outlasts_an_outage_and_the_loss_of_its_session() {
    let mut cluster = Cluster::start(1);
    let (address, folder) = (cluster.agents[0].http.clone(), cluster.folder().to_owned());
    cluster.agents[0].kill();
    let mut first = lock(&address, &["--name", "first"], &["touch held; sleep 300"]);
    let mut first = Holder(first.current_dir(&folder).spawn().expect("the binary runs"), String::new());
    std::thread::sleep(std::time::Duration::from_millis(500));
    cluster.restart(0);
    wait("the first command", || folder.join("held").exists().then_some(()).ok_or_else(String::new));

    let waiter = lock(&address, &["--name", "waiter"], &["exit 7"]).spawn().expect("the binary runs");
    let mut waiter = Holder(waiter, String::new());
    let session = wait("the waiter's session", || {
        let list = ask(&cluster.agents[0], "GET", "session/list", "").body;
        let sessions: Vec<serde_json::Value> = serde_json::from_str(&list).map_err(|_| list.clone())?;
        sessions
            .iter()
            .find(|it| it["Name"] == "waiter")
            .and_then(|it| it["ID"].as_str().map(str::to_owned))
            .ok_or(list)
    });
    ask(&cluster.agents[0], "PUT", &format!("session/destroy/{session}"), "");
    first.signal("TERM");
    assert_eq!(first.exit_code(), Some(1));
    assert_eq!(waiter.exit_code(), Some(7));
}

#[test]
fn neither_ctrl_z_nor_deleting_the_key_lets_two_commands_overlap() {
    let cluster = Cluster::start(1);
    let (agent, folder) = (&cluster.agents[0], cluster.folder());
    let slow_to_stop = "trap 'sleep 2; rm busy; exit' TERM; touch busy; sleep 300 & wait";
    let holder = lock(&agent.http, &[], &[slow_to_stop]).current_dir(folder).spawn();
    let mut holder = Holder(holder.expect("the binary runs"), String::new());
    wait("the command", || folder.join("busy").exists().then_some(()).ok_or_else(String::new));
    holder.signal("TSTP");
    let waiter = lock(&agent.http, &[], &["test ! -e busy"]).current_dir(folder).spawn();
    let mut waiter = Holder(waiter.expect("the binary runs"), String::new());
    wait("the waiter's session", || {
        let list = ask(agent, "GET", "session/list", "").body;
        if list.matches("\"ID\"").count() == 2 { Ok(()) } else { Err(list) }
    });
    // The waiter reads the key right after it has created its session.
    std::thread::sleep(std::time::Duration::from_secs(2));
    ask(agent, "DELETE", "kv/job/.lock", "");
    assert_eq!(waiter.exit_code(), Some(0), "the first command was still running");
    assert_eq!(holder.exit_code(), Some(1));
}
