//! Server processes of two Raft implementations, this repository's `raft` crate and hashicorp/raft. Each is driven by a
//! line protocol: one command in, one response out.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::{LazyLock, mpsc};

use live_tests::agent::free_port;
use live_tests::{TIMEOUT, go, wait_for};
use tempfile::TempDir;

static HASHICORP_BINARY: LazyLock<PathBuf> =
    LazyLock::new(|| go::build("tests/mixed/hashicorp", env!("CARGO_TARGET_TMPDIR")));

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Implementation {
    /// This repository's `raft` crate.
    Rust,
    /// The Go module hashicorp/raft.
    Hashicorp,
}

impl Implementation {
    pub(crate) const fn other(self) -> Self {
        match self {
            Self::Rust => Self::Hashicorp,
            Self::Hashicorp => Self::Rust,
        }
    }

    fn program(self) -> PathBuf {
        match self {
            Self::Rust => env!("CARGO_BIN_EXE_raft-member").into(),
            Self::Hashicorp => HASHICORP_BINARY.clone(),
        }
    }
}

#[derive(Debug)]
struct Process {
    child: Child,
    stdin: ChildStdin,
    responses: mpsc::Receiver<String>,
}

/// A server process, running or stopped.
#[derive(Debug)]
pub(crate) struct Member {
    pub(crate) id: String,
    pub(crate) implementation: Implementation,
    pub(crate) address: String,
    data: PathBuf,
    process: Option<Process>,
}

impl Member {
    pub(crate) fn new(dir: &Path, id: String, implementation: Implementation) -> Self {
        let data = dir.join(&id);
        Self { id, implementation, address: format!("127.0.0.1:{}", free_port()), data, process: None }
    }

    /// Starts the server with its existing data. With `voters`, it also bootstraps a cluster.
    pub(crate) fn start(&mut self, voters: Option<&str>) {
        std::fs::create_dir_all(&self.data).expect("a directory");
        let log = File::options().create(true).append(true).open(self.log()).expect("a log file");
        let mut command = Command::new(self.implementation.program());
        command.args([&self.id, &self.address]).arg(&self.data).args(voters);
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(log)
            .spawn()
            .expect("failed to spawn the process");
        let (stdin, output) = (child.stdin.take().expect("a pipe"), child.stdout.take().expect("a pipe"));
        let (sender, responses) = mpsc::channel();
        std::thread::spawn(move || {
            let lines = BufReader::new(output).lines().map_while(Result::ok);
            lines.map(|line| sender.send(line)).take_while(Result::is_ok).for_each(drop);
        });
        self.process = Some(Process { child, stdin, responses });
        assert_eq!(self.receive().as_deref(), Ok("ready"), "{} failed to start", self.id);
    }

    pub(crate) fn log(&self) -> PathBuf {
        self.data.with_extension("log")
    }

    pub(crate) const fn is_up(&self) -> bool {
        self.process.is_some()
    }

    /// Kills the server with SIGKILL and waits for it to exit.
    pub(crate) fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            let _ = process.child.kill();
            let _ = process.child.wait();
        }
    }

    fn receive(&self) -> Result<String, String> {
        let process = self.process.as_ref().ok_or("not running")?;
        match process.responses.recv_timeout(TIMEOUT) {
            Ok(response) => match response.strip_prefix("error: ") {
                Some(error) => Err(format!("{}: {error}", self.id)),
                None => Ok(response),
            },
            Err(mpsc::RecvTimeoutError::Disconnected) => panic!("{} has exited", self.id),
            Err(mpsc::RecvTimeoutError::Timeout) => panic!("{} did not respond", self.id),
        }
    }

    /// Sends a command and waits for the response.
    pub(crate) fn send(&self, command: &str) -> Result<String, String> {
        let mut stdin = &self.process.as_ref().ok_or("not running")?.stdin;
        writeln!(stdin, "{command}").map_err(|error| format!("{}: {error}", self.id))?;
        self.receive()
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            let log = std::fs::read_to_string(self.log()).unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            eprintln!(
                "--- {} ({:?}) ---\n{}",
                self.id,
                self.implementation,
                lines[lines.len().saturating_sub(30)..].join("\n")
            );
        }
    }
}

