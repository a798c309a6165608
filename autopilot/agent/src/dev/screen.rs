//! Output of `autopilot dev`: redrawn in place on a terminal, otherwise printed as plain lines.

use std::io::{IsTerminal, Write};
use std::time::Instant;

use autopilot_operator::api::autopilot::AutopilotState;

use super::observe::Observation;
use super::view::{self, FrameInput, Origin, ServerInfo, TimelineEntry};
use crate::cli::render::{Palette, redraw};

/// Maximum number of timeline entries kept.
const TIMELINE_MAX: usize = 200;

/// Size to assume if the terminal reports none.
const FALLBACK_SIZE: (usize, usize) = (80, 24);

/// Shows the cluster and what happens to it.
#[derive(Debug)]
pub(crate) struct Screen {
    title: &'static str,
    started: Instant,
    uses_stderr: bool,
    terminal: bool,
    palette: Palette,
    timeline: Vec<TimelineEntry>,
    hints: Vec<String>,
    state: Option<AutopilotState>,
    /// Why the last poll returned no state.
    problem: Option<String>,
    /// Autopilot's planned steps, one per line.
    plan: Option<Vec<String>>,
    drawn_lines: usize,
}

impl Screen {
    /// A screen on standard output, or on standard error if the former carries data.
    pub(crate) fn new(title: &'static str, uses_stderr: bool) -> Self {
        Self {
            title,
            started: Instant::now(),
            uses_stderr,
            terminal: !uses_stderr
                && std::io::stdout().is_terminal()
                && std::env::var_os("TERM").is_none_or(|term| term != "dumb"),
            palette: Palette::for_stdout(),
            timeline: Vec::new(),
            hints: Vec::new(),
            state: None,
            problem: None,
            plan: None,
            drawn_lines: 0,
        }
    }

    /// The last state that was shown.
    pub(crate) fn state(&self) -> Option<&AutopilotState> {
        self.state.as_ref()
    }

    /// Sets the hints in the footer. Without a terminal they are printed once.
    pub(crate) fn hint(&mut self, hints: Vec<String>) {
        if !self.terminal {
            self.write(&(hints.join("\n") + "\n"));
        }
        self.hints = hints;
    }

    /// Adds to the timeline.
    pub(crate) fn log(&mut self, origin: Origin, text: impl Into<String>) {
        let entry = TimelineEntry { at: self.started.elapsed(), origin, text: text.into() };
        if !self.terminal {
            self.write(&(entry.line(self.palette, usize::MAX) + "\n"));
        }
        if self.timeline.len() == TIMELINE_MAX {
            self.timeline.remove(0);
        }
        self.timeline.push(entry);
    }

    /// Records an observation. The last state and plan are kept until newer ones arrive.
    pub(crate) fn update(&mut self, observation: &Observation) {
        if observation.state.is_some() {
            self.state.clone_from(&observation.state);
        }
        if observation.plan.is_some() {
            self.plan.clone_from(&observation.plan);
        }
        self.problem.clone_from(&observation.problem);
    }

    /// Redraws the frame. Does nothing without a terminal.
    pub(crate) fn draw(&mut self, server_infos: &[ServerInfo]) {
        if !self.terminal {
            return;
        }
        let (width, height) = terminal_size::terminal_size()
            .map_or(FALLBACK_SIZE, |(width, height)| (usize::from(width.0), usize::from(height.0)));
        let input = FrameInput {
            title: self.title,
            at: self.started.elapsed(),
            server_infos,
            state: self.state.as_ref(),
            plan: self.plan.as_deref(),
            problem: self.problem.as_deref(),
            timeline: &self.timeline,
            hints: &self.hints,
        };
        let lines = view::frame(&input, self.palette, width, height);
        self.write(&redraw(self.drawn_lines.min(height.saturating_sub(1)), &lines));
        self.drawn_lines = lines.len();
    }

    /// Prints the table once. Does nothing on a terminal, where it is already visible.
    pub(crate) fn print_table(&self, server_infos: &[ServerInfo]) {
        if !self.terminal {
            let table = view::table(server_infos, self.state.as_ref());
            let explanations =
                view::explanations(server_infos, self.state.as_ref(), self.palette, view::WIDTH_MAX);
            let explanations: String = explanations.iter().map(|line| format!("{line}\n")).collect();
            self.write(&format!("\n{}{explanations}\n", table.text(self.palette)));
        }
    }

    /// Prints below the last frame, which stays on screen.
    pub(crate) fn print(&mut self, text: &str) {
        self.drawn_lines = 0;
        self.write(text);
    }

    /// How to colour what goes to [`print`](Self::print).
    pub(crate) fn palette(&self) -> Palette {
        self.palette
    }

    /// Ignores a closed stream: the exit code still reports the result.
    fn write(&self, text: &str) {
        let out: &mut dyn Write =
            if self.uses_stderr { &mut std::io::stderr() } else { &mut std::io::stdout() };
        let _ = out.write_all(text.as_bytes()).and_then(|()| out.flush());
    }
}
