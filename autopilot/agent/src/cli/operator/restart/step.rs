//! Restarts one server of a rolling restart: claims it, gets approval, runs the command, and waits for its recovery.

use std::io::Write;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use autopilot::internals::requests::StopAction;
use autopilot_operator::api::Reason;
use autopilot_operator::api::autopilot::{AutopilotState, Orders, RestartStatus, ServerState, Stop};
use autopilot_operator::duration::short;

use super::args::RestartArgs;
use crate::cli::child::{self, Child};
use crate::cli::client::{Method, Request, RequestError};
use crate::cli::failover::{Failover, is_permanent};
use crate::cli::interrupt::Interrupt;
use crate::cli::outcome::CommandError;
use crate::cli::refusal::Refusal;
use crate::cli::render::sanitize;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A claim and an approval each last a minute.
const RENEW_INTERVAL: Duration = Duration::from_secs(15);
/// How long to retry the release of a claim, which covers a failover.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(10);
/// Shorter waits are normal during a restart or a leadership transfer, and are not shown.
const REPORT_AFTER: Duration = Duration::from_secs(5);
/// How long an interrupted command has to exit.
const STOP_GRACE: Duration = Duration::from_secs(5);

/// Why a phase has not finished.
enum AttemptError {
    /// It may still finish.
    Retry(String),
    Failed(String),
}

impl From<RequestError> for AttemptError {
    fn from(error: RequestError) -> Self {
        match &error {
            RequestError::Refused { kind: Refusal::UnknownEndpoint, .. } => {
                Self::Failed(format!("{error}; the servers' version does not support rolling restarts"))
            }
            error if is_permanent(error) => Self::Failed(error.to_string()),
            error => Self::Retry(error.to_string()),
        }
    }
}

fn retry_because<T>(reasons: &[Reason]) -> Result<T, AttemptError> {
    Err(AttemptError::Retry(reasons.iter().map(Reason::sentence).collect::<Vec<_>>().join("; ")))
}

/// Returns the host of `HOST:PORT`, or of the first URL in a list.
fn host(address: &str) -> &str {
    let first = address.split(',').next().unwrap_or_default();
    let authority = first.split_once("://").map_or(first, |(_, rest)| rest).trim_end_matches('/');
    match authority.strip_prefix('[') {
        Some(bracketed) => bracketed.split(']').next().unwrap_or_default(),
        None => authority.split(':').next().unwrap_or_default(),
    }
}

/// One run of `rolling-restart`.
pub(super) struct RollingRestart<'a> {
    args: &'a RestartArgs,
    pub(super) cluster: Failover,
    interrupt: Interrupt,
    /// Identifies this run's claims.
    id: String,
    /// The servers that this run may have claimed. The last one is the current server.
    claimed: Vec<String>,
    /// When the claim on the current server was last renewed.
    renewed_at: Instant,
    /// When the restart of the current server times out.
    deadline: Instant,
    /// The prefix of the progress messages about the current server.
    label: String,
}

impl<'a> RollingRestart<'a> {
    pub(super) fn new(args: &'a RestartArgs, cluster: Failover) -> Result<Self, CommandError> {
        let interrupt = Interrupt::listen()
            .map_err(|error| CommandError::Aborted(format!("nothing was run: {error}")))?;
        let id = format!("{:016x}", rand::random::<u64>());
        let now = Instant::now();
        Ok(Self {
            args,
            cluster,
            interrupt,
            id,
            claimed: Vec::new(),
            renewed_at: now,
            deadline: now,
            label: String::new(),
        })
    }

    pub(super) fn state(&self) -> Result<AutopilotState, RequestError> {
        self.cluster.json(&state_request()).or_else(|_| self.cluster.json(&state_request()))
    }