/// A cluster and the keys written to it.
#[derive(Debug)]
pub(crate) struct Cluster {
    pub(crate) members: Vec<Member>,
    written: BTreeMap<String, String>,
    /// The number of servers ever created.
    count: usize,
    dir: TempDir,
}

impl Cluster {
    /// Starts one server for each of these implementations. The first one bootstraps the cluster.
    pub(crate) fn bootstrap(implementations: [Implementation; 3]) -> Self {
        let dir = TempDir::new().expect("a temporary directory");
        let mut cluster = Self { members: Vec::new(), written: BTreeMap::new(), count: 0, dir };
        for implementation in implementations {
            cluster.create_member(implementation);
        }
        let voters: Vec<String> =
            cluster.members.iter().map(|member| format!("{}={}", member.id, member.address)).collect();
        // The bootstrapping server starts last, so that it can reach the others.
        for member in &mut cluster.members[1..] {
            member.start(None);
        }
        cluster.members[0].start(Some(&voters.join(",")));
        cluster
    }

    fn create_member(&mut self, implementation: Implementation) -> &mut Member {
        self.count += 1;
        self.members.push(Member::new(self.dir.path(), format!("n{}", self.count), implementation));
        self.members.last_mut().expect("the new member")
    }

    fn running(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| member.is_up())
    }

    fn find_leader(&self) -> Result<&Member, String> {
        let is_leader = |member: &&Member| member.send("is-leader").is_ok_and(|response| response == "true");
        self.running().find(is_leader).ok_or_else(|| "no leader".to_owned())
    }

    /// Transfers leadership to a server of this implementation, and returns its index.
    pub(crate) fn transfer_leadership_to(&self, implementation: Implementation) -> usize {
        wait_for("a leader of the requested implementation", || {
            let leader = self.find_leader()?;
            if leader.implementation == implementation {
                return Ok(self.members.iter().position(|member| member.id == leader.id).expect("a member"));
            }
            let target = self
                .running()
                .find(|member| member.implementation == implementation)
                .expect("a running server of this implementation");
            leader.send(&format!("transfer {}", target.id))?;
            Err(format!("transferring leadership to {}", target.id))
        })
    }

    /// Sends a command to the leader until it succeeds.
    pub(crate) fn execute(&self, command: &str) {
        wait_for(command, || self.find_leader()?.send(command));
    }

    /// Writes more entries than are kept behind a snapshot.
    pub(crate) fn write(&mut self, prefix: &str) {
        for number in 0..12 {
            let (key, value) = (format!("{prefix}-{number}"), format!("value-{number}"));
            self.execute(&format!("put {key}={value}"));
            self.written.insert(key, value);
        }
    }

    /// Waits until every running server has all written keys and the same configuration.
    pub(crate) fn wait_for_convergence(&self) {
        let pairs = self.written.iter().map(|(key, value)| format!("{key}={value} "));
        let content: String = pairs.collect();
        let mut ids: Vec<String> = self.members.iter().map(|member| format!("{}:voter", member.id)).collect();
        ids.sort();
        for member in self.running() {
            for (command, expected) in [("dump", &content), ("members", &ids.join(" "))] {
                wait_for(command, || {
                    let found = member.send(command)?;
                    if found == *expected {
                        Ok(())
                    } else {
                        Err(format!("{} has {found}, not {expected}", member.id))
                    }
                });
            }
        }
    }

    /// Starts an empty server, adds it as a voter, and returns its index.
    pub(crate) fn add(&mut self, implementation: Implementation) -> usize {
        let new_server = self.create_member(implementation);
        new_server.start(None);
        let command = format!("add {} {}", new_server.id, new_server.address);
        self.execute(&command);
        self.members.len() - 1
    }

    /// Removes a server from the configuration, and stops it.
    pub(crate) fn remove(&mut self, server: usize) {
        let id = self.members[server].id.clone();
        wait_for("the removal", || {
            let leader = self.find_leader()?;
            // An earlier attempt with an unknown outcome may have succeeded.
            if !leader.send("members")?.contains(&id) {
                return Ok(());
            }
            leader.send(&format!("remove {id}"))?;
            Err("the removal is not confirmed yet".to_owned())
        });
        self.members.remove(server);
    }

    /// Restarts a server with its existing data.
    pub(crate) fn restart(&mut self, server: usize) {
        self.members[server].start(None);
    }
}
