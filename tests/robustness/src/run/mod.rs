//! Executes one plan. The process is the first of its own PID, mount and network namespaces, so all servers, disks and
//! devices end with it.

mod commands;
mod copies;
mod damage;
mod ending;
mod executor;
mod fleet;
mod forks;
mod operator;
mod routines;
mod setup;
mod steps;
mod targets;
mod views;

use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};

use crate::cluster::Cluster;
use crate::journal::Journal;
use crate::launcher::NICENESS;
use crate::plan::Plan;
use executor::{Ended, Executor};

/// Executes `plan.json` in `dir`, and leaves the logs, the timeline and the report there. It ends early at a violation
/// whose code starts with `until`.
///
/// # Errors
/// Outside a new PID namespace, or if `dir` is unusable.
pub(crate) fn execute(dir: &Path, programs: &Path, until: Option<String>) -> Result<()> {
    ensure!(std::process::id() == 1, "a run needs namespaces of its own; use --replay");
    // With autogroups, Linux first divides the processors among sessions, and a process's niceness counts only within its
    // own.
    nix::unistd::setsid()?;
    let _ = fs::write("/proc/self/autogroup", NICENESS);
    // The servers' user reads what this process writes.
    nix::sys::stat::umask(nix::sys::stat::Mode::from_bits_truncate(0o022));
    let plan: Plan = serde_json::from_slice(&fs::read(dir.join("plan.json"))?)?;
    let journal = Journal::start(dir)?;
    // A client that panics would otherwise go unnoticed.
    std::panic::set_hook(Box::new(|panic| {
        eprintln!("{panic}");
        std::process::exit(101);
    }));
    // Far more than all waits together, in case a tool or the run itself hangs.
    let seconds = plan.steps.iter().map(|step| 300 + 4 * (u64::from(step.after_s) + u64::from(step.for_s)));
    let limit = Duration::from_secs(1800 + seconds.sum::<u64>());
    std::thread::spawn(move || {
        std::thread::sleep(limit);
        panic!("the run did not end within {limit:?}");
    });
    let mut run = Executor::new(Cluster::create(&plan.cluster, programs, Arc::clone(&journal))?, until);
    let result = run.set_up(&plan).and_then(|()| plan.steps.iter().try_for_each(|step| run.perform(step)));
    if let Err(error) = result.and_then(|()| run.finish())
        && !error.is::<Ended>()
    {
        journal.violation("run/aborted", format_args!("{error:#}"));
    }
    let disks = run.cluster.servers.iter().map(|server| server.disk.path());
    fs::write(dir.join("files.txt"), Command::new("ls").arg("-lR").args(disks).output()?.stdout)?;
    run.cluster.servers.iter_mut().for_each(|server| server.kill());
    Ok(journal.save()?)
}
