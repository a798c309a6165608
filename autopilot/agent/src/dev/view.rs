//! Renders the display of `autopilot dev`. Pure functions without I/O or clocks.

use std::time::Duration;

use autopilot_operator::api::Reason;
use autopilot_operator::api::autopilot::{AutopilotState, ServerState};
use autopilot_operator::duration;

use super::observe::NONVOTER_BY_POLICY;
use crate::cli::quorum::quorum_at_risk;
use crate::cli::render::{Cell, Palette, Style, Table, sanitize, truncate};

/// The state of a server's process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ProcessStatus {
    Running,
    /// It was killed by this process.
    Killed,
    /// It was asked to stop and did.
    Stopped,
    /// It exited in any other way, with this status.
    Exited(String),
}

impl ProcessStatus {
    fn description(&self) -> &str {
        match self {
            Self::Running => "running",
            Self::Killed => "killed",
            Self::Stopped => "stopped",
            Self::Exited(status) => status,
        }
    }
}

/// A property that distinguishes the servers of a scenario, shown as a table column.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Label {
    Zone(&'static str),
    /// The advertised version.
    Version(&'static str),
}

/// Local information about a child server, independent of the cluster state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ServerInfo {
    pub(crate) name: String,
    pub(crate) id: String,
    pub(crate) label: Option<Label>,
    /// The HTTP address, `host:port`.
    pub(crate) http: String,
    pub(crate) pid: u32,
    pub(crate) process_status: ProcessStatus,
}

/// The source of a timeline entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    /// Observed or done by this process.
    Dev,
    /// Reported by the autopilot of the leader.
    Autopilot,
}

/// One line of the timeline.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TimelineEntry {
    /// Since the start of this process.
    pub(crate) at: Duration,
    pub(crate) origin: Origin,
    /// What happened.
    pub(crate) text: String,
}

impl TimelineEntry {
    /// Formats the entry as one line.
    pub(crate) fn line(&self, palette: Palette, width: usize) -> String {
        let origin = match self.origin {
            Origin::Dev => "",
            Origin::Autopilot => "autopilot: ",
        };
        let style = if self.origin == Origin::Autopilot { Style::Dim } else { Style::Plain };
        let line = format!("{:>8.2}s  {origin}{}", self.at.as_secs_f64(), sanitize(&self.text));
        palette.paint(&truncate(&line, width), style)
    }
}

/// The input of one frame.
#[derive(Debug, Clone)]
pub(crate) struct FrameInput<'a> {
    /// The title in the headline.
    pub(crate) title: &'a str,
    /// Since the start of this process.
    pub(crate) at: Duration,
    /// The servers that were started, in that order.
    pub(crate) server_infos: &'a [ServerInfo],
    /// The last state that the cluster reported.
    pub(crate) state: Option<&'a AutopilotState>,
    /// The planned steps, one per line; `None` until first fetched.
    pub(crate) plan: Option<&'a [String]>,
    /// Why there is no newer state.
    pub(crate) problem: Option<&'a str>,
    /// What happened, oldest first.
    pub(crate) timeline: &'a [TimelineEntry],
    /// Footer lines.
    pub(crate) hints: &'a [String],
}

/// Minimum number of timeline lines, even on a short terminal.
const TIMELINE_LINES_MIN: usize = 3;

/// Maximum width of wrapped text, even on a wide terminal.
pub(crate) const WIDTH_MAX: usize = 80;

/// Renders a frame that fits a terminal of the given size.
pub(crate) fn frame(input: &FrameInput<'_>, palette: Palette, width: usize, height: usize) -> Vec<String> {
    let mut lines = vec![headline(input, palette, width)];
    lines.push(String::new());
    lines.extend(table(input.server_infos, input.state).lines(palette, width));
    let details = detail_lines(input, palette, width.min(WIDTH_MAX));
    lines.extend(details.into_iter().take(height.saturating_sub(lines.len() + TIMELINE_LINES_MIN + 2)));
    lines.push(String::new());
    // One line stays free for the cursor. Hints are dropped before the timeline is.
    let available = height.saturating_sub(lines.len() + 1);
    let hints = if available > input.hints.len() + TIMELINE_LINES_MIN { input.hints } else { &[] };
    let hint_lines = if hints.is_empty() { 0 } else { hints.len() + 1 };
    let shown = available.saturating_sub(hint_lines).min(input.timeline.len());
    let newest = &input.timeline[input.timeline.len() - shown..];
    lines.extend(newest.iter().map(|entry| entry.line(palette, width)));
    if !hints.is_empty() {
        lines.push(String::new());
        lines.extend(hints.iter().map(|hint| palette.paint(&truncate(hint, width), Style::Dim)));
    }
    // A frame taller than the terminal would scroll and could not be drawn over.
    lines.truncate(height.saturating_sub(1).max(1));
    lines
}

