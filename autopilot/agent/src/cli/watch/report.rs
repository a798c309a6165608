//! The result of one poll by the watcher, as JSON and as text.

use autopilot::plan::Plan;
use autopilot::{ClusterError, Event, EventKind, State};
use autopilot_etcd::{Report, WatcherMode};
use autopilot_operator::api::Reason;
use autopilot_operator::api::autopilot::{AutopilotState, ServerState};
use autopilot_operator::duration::{GoDuration, short};
use serde::Serialize;

use crate::cli::quorum::quorum_at_risk;
use crate::cli::render::{Cell, Palette, Style, Table, sanitize, truncate};
use crate::notes;

/// The agent's autopilot state, with additional keys.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct PollReport {
    /// The watcher's mode: `watching`, `acting`, `waiting` or `unreachable`.
    #[serde(rename = "Duty")]
    mode: Reason,
    #[serde(flatten)]
    pub(super) state: AutopilotState,
    steps: Vec<Step>,
    pub(super) events: Vec<EventRecord>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Step {
    action: String,
    server: String,
    wait: GoDuration,
    reason: Reason,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct EventRecord {
    pub(super) kind: String,
    pub(super) server: String,
    pub(super) reason: Reason,
}

impl PollReport {
    pub(super) fn new(poll: &Result<Report, ClusterError>, events: &[Event]) -> Self {
        // Refusals are already listed as decisions. Ledger events are omitted too, because the health history that a
        // watcher stores is usually stale, by design.
        let events = events.iter().filter(|event| {
            !matches!(event.what, EventKind::Refused | EventKind::LedgerTaken | EventKind::LedgerRefused)
        });
        let events = events.map(|Event { what, server, reason, .. }| EventRecord {
            kind: what.to_string(),
            server: server.to_string(),
            reason: Reason::new(reason.code(), reason),
        });
        let report = match poll {
            Ok(report) => report,
            Err(error) => {
                let state = AutopilotState::new(&State::default(), &Plan::default(), autopilot::Time::ZERO);
                return Self {
                    mode: Reason::new(notes::UNREACHABLE, error),
                    state,
                    steps: Vec::new(),
                    events: events.collect(),
                };
            }
        };
        let mut state = AutopilotState::new(&report.state, &report.plan, report.state.at);
        state.notes = report.notes.iter().map(|note| Reason::new(note.code, &note.text)).collect();
        state.notes.extend(report.findings.iter().map(|finding| Reason::new(&finding.code, &finding.text)));
        let mode = match &report.duty {
            WatcherMode::Watching => Reason::new(notes::WATCHING, &"nothing is changed without --act"),
            WatcherMode::Acting => Reason::new(notes::ACTING, &"this watcher holds the lock"),
            WatcherMode::Waiting(reason) => Reason::new(notes::WAITING, reason),
        };
        let steps = report.proposal.iter().flat_map(|proposal| &proposal.steps).map(|step| Step {
            action: step.planned.step.action().to_string(),
            server: step.planned.step.id().to_string(),
            wait: GoDuration::of_millis(step.wait),
            reason: Reason::new(step.planned.reason.code(), &step.planned.reason),
        });
        Self { mode, state, steps: steps.collect(), events: events.collect() }
    }

    /// A summary without counters and timers. Non-terminal output is printed only when this changes.
    pub(super) fn summary(&self) -> Vec<String> {
        let servers = self.state.servers.values().map(|it| format!("{} {} {}", it.id, it.status, it.healthy));
        let steps = self.steps.iter().map(|step| format!("{} {}", step.action, step.server));
        let notes = self.state.notes.iter().chain([&self.mode]).map(|note| {
            // The reason in parentheses may hold a countdown.
            match note.text.split_once('(') {
                Some((cause, _)) if note.code == "low-tolerance" => cause.to_owned(),
                _ => note.text.clone(),
            }
        });
        servers.chain(steps).chain(notes).collect()
    }

    fn name<'a>(&'a self, id: &'a str) -> &'a str {
        self.state
            .servers
            .get(id)
            .map(|server| server.name.as_str())
            .filter(|name| !name.is_empty())
            .unwrap_or(id)
    }

    /// Returns the health headline and the member table.
    pub(super) fn table(&self, palette: Palette, width: usize) -> Vec<String> {
        let AutopilotState { servers, severity, failure_tolerance, .. } = &self.state;
        if servers.is_empty() {
            return Vec::new();
        }
        let mut servers: Vec<&ServerState> = servers.values().collect();
        servers.sort_by_key(|server| (server.name.is_empty(), &server.name));
        let mut table = Table::new(&["Member", "ID", "Role", "Health", "Version", "Index", "Peer URL"]);
        for server in servers {
            let health = match server.healthy {
                true => Cell::styled("healthy", Style::Good),
                false => Cell::styled("unhealthy", Style::Bad),
            };
            let role = if server.is_voter() { &server.status } else { "learner" };
            let ServerState { name, id, version, last_index, address, .. } = server;
            table.row([
                name.into(),
                id.into(),
                role.into(),
                health,
                version.into(),
                last_index.to_string().into(),
                address.into(),
            ]);
        }
        let mut head = vec![format!("etcd: {severity}, failure tolerance {failure_tolerance}")];
        head.extend(quorum_at_risk(&self.state).map(|line| truncate(&line, width)));
        [head, vec![String::new()], table.lines(palette, width), vec![String::new()]].concat()
    }

    /// Returns the explanations and planned steps.
    pub(super) fn explanations(&self) -> Vec<String> {
        let mut lines = vec![format!("{}: {}", self.mode.code, self.mode.text)];
        let is_planned = |id: &str| self.steps.iter().any(|step| step.server == id);
        // Without a leader every member is unhealthy for the same reason, which a note reports.
        for server in self.state.servers.values().filter(|_| !self.state.leader.is_empty()) {
            let name = self.name(&server.id);
            if let Some(reason) = server.reasons.first() {
                lines.push(format!("{name} is unhealthy: {}", reason.text));
            } else if let Some(reason) = server.blocked_by.as_ref().filter(|_| !is_planned(&server.id)) {
                lines.push(format!("{name} does not vote: {}", reason.text));
            }
            let removal =
                self.state.decisions.iter().find(|it| it.server == server.id && it.action == "remove");
            lines.extend(
                removal
                    .filter(|_| !is_planned(&server.id))
                    .map(|it| format!("{name} is not removed: {}", it.reason.text)),
            );
        }
        let will = if self.mode.code == notes::ACTING { "will" } else { "would" };
        for Step { action, server, wait, reason } in &self.steps {
            let action = if action == "transfer" { "transfer leadership to" } else { action };
            let when = if wait.0.is_zero() { "now".to_owned() } else { format!("in {}", short(wait.0)) };
            lines.push(format!("{will} {action} {} {when}: {}", self.name(server), reason.text));
        }
        lines.extend(self.state.notes.iter().map(|note| format!("note: {}", note.text)));
        lines.iter().map(|line| sanitize(line)).collect()
    }
}
