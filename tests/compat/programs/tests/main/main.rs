//! Runs the released programs as their guides say. A cluster must also survive the death of a server.

#![warn(clippy::all)]
#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "these tests wait for real processes"
)]

mod edits;

use std::fs::{self, File};
use std::io::Write;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use live_tests::agent::free_port;
use live_tests::http::{Access, Client, request};
use live_tests::process::{Process, printed, run};
use live_tests::{Cluster, TIMEOUT, wait_for};
use tempfile::TempDir;

fn succeed(command: &mut Command) -> String {
    let output = run(command);
    assert!(output.status.success(), "{}", printed(&output));
    printed(&output)
}

/// Each asserts its own results.
#[test]
fn programs_in_one_process_finish() {
    std::thread::scope(|scope| {
        for program in [
            env!("CARGO_BIN_EXE_released-application"),
            env!("CARGO_BIN_EXE_released-bare-core"),
            env!("CARGO_BIN_EXE_released-heal"),
            env!("CARGO_BIN_EXE_released-three-servers"),
        ] {
            scope.spawn(move || succeed(&mut Command::new(program)));
        }
    });
}

/// It computes for long, so this test waits without a deadline of its own.
#[test]
fn custom_promoters_choose_their_voters() {
    let output = Command::new(env!("CARGO_BIN_EXE_released-custom-promoter")).output().unwrap();
    assert!(output.status.success(), "{}", printed(&output));
}

#[test]
fn durable_counts_its_runs() {
    let dir = TempDir::new().unwrap();
    for expected in ["this is run 1", "this is run 2"] {
        assert_eq!(
            succeed(Command::new(env!("CARGO_BIN_EXE_released-durable")).arg(dir.path())).trim(),
            expected
        );
    }
}

/// A server whose output goes to a file.
struct Server {
    process: Process,
    output: PathBuf,
}

impl Server {
    fn start(program: &str, dir: &Path, arguments: &[&str]) -> Self {
        let output = dir.join(arguments[0]).with_extension("log");
        let file = File::create(&output).unwrap();
        let mut command = Command::new(program);
        command.args(arguments).current_dir(dir).env("SECRET", "example");
        command.stdin(Stdio::piped()).stdout(file.try_clone().unwrap()).stderr(file);
        Self { process: Process::start(&mut command), output }
    }

    fn output(&self) -> String {
        fs::read_to_string(&self.output).unwrap()
    }

    /// Waits until it has printed the text once more.
    fn wait_for_next(&self, text: &str) {
        let before = self.output().matches(text).count();
        wait_for(text, || {
            if self.output().matches(text).count() > before { Ok(()) } else { Err(self.output()) }
        });
    }

    /// Types a command, and returns the line that it prints.
    fn ask(&mut self, command: &str) -> String {
        let before = self.output().len();
        writeln!(self.process.0.stdin.as_mut().unwrap(), "{command}").unwrap();
        wait_for(command, || match self.output()[before..].split_once('\n') {
            Some((line, _)) => Ok(line.to_owned()),
            None => Err(self.output()),
        })
    }

    fn ask_until(&mut self, command: &str, is_expected: impl Fn(&str) -> bool) -> String {
        wait_for(command, || {
            let response = self.ask(command);
            if is_expected(&response) { Ok(response) } else { Err(response) }
        })
    }
}

#[test]
fn server_of_the_readme_writes_after_a_death() {
    // The program has fixed ports. This one is a lock, so that a concurrent run waits.
    let _ports =
        wait_for("the ports", || TcpListener::bind("127.0.0.1:7000").map_err(|error| error.to_string()));
    let dir = TempDir::new().unwrap();
    let start = |number: u16| {
        let arguments = [&*format!("n{number}"), &*format!("127.0.0.1:700{number}")];
        Server::start(env!("CARGO_BIN_EXE_released-readme"), dir.path(), &arguments)
    };
    let [first, second, third] = [1, 2, 3].map(start);
    third.wait_for_next("Ok(");
    drop(first);
    let replacement = start(4);
    replacement.wait_for_next("Ok(");
    second.wait_for_next("Ok(");
}

/// Returns the id and the address of three founders, and their list as arguments.
fn founders() -> ([(String, String); 3], Vec<String>) {
    let founders = [1, 2, 3].map(|number| (format!("n{number}"), format!("127.0.0.1:{}", free_port())));
    let list = founders.iter().map(|(id, address)| format!("{id}={address}")).collect();
    (founders, list)
}

