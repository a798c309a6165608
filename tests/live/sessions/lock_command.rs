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
        wait("lock to exit", || self.0.try_wait().ok().flatten().ok_or_else(String::new)).code()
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