fn headline(input: &FrameInput<'_>, palette: Palette, width: usize) -> String {
    let (verdict, style) = match (input.problem, input.state) {
        (Some(problem), _) => (format!("no leader reachable ({})", sanitize(problem)), Style::Bad),
        (None, None) => ("no leader yet".to_owned(), Style::Warning),
        (None, Some(state)) if !state.healthy => {
            (quorum_at_risk(state).unwrap_or_else(|| "unhealthy".to_owned()), Style::Bad)
        }
        (None, Some(state)) => {
            (format!("healthy, failure tolerance is {}", state.failure_tolerance), Style::Good)
        }
    };
    let start = format!("{}  {:.1}s  ", input.title, input.at.as_secs_f64());
    let start = truncate(&start, width);
    let left = width - start.chars().count();
    palette.paint(&start, Style::Bold) + &palette.paint(&truncate(&verdict, left), style)
}

/// Builds the server table. Labelled servers are not meant to be killed by hand, so the label replaces the PID column.
pub(crate) fn table(server_infos: &[ServerInfo], state: Option<&AutopilotState>) -> Table {
    let mut table = Table::new(&match server_infos.first().and_then(|server| server.label) {
        None => ["Server", "Role", "Voter", "Health", "Stable for", "HTTP", "PID"],
        Some(Label::Zone(_)) => ["Server", "Zone", "Role", "Voter", "Health", "Stable for", "HTTP"],
        Some(Label::Version(_)) => ["Server", "Version", "Role", "Voter", "Health", "Stable for", "HTTP"],
    });
    for server in server_infos {
        let member = state.and_then(|state| state.servers.get(&server.id));
        let has_exited = server.process_status != ProcessStatus::Running;
        let name = Cell::styled(&server.name, if has_exited { Style::Dim } else { Style::Plain });
        let role = role(server, member);
        let voter = match member {
            Some(member) if member.is_voter() => Cell::styled("yes", Style::Good),
            Some(_) => Cell::styled("no", Style::Warning),
            None => Cell::styled("-", Style::Dim),
        };
        let health = health(server, member);
        let stable = member.map_or_else(|| "-".to_owned(), stable_for).into();
        let while_running =
            |text: String| if has_exited { Cell::styled("-", Style::Dim) } else { text.into() };
        let http = while_running(format!("http://{}", server.http));
        table.row(match server.label {
            None => [name, role, voter, health, stable, http, while_running(server.pid.to_string())],
            Some(Label::Zone(label) | Label::Version(label)) => {
                [name, label.into(), role, voter, health, stable, http]
            }
        });
    }
    table
}

fn role(server: &ServerInfo, member: Option<&ServerState>) -> Cell {
    match member {
        _ if server.process_status == ProcessStatus::Stopped => Cell::styled("stopped", Style::Dim),
        _ if server.process_status != ProcessStatus::Running => Cell::styled("dead", Style::Bad),
        Some(member) if member.status == "leader" => Cell::styled("leader", Style::Bold),
        Some(_) => "follower".into(),
        None => Cell::styled("-", Style::Dim),
    }
}

fn health(server: &ServerInfo, member: Option<&ServerState>) -> Cell {
    match member {
        None => Cell::styled("-", Style::Dim),
        Some(member) if member.healthy && server.process_status == ProcessStatus::Running => {
            Cell::styled("healthy", Style::Good)
        }
        // The last state predates the exit of the process.
        Some(member) if member.healthy => Cell::styled("unknown", Style::Warning),
        Some(_) => Cell::styled("unhealthy", Style::Bad),
    }
}