#[test]
fn counter_of_the_library_guide_stops_and_restarts() {
    let (dir, (founders, list)) = (TempDir::new().unwrap(), founders());
    let start = |(id, address): &(String, String)| {
        let arguments = [id, address, id, &list[0], &list[1], &list[2]].map(String::as_str);
        Server::start(env!("CARGO_BIN_EXE_released-follow-leadership"), dir.path(), &arguments)
    };
    let wait_until_member = |server: &Server| {
        wait_for("the join", || server.output().find("is a member\n").ok_or_else(|| server.output()));
    };
    let is_number = |text: &str| text.parse::<u64>().is_ok();
    let mut servers = founders.each_ref().map(start);
    servers.iter().for_each(wait_until_member);
    servers[2].ask_until("add 5", is_number);
    servers[1].ask_until("health", |health| health.starts_with("1 may fail"));

    servers[0].ask_until("stop", |response| response == "stopped");
    assert!(servers[0].process.wait_for_exit().success());
    let sum = servers[1].ask_until("add 5", is_number);
    servers[0] = start(&founders[0]);
    wait_until_member(&servers[0]);
    assert_eq!(servers[0].ask_until("get", is_number), sum);
}

#[test]
fn own_server_applies_a_retry_once() {
    let (dir, (founders, list)) = (TempDir::new().unwrap(), founders());
    let [first, _second, _third] = founders.each_ref().map(|(id, address)| {
        let arguments = [id, address, address, id, &list[0], &list[1], &list[2]].map(String::as_str);
        Server::start(env!("CARGO_BIN_EXE_released-own-server"), dir.path(), &arguments)
    });
    let call = |server: usize, method, path: &str, token: &str| {
        let headers = vec![("authorization", "Bearer example".to_owned()), ("session", token.to_owned())];
        let client = Client::new(&Access { headers, ..Access::default() }, TIMEOUT).unwrap();
        wait_for(path, || {
            client.request(method, &format!("http://{}{path}", founders[server].1), b"blue")?.ok()
        })
    };
    let token = call(0, "POST", "/session", "");
    assert_eq!(call(1, "PUT", "/values/sky", &token), "1");
    drop(first);
    assert_eq!(call(2, "PUT", "/values/sky", &token), "1");
}

/// Starts three nodes, makes a write through a follower, and kills the leader. Returns the cluster and the response.
fn write_and_fail_over(program: &'static str, path: &str, body: &str) -> (Cluster, String) {
    let mut cluster = Cluster::start_with(3, |number, agent| {
        agent.example = Some(program);
        agent.flags.push(format!("--meta=rack=r{number}"));
        agent.access.headers.push(("content-type", "application/json".to_owned()));
    });
    let follower = &cluster.agents[cluster.follower()];
    let response = wait_for("the write", || follower.request("POST", path, body.as_bytes())?.ok());
    let leader = cluster.leader();
    cluster.agents[leader].kill();
    (cluster, response)
}

fn send(cluster: &Cluster, method: &str, path: &str) -> String {
    let url = cluster.agents[cluster.running()[0]].url(path);
    wait_for(path, || request(method, &url, b"")?.ok())
}

#[test]
fn counter_keeps_its_count() {
    let (cluster, count) = write_and_fail_over(env!("CARGO_BIN_EXE_released-counter"), "/counter", "");
    assert_eq!(send(&cluster, "GET", "/counter"), count);
}

#[test]
fn notes_keep_their_text() {
    let (cluster, length) =
        write_and_fail_over(env!("CARGO_BIN_EXE_released-notes"), "/notes/shopping", "milk");
    let note = send(&cluster, "GET", "/notes/shopping");
    assert!(note.starts_with("milk") && note.len().to_string() == length, "{note}");
}

#[test]
fn job_is_claimed() {
    let (cluster, _) = write_and_fail_over(env!("CARGO_BIN_EXE_released-jobs"), "/jobs", "sweep");
    let claim = send(&cluster, "POST", "/claims?lease_ms=1000&wait_ms=5000");
    assert!(claim.contains(r#""payload":"sweep""#), "{claim}");
}

#[test]
fn shop_keeps_its_stock() {
    let product = r#"{"AddProduct": {"name": "tea", "stock": 7}}"#;
    let (cluster, id) = write_and_fail_over(env!("CARGO_BIN_EXE_released-shop"), "/shop", product);
    assert_eq!(send(&cluster, "GET", &format!("/stock/{id}")), "7");
}