    /// Handles one server. Its claim lasts until the next one is claimed, so that no other run can start in between.
    pub(super) fn restart(&mut self, server: &ServerState, label: String) -> Result<(), String> {
        let id = server.id.as_str();
        let started = Instant::now();
        self.label = label;
        self.deadline = started + self.args.timeout.min(Duration::from_secs(1 << 30));
        self.renewed_at = started;
        self.cluster.refresh();
        self.claimed.push(id.to_owned());
        self.wait_for("the claim", |run| Ok(run.claim(id)?))?;
        self.wait_for("the release of the previous server", |run| Ok(run.release_all_but(1)?))?;
        let generation = self.wait_for("approval", |run| run.approve(id))?;
        self.log("running the command");
        self.execute(server)?;
        let mut restart_index = None;
        self.wait_for("recovery", |run| run.check_recovered(id, generation, &mut restart_index))?;
        let verb = if self.args.no_restart { "healthy" } else { "restarted and healthy" };
        self.log(&format!("{verb} after {}", short(started.elapsed())));
        Ok(())
    }

    /// Releases every claim and approval. Returns a warning if that fails.
    pub(super) fn release_all(&mut self) -> Option<String> {
        let deadline = Instant::now() + RELEASE_TIMEOUT;
        loop {
            let error = self.release_all_but(0).err()?;
            if is_permanent(&error) || Instant::now() >= deadline {
                // A permanent error means that the claim was refused too.
                return (!is_permanent(&error))
                    .then(|| format!("The claim was not released, and expires within a minute: {error}"));
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    fn request(&self, method: Method, what: &str, server: &str) -> Request {
        let request =
            Request::new(method, format!("/operator/autopilot/{what}")).parameter("server", Some(server));
        request.parameter("run", Some(&self.id)).parameter("by", Some(&self.args.by))
    }

    fn claim(&mut self, server: &str) -> Result<(), RequestError> {
        self.cluster.send(&self.request(Method::Put, "restart", server), None)?;
        self.renewed_at = Instant::now();
        Ok(())
    }

    /// Releases the oldest claims, until `kept` remain.
    fn release_all_but(&mut self, kept: usize) -> Result<(), RequestError> {
        while self.claimed.len() > kept {
            self.cluster.send(&self.request(Method::Delete, "restart", &self.claimed[0]), None)?;
            self.claimed.remove(0);
        }
        Ok(())
    }

    fn status(&self, server: &str) -> Result<RestartStatus, RequestError> {
        self.cluster.json(&self.request(Method::Get, "restart", server))
    }

    fn safe_to_stop(&self, server: &str) -> Result<Stop, RequestError> {
        let request = self.request(Method::Put, "safe-to-stop", server);
        let response = self.cluster.send(&request, Some(409))?;
        self.cluster.decode(&request, &response)
    }

    /// Succeeds, with the server's generation, once no other voter is down and the leader has approved the stop.
    fn approve(&mut self, id: &str) -> Result<Option<u64>, AttemptError> {
        let state = self.state()?;
        let overrides: Orders =
            self.cluster.json(&Request::new(Method::Get, "/operator/autopilot/orders"))?;
        if let Some(obstacle) = obstacle(&state, id) {
            return Err(AttemptError::Retry(obstacle));
        }
        let mut held = overrides.leaving.iter().filter_map(|approval| state.servers.get(&approval.server));
        if let Some(other) = held.find(|other| other.is_voter() && other.id != id) {
            return Err(AttemptError::Retry(format!("voter {} is approved to stop", name(other))));
        }
        let status = self.status(id)?;
        // A server that is down has no known generation, so any generation proves its restart.
        if status.generation.is_none() && status.problems.is_empty() && !self.args.no_restart {
            let reason = "its restart could not be verified, because its start time is unknown; if the command itself waits for the restart, use --no-restart";
            return Err(AttemptError::Failed(reason.to_owned()));
        }
        let stop = self.safe_to_stop(id)?;
        match StopAction::after(stop.reasons.iter().map(|it| it.code.as_str()), false) {
            StopAction::Stop => {
                // This process may have been suspended for longer than a claim lasts.
                self.claim(id)?;
                Ok(status.generation)
            }
            StopAction::TransferLeadership => {
                let transfer = Request::new(Method::Post, "/operator/raft/transfer-leader")
                    .parameter("by", Some(&self.args.by));
                self.cluster.send(&transfer, None)?;
                self.log("transferred leadership");
                Err(AttemptError::Retry(String::new()))
            }
            StopAction::MakeRoom | StopAction::Wait => retry_because(&stop.reasons),
        }
    }

    /// Runs the user's restart command for a server, and renews the claim and the approval while it runs.
    fn execute(&mut self, server: &ServerState) -> Result<(), String> {
        let addresses = self.cluster.addresses();
        let endpoint = server.meta.get("client_url").filter(|_| addresses.is_empty());
        let endpoint = addresses.get(&server.id).or(endpoint).map_or("", String::as_str);
        let mut command = Command::new("sh");
        command.arg("-c").args(&self.args.exec).stdin(Stdio::null()).envs([
            ("AUTOPILOT_SERVER_ID", server.id.as_str()),
            ("AUTOPILOT_SERVER_NAME", &server.name),
            ("AUTOPILOT_SERVER_HOST", host(&server.address)),
            ("AUTOPILOT_SERVER_ENDPOINT", endpoint),
            ("AUTOPILOT_SERVER_VOTER", if server.is_voter() { "true" } else { "false" }),
        ]);
        let mut child = Child::spawn(&mut command).map_err(|error| format!("cannot run sh: {error}"))?;
        loop {
            if let Some(status) = child.exited() {
                return status
                    .success()
                    .then_some(())
                    .ok_or_else(|| format!("the command failed ({status})"));
            }
            let prompt = child
                .wants_terminal()
                .then(|| "the command wants terminal input, such as a password".to_owned());
            if let Some(reason) = prompt.or_else(|| self.sleep_or_abort(child::POLL_INTERVAL).err()) {
                child.stop(STOP_GRACE);
                return Err(format!(
                    "{reason}; the command was stopped, so check whether the server is running"
                ));
            }
            // Stopping a restart halfway does more harm than a lost claim, which the next phase reports.
            if self.renewed_at.elapsed() >= RENEW_INTERVAL && self.claim(&server.id).is_ok() {
                let _ = self.safe_to_stop(&server.id);
            }
        }
    }

    /// Succeeds once the server is healthy and has applied an entry that was written after its restart.
    /// `restart_index` is the leader's last index when the restart was detected.
    fn check_recovered(
        &mut self,
        id: &str,
        generation: Option<u64>,
        restart_index: &mut Option<u64>,
    ) -> Result<(), AttemptError> {
        let status = self.status(id)?;
        if status.problems.iter().any(|problem| problem.code == "not-member") {
            return Err(AttemptError::Failed(
                "it is no longer a member; if it has rejoined under a new id, skip that id".to_owned(),
            ));
        }
        if !self.args.no_restart && (status.generation == generation || status.generation.is_none()) {
            if !status.problems.is_empty() {
                return retry_because(&status.problems);
            }
            return Err(AttemptError::Retry(
                "it has not restarted yet (use --no-restart if the command restarts nothing)".to_owned(),
            ));
        }
        let restart_index = *restart_index.get_or_insert(status.leader_index);
        if !status.problems.is_empty() {
            return retry_because(&status.problems);
        }
        if status.last_index > restart_index && status.applied_index.is_none_or(|index| index > restart_index)
        {
            return Ok(());
        }
        if status.leader_index <= restart_index {
            // A renewal writes an entry.
            self.claim(id)?;
        }
        Err(AttemptError::Retry("it has not applied a new entry yet".to_owned()))
    }

    /// Repeats an attempt until it succeeds, and shows what it waits for.
    fn wait_for<T>(
        &mut self,
        what: &str,
        mut attempt: impl FnMut(&mut Self) -> Result<T, AttemptError>,
    ) -> Result<T, String> {
        // Compare reasons without their digits, so that a countdown is shown only once.
        let without_digits = |text: &str| text.replace(|c: char| c.is_ascii_digit(), "");
        let mut last = String::new();
        let mut last_logged = String::new();
        let started = Instant::now();
        self.sleep_or_abort(Duration::ZERO)?;
        loop {
            let due = self.claimed.last().cloned().filter(|_| self.renewed_at.elapsed() >= RENEW_INTERVAL);
            let renewal = due.map_or(Ok(()), |server| self.claim(&server));
            match renewal.map_err(AttemptError::from).and_then(|()| attempt(self)) {
                Ok(done) => return Ok(done),
                Err(AttemptError::Failed(reason)) => return Err(reason),
                Err(AttemptError::Retry(reason)) if reason.is_empty() => {}
                Err(AttemptError::Retry(reason)) => {
                    if without_digits(&reason) != last_logged && started.elapsed() >= REPORT_AFTER {
                        self.log(&format!("waiting for {what}: {reason}"));
                        last_logged = without_digits(&reason);
                    }
                    last = reason;
                }
            }
            self.sleep_or_abort(POLL_INTERVAL)
                .map_err(|reason| format!("{reason} while waiting for {what}: {last}"))?;
        }
    }

    /// Sleeps for `time`. Fails on a signal, or once the deadline has passed.
    fn sleep_or_abort(&self, time: Duration) -> Result<(), String> {
        if self.interrupt.wait(time) {
            return Err("interrupted".to_owned());
        }
        (Instant::now() < self.deadline)
            .then_some(())
            .ok_or_else(|| format!("timed out after {}", short(self.args.timeout)))
    }

    /// A closed standard output does not stop the run.
    fn log(&self, text: &str) {
        let _ = writeln!(std::io::stdout(), "{}: {}", self.label, sanitize(text));
    }
}

/// Returns the problem of the other voters for which this server's restart waits. An unhealthy server waits for none,
/// or two of them would wait for each other.
fn obstacle(state: &AutopilotState, id: &str) -> Option<String> {
    if state.servers.get(id).is_some_and(|server| !server.healthy) {
        return None;
    }
    let mut others = state.servers.values().filter(|other| other.is_voter() && other.id != id);
    let problem = others.find_map(|other| {
        let problem = other.reasons.iter().chain(&other.doubts).next()?;
        Some(format!("voter {}: {}", name(other), problem.sentence()))
    });
    // Without a tolerance, the leader could never be stopped, and its transfer would cut a voter off.
    let link = state.notes.iter().find(|note| note.code == "broken-link" && state.failure_tolerance == 0);
    problem.or(link.map(|note| note.sentence().to_owned()))
}

pub(super) fn state_request() -> Request {
    Request::new(Method::Get, "/operator/autopilot/state")
}

pub(super) fn name(server: &ServerState) -> String {
    sanitize(if server.name.is_empty() { &server.id } else { &server.name })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn three_voters(unhealthy: &[&str]) -> AutopilotState {
        let mut state = AutopilotState::default();
        for id in ["n1", "n2", "n3"] {
            let server = state.servers.entry(id.to_owned()).or_default();
            server.id = id.into();
            server.status = "voter".into();
            server.healthy = !unhealthy.contains(&id);
            server.reasons.extend((!server.healthy).then(|| Reason::new("not-ready", &"it hangs")));
        }
        state
    }

    #[test]
    fn unhealthy_voters_do_not_wait_for_each_other() {
        let state = three_voters(&["n1", "n2"]);
        assert_eq!(
            (obstacle(&state, "n1"), obstacle(&state, "n3").as_deref()),
            (None, Some("voter n1: it hangs"))
        );
    }

    #[test]
    fn broken_link_is_an_obstacle_without_a_tolerance() {
        let mut state = three_voters(&[]);
        state.notes.push(Reason::new("broken-link", &"n2 cannot reach n3"));
        assert_eq!(obstacle(&state, "n1").as_deref(), Some("n2 cannot reach n3"));
        state.failure_tolerance = 1;
        assert_eq!(obstacle(&state, "n1"), None);
    }

    #[test]
    fn host_is_extracted_from_addresses_and_urls() {
        for (address, host) in [
            ("10.0.0.1:8300", "10.0.0.1"),
            ("[fd00::2]:8300", "fd00::2"),
            ("https://a.example:2380,http://b:1", "a.example"),
        ] {
            assert_eq!(super::host(address), host);
        }
    }
}
