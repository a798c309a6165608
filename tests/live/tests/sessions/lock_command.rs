//! The CLI command `autopilot lock`.

use std::path::Path;
use std::process::{Command, Stdio};

use live_tests::agent::{binary, free_port, run, run_with_stdin};
use live_tests::process::Process;
use live_tests::{Cluster, wait_for};

use super::{create_session, kv_entry, request};

/// Starts a process that leaves both its parent and its session, writes its id to `pid`, and waits.
const DAEMONIZING_SCRIPT: &str = "(setsid sleep 300 & echo $! > new); mv new pid; sleep 300";
/// The flags with which Consul marks a key as a lock.
const LOCK_FLAGS: u64 = 0x2ddc_cbc0_58a5_0c18;

fn lock(address: &str, flags: &[&str], command: &[&str]) -> Command {
    let mut lock = Command::new(binary());
    lock.args(["lock", "--http-addr", address]).args(flags).arg("job").args(command).stdin(Stdio::null());
    lock
}

/// A `lock` process, and the process id of a grandchild that its command started.
struct LockProcess(Process, String);

impl LockProcess {
    fn start(address: &str, dir: &Path) -> Self {
        // Ignored signals are inherited, so `lock` would ignore SIGHUP if the tests ran under `nohup`.
        let mut env = Command::new("env");
        env.arg("--default-signal").arg(binary()).stdin(Stdio::null());
        Self::run(env.args(lock(address, &["--ttl", "10s"], &[DAEMONIZING_SCRIPT]).get_args()), dir)
    }

    fn run(command: &mut Command, dir: &Path) -> Self {
        let file = dir.join("pid");
        let _ = std::fs::remove_file(&file);
        let process = Process::start(command.current_dir(dir));
        let grandchild =
            wait_for("the command", || std::fs::read_to_string(&file).map_err(|error| error.to_string()));
        Self(process, grandchild)
    }

    /// Whether the grandchild is running. A zombie has no command line.
    fn is_running(&self) -> bool {
        std::fs::read(format!("/proc/{}/cmdline", self.1.trim())).is_ok_and(|line| !line.is_empty())
    }

    fn wait_until_stopped(&mut self) -> Option<i32> {
        wait_for("the command to stop", || (!self.is_running()).then_some(()).ok_or_else(String::new));
        self.0.wait_for_exit().code()
    }
}

#[test]
fn command_gets_arguments_and_lock_index() {
    let cluster = Cluster::start(1);
    let address = &cluster.agents[0].http;
    let output = run(&mut lock(address, &["-name", "n"], &["printf", "%s|", "-name", "--ttl=x", "$HOME"]));
    assert_eq!(String::from_utf8_lossy(&output.stdout), "-name|--ttl=x|$HOME|");
    assert_eq!(
        run(&mut lock(address, &[], &["exit $((40 + AUTOPILOT_LOCK_INDEX))"])).status.code(),
        Some(42)
    );
    let huge_pages = ["grep", "THP_enabled", "/proc/self/status"];
    assert_eq!(
        run(&mut lock(address, &[], &huge_pages)).stdout,
        run(Command::new("env").args(huge_pages)).stdout
    );
    assert_eq!(request(&cluster.agents[0], "GET", "session/list", "").body.trim(), "[]");
}

#[test]
fn command_survives_failover_but_not_lock_loss() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader();
    let mut holder = LockProcess::start(&cluster.agents[leader].http, cluster.dir());
    cluster.agents[leader].kill();
    let agent = &cluster.agents[cluster.leader()];
    let refused = run(&mut lock(&agent.http, &["--timeout", "1s"], &["echo ran"]));
    assert!(
        refused.stdout.is_empty()
            && String::from_utf8_lossy(&refused.stderr).contains("another session holds it"),
        "{refused:?}"
    );
    assert!(holder.is_running());

    request(agent, "DELETE", "kv/job/.lock", "");
    assert_eq!(holder.wait_until_stopped(), Some(1));

    let mut holder = LockProcess::start(&agent.http, cluster.dir());
    holder.0.0.kill().expect("failed to kill");
    assert_eq!(holder.wait_until_stopped(), None);
    assert!(kv_entry(agent, "job/.lock")["Session"].is_string());
}

