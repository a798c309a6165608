//! Runs many plans at once, and reports and shrinks the failed ones.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use std::{fs, io};

use parking_lot::Mutex;
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use crate::launcher::Launcher;
use crate::plan::Plan;
use crate::report::Report;
use crate::shrink::shrink;
use crate::summary::Summary;

#[derive(Debug)]
pub(crate) struct Search {
    pub(crate) launcher: Launcher,
    /// The number of runs at a time.
    pub(crate) jobs: usize,
    /// The number of failed runs to shrink, each with another code.
    pub(crate) shrink: usize,
    /// Whether passed runs keep their files too.
    pub(crate) keep: bool,
    /// The command that replays the plan whose path follows it.
    pub(crate) replay_command: String,
}

#[derive(Clone)]
struct Run {
    name: String,
    plan: Plan,
    report: Report,
}

/// Quotes a path for a shell.
pub(crate) fn quote(path: &Path) -> String {
    format!("'{}'", path.to_string_lossy().replace('\'', r"'\''"))
}

/// Starts a run for each item, `jobs` at a time. It takes an item only when its run can start.
pub(crate) fn in_parallel<T: Send>(
    jobs: usize,
    items: impl Iterator<Item = T> + Send,
    run: impl Fn(T) + Sync,
) {
    let items = Mutex::new(items);
    let next = || items.lock().next();
    std::thread::scope(|scope| {
        for first in std::iter::from_fn(next).take(jobs) {
            scope.spawn(|| [first].into_iter().chain(std::iter::from_fn(next)).for_each(&run));
            // The start of a run takes the most CPU time.
            std::thread::sleep(Duration::from_secs(2));
        }
    });
}

impl Search {
    /// Runs named plans and prints their results. Returns whether all of them passed. At SIGINT or SIGTERM it prints the
    /// summary of the finished runs, and exits.
    pub(crate) fn run(&self, plans: impl Iterator<Item = (String, Plan)> + Send) -> io::Result<bool> {
        let started = Instant::now();
        let runs = Mutex::new(Vec::<Run>::new());
        let summarize = || {
            let runs = runs.lock();
            let runs = runs.iter().map(|run| (&*run.name, &run.report)).collect();
            println!("{}", Summary { runs, elapsed: started.elapsed() });
        };
        let mut signals = Signals::new([SIGINT, SIGTERM])?;
        let handle = signals.handle();
        std::thread::scope(|scope| {
            scope.spawn(|| {
                if let Some(signal) = signals.forever().next() {
                    summarize();
                    self.launcher.clean_up();
                    std::process::exit(128 + signal);
                }
            });
            let search = scope.spawn(|| {
                in_parallel(self.jobs, plans, |(name, plan)| {
                    let run = Run { report: self.launcher.run(&name, &plan, None), name, plan };
                    self.conclude(&run);
                    runs.lock().push(run);
                });
                summarize();
                let finished = runs.lock().clone();
                self.shrink_failures(&finished)
            });
            let passed = search.join();
            handle.close();
            passed.map_err(|_| io::Error::other("the search panicked"))
        })
    }

    /// Returns whether there were none.
    fn shrink_failures(&self, runs: &[Run]) -> bool {
        let failed = Vec::from_iter(runs.iter().filter(|run| !run.report.violations.is_empty()));
        let mut codes = BTreeSet::from(["run/aborted"]);
        for run in failed.iter().filter(|run| codes.insert(&run.report.violations[0].code)).take(self.shrink)
        {
            self.shrink(run);
        }
        println!("{} passed, {} failed", runs.len() - failed.len(), failed.len());
        failed.is_empty()
    }

    fn conclude(&self, Run { name, report, .. }: &Run) {
        let dir = self.launcher.dir(name);
        if report.violations.is_empty() {
            println!("{name}: passed in {:.0} s", report.seconds);
            if !self.keep {
                let _ = fs::remove_dir_all(dir);
            }
            return;
        }
        let violations: String =
            report.violations.iter().map(|violation| format!("{name}: FAILED {violation}\n")).collect();
        let plan = quote(&dir.join("plan.json"));
        let timeline = self.launcher.timeline(name);
        let replay = &self.replay_command;
        let dir = dir.display();
        println!("\n{violations}{timeline}Logs: {dir}\nReplay: {replay} {plan}\n");
    }

    fn shrink(&self, Run { name, plan, report }: &Run) {
        let violation = &report.violations[0];
        let attempts = AtomicUsize::new(1);
        println!("\nShrinking {name} for {}", violation.code);
        let begun = Plan { cluster: plan.cluster.clone(), steps: plan.steps[..violation.steps].to_vec() };
        let shrunk = shrink(begun, self.jobs, |plan| {
            let name = format!("{name}/attempt-{}", attempts.fetch_add(1, Ordering::Relaxed));
            let fails =
                self.launcher.run(&name, plan, Some(&violation.code)).violation(&violation.code).is_some();
            println!(
                "{name}: {} with {} of the steps",
                if fails { "reproduced" } else { "not reproduced" },
                plan.steps.len()
            );
            if !fails {
                let _ = fs::remove_dir_all(self.launcher.dir(&name));
            }
            fails
        });
        println!("{} of {} steps remain:", shrunk.steps.len(), plan.steps.len());
        shrunk.steps.iter().for_each(|step| println!("  after {} s, {step}", step.after_s));
        let path = self.launcher.dir(name).join("shrunk.json");
        match fs::write(&path, shrunk.to_json()) {
            Ok(()) => println!("Replay: {} {}", self.replay_command, quote(&path)),
            Err(error) => println!("Cannot save {}: {error}\n{}", path.display(), shrunk.to_json()),
        }
    }
}
