//! Starts, stops and kills servers as child processes.
//!
//! A child cannot outlive this process. [`ServerProcess`] kills it on drop, which covers errors and panics. On any
//! other exit the OS closes the child's standard input, and `--exit-on-stdin-close` stops it.

use std::fs::File;
use std::io::{BufRead, BufReader, Read, Seek, SeekFrom, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, ExitStatus, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::time::{Duration, Instant};

/// How long a server may take to open its ports.
const READY_TIMEOUT: Duration = Duration::from_secs(20);

/// Number of log lines shown after a failed start.
const START_LOG_LINES: usize = 12;

/// How much of the end of a log is read for a report.
const LOG_TAIL_BYTES: u64 = 16 << 10;

/// Why a server did not start. Its process is no longer running.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StartError {
    /// Spawning the process failed.
    #[error("cannot start {name}: {error}")]
    System { name: String, error: std::io::Error },
    /// It exited before it was ready.
    #[error("{name} exited before it was ready ({status}); last log lines:\n{log}")]
    Exited { name: String, status: String, log: String },
    /// It did not print the ready line in time.
    #[error("{name} was not ready within {READY_TIMEOUT:?}; last log lines:\n{log}")]
    NotReady { name: String, log: String },
    /// Its first line was not a valid ready line.
    #[error("{name} printed an unexpected ready line: {line:?}")]
    BadReadyLine { name: String, line: String },
}

/// Where a server can be reached.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Addresses {
    /// HTTP, `host:port`.
    pub(crate) http: String,
    /// Raft, `host:port`.
    pub(crate) raft: String,
    /// Gossip, `host:port`.
    pub(crate) gossip: String,
}

/// Reads `agent ready: http=… raft=… gossip=… id=…`.
fn addresses(line: &str) -> Option<Addresses> {
    let rest = line.strip_prefix("agent ready:")?;
    let field = |name: &str| {
        rest.split_whitespace().find_map(|word| word.strip_prefix(name)?.strip_prefix('=')).map(str::to_owned)
    };
    Some(Addresses { http: field("http")?, raft: field("raft")?, gossip: field("gossip")? })
}

/// What to start.
#[derive(Debug, Clone)]
pub(crate) struct Spec<'a> {
    /// The path of the current executable.
    pub(crate) program: &'a Path,
    pub(crate) name: &'a str,
    pub(crate) id: &'a str,
    /// Holds every server's data directory and log.
    pub(crate) directory: &'a Path,
    /// The gossip address of a server to join.
    pub(crate) join: Option<&'a str>,
    /// The value of `--bootstrap-expect`; `None` to only join.
    pub(crate) bootstrap_expect: Option<usize>,
    /// Further arguments, the same for every server.
    pub(crate) settings: &'a [String],
}

#[derive(Debug)]
pub(crate) struct ServerProcess {
    pub(crate) name: String,
    pub(crate) id: String,
    pub(crate) addresses: Addresses,
    /// The file that receives its standard error.
    pub(crate) log: PathBuf,
    child: Child,
    stdin: Option<ChildStdin>,
    exit_status: Option<ExitStatus>,
}

impl ServerProcess {
    /// Starts a server and waits until its ports are open.
    ///
    /// # Errors
    ///
    /// [`StartError`]; the process has then exited.
    pub(crate) fn start(spec: &Spec<'_>) -> Result<Self, StartError> {
        let name = spec.name.to_owned();
        let log = spec.directory.join(format!("{name}.log"));
        let mut child = command(spec, &log)
            .and_then(|mut command| command.spawn())
            .map_err(|error| StartError::System { name: name.clone(), error })?;
        let stdin = child.stdin.take();
        let stdout = child.stdout.take().expect("standard output is piped");
        let ready = first_line(stdout, log.clone());
        // From here on, dropping the value kills the process.
        let unknown = Addresses { http: String::new(), raft: String::new(), gossip: String::new() };
        let mut server =
            Self { name, id: spec.id.to_owned(), addresses: unknown, log, child, stdin, exit_status: None };
        server.addresses = server.wait_ready(&ready)?;
        Ok(server)
    }

