//! `autopilot watch`: runs a watcher for an external etcd cluster.
//!
//! The table is live on a terminal, and printed on each change elsewhere. `--once` waits until a lagging member advances or
//! counts as stalled. A member's response timeout is a quarter of the update interval, between 250 ms and 1 s. An empty
//! `ETCDCTL_` variable counts as unset.

mod args;
mod backend;
mod metrics;
mod report;
mod screen;
mod serve;
mod zones;

use std::io::Write;
use std::process::ExitCode;
use std::time::Duration;

use autopilot::{ClusterError, ServerState};
use autopilot_etcd::{EtcdCluster, Report, Watcher};
use autopilot_node::internals::ApiServer;
use autopilot_operator::api::Reason;
use clap::Subcommand;

use self::backend::ApiBackend;
use crate::cli::interrupt::Interrupt;
use crate::notes;
use args::EtcdArgs;
use report::PollReport;
use screen::Screen;

/// Polls to try before startup fails. The first one connects and authenticates, so it may time out.
const STARTUP_POLLS: usize = 3;
/// How often `--once` checks whether a lagging member has advanced.
const PROGRESS_POLL: Duration = Duration::from_millis(250);

/// `watch`.
#[derive(Debug, Subcommand)]
pub(crate) enum WatchCommand {
    /// Show the health of an etcd cluster and autopilot's planned changes; apply them with --act
    Etcd(Box<EtcdArgs>),
}

/// Watches until a signal arrives, and returns the exit code.
pub(crate) fn run(WatchCommand::Etcd(args): &WatchCommand) -> ExitCode {
    watch(args).unwrap_or_else(|error| {
        let _ = writeln!(std::io::stderr(), "Error: {}", super::render::sanitize(&format!("{error:#}")));
        ExitCode::FAILURE
    })
}

fn watch(args: &EtcdArgs) -> anyhow::Result<ExitCode> {
    let settings = args.settings()?;
    let pause = settings.intervals.update.min(Watcher::PAUSE_MAX);
    // Autopilot needs a few rounds beyond the stall timeout to mark a member unhealthy.
    let stall_wait = settings.config.stall_timeout().unwrap_or_default() + pause * 4;
    let (config, wanted_servers) = (settings.config.clone(), settings.wanted_servers);
    let mut watcher = Watcher::new(EtcdCluster::new(args.options(&settings)?)?, settings);
    watcher.set_zones(args.zones.load()?);
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let backend = ApiBackend::new(watcher.runs(), config, wanted_servers);
    let api = runtime.block_on(serve::start(args, &backend))?;
    let interrupt = Interrupt::listen()?;
    let mut poll = runtime.block_on(watcher.poll());
    for _ in 1..STARTUP_POLLS {
        poll = poll.or_else(|_| runtime.block_on(watcher.poll()));
    }
    if args.once {
        poll = poll.and_then(|first| runtime.block_on(await_progress(&mut watcher, first, stall_wait)));
    }
    let mut screen = Screen::new(args.format.format, args.once);
    let exit_code = poll.map(|first| {
        let mut poll = Ok(first);
        loop {
            let events = watcher.events();
            let mut report = PollReport::new(&poll, &events);
            report.state.notes.extend(reload(args, &watcher, api.as_ref()));
            backend.update(poll.ok(), report.state.notes.clone());
            // With `--act`, keep running after standard output is closed.
            let output_closed = screen.show(&report).is_err() && !args.act;
            if args.once && !report.state.healthy {
                return ExitCode::from(2);
            }
            if args.once || output_closed || interrupt.wait(pause) {
                return ExitCode::SUCCESS;
            }
            poll = runtime.block_on(watcher.poll());
        }
    });
    runtime.block_on(watcher.stop());
    runtime.shutdown_timeout(Duration::ZERO);
    Ok(exit_code?)
}

/// Reads the zones, tokens and certificates again, and returns a warning for each file that is rejected.
fn reload(args: &EtcdArgs, watcher: &Watcher, api: Option<&ApiServer>) -> Vec<Reason> {
    let zones = args.zones.load().map(|zones| watcher.set_zones(zones));
    let api = api.map_or(Ok(()), ApiServer::reload).map_err(anyhow::Error::from);
    let errors = [zones, api].into_iter().filter_map(Result::err);
    errors
        .map(|error| {
            Reason::new(notes::RELOAD_FAILED, &format!("the previous settings stay in use: {error:#}"))
        })
        .collect()
}

/// One observation cannot distinguish a member that trails by a few entries from one with a hung disk. Polls until
/// each such member has advanced or the cluster is unhealthy.
async fn await_progress(
    watcher: &mut Watcher,
    mut report: Report,
    limit: Duration,
) -> Result<Report, ClusterError> {
    let first = report.state.clone();
    let deadline = tokio::time::Instant::now() + limit;
    let stuck = |server: &ServerState| {
        let index = server.stats.last_index;
        index < first.last.index
            && first.server(&server.id).is_some_and(|earlier| earlier.stats.last_index == index)
    };
    while report.state.healthy
        && report.state.servers.values().any(stuck)
        && tokio::time::Instant::now() < deadline
    {
        tokio::time::sleep(PROGRESS_POLL).await;
        report = watcher.poll().await?;
    }
    Ok(report)
}