#[test]
fn command_stops_when_renewals_fail() {
    let cluster = Cluster::start(1);
    let mut holder = LockProcess::start(&cluster.agents[0].http, cluster.dir());
    cluster.agents[0].signal("STOP");
    assert_eq!(holder.wait_until_stopped(), Some(1));
}

#[test]
fn waiter_survives_outage_and_session_loss() {
    let mut cluster = Cluster::start(1);
    let (address, dir) = (cluster.agents[0].http.clone(), cluster.dir().to_owned());
    cluster.agents[0].kill();
    let mut first =
        Process::start(lock(&address, &["--name", "first"], &["touch held; sleep 300"]).current_dir(&dir));
    std::thread::sleep(std::time::Duration::from_millis(500));
    cluster.restart(0);
    wait_for("the first command", || dir.join("held").exists().then_some(()).ok_or_else(String::new));

    let mut waiter = Process::start(&mut lock(&address, &["--name", "waiter"], &["exit 7"]));
    let session = wait_for("the waiter's session", || {
        let list = request(&cluster.agents[0], "GET", "session/list", "").body;
        let sessions: Vec<serde_json::Value> = serde_json::from_str(&list).map_err(|_| list.clone())?;
        sessions
            .iter()
            .find(|it| it["Name"] == "waiter")
            .and_then(|it| it["ID"].as_str().map(str::to_owned))
            .ok_or(list)
    });
    request(&cluster.agents[0], "PUT", &format!("session/destroy/{session}"), "");
    first.signal("TERM");
    assert_eq!(first.wait_for_exit().code(), Some(1));
    assert_eq!(waiter.wait_for_exit().code(), Some(7));
}

#[test]
fn commands_never_overlap_after_suspend_or_key_deletion() {
    let cluster = Cluster::start(1);
    let (agent, dir) = (&cluster.agents[0], cluster.dir());
    let slow_to_stop = "trap 'sleep 2; rm busy; exit' TERM; touch busy; sleep 300 & wait";
    let mut holder = Process::start(lock(&agent.http, &[], &[slow_to_stop]).current_dir(dir));
    wait_for("the command", || dir.join("busy").exists().then_some(()).ok_or_else(String::new));
    holder.signal("TSTP");
    let mut waiter = Process::start(lock(&agent.http, &[], &["test ! -e busy"]).current_dir(dir));
    wait_for("the waiter's session", || {
        let list = request(agent, "GET", "session/list", "").body;
        if list.matches("\"ID\"").count() == 2 { Ok(()) } else { Err(list) }
    });
    // The waiter reads the key right after it has created its session.
    std::thread::sleep(std::time::Duration::from_secs(2));
    request(agent, "DELETE", "kv/job/.lock", "");
    assert_eq!(waiter.wait_for_exit().code(), Some(0), "the first command was still running");
    assert_eq!(holder.wait_for_exit().code(), Some(1));
}

/// Starts `lock`, and waits until it reports `reason` as the reason why it cannot acquire the lock.
fn waiter(address: &str, dir: &Path, reason: &str) -> Process {
    let log = dir.join("waiter.log");
    let errors = std::fs::File::create(&log).expect("a file");
    let waiter = Process::start(lock(address, &["--ttl=1h"], &["exit 7"]).stderr(errors));
    wait_for(reason, || {
        let text = std::fs::read_to_string(&log).expect("a log");
        if text.starts_with("Waiting for job/.lock: ") && text.contains(reason) { Ok(()) } else { Err(text) }
    });
    waiter
}

#[test]
fn mistakes_are_reported_and_change_nothing() {
    let cluster = Cluster::start(1);
    let agent = &cluster.agents[0];
    let refusal = |flags: &[&str]| {
        let output = run(&mut lock(&agent.http, flags, &["echo ran"]));
        assert!(output.stdout.is_empty() && output.status.code() == Some(1), "{output:?}");
        String::from_utf8_lossy(&output.stderr).into_owned()
    };
    assert!(refusal(&["--ttl=5s"]).contains("Invalid Session TTL"));
    for (flags, problem) in [(0xe0f6_9a2b_aa41_4de0_u64, "semaphore"), (0, "not a lock")] {
        request(agent, "PUT", &format!("kv/job/.lock?flags={flags}"), "data");
        let before = kv_entry(agent, "job/.lock");
        assert!(refusal(&[]).contains(problem));
        assert_eq!(kv_entry(agent, "job/.lock"), before);
    }
    let mut waiter = waiter(&format!("127.0.0.1:{}", free_port()), cluster.dir(), "cannot reach");
    waiter.signal("INT");
    assert_eq!(waiter.wait_for_exit().code(), Some(1));
}

