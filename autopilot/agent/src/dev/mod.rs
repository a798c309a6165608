//! `autopilot dev`: a local demo cluster of real server processes.
//!
//! Plain `dev` starts servers and displays them until Ctrl-C. `dev --story` runs a scripted scenario (a "story" in the
//! CLI) and reports how long each phase took. Everything runs on loopback, in a directory that is removed on exit.
//!
//! The servers are child processes, so that the demo shows what an operator would see. Tasks in one process would start
//! faster, but could not demonstrate SIGKILL or real ports. They check health every 500 ms and reconcile every second. A
//! second Ctrl-C kills them instead of waiting for them.

mod cluster;
mod directory;
mod keys;
mod observe;
mod process;
mod report;
mod scenario;
mod screen;
mod view;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Args;

use crate::cli::interrupt::Interrupt;
use crate::cli::output;
use cluster::{ADDED_SERVERS, INITIAL_VOTERS, INTERRUPTED, Interrupted, LocalCluster};
use directory::{Directory, DirectoryError};
use process::StartError;
use scenario::ScenarioKind;
use screen::Screen;
use view::Origin;

/// Refresh interval of the table.
const REFRESH_INTERVAL: Duration = Duration::from_millis(250);

/// Shutdown timeout after Ctrl-C.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// Arguments of `dev`.
#[derive(Debug, Clone, Args)]
pub(crate) struct DevArgs {
    /// Run a scenario on real servers, verify every key, print the phase durations, and exit with 0 or 1
    #[arg(long, value_name = "NAME", num_args = 0..=1, default_missing_value = "leader")]
    story: Option<ScenarioKind>,
    /// Write the durations of the phases to this file as JSON; - for standard output
    #[arg(long, value_name = "FILE", requires = "story")]
    json: Option<PathBuf>,
    /// Directory for the servers' data and logs; must be new or empty [default: a temporary directory]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Keep data and logs on exit; a failed scenario always keeps them
    #[arg(long)]
    keep: bool,
}

/// Why `dev` failed.
#[derive(Debug, thiserror::Error)]
enum DevError {
    /// The data directory is unusable. Nothing was started.
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    /// The path of the current executable is unknown. Nothing was started.
    #[error("cannot locate the current executable: {0}")]
    Program(std::io::Error),
    /// Signal handlers cannot be installed. Nothing was started.
    #[error("cannot listen for Ctrl-C: {0}")]
    Signals(std::io::Error),
    /// A server did not start. The others were stopped.
    #[error(transparent)]
    Start(#[from] StartError),
}

/// Runs `dev` and returns the exit code.
pub(crate) fn run(args: &DevArgs) -> ExitCode {
    let result = create_cluster(args).and_then(|cluster| match args.story {
        Some(kind) => Ok(scenario::run(cluster, kind, args.json.as_deref())),
        None => watch(cluster),
    });
    result.unwrap_or_else(|error| {
        eprintln!("Error: {error}");
        ExitCode::FAILURE
    })
}

fn create_cluster(args: &DevArgs) -> Result<LocalCluster, DevError> {
    let program = std::env::current_exe().map_err(DevError::Program)?;
    let interrupt = Interrupt::listen().map_err(DevError::Signals)?;
    let directory = Directory::create(args.data_dir.as_deref(), args.keep)?;
    let title = args.story.map_or("autopilot dev", ScenarioKind::title);
    let screen = Screen::new(title, args.json.as_deref().is_some_and(output::is_stdout));
    Ok(LocalCluster::new(directory, program, screen, interrupt))
}

/// Plain `dev`: starts the initial voters, adds more servers once they have formed a cluster, and displays the cluster
/// until Ctrl-C.
fn watch(mut cluster: LocalCluster) -> Result<ExitCode, DevError> {
    for _ in 0..INITIAL_VOTERS {
        cluster.start(None)?;
    }
    let first = cluster.endpoints().first().map(|endpoint| endpoint.http.clone()).unwrap_or_default();
    cluster.screen.hint(vec![
        format!("In a browser: http://{first}/ui/"),
        "In another terminal, for example:".to_owned(),
        format!("  export AUTOPILOT_HTTP_ADDR=http://{first}"),
        "  autopilot operator raft list-peers        autopilot operator autopilot state".to_owned(),
        "  kill -9 PID                               (kill the leader to see failover and dead server cleanup)".to_owned(),
        "Ctrl-C stops all servers and removes their data.".to_owned(),
    ]);
    let mut added_servers = false;
    let mut printed_table = false;
    loop {
        match cluster.poll(REFRESH_INTERVAL) {
            Err(Interrupted) => break,
            Ok((observation, _)) => {
                let members = observation.state.as_ref().map_or(0, |state| state.servers.len());
                let voters = observation
                    .state
                    .as_ref()
                    .map_or(0, |state| state.servers.values().filter(|s| s.is_voter()).count());
                if !added_servers && voters >= INITIAL_VOTERS {
                    added_servers = true;
                    for _ in 0..ADDED_SERVERS {
                        cluster.start(None)?;
                    }
                }
                if !printed_table && members > INITIAL_VOTERS && voters == members {
                    printed_table = true;
                    cluster.print_table();
                }
            }
        }
    }
    cluster.screen.log(Origin::Dev, "stopping all servers");
    for failure in cluster.stop(|_| true, Instant::now() + STOP_TIMEOUT) {
        cluster.screen.log(Origin::Dev, failure);
    }
    let server_infos = cluster.server_infos();
    cluster.screen.draw(&server_infos);
    if let Some(path) = cluster.kept_data_dir() {
        cluster.screen.print(&format!("Data and logs are in {path}\n"));
    }
    // Dropping the cluster kills any remaining servers before it removes their data.
    Ok(if cluster.interrupt.is_repeated() { ExitCode::from(INTERRUPTED) } else { ExitCode::SUCCESS })
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Program {
        #[command(flatten)]
        dev: DevArgs,
    }

    #[test]
    fn story_flag_defaults_to_leader() {
        for (line, expected) in [
            ("dev", None),
            ("dev --story", Some(ScenarioKind::Leader)),
            ("dev --story --json file", Some(ScenarioKind::Leader)),
            ("dev --json file --story", Some(ScenarioKind::Leader)),
            ("dev --story zones --keep", Some(ScenarioKind::Zones)),
            ("dev --story=upgrade", Some(ScenarioKind::Upgrade)),
        ] {
            let parsed = Program::try_parse_from(line.split(' ')).expect("a valid command line");
            assert_eq!(parsed.dev.story, expected, "{line}");
        }
    }
}