fn stable_for(member: &ServerState) -> String {
    member.stable_for.map_or_else(|| "-".to_owned(), |stable| duration::short(stable.0))
}

/// Returns the text below the table: per-server explanations and the planned steps.
fn detail_lines(input: &FrameInput<'_>, palette: Palette, width: usize) -> Vec<String> {
    let mut lines = explanations(input.server_infos, input.state, palette, width);
    let steps = input.plan.filter(|_| input.state.is_some() && input.problem.is_none());
    match steps {
        None => {}
        Some([]) => lines.extend(wrapped("Next", "no changes planned", palette, Style::Dim, width)),
        Some(steps) => {
            for step in steps {
                lines.extend(wrapped("Next", step, palette, Style::Plain, width));
            }
        }
    }
    lines
}

/// Returns an explanation for each server that is not a healthy voter.
pub(crate) fn explanations(
    server_infos: &[ServerInfo],
    state: Option<&AutopilotState>,
    palette: Palette,
    width: usize,
) -> Vec<String> {
    let mut lines = Vec::new();
    for server in server_infos {
        let member = state.and_then(|state| state.servers.get(&server.id));
        for (text, style) in explain_server(server, member, state.is_some()) {
            lines.extend(wrapped(&server.name, &text, palette, style, width));
        }
    }
    lines
}

fn explain_server(
    server: &ServerInfo,
    member: Option<&ServerState>,
    has_state: bool,
) -> Vec<(String, Style)> {
    let description = server.process_status.description();
    let one = |text: String, style| vec![(text, style)];
    match (&server.process_status, member) {
        (ProcessStatus::Stopped, _) => Vec::new(),
        (ProcessStatus::Running, None) => one("not a member yet".to_owned(), Style::Warning),
        (ProcessStatus::Running, Some(member)) => {
            let unhealthy = |reason: &Reason| (format!("unhealthy: {}", reason.sentence()), Style::Bad);
            let suspect = |reason: &Reason| (format!("suspect: {}", reason.sentence()), Style::Warning);
            let blocked = member.blocked_by.as_ref().filter(|_| !member.is_voter());
            let blocked = blocked.map(|by| match (&*by.code, &*member.node_type) {
                (NONVOTER_BY_POLICY, "zone-standby") => {
                    (format!("standby for zone {}", member.redundancy_zone), Style::Dim)
                }
                (NONVOTER_BY_POLICY, _) => ("non-voter by policy".to_owned(), Style::Dim),
                _ => (format!("not promoted yet: {}", by.sentence()), Style::Warning),
            });
            let reasons = member.reasons.iter().filter(|_| !member.healthy).map(unhealthy);
            reasons.chain(member.doubts.iter().map(suspect)).chain(blocked).collect()
        }
        (_, Some(_)) => one(format!("{description}; autopilot has not removed it yet"), Style::Bad),
        (_, None) if has_state => one(format!("{description}; removed from the cluster"), Style::Dim),
        (_, None) => one(description.to_owned(), Style::Bad),
    }
}

/// Width of the label column.
const LABEL_WIDTH: usize = 8;

/// Word-wraps `text` after `label`, with a hanging indent.
fn wrapped(label: &str, text: &str, palette: Palette, style: Style, width: usize) -> Vec<String> {
    let text_width = width.saturating_sub(LABEL_WIDTH).max(1);
    let mut parts = vec![String::new()];
    for word in sanitize(text).split_whitespace() {
        let last = parts.last_mut().expect("never empty");
        if last.is_empty() {
            *last = truncate(word, text_width);
        } else if last.chars().count() + 1 + word.chars().count() <= text_width {
            last.push(' ');
            last.push_str(word);
        } else {
            parts.push(truncate(word, text_width));
        }
    }
    let line = |(number, part): (usize, String)| {
        let label = if number == 0 { label } else { "" };
        let label = truncate(&format!("{:LABEL_WIDTH$}", sanitize(label)), width);
        let part = truncate(&part, width.saturating_sub(LABEL_WIDTH));
        label + &palette.paint(&part, style)
    };
    parts.into_iter().enumerate().map(line).collect()
}

#[cfg(test)]
#[path = "view_tests.rs"]
mod tests;
