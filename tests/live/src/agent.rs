//! Starts, signals and queries one server process.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::net::{TcpListener, UdpSocket};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Output, Stdio};
use std::sync::{OnceLock, mpsc};

use parking_lot::Mutex;

use crate::TIMEOUT;
use crate::http::{Access, Response, request_with};
use crate::process::{Process, printed};
use crate::usage::Usage;

pub use crate::process::{run, run_with_stdin};

/// Autopilot acts sooner than by default, so that tests wait less. Servers get more time to respond, so that a busy
/// machine causes neither elections nor unhealthy servers.
const TEST_TIMING: [&str; 6] = [
    "--autopilot-server-stabilization-time=2s",
    "--autopilot-update-interval=300ms",
    "--autopilot-reconcile-interval=500ms",
    "--autopilot-last-contact-threshold=2s",
    "--raft-election-timeout=2s",
    "--raft-heartbeat-interval=200ms",
];

static BINARY: OnceLock<PathBuf> = OnceLock::new();

/// Makes [`binary`] return one that Cargo has already built.
///
/// # Panics
/// If another one is in use.
pub fn set_binary(path: &str) {
    assert_eq!(BINARY.get_or_init(|| path.into()), Path::new(path));
}

/// Returns the binary that `LIVE_BINARY` names, or builds one from the current source with this test's profile.
///
/// # Panics
/// If it does not build.
pub fn binary() -> &'static Path {
    BINARY.get_or_init(|| {
        if let Some(path) = std::env::var_os("LIVE_BINARY") {
            return path.into();
        }
        let test = std::env::current_exe().expect("the path of this test");
        let dir = test.ancestors().find(|dir| dir.join("examples").is_dir()).expect("target/<profile>");
        let mut build = Command::new(std::env::var("CARGO").unwrap_or_else(|_| "cargo".to_owned()));
        // Selecting examples too makes cargo reuse the artifacts of `cargo test`.
        build.args(["build", "--quiet", "--workspace", "--bin", "autopilot", "--example", "growth"]);
        build.args(["--example", "counter", "--example", "notes"]);
        build.current_dir(env!("CARGO_MANIFEST_DIR")).stdin(Stdio::null());
        // Cargo sets these for the test. The build script of ring watches them, so they would cause a full rebuild.
        for (name, _) in std::env::vars_os() {
            if ["CARGO_PKG_", "CARGO_MANIFEST_"]
                .iter()
                .any(|prefix| name.to_string_lossy().starts_with(prefix))
            {
                build.env_remove(name);
            }
        }
        if dir.ends_with("release") {
            build.arg("--release");
        }
        build.arg("--target-dir").arg(dir.parent().expect("the target directory"));
        assert!(build.status().expect("failed to run cargo").success(), "failed to build the agent");
        dir.join("autopilot")
    })
}

/// Returns an unused port below the ephemeral range, so that it is still free when its server restarts.
///
/// Tests in other processes need ports too, so each process reserves blocks of them by listening on the first port of
/// the block.
///
/// # Panics
/// If there is none.
pub fn free_port() -> u16 {
    const BLOCK: u16 = 50;
    static RESERVED: Mutex<(Vec<TcpListener>, Range<u16>)> = Mutex::new((Vec::new(), 0..0));
    let listen = |port: u16| TcpListener::bind(("127.0.0.1", port)).ok();
    let (listeners, ports) = &mut *RESERVED.lock();
    loop {
        let is_free = |port: &u16| listen(*port).is_some() && UdpSocket::bind(("127.0.0.1", *port)).is_ok();
        if let Some(port) = ports.find(is_free) {
            return port;
        }
        let mut blocks = (12_000..32_000).step_by(BLOCK.into());
        let (first, listener) = blocks.find_map(|port| Some((port, listen(port)?))).expect("a free port");
        listeners.push(listener);
        *ports = first + 1..first + BLOCK;
    }
}

/// A server process, running or stopped.
#[derive(Debug)]
pub struct Agent {
    /// The node name.
    pub name: String,
    /// The server id, by default the name.
    pub id: String,
    /// The data directory, which is kept across restarts.
    pub data: PathBuf,
    /// HTTP, as `127.0.0.1:port`.
    pub http: String,
    /// Raft, as `127.0.0.1:port`.
    pub raft: String,
    /// Gossip, as `127.0.0.1:port`.
    pub gossip: String,
    /// The network namespace to run in, if not the test's own.
    pub namespace: Option<PathBuf>,
    /// Whether the server keeps the default intervals and timeouts, instead of those for tests.
    pub default_timing: bool,
    /// Additional command-line flags.
    pub flags: Vec<String>,
    /// Environment variables, most of which name files.
    pub env: Vec<(&'static str, PathBuf)>,
    /// The example of `autopilot-node` that it runs in place of `autopilot agent`.
    pub example: Option<&'static str>,
    /// The credentials for requests to this server.
    pub access: Access,
    log: PathBuf,
    child: Option<Process>,
}

impl Agent {
    /// Creates a stopped server with unused ports, whose data and log go under `dir`.
    #[must_use]
    pub fn new(dir: &Path, name: &str) -> Self {
        let address = || format!("127.0.0.1:{}", free_port());
        Self {
            name: name.to_owned(),
            id: name.to_owned(),
            data: dir.join(name),
            http: address(),
            raft: address(),
            gossip: address(),
            namespace: None,
            default_timing: false,
            flags: Vec::new(),
            env: Vec::new(),
            example: None,
            access: Access::default(),
            log: dir.join(format!("{name}.log")),
            child: None,
        }
    }