#[test]
fn waiter_follows_new_servers_and_takes_released_key() {
    let mut cluster = Cluster::start(1);
    let service = create_session(&cluster.agents[0], r#"{"Name":"service","TTL":"1h"}"#);
    request(&cluster.agents[0], "PUT", &format!("kv/job/.lock?acquire={service}&flags={LOCK_FLAGS}"), "");
    let mut waiter = waiter(&cluster.agents[0].http, cluster.dir(), "\"service\"");
    let successor = cluster.add("n2", &[]);
    cluster.wait_until_stable();
    // The waiter refreshes its list of servers every five seconds. That must happen before the first server leaves.
    std::thread::sleep(std::time::Duration::from_secs(8));
    assert_eq!(request(&cluster.agents[0], "PUT", "agent/leave", "").status, 200);
    cluster.agents[0].wait_for_exit();
    request(
        &cluster.agents[successor],
        "PUT",
        &format!("kv/job/.lock?release={service}&flags={LOCK_FLAGS}"),
        "",
    );
    assert_eq!(waiter.wait_for_exit().code(), Some(7));
}

#[test]
fn daemon_outlives_exit_and_nohup_ignores_sighup() {
    let cluster = Cluster::start(1);
    let script = "sleep 300 >/dev/null 2>&1 & echo $! > new; mv new pid; until [ -e go ]; do sleep 0.1; done";
    let mut nohup = Command::new("nohup");
    nohup.arg(binary()).args(lock(&cluster.agents[0].http, &[], &[script]).get_args()).stdout(Stdio::null());
    let mut holder = LockProcess::run(&mut nohup, cluster.dir());
    holder.0.signal("HUP");
    std::fs::write(cluster.dir().join("go"), "").expect("failed to write the file");
    assert_eq!(holder.0.wait_for_exit().code(), Some(0));
    assert!(holder.is_running());
    assert!(Command::new("kill").arg(holder.1.trim()).status().expect("failed to run kill").success());
}

#[test]
fn signals_to_lock_stop_all_descendants() {
    let cluster = Cluster::start(1);
    let agent = &cluster.agents[0];
    for signal in ["TERM", "HUP", "USR1", "STOP"] {
        let mut holder = LockProcess::start(&agent.http, cluster.dir());
        holder.0.signal(signal);
        wait_for(signal, || (!holder.is_running()).then_some(()).ok_or_else(String::new));
        holder.0.signal("CONT");
        assert_ne!(holder.0.wait_for_exit().code(), Some(0));
        request(agent, "DELETE", "kv/job/.lock", "");
    }
}

#[test]
fn command_reads_password_from_terminal() {
    let cluster = Cluster::start(1);
    let (binary, address) = (binary().display(), &cluster.agents[0].http);
    let prompt =
        format!("'{binary}' lock --http-addr {address} job 'read word < /dev/tty; test $word = secret'");
    let input = cluster.dir().join("input");
    std::fs::write(&input, "secret\n").expect("failed to write the file");
    // `script` provides a terminal. With job control, a background job cannot read it.
    for (line, code) in [(prompt.clone(), 0), (format!("set -m; {prompt} & wait $!"), 1)] {
        let mut script = Command::new("script");
        script.env("SHELL", "/bin/sh").args(["--quiet", "--return", "--command", &line, "/dev/null"]);
        let output = run_with_stdin(script.stdin(std::fs::File::open(&input).expect("a file")));
        assert_eq!(output.status.code(), Some(code), "{output:?}");
        assert_eq!(String::from_utf8_lossy(&output.stdout).contains("needs the terminal"), code == 1);
    }
}
