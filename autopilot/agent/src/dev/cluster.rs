//! The cluster that `autopilot dev` runs as child processes, with its observer and display.

use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use autopilot_operator::api::autopilot::Event;

use super::directory::Directory;
use super::observe::{Observation, Observer, ServerEndpoint, changes, followed_leader};
use super::process::{ServerProcess, Spec, StartError};
use super::screen::Screen;
use super::view::{Label, Origin, ProcessStatus, ServerInfo};
use crate::cli::interrupt::Interrupt;

/// The stabilization time: long enough to notice, short enough for a demo.
pub(super) const STABILIZATION: Duration = Duration::from_secs(3);

/// Settings of every server, faster than the defaults to keep the demo short.
const SETTINGS: [&str; 4] = ["--autopilot-update-interval", "500ms", "--autopilot-reconcile-interval", "1s"];

/// How many servers bootstrap the cluster.
pub(crate) const INITIAL_VOTERS: usize = 3;
/// How many join after it has formed.
pub(crate) const ADDED_SERVERS: usize = 2;

/// Exit code when Ctrl-C aborts a scenario or the shutdown, by shell convention.
pub(crate) const INTERRUPTED: u8 = 130;

/// A termination signal arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("interrupted")]
pub(crate) struct Interrupted;

/// One server and what this process did to it.
#[derive(Debug)]
struct Child {
    process: ServerProcess,
    label: Option<Label>,
    /// When it exited, if this process killed it.
    killed: Option<Instant>,
    /// Asked to stop by this process.
    stop_requested: bool,
    /// Its exit has been handled.
    exit_handled: bool,
}

impl Child {
    fn process_status(&mut self) -> ProcessStatus {
        match self.process.exit_status() {
            None => ProcessStatus::Running,
            Some(_) if self.killed.is_some() => ProcessStatus::Killed,
            Some(status) if self.stop_requested && status.success() => ProcessStatus::Stopped,
            Some(status) => ProcessStatus::Exited(status.to_string()),
        }
    }
}

/// The running cluster. Dropping it kills the servers, then removes their data.
#[derive(Debug)]
pub(crate) struct LocalCluster {
    // Declared before `directory`, so that the servers are killed before their data is removed.
    children: Vec<Child>,
    directory: Directory,
    program: PathBuf,
    observer: Observer,
    pub(crate) screen: Screen,
    pub(crate) interrupt: Interrupt,
}

impl LocalCluster {
    /// Creates a cluster without servers.
    pub(crate) fn new(directory: Directory, program: PathBuf, screen: Screen, interrupt: Interrupt) -> Self {
        Self { children: Vec::new(), directory, program, observer: Observer::default(), screen, interrupt }
    }

    /// Starts another server and returns its id. The first [`INITIAL_VOTERS`] bootstrap the cluster; later ones join.
    ///
    /// # Errors
    ///
    /// [`StartError`] if it does not become ready. The other servers are not affected.
    pub(crate) fn start(&mut self, label: Option<Label>) -> Result<String, StartError> {
        let id = format!("n{}-{:08x}", self.children.len() + 1, rand::random::<u32>());
        let child = self.launch(self.children.len(), &id, label)?;
        self.children.push(child);
        Ok(id)
    }

    /// Restarts an exited server with its data, and with its old label unless a new one is given.
    ///
    /// # Errors
    ///
    /// As [`start`](Self::start).
    pub(crate) fn restart(&mut self, id: &str, label: Option<Label>) -> Result<(), StartError> {
        let at = self.children.iter().position(|child| child.process.id == id);
        let at = at.expect("only a known server is restarted");
        self.children[at] = self.launch(at, id, label.or(self.children[at].label))?;
        Ok(())
    }

    fn launch(&mut self, at: usize, id: &str, label: Option<Label>) -> Result<Child, StartError> {
        let name = format!("n{}", at + 1);
        let join = self.running().next().map(|process| process.addresses.gossip.clone());
        let mut settings = SETTINGS.map(str::to_owned).to_vec();
        settings.push(format!("--autopilot-server-stabilization-time={}ms", STABILIZATION.as_millis()));
        settings.extend(label.into_iter().flat_map(flags));
        let process = ServerProcess::start(&Spec {
            program: &self.program,
            name: &name,
            id,
            directory: self.directory.path(),
            join: join.as_deref(),
            bootstrap_expect: (at < INITIAL_VOTERS).then_some(INITIAL_VOTERS),
            settings: &settings,
        })?;
        let labelled = match label {
            None => String::new(),
            Some(Label::Zone(zone)) => format!(" in zone {zone}"),
            Some(Label::Version(version)) => format!(" on version {version}"),
        };
        self.screen.log(Origin::Dev, format!("{name} started{labelled}: http://{}", process.addresses.http));
        Ok(Child { process, label, killed: None, stop_requested: false, exit_handled: false })
    }

