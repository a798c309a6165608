//! The report of a scenario: the duration of each phase, as text and as JSON.

use std::time::Duration;

use serde_json::json;

use crate::cli::render::{Cell, Palette, Style, Table};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PhaseReport {
    /// What should happen.
    pub(crate) name: &'static str,
    pub(crate) elapsed: Duration,
    pub(crate) timeout: Duration,
    /// The result, or why it failed.
    pub(crate) summary: String,
    pub(crate) ok: bool,
}

/// The report of a whole scenario.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Report {
    /// The phases that were started, in order.
    pub(crate) phases: Vec<PhaseReport>,
    /// From the first start to the last stop.
    pub(crate) total: Duration,
    /// Why the scenario was aborted.
    pub(crate) failure: Option<String>,
}

impl Report {
    /// Formats the report as a table and a summary line.
    pub(crate) fn text(&self, palette: Palette) -> String {
        let mut table = Table::new(&["#", "Phase", "Took", "Bound", "Result", "Seen"]);
        for (number, phase) in self.phases.iter().enumerate() {
            let summary = if phase.ok { phase.summary.as_str() } else { "see below" };
            table.row([
                (number + 1).to_string().into(),
                phase.name.into(),
                seconds(phase.elapsed).into(),
                format!("{}s", phase.timeout.as_secs()).into(),
                if phase.ok { Cell::styled("ok", Style::Good) } else { Cell::styled("FAILED", Style::Bad) },
                summary.into(),
            ]);
        }
        let (last, style) = match &self.failure {
            None => (format!("All phases passed in {}.", seconds(self.total)), Style::Good),
            Some(_) => (format!("The scenario was aborted after {}.", seconds(self.total)), Style::Bad),
        };
        format!("{}\n{}\n", table.text(palette), palette.paint(&last, style))
    }

    /// Formats the report as a JSON object, with times in seconds.
    pub(crate) fn json(&self) -> String {
        let phases: Vec<_> = self
            .phases
            .iter()
            .map(|phase| {
                json!({
                    "Name": phase.name,
                    "Seconds": phase.elapsed.as_secs_f64(),
                    "BoundSeconds": phase.timeout.as_secs(),
                    "Ok": phase.ok,
                    "Seen": phase.summary,
                })
            })
            .collect();
        let report = json!({
            "Ok": self.failure.is_none(),
            "Failure": self.failure,
            "TotalSeconds": self.total.as_secs_f64(),
            "Phases": phases,
        });
        format!("{report:#}\n")
    }
}

fn seconds(duration: Duration) -> String {
    format!("{:.2}s", duration.as_secs_f64())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> Report {
        let phase = |name, elapsed, ok, summary: &str| PhaseReport {
            name,
            elapsed: Duration::from_millis(elapsed),
            timeout: Duration::from_secs(30),
            summary: summary.to_owned(),
            ok,
        };
        Report {
            phases: vec![
                phase("a", 1_250, true, "n1 leads"),
                phase("bb", 30_004, false, "not within 30s: x"),
            ],
            total: Duration::from_millis(31_254),
            failure: Some("not within 30s: x".to_owned()),
        }
    }

    #[test]
    fn text_report_is_a_table() {
        assert_eq!(
            sample().text(Palette::PLAIN),
            "\
#  Phase  Took    Bound  Result  Seen
1  a      1.25s   30s    ok      n1 leads
2  bb     30.00s  30s    FAILED  see below

The scenario was aborted after 31.25s.
"
        );
    }

    #[test]
    fn json_report_lists_phases() {
        let value: serde_json::Value = serde_json::from_str(&sample().json()).expect("valid JSON");
        assert_eq!(value["Ok"], false);
        assert_eq!(value["Phases"][0]["Seconds"], 1.25);
        assert_eq!(value["Phases"][1]["Seen"], "not within 30s: x");
    }
}
