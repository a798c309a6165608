//! `dev --story`: runs a scripted scenario against real servers, phase by phase.
//!
//! Every phase has a timeout. A failed phase aborts the scenario, prints the reason, the last server status table and
//! the log tails, and exits with 1.

mod leader;
mod phase;
mod steps;
mod upgrade;
mod zones;

use std::io::{self, Write};
use std::path::Path;
use std::process::ExitCode;
use std::time::Instant;

use clap::ValueEnum;

use self::phase::{Phase, PhaseError, Scenario};
use super::cluster::{INTERRUPTED, LocalCluster};
use super::report::Report;
use crate::cli::output::Output;

/// How many lines of each log a failure shows.
const LOG_LINES: usize = 15;

/// The scenario to run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum ScenarioKind {
    /// Failover: the leader is killed, another is elected, and a new server replaces the dead one (default)
    Leader,
    /// Redundancy zones: one voter in each of three zones. A voter is killed, then a whole zone, which returns
    Zones,
    /// Upgrades: new servers replace the old ones, then do a rolling restart to the next version
    Upgrade,
}

impl ScenarioKind {
    /// The command that runs this scenario.
    pub(crate) const fn title(self) -> &'static str {
        match self {
            Self::Leader => "autopilot dev --story",
            Self::Zones => "autopilot dev --story zones",
            Self::Upgrade => "autopilot dev --story upgrade",
        }
    }

    const fn phases(self) -> &'static [Phase] {
        match self {
            Self::Leader => leader::PHASES,
            Self::Zones => zones::PHASES,
            Self::Upgrade => upgrade::PHASES,
        }
    }
}

/// Runs the scenario and returns the exit code.
pub(crate) fn run(cluster: LocalCluster, kind: ScenarioKind, json: Option<&Path>) -> ExitCode {
    let mut report = Report::default();
    let started = Instant::now();
    let mut scenario = Scenario::new(cluster);
    let result = scenario.run(kind.phases(), &mut report);
    let Scenario { mut cluster, failed: failed_phase, .. } = scenario;
    let failed_phase = failed_phase.unwrap_or_default();
    report.total = started.elapsed();
    report.failure = result.as_ref().err().map(|error| format!("{failed_phase}: {error}"));
    let mut code = match &result {
        Ok(()) => ExitCode::SUCCESS,
        Err(PhaseError::Interrupted(_)) => ExitCode::from(INTERRUPTED),
        Err(_) => ExitCode::FAILURE,
    };
    let palette = cluster.screen.palette();
    cluster.screen.print(&format!("\n{}", report.text(palette)));
    match &result {
        Err(PhaseError::Interrupted(_)) => {}
        Err(_) => print_diagnostics(&mut cluster),
        Ok(()) => {
            if let Some(path) = cluster.kept_data_dir() {
                cluster.screen.print(&format!("Data and logs are in {path}\n"));
            }
        }
    }
    if let Some(failure) = &report.failure {
        eprintln!("Error: {failure}");
    }
    if let Some(path) = json
        && let Err(error) = write_report(path, &report)
    {
        eprintln!("Error: cannot write {}: {error}", path.display());
        code = ExitCode::FAILURE;
    }
    code
}

fn write_report(path: &Path, report: &Report) -> io::Result<()> {
    let mut output = Output::create(path, 0o666)?;
    output.file.write_all(report.json().as_ref())?;
    output.finish()
}

/// Prints the last known state and the log tails after a failure.
fn print_diagnostics(cluster: &mut LocalCluster) {
    let server_infos = cluster.server_infos();
    let table = super::view::table(&server_infos, cluster.screen.state()).text(cluster.screen.palette());
    let logs = cluster.log_tails(LOG_LINES);
    let kept = cluster.keep_data();
    cluster.screen.print(&format!("\nLast known state:\n{table}\nLast log lines:\n{logs}"));
    cluster.screen.print(&format!("\nData and logs are in {kept}\n"));
}
