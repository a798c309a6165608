//! Runs the example `follow_leadership` as processes, and kills them during each of its calls.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};

/// Only a hang takes this long.
const DEADLINE: Duration = Duration::from_secs(180);
const VOTERS: [u16; 3] = [1, 2, 3];

struct Process {
    child: Child,
    responses: Receiver<String>,
    /// The lines that begin with the server's id, which it prints by itself.
    notices: Receiver<String>,
}

/// Returns `None` if the process has ended.
fn next_line(lines: &Receiver<String>) -> Option<String> {
    let result = lines.recv_timeout(DEADLINE);
    assert_ne!(result, Err(RecvTimeoutError::Timeout));
    result.ok()
}

impl Process {
    fn send(&mut self, command: &str) {
        writeln!(self.child.stdin.as_mut().unwrap(), "{command}").unwrap();
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

struct Processes {
    running: BTreeMap<u16, Process>,
    directory: tempfile::TempDir,
    first_port: u16,
    has_tls: bool,
}

impl Processes {
    fn new(has_tls: bool, lowest: u16) -> Self {
        // These are below the ports that the system hands out, so a server finds its own free after a restart.
        let is_free = |first: &u16| (0..10).all(|at| TcpListener::bind(("127.0.0.1", first + at)).is_ok());
        let ports = (lowest..lowest + 2_000).step_by(10).cycle().skip(std::process::id() as usize % 200);
        let first_port = ports.take(200).find(is_free).expect("ten free ports");
        let directory = tempfile::tempdir().unwrap();

        let write = |name: &str, text: String| std::fs::write(directory.path().join(name), text).unwrap();
        let (key, mut authority) = (KeyPair::generate().unwrap(), CertificateParams::default());
        authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        write("ca.pem", authority.self_signed(&key).unwrap().pem());
        let issuer = Issuer::new(authority, key);
        for server in 1..10 {
            let key = KeyPair::generate().unwrap();
            let certificate = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
            write(&format!("n{server}.pem"), certificate.signed_by(&key, &issuer).unwrap().pem());
            write(&format!("n{server}.key"), key.serialize_pem());
        }
        Self { running: BTreeMap::new(), directory, first_port, has_tls }
    }

    fn address(&self, server: u16) -> String {
        format!("127.0.0.1:{}", self.first_port + server)
    }

    fn start(&mut self, server: u16) {
        let test = std::env::current_exe().unwrap();
        let profile = test.ancestors().find(|dir| dir.join("examples").is_dir()).expect("target/<profile>");
        let path = profile.join("examples").join("follow_leadership");
        let (id, mut command) = (format!("n{server}"), Command::new(path));
        command.args([&id, &self.address(server)]).arg(self.directory.path().join(&id));
        command.args(VOTERS.map(|voter| format!("n{voter}={}", self.address(voter))));
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        if self.has_tls {
            command.env("CERTIFICATES", self.directory.path());
        }
        let mut child = command.spawn().expect("run `cargo build --examples` first");
        let output = BufReader::new(child.stdout.take().unwrap());
        let ((response, responses), (notice, notices)) = (channel(), channel());
        std::thread::spawn(move || {
            for line in output.lines().map_while(Result::ok) {
                let _ =
                    if line.starts_with(&format!("{id} ")) { notice.send(line) } else { response.send(line) };
            }
        });
        assert!(next_line(&notices).expect("it starts").contains("listens"));
        self.running.insert(server, Process { child, responses, notices });
    }

    fn form(&mut self) {
        VOTERS.into_iter().for_each(|server| self.start(server));
        VOTERS.into_iter().for_each(|server| self.has_joined(server).unwrap());
    }

    fn has_joined(&self, server: u16) -> Result<(), String> {
        let notice = next_line(&self.running[&server].notices).expect("it runs");
        if notice.ends_with("is a member") { Ok(()) } else { Err(notice) }
    }

    fn ask(&mut self, server: u16, command: &str) -> String {
        let process = self.running.get_mut(&server).unwrap();
        process.send(command);
        next_line(&process.responses).expect("it runs")
    }

    /// Repeats a command, because a busy machine may cause an election at any time.
    fn until(&mut self, server: u16, command: &str, is_expected: impl Fn(&str) -> bool) -> String {
        let deadline = Instant::now() + DEADLINE;
        loop {
            let response = self.ask(server, command);
            if !response.starts_with("error") && is_expected(&response) {
                return response;
            }
            assert!(Instant::now() < deadline, "`{command}` on n{server}: {response}");
            std::thread::sleep(Duration::from_millis(200));
        }
    }

    fn exit(&mut self, server: u16, command: &str) {
        self.until(server, command, |_| true);
        assert!(self.running.remove(&server).unwrap().child.wait().unwrap().success());
    }

    /// Returns the count, on which the three voters must agree.
    fn count(&mut self) -> u64 {
        let counts = VOTERS.map(|server| self.until(server, "get", |_| true));
        assert!(counts.iter().all(|count| *count == counts[0]), "{counts:?}");
        counts[0].parse().unwrap()
    }

    /// Waits until the three are the only members, and healthy voters. Returns the leader, and then the followers.
    fn settle(&mut self) -> [u16; 3] {
        let is_settled = |it: &str| it.starts_with("1 may fail") && it.matches(';').count() == 3;
        let health = self.until(1, "health", is_settled);
        let mut servers = VOTERS;
        servers.sort_by_key(|server| !health.contains(&format!("n{server} leader")));
        servers
    }

    /// Makes a call on one server and writes on the others, and kills the victim meanwhile. Then checks each write against
    /// its response. Servers that have exited are started again.
    fn kill_during(&mut self, call: &str, caller: u16, victim: u16, delay: Duration) {
        let before = self.count();
        let mut sent = Vec::new();
        if call == "join" {
            self.start(caller);
        } else if call != "add" {
            sent.push((caller, None));
            self.running.get_mut(&caller).unwrap().send(call);
        }
        // Each write has its own digit of the count in base 4, which shows how often it was applied.
        for (digit, server) in (0..24).zip(VOTERS.into_iter().cycle()) {
            if call == "add" || server != caller {
                sent.push((server, Some(digit)));
                self.running.get_mut(&server).unwrap().send(&format!("add {}", 4_u64.pow(digit)));
            }
        }
        std::thread::sleep(delay);
        let mut killed = self.running.remove(&victim).unwrap();
        killed.child.kill().unwrap();
        killed.child.wait().unwrap();
        self.start(victim);

        let mut responses = Vec::new();
        let mut has_exited = false;
        for (server, digit) in sent {
            let response = next_line(if server == victim {
                &killed.responses
            } else {
                &self.running[&server].responses
            });
            let is_success = response.as_ref().is_some_and(|it| !it.starts_with("error"));
            has_exited |=
                digit.is_none() && is_success && server != victim && ["stop", "leave"].contains(&call);
            responses.extend(digit.map(|digit| (digit, response)));
        }
        if has_exited {
            assert!(self.running.remove(&caller).unwrap().child.wait().unwrap().success());
            self.start(caller);
        }
        if call == "join" {
            self.has_joined(caller).unwrap();
            self.exit(caller, "leave");
        } else if call == "leave" {
            let other = VOTERS.into_iter().find(|server| *server != caller).unwrap();
            // A leave with an unknown outcome may still remove it.
            if !has_exited {
                self.exit(caller, "leave");
                self.start(caller);
            }
            let refusal = self.has_joined(caller).unwrap_err();
            assert!(refusal.contains("call `add_server`"), "{refusal}");
            self.until(other, &format!("add_server n{caller} {}", self.address(caller)), |_| true);
        }

        // After this write, no earlier one can still be applied.
        self.until(1, "add 0", |_| true);
        let added = self.count() - before;
        for (digit, response) in responses {
            let times = added / 4_u64.pow(digit) % 4;
            let allowed = match response.as_deref() {
                Some(text) if text.starts_with("error: not added") => 0..=0,
                Some(text) if !text.starts_with("error") => 1..=1,
                _ => 0..=1,
            };
            assert!(allowed.contains(&times), "applied {times} times after {response:?}, during {call}");
        }
    }
}

fn survive_a_kill_during_each_call(has_tls: bool) {
    let mut cluster = Processes::new(has_tls, if has_tls { 14_000 } else { 12_000 });
    cluster.form();
    cluster.until(2, "get", |_| true);
    assert!(cluster.ask(2, "init").contains("already has Raft state"));

    let mut delays = [0, 2, 5, 10, 30].map(Duration::from_millis).into_iter().cycle();
    for call in ["add", "health", "remove-dead", "join", "stop", "leave"] {
        for position in 0..3 {
            let servers = cluster.settle();
            // The two tests share the cases between them: one calls on the leader, the other on a follower.
            let mut caller = servers[usize::from(has_tls || call == "add")];
            let mut victim = servers[position];
            if call == "join" {
                caller = 4 + position as u16;
                victim = if position == 2 { caller } else { victim };
            }
            cluster.kill_during(call, caller, victim, delays.next().unwrap());
        }
    }
    cluster.settle();
}

#[test]
fn processes_survive_a_kill_during_each_call() {
    survive_a_kill_during_each_call(false);
}

#[test]
fn processes_survive_a_kill_during_each_call_with_tls() {
    survive_a_kill_during_each_call(true);
}

/// A busy machine can cause an election, which fails the pending writes of a round. A stop must not do so.
#[test]
fn rolling_restarts_under_load_fail_no_write() {
    const DISTURBED_ROUNDS_MAX: usize = 2;
    const BURST: u64 = 150;
    let mut cluster = Processes::new(false, 16_000);
    cluster.form();
    let (mut written, mut errors) = (0, Vec::new());
    for round in 0..20 {
        let stopping = cluster.settle()[round % 3];
        // The others still write while the server stops.
        for (server, process) in &mut cluster.running {
            let count = if *server == stopping { BURST / 10 } else { BURST };
            (0..count).for_each(|_| process.send("add 1"));
        }
        let mut expect_writes = |process: &Process, count: u64| {
            for _ in 0..count {
                let response = next_line(&process.responses).expect("it runs");
                if response.starts_with("error") {
                    errors.push((round, response));
                }
            }
            count
        };
        written += expect_writes(&cluster.running[&stopping], BURST / 10);
        cluster.exit(stopping, "stop");
        for process in cluster.running.values() {
            written += expect_writes(process, BURST);
        }
        cluster.start(stopping);
        cluster.has_joined(stopping).unwrap();
    }
    let failed = errors.len() as u64;
    assert!(
        (written - failed..=written).contains(&cluster.count()),
        "{written} writes, of which {failed} failed"
    );
    errors.dedup_by_key(|(round, _)| *round);
    assert!(errors.len() <= DISTURBED_ROUNDS_MAX, "{errors:?}");
}