    fn wait_ready(&mut self, ready: &Receiver<String>) -> Result<Addresses, StartError> {
        let name = self.name.clone();
        match ready.recv_timeout(READY_TIMEOUT) {
            Ok(line) => addresses(&line).ok_or(StartError::BadReadyLine { name, line }),
            Err(RecvTimeoutError::Timeout) => {
                Err(StartError::NotReady { name, log: self.log_tail(START_LOG_LINES).join("\n") })
            }
            // A server closes standard output only by exiting.
            Err(RecvTimeoutError::Disconnected) => {
                let status =
                    self.child.wait().map_or_else(|error| error.to_string(), |status| status.to_string());
                Err(StartError::Exited { name, status, log: self.log_tail(START_LOG_LINES).join("\n") })
            }
        }
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Returns the exit status, if the process has exited.
    pub(crate) fn exit_status(&mut self) -> Option<ExitStatus> {
        if self.exit_status.is_none() {
            // An error means that the child was already reaped, so it is not running either way.
            self.exit_status = self.child.try_wait().ok().flatten();
        }
        self.exit_status
    }

    /// Kills the process with SIGKILL and waits until it has exited.
    pub(crate) fn kill(&mut self) {
        // Killing fails only for a process that ended already.
        let _ = self.child.kill();
        self.exit_status = self.exit_status.or(self.child.wait().ok());
    }

    /// Asks the server to stop, without waiting.
    pub(crate) fn request_stop(&mut self) {
        self.stdin = None;
    }

    /// Waits for the process to exit. Returns `None` if it is still running at the deadline or once `cancelled` is
    /// true.
    pub(crate) fn wait_until(
        &mut self,
        deadline: Instant,
        cancelled: impl Fn() -> bool,
    ) -> Option<ExitStatus> {
        loop {
            let status = self.exit_status();
            if status.is_some() || Instant::now() >= deadline || cancelled() {
                return status;
            }
            // The standard library cannot wait for a child with a timeout, so poll.
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    pub(crate) fn log_tail(&self, lines: usize) -> Vec<String> {
        tail(&self.log, lines)
    }
}

impl Drop for ServerProcess {
    fn drop(&mut self) {
        if self.exit_status().is_none() {
            self.kill();
        }
    }
}

fn command(spec: &Spec<'_>, log: &Path) -> std::io::Result<Command> {
    let mut command = Command::new(spec.program);
    command
        .args([
            "agent",
            "--exit-on-stdin-close",
            "--node-name",
            spec.name,
            "--node-id",
            spec.id,
            "--data-dir",
        ])
        .arg(spec.directory.join(spec.name))
        .args(["--raft-addr", "127.0.0.1:0", "--http-addr", "127.0.0.1:0", "--gossip-addr", "127.0.0.1:0"])
        .args(spec.settings);
    if let Some(expect) = spec.bootstrap_expect {
        command.args(["--bootstrap-expect", &expect.to_string()]);
    }
    if let Some(address) = spec.join {
        command.args(["--join", address]);
    }
    command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(File::options().create(true).append(true).open(log)?)
        // Only the parent receives Ctrl-C, and then stops its children gracefully.
        .process_group(0);
    Ok(command)
}

/// Returns the first line of a stream and appends the rest to a file, so that the writer never blocks.
fn first_line(stream: impl Read + Send + 'static, log: PathBuf) -> Receiver<String> {
    let (send, receive) = sync_channel(1);
    std::thread::spawn(move || {
        let mut lines = BufReader::new(stream).lines().map_while(Result::ok);
        if let Some(line) = lines.next() {
            // The receiver is gone if the start timed out.
            let _ = send.send(line);
        }
        drop(send);
        let mut log = File::options().append(true).open(log).ok();
        for line in lines {
            if let Some(log) = &mut log {
                // A full disk must not block the server; the log is best effort.
                let _ = writeln!(log, "{line}");
            }
        }
    });
    receive
}

fn tail(path: &Path, lines: usize) -> Vec<String> {
    let read = || -> std::io::Result<Vec<u8>> {
        let mut file = File::open(path)?;
        let length = file.metadata()?.len();
        file.seek(SeekFrom::Start(length.saturating_sub(LOG_TAIL_BYTES)))?;
        let mut bytes = Vec::new();
        file.take(LOG_TAIL_BYTES).read_to_end(&mut bytes)?;
        Ok(bytes)
    };
    match read() {
        Ok(bytes) => {
            let text = String::from_utf8_lossy(&bytes);
            let all: Vec<&str> = text.lines().collect();
            all[all.len().saturating_sub(lines)..].iter().map(|line| (*line).to_owned()).collect()
        }
        Err(error) => vec![format!("(cannot read {}: {error})", path.display())],
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    /// A program that stands in for the server.
    fn script(directory: &Path, body: &str) -> PathBuf {
        let path = directory.join("program");
        std::fs::write(&path, format!("#!/bin/sh\n{body}\n")).expect("write succeeds");
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)).expect("executable");
        path
    }

    /// A file cannot be executed while it is open for writing, and another test's child inherits that descriptor until
    /// it calls exec. So run one test at a time.
    static SPAWN_LOCK: std::sync::Mutex<()> = std::sync::Mutex::new(());

    fn start(body: &str) -> (tempfile::TempDir, Result<ServerProcess, StartError>) {
        let _guard = SPAWN_LOCK.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        let directory = tempfile::tempdir().expect("a directory");
        let program = script(directory.path(), body);
        let spec = Spec {
            program: &program,
            name: "n1",
            id: "id-1",
            directory: directory.path(),
            join: Some("h:1"),
            bootstrap_expect: Some(3),
            settings: &["--log-level=debug".to_owned()],
        };
        let server = ServerProcess::start(&spec);
        (directory, server)
    }

    const READY: &str = "echo 'agent ready: http=127.0.0.1:1 raft=127.0.0.1:2 gossip=127.0.0.1:3 id=id-1'";

    #[test]
    fn ready_line_is_parsed() {
        let parsed = addresses("agent ready: http=127.0.0.1:1 raft=127.0.0.1:2 gossip=127.0.0.1:3 id=a")
            .expect("a valid ready line");
        assert_eq!(parsed.http, "127.0.0.1:1");
        assert_eq!(parsed.raft, "127.0.0.1:2");
        assert_eq!(parsed.gossip, "127.0.0.1:3");
        assert_eq!(addresses("agent ready: http=127.0.0.1:1"), None);
        assert_eq!(addresses("listening"), None);
    }

    #[test]
    fn server_gets_arguments_and_stops_on_request() {
        let (directory, server) = start(&format!("{READY}; echo \"$@\" >&2; cat; exit 7"));
        let mut server = server.expect("ready");
        assert_eq!(server.addresses.http, "127.0.0.1:1");
        assert_eq!(server.exit_status(), None);
        server.request_stop();
        let status = server.wait_until(Instant::now() + Duration::from_secs(60), || false);
        assert_eq!(status.and_then(|status| status.code()), Some(7));
        let expected = format!(
            "agent --exit-on-stdin-close --node-name n1 --node-id id-1 --data-dir {}/n1 --raft-addr 127.0.0.1:0 \
             --http-addr 127.0.0.1:0 --gossip-addr 127.0.0.1:0 --log-level=debug --bootstrap-expect 3 --join h:1",
            directory.path().display()
        );
        assert_eq!(server.log_tail(5), [expected]);
    }

    #[test]
    fn kill_terminates_the_process() {
        let (_directory, server) = start(&format!("{READY}; cat"));
        let mut server = server.expect("ready");
        server.kill();
        assert_eq!(
            server.exit_status().map(|status| status.to_string()),
            Some("signal: 9 (SIGKILL)".to_owned())
        );
    }

    #[test]
    fn early_exit_is_reported() {
        let (_directory, server) = start("echo no port >&2; exit 3");
        let error = server.expect_err("early exit").to_string();
        assert_eq!(error, "n1 exited before it was ready (exit status: 3); last log lines:\nno port");
        let (_directory, server) = start("echo hello; cat");
        assert!(matches!(server, Err(StartError::BadReadyLine { .. })), "invalid ready line");
    }

    #[test]
    fn log_tail_returns_last_lines() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(file.path(), "a\nb\nc\n").expect("write succeeds");
        assert_eq!(tail(file.path(), 2), ["b", "c"]);
        assert_eq!(tail(file.path(), 9), ["a", "b", "c"]);
        assert!(tail(Path::new("/no/such/file"), 1)[0].starts_with("(cannot read"));
    }
}