    /// Runs a CLI command in a subprocess, against the first running server unless it names one.
    ///
    /// # Errors
    ///
    /// Returns the command's error output.
    pub(crate) fn command(&self, words: &[&str]) -> Result<(), String> {
        let address = self.running().next().map(|process| process.addresses.http.as_str());
        let mut command = Command::new(&self.program);
        command.args(words).env("AUTOPILOT_HTTP_ADDR", address.unwrap_or_default()).stdin(Stdio::null());
        let output = command.output().map_err(|error| error.to_string())?;
        if output.status.success() {
            return Ok(());
        }
        Err(String::from_utf8_lossy(&output.stderr).trim().to_owned())
    }

    /// Kills a server with SIGKILL and returns when it exited.
    pub(crate) fn kill(&mut self, id: &str) -> Instant {
        let child = self.children.iter_mut().find(|child| child.process.id == id);
        let child = child.expect("only a known server is killed");
        child.exit_handled = true;
        child.process.kill();
        let exited_at = Instant::now();
        child.killed = Some(exited_at);
        self.screen.log(Origin::Dev, format!("{} killed with SIGKILL", child.process.name));
        exited_at
    }

    /// The servers that are not known to have exited.
    pub(crate) fn running(&self) -> impl Iterator<Item = &ServerProcess> {
        self.children.iter().filter(|child| !child.exit_handled).map(|child| &child.process)
    }

    /// The servers that were killed and not restarted, with their exit times.
    pub(crate) fn killed(&self) -> Vec<(String, Instant)> {
        let killed = |child: &Child| Some((child.process.id.clone(), child.killed?));
        self.children.iter().filter_map(killed).collect()
    }

    /// The servers that can be queried.
    pub(crate) fn endpoints(&self) -> Vec<ServerEndpoint> {
        self.running()
            .map(|process| ServerEndpoint {
                id: process.id.clone(),
                name: process.name.clone(),
                http: process.addresses.http.clone(),
            })
            .collect()
    }

    /// The HTTP addresses of the running servers, except these.
    pub(crate) fn addresses(&self, except: &[String]) -> Vec<String> {
        let others = self.running().filter(|process| !except.contains(&process.id));
        others.map(|process| process.addresses.http.clone()).collect()
    }

    /// What this process knows about every server it started.
    pub(crate) fn server_infos(&mut self) -> Vec<ServerInfo> {
        let server_infos = self.children.iter_mut().map(|child| ServerInfo {
            process_status: child.process_status(),
            name: child.process.name.clone(),
            id: child.process.id.clone(),
            label: child.label,
            http: child.process.addresses.http.clone(),
            pid: child.process.pid(),
        });
        server_infos.collect()
    }

    pub(crate) fn name(&self, id: &str) -> String {
        let known = self.children.iter().find(|child| child.process.id == id);
        known.map_or_else(|| id.to_owned(), |child| child.process.name.clone())
    }