    /// Returns the command that starts the server.
    #[must_use]
    pub fn command(&self) -> Command {
        let example = self.example.map(|name| binary().with_file_name("examples").join(name));
        let program = example.as_deref().unwrap_or_else(|| binary());
        let mut command = match &self.namespace {
            None => Command::new(program),
            Some(namespace) => {
                // `nsenter` execs the server, so signals reach it.
                let mut command = Command::new("nsenter");
                command.arg(format!("--net={}", namespace.display())).arg(program);
                command
            }
        };
        command.args(example.is_none().then_some("agent"));
        command.args(["--node-name", &self.name, "--node-id", &self.id, "--data-dir"]).arg(&self.data);
        command.args(["--raft-addr", &self.raft, "--http-addr", &self.http, "--gossip-addr", &self.gossip]);
        if !self.default_timing {
            command.args(TEST_TIMING);
        }
        command.args(&self.flags).envs(self.env.clone()).stdin(Stdio::null());
        command
    }

    /// Starts the server and waits until it reports that it is ready.
    ///
    /// # Panics
    /// If it does not become ready. The message includes its log.
    pub fn start(&mut self, extra_flags: &[&str]) {
        let log = File::options().create(true).append(true).open(&self.log).expect("a log file");
        let mut command = self.command();
        command.args(extra_flags).stdout(Stdio::piped()).stderr(log);
        let mut child = Process::start(&mut command);
        let output = child.0.stdout.take().expect("a pipe");
        self.child = Some(child);
        let (sender, ready) = mpsc::channel();
        std::thread::spawn(move || {
            let mut lines = BufReader::new(output).lines().map_while(Result::ok);
            let _ = sender.send(lines.find(|line| line.starts_with("agent ready: ")));
            // Drain the remaining output, so that the pipe does not fill up.
            lines.for_each(drop);
        });
        let line = ready.recv_timeout(TIMEOUT).ok().flatten();
        let Some(line) = line else { panic!("{} is not ready:\n{}", self.name, self.log_tail()) };
        for address in [&self.http, &self.raft, &self.gossip] {
            assert!(line.contains(address.as_str()), "{line:?} lacks {address}");
        }
        assert!(line.ends_with(&format!(" id={}", self.id)), "{line}");
    }

    /// Returns whether the server is running.
    #[must_use]
    pub const fn is_up(&self) -> bool {
        self.child.is_some()
    }

    /// Returns the process id, if the server is running.
    #[must_use]
    pub fn pid(&self) -> Option<u32> {
        self.child.as_ref().map(|child| child.0.id())
    }

    /// Returns the resource usage, or `None` if the server is stopped or the system does not report it.
    #[must_use]
    pub fn usage(&self) -> Option<Usage> {
        Usage::of(self.pid()?)
    }

    /// Kills the server with SIGKILL and waits for it to exit.
    pub fn kill(&mut self) {
        self.child = None;
    }

    /// Sends a signal, such as `STOP`. Does nothing if the server is stopped.
    pub fn signal(&self, name: &str) {
        if let Some(child) = &self.child {
            child.signal(name);
        }
    }

    /// Sends SIGTERM and waits for the server to exit.
    ///
    /// # Panics
    /// If it is not running, or does not exit.
    pub fn terminate(&mut self) -> ExitStatus {
        self.signal("TERM");
        self.wait_for_exit()
    }

    /// Waits for the server to exit by itself.
    ///
    /// # Panics
    /// If it is not running, or does not exit.
    pub fn wait_for_exit(&mut self) -> ExitStatus {
        self.child.take().expect("a running server").wait_for_exit()
    }

    /// Returns the whole log.
    #[must_use]
    pub fn log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// Waits until the log contains `text`. A server writes its log in the background, so a line may follow its event.
    ///
    /// # Panics
    /// On timeout.
    pub fn wait_for_log(&self, text: &str) {
        crate::wait_for(text, || if self.log().contains(text) { Ok(()) } else { Err(self.log_tail()) });
    }

    /// Returns the last lines of the log.
    #[must_use]
    pub fn log_tail(&self) -> String {
        let text = self.log();
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(30)..].join("\n")
    }

    /// Returns the URL of `path` on this server.
    #[must_use]
    pub fn url(&self, path: &str) -> String {
        let scheme = if self.access.ca.is_some() { "https" } else { "http" };
        format!("{scheme}://{}{path}", self.http)
    }

    /// Sends a request to this server.
    ///
    /// # Errors
    /// As [`request`](crate::http::request).
    pub fn request(&self, method: &str, path: &str, body: &[u8]) -> Result<Response, String> {
        request_with(&self.access, method, &self.url(path), body)
    }

    /// Runs the CLI against this server.
    #[must_use]
    pub fn run_cli(&self, arguments: &[&str]) -> Output {
        run(Command::new(binary()).args(arguments).args(["--http-addr", &self.http]))
    }

    /// Like [`Agent::run_cli`], but returns what the command printed.
    ///
    /// # Errors
    /// The same text, if it does not exit with 0.
    pub fn cli(&self, arguments: &[&str]) -> Result<String, String> {
        let output = self.run_cli(arguments);
        if output.status.success() { Ok(printed(&output)) } else { Err(printed(&output)) }
    }

    /// Runs a command of `operator autopilot` against this server.
    ///
    /// # Errors
    /// As [`Agent::cli`].
    pub fn operator(&self, arguments: &[&str]) -> Result<String, String> {
        self.cli(&[&["operator", "autopilot"], arguments].concat())
    }
}

impl Drop for Agent {
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            eprintln!("--- {} ---\n{}", self.name, self.log_tail());
        }
    }
}

/// Keeps frozen and partitioned servers in the configuration, because later faults assume the original members.
pub fn disable_dead_server_cleanup(agent: &mut Agent) {
    agent.flags.extend(["--autopilot-cleanup-dead-servers".to_owned(), "false".to_owned()]);
}
