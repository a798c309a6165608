//! Runs the example `follow_leadership` as processes, through the steps of docs/guides/library.md.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// Only a hang takes this long.
const DEADLINE: Duration = Duration::from_secs(180);

fn example() -> Command {
    let test = std::env::current_exe().unwrap();
    let path = test.parent().unwrap().with_file_name("examples").join("follow_leadership");
    assert!(
        path.with_extension(std::env::consts::EXE_EXTENSION).exists(),
        "run `cargo build --examples` first"
    );
    Command::new(path)
}

struct Processes {
    directory: tempfile::TempDir,
    first_port: u16,
    running: BTreeMap<u16, Child>,
}

impl Processes {
    fn new() -> Self {
        // These are below the ports that the system hands out, so a server finds its own free after a restart.
        let is_free = |first: &u16| (0..10).all(|at| TcpListener::bind(("127.0.0.1", first + at)).is_ok());
        let mut ports = (10_000..20_000).step_by(10).cycle().skip(std::process::id() as usize % 1_000);
        let first_port = ports.by_ref().take(1_000).find(is_free).expect("ten free ports");
        Self { directory: tempfile::tempdir().unwrap(), first_port, running: BTreeMap::new() }
    }

    fn address(&self, server: u16) -> String {
        format!("127.0.0.1:{}", self.first_port + 2 * server)
    }

    fn start(&mut self, server: u16) {
        let (id, mut command) = (format!("n{server}"), example());
        command.args(["serve", &id, &self.address(server)]).arg(self.directory.path().join(&id));
        let child = self.running.entry(server).or_insert(command.stdout(Stdio::piped()).spawn().unwrap());
        let line = BufReader::new(child.stdout.take().unwrap()).lines().next().expect("it starts").unwrap();
        assert!(line.starts_with(&format!("{id} serves")), "{line}");
    }

    fn ask(&self, server: u16, request: &str) -> Result<String, String> {
        let output = example().args(["ask", &self.address(server), request]).output().unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap().trim().to_owned();
        if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
    }

    /// Repeats a request, because a busy machine may cause an election at any time.
    fn until(&self, server: u16, request: &str, is_expected: impl Fn(&Result<String, String>) -> bool) {
        let deadline = Instant::now() + DEADLINE;
        loop {
            let response = self.ask(server, request);
            if is_expected(&response) {
                return;
            }
            assert!(Instant::now() < deadline, "`{request}` on n{server}: {response:?}");
            std::thread::sleep(Duration::from_millis(200));
        }
    }

    fn join(&mut self, server: u16, through: u16) {
        self.start(server);
        self.until(through, &format!("join n{server} {}", self.address(server)), Result::is_ok);
    }

    /// Waits until the running servers are the only members and healthy voters, and have the same `count`.
    fn settle(&self, count: u64) {
        let members = Vec::from_iter(self.running.keys().map(|server| format!("n{server} voter healthy")));
        for server in self.running.keys() {
            self.until(*server, "health", |it| it.as_ref().is_ok_and(|it| it.lines().skip(1).eq(&members)));
            self.until(*server, "get", |it| it.as_ref().is_ok_and(|it| *it == count.to_string()));
        }
    }

    fn leader(&self) -> u16 {
        let server = *self.running.keys().next().unwrap();
        let health = std::iter::repeat_with(|| self.ask(server, "health")).take(100).find_map(Result::ok);
        health.expect("a leader")[1..2].parse().unwrap()
    }

    /// Adds to the counter and returns the sum. An attempt that fails may count too.
    fn add(&self, server: u16) -> u64 {
        let sum = std::cell::Cell::new(0);
        self.until(server, "add 5", |it| it.as_ref().map(|it| sum.set(it.parse().unwrap())).is_ok());
        sum.get()
    }

    fn exit(&mut self, server: u16, request: &str) {
        self.until(server, request, Result::is_ok);
        assert!(self.running.remove(&server).unwrap().wait().unwrap().success());
    }

    fn kill(&mut self, server: u16) {
        let mut child = self.running.remove(&server).unwrap();
        let _ = child.kill();
        child.wait().unwrap();
    }
}

impl Drop for Processes {
    fn drop(&mut self) {
        Vec::from_iter(self.running.keys().copied()).into_iter().for_each(|server| self.kill(server));
    }
}

#[test]
fn processes_start_join_reboot_and_replace_a_dead_machine() {
    let mut cluster = Processes::new();
    cluster.start(1);
    assert_eq!(cluster.ask(1, "init").unwrap(), "n1 leads");
    cluster.join(2, 1);
    cluster.join(3, 2);
    let count = cluster.add(3);
    cluster.settle(count);
    assert!(cluster.ask(2, "init").unwrap_err().contains("already has Raft state"));

    let rebooted = cluster.leader();
    let other = rebooted % 3 + 1;
    cluster.exit(rebooted, "stop");
    assert!(cluster.ask(other, "stop").is_err(), "a second stop would cost the quorum");
    let count = cluster.add(other);
    cluster.start(rebooted);
    cluster.settle(count);

    let dead = cluster.leader();
    cluster.kill(dead);
    let directory = cluster.directory.path().join(format!("n{dead}"));
    let refused = example().args(["serve", "n4", &cluster.address(4)]).arg(directory).output().unwrap();
    assert!(String::from_utf8_lossy(&refused.stderr).contains("belongs to server"), "{refused:?}");
    cluster.join(4, dead % 3 + 1);
    let count = cluster.add(4);
    cluster.settle(count);

    let members = Vec::from_iter(cluster.running.keys().copied());
    members.iter().for_each(|server| cluster.kill(*server));
    members.iter().for_each(|server| cluster.start(*server));
    cluster.settle(count);

    cluster.exit(cluster.leader(), "leave");
    cluster.settle(count);
}

#[test]
fn single_server_stops_and_a_server_that_has_left_is_readmitted() {
    let mut cluster = Processes::new();
    cluster.start(1);
    assert_eq!(cluster.ask(1, "init").unwrap(), "n1 leads");
    assert_eq!(cluster.ask(1, "leave n1").unwrap(), "n1 is the last server, and stays a member");
    for request in ["stop", "leave"] {
        cluster.exit(1, request);
        cluster.start(1);
        cluster.settle(0);
    }
    for request in ["stop n7", "leave n7"] {
        cluster.until(1, request, |it| it.as_ref().is_err_and(|it| it.contains("not-member")));
    }

    cluster.join(2, 1);
    cluster.until(1, "leave n2", Result::is_ok);
    let server = format!("n2 {}", cluster.address(2));
    cluster.until(1, &format!("join {server}"), |it| it.as_ref().is_err_and(|it| it.contains("add_server")));
    cluster.until(1, &format!("readmit {server}"), Result::is_ok);
    cluster.until(1, "health", |it| it.as_ref().is_ok_and(|it| it.contains("n2")));
}