    pub(crate) fn names<'a>(&self, ids: impl IntoIterator<Item = &'a String>) -> String {
        let names: Vec<String> = ids.into_iter().map(|id| self.name(id)).collect();
        match names.split_last() {
            Some((last, others)) if !others.is_empty() => format!("{} and {last}", others.join(", ")),
            _ => names.concat(),
        }
    }

    /// Polls the cluster, logs the changes, redraws, and then waits for `pause`.
    ///
    /// Also returns a message for each server that exited unexpectedly.
    ///
    /// # Errors
    ///
    /// [`Interrupted`] once a termination signal has arrived.
    pub(crate) fn poll(&mut self, pause: Duration) -> Result<(Observation, Vec<String>), Interrupted> {
        let unexpected_exits = self.collect_exits();
        let observation = self.observer.poll(&self.endpoints());
        if let Some(state) = &observation.state {
            for change in changes(self.screen.state(), state) {
                if !change.is_covered_by(&observation.events) {
                    self.screen.log(Origin::Dev, change.text);
                }
            }
        }
        for event in &observation.events {
            self.screen.log(Origin::Autopilot, event_text(self, event));
        }
        self.screen.update(&observation);
        let server_infos = self.server_infos();
        self.screen.draw(&server_infos);
        if self.interrupt.wait(pause) { Err(Interrupted) } else { Ok((observation, unexpected_exits)) }
    }

    /// Redraws without polling, for when a poll would take longer than the interval being measured.
    ///
    /// # Errors
    ///
    /// [`Interrupted`] once a termination signal has arrived.
    pub(crate) fn refresh(&mut self, pause: Duration) -> Result<(), Interrupted> {
        let server_infos = self.server_infos();
        self.screen.draw(&server_infos);
        if self.interrupt.wait(pause) { Err(Interrupted) } else { Ok(()) }
    }

    /// The name of the leader that any running server follows, if that leader runs too.
    pub(crate) fn new_leader(&self) -> Option<String> {
        let current = self.running().find_map(|process| {
            let address = followed_leader(&process.addresses.http).ok()?;
            self.running().find(|leader| leader.addresses.raft == address)
        });
        current.map(|leader| leader.name.clone())
    }

    fn collect_exits(&mut self) -> Vec<String> {
        let mut unexpected_exits = Vec::new();
        for child in self.children.iter_mut().filter(|child| !child.exit_handled) {
            if let Some(status) = child.process.exit_status() {
                child.exit_handled = true;
                unexpected_exits.push(format!("{} exited unexpectedly ({status})", child.process.name));
            }
        }
        for message in &unexpected_exits {
            self.screen.log(Origin::Dev, message.clone());
        }
        unexpected_exits
    }

    /// Prints the table if standard output is not a terminal.
    pub(crate) fn print_table(&mut self) {
        let server_infos = self.server_infos();
        self.screen.print_table(&server_infos);
    }

    /// Stops the running servers that match `filter`, and waits until they exit, the deadline passes, or a second
    /// signal arrives. Returns a message for each one that did not exit cleanly.
    pub(crate) fn stop(&mut self, filter: impl Fn(&str) -> bool, deadline: Instant) -> Vec<String> {
        let running = |child: &&mut Child| !child.exit_handled && filter(&child.process.id);
        let mut failures = Vec::new();
        for child in self.children.iter_mut().filter(running) {
            child.stop_requested = true;
            child.process.request_stop();
        }
        for child in self.children.iter_mut().filter(running) {
            child.exit_handled = true;
            match child.process.wait_until(deadline, || self.interrupt.is_repeated()) {
                Some(status) if status.success() => {}
                Some(status) => failures.push(format!("{} failed ({status})", child.process.name)),
                None => failures.push(format!("{} is still running", child.process.name)),
            }
        }
        failures
    }

    /// Keeps data and logs, and returns their directory.
    pub(crate) fn keep_data(&mut self) -> String {
        self.directory.keep();
        self.directory.path().display().to_string()
    }

    /// Where data and logs are, if they are left in place.
    pub(crate) fn kept_data_dir(&self) -> Option<String> {
        self.directory.is_kept().then(|| self.directory.path().display().to_string())
    }

    /// The end of every server's log, for a report.
    pub(crate) fn log_tails(&self, lines: usize) -> String {
        let mut out = String::new();
        for child in &self.children {
            let process = &child.process;
            out.push_str(&format!("--- {} ({})\n", process.name, process.log.display()));
            for line in process.log_tail(lines) {
                out.push_str(&line);
                out.push('\n');
            }
        }
        out
    }
}

/// An event as a sentence, with the server's name in place of its id.
fn event_text(cluster: &LocalCluster, event: &Event) -> String {
    format!("{} {}: {}", cluster.name(&event.server), event.kind.replace('-', " "), event.text)
}

/// Returns the flags for a labelled server. These scenarios check who votes, so the contact threshold is raised to keep
/// a busy machine from looking like a server failure.
fn flags(label: Label) -> [String; 4] {
    let [flag, value] = match label {
        Label::Zone(zone) => ["--zone".to_owned(), zone.to_owned()],
        Label::Version(version) => ["--meta".to_owned(), format!("version={version}")],
    };
    [flag, value, "--autopilot-last-contact-threshold".to_owned(), "1s".to_owned()]
}
