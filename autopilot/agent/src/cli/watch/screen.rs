//! Output of `autopilot watch`: redrawn in place on a terminal, otherwise printed on change.

use std::collections::BTreeMap;
use std::io::{self, Write};

use autopilot_operator::internals::{date_of_unix_ms, unix_ms};

use super::report::{EventRecord, PollReport};
use crate::cli::outcome::Format;
use crate::cli::render::{self, Palette, redraw};

pub(super) struct Screen {
    format: Format,
    /// Whether the command prints one report and exits (`--once`).
    once: bool,
    /// Height of the last frame drawn on the terminal.
    drawn_lines: usize,
    /// The summary of the last report, for detecting changes.
    summary: Vec<String>,
    /// Member names by id. A member has left the table by the time its removal event arrives.
    names: BTreeMap<String, String>,
}

impl Screen {
    pub(super) const fn new(format: Format, once: bool) -> Self {
        Self { format, once, drawn_lines: 0, summary: Vec::new(), names: BTreeMap::new() }
    }

    pub(super) fn show(&mut self, report: &PollReport) -> io::Result<()> {
        let changed = std::mem::replace(&mut self.summary, report.summary()) != self.summary;
        let text = match self.format {
            Format::Json if self.once => render::json(&serde_json::to_vec(report)?),
            Format::Json => serde_json::to_string(report)? + "\n",
            Format::Pretty => self.pretty(report, changed),
        };
        let mut stdout = io::stdout().lock();
        stdout.write_all(text.as_bytes()).and_then(|()| stdout.flush())
    }

    fn pretty(&mut self, report: &PollReport, changed: bool) -> String {
        let mut lines = if self.once { Vec::new() } else { self.events(report) };
        let dumb = std::env::var_os("TERM").is_some_and(|term| term == "dumb");
        let size = terminal_size::terminal_size_of(io::stdout()).filter(|_| !self.once && !dumb);
        let Some((width, height)) = size.map(|(width, height)| (usize::from(width.0), usize::from(height.0)))
        else {
            if changed {
                lines.extend(report.table(Palette::for_stdout(), usize::MAX));
                lines.extend(report.explanations().into_iter().chain((!self.once).then(String::new)));
            }
            return lines.iter().flat_map(|line| [line, "\n"]).collect();
        };
        // Events scroll above the frame. Wrap its lines here, because redrawing needs their exact count.
        let mut frame = report.table(Palette::for_stdout(), width);
        for explanation in report.explanations() {
            frame.extend(explanation.chars().collect::<Vec<_>>().chunks(width.max(1)).map(String::from_iter));
        }
        frame.truncate(height.saturating_sub(1));
        let drawn_lines = std::mem::replace(&mut self.drawn_lines, frame.len());
        lines.extend(frame);
        redraw(drawn_lines, &[]) + &redraw(0, &lines)
    }

    fn events(&mut self, report: &PollReport) -> Vec<String> {
        let named = report.state.servers.values().filter(|server| !server.name.is_empty());
        self.names.extend(named.map(|server| (server.id.clone(), server.name.clone())));
        let date = date_of_unix_ms(unix_ms()).unwrap_or_default();
        let line = |EventRecord { kind, server, reason }: &EventRecord| {
            render::sanitize(&format!(
                "{date}  {} {kind}: {}",
                self.names.get(server).unwrap_or(server),
                reason.text
            ))
        };
        let lines = report.events.iter().map(line).collect();
        self.names.retain(|id, _| report.state.servers.contains_key(id));
        lines
    }
}
