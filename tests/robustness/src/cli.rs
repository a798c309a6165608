//! The command line.

use std::num::NonZero;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, Result, ensure};
use clap::{Parser, Subcommand};

use crate::defects;
use crate::launcher::{Launcher, Programs};
use crate::plan::{Generator, Plan, Selection};
use crate::search::{Search, quote};

/// Injects generated faults into clusters of real processes, and judges them by ground truth.
///
/// Exits with 0 if all runs pass, with 1 if one fails, and with 2 if the search cannot start.
#[derive(Debug, Parser)]
#[command(bin_name = "tests/robustness/run", args_override_self = true)]
pub struct Arguments {
    /// The number of seeds [default: one per job, unlimited with --time, or 16 with --defects]
    #[arg(long, value_name = "N")]
    seeds: Option<NonZero<usize>>,
    /// The first seed [default: random]
    #[arg(long, value_name = "SEED")]
    start: Option<u32>,
    /// Start no run after this time, such as 1h
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    time: Option<Duration>,
    /// The maximum number of steps of a run
    #[arg(long, value_name = "N", default_value_t = 7)]
    steps: u16,
    /// Use only these faults, and only clusters with all of these cluster/ labels
    #[arg(long, value_name = "LABEL,...", value_delimiter = ',')]
    only: Vec<String>,
    /// Skip the seeds whose plan has none of these labels
    #[arg(long, value_name = "LABEL,...", value_delimiter = ',')]
    with: Vec<String>,
    /// Leave out these faults and clusters
    #[arg(long, value_name = "LABEL,...", value_delimiter = ',')]
    without: Vec<String>,
    /// Leave out the labels in tests/robustness/known-faults.txt
    #[arg(long)]
    without_known_faults: bool,
    /// Run stored plans instead of seeds
    #[arg(long, value_name = "PLAN", num_args = 1..)]
    #[arg(conflicts_with_all = ["seeds", "start", "time", "steps", "only", "with", "without", "without_known_faults"])]
    replay: Vec<PathBuf>,
    /// Plant these defects or all, and count the runs until each is found
    #[arg(long, value_name = "NAME,...", value_delimiter = ',', num_args = 0..)]
    #[arg(conflicts_with_all = ["time", "binary", "application", "library"])]
    defects: Option<Vec<String>>,
    /// The number of failed runs to shrink [default: 1, or 0 with --replay]
    #[arg(long, value_name = "N")]
    shrink: Option<usize>,
    /// The number of clusters at a time [default: four per core, at most 16]
    #[arg(long, value_name = "N")]
    jobs: Option<NonZero<usize>>,
    /// The autopilot binary; other programs are then tested only if named too [default: this checkout's]
    #[arg(long, value_name = "PATH")]
    binary: Option<PathBuf>,
    /// The autopilot binary of the previous release, for upgrades and rollbacks
    #[arg(long, value_name = "PATH")]
    previous: Option<PathBuf>,
    /// A build of robustness-application [default: this checkout's]
    #[arg(long, value_name = "PATH")]
    application: Option<PathBuf>,
    /// A build of robustness-library [default: this checkout's]
    #[arg(long, value_name = "PATH")]
    library: Option<PathBuf>,
    /// A new or empty directory for the runs [default: a new one in target/robustness]
    #[arg(long, value_name = "DIR")]
    output: Option<PathBuf>,
    /// Also keep the files of runs that pass
    #[arg(long)]
    keep: bool,
    /// Print the plans instead of running them
    #[arg(long, conflicts_with = "time")]
    dry_run: bool,
    /// Print all labels
    #[arg(long, exclusive = true)]
    labels: bool,
    #[command(subcommand)]
    internal: Option<Internal>,
}

#[derive(Debug, Subcommand)]
enum Internal {
    #[command(hide = true)]
    Execute { dir: PathBuf, programs: PathBuf, until: Option<String> },
}

type Plans = Box<dyn Iterator<Item = (String, Plan)> + Send>;

impl Arguments {
    /// Returns whether all runs passed.
    ///
    /// # Errors
    /// If the search cannot start.
    pub fn run(self) -> Result<bool> {
        if let Some(Internal::Execute { dir, programs, until }) = self.internal {
            return crate::run::execute(&dir, &programs, until).map(|()| true);
        }
        if self.labels {
            return print(Generator::labels().into_iter());
        }
        let jobs = self.jobs.map_or((4 * std::thread::available_parallelism()?.get()).min(16), NonZero::get);
        let plans = if self.replay.is_empty() { self.generated(jobs)? } else { self.stored()? };
        if self.dry_run {
            return print(plans.inspect(|(name, _)| eprintln!("{name}")).map(|(_, plan)| plan.to_json()));
        }
        let planted = self.defects.as_deref().map(defects::select).transpose()?;
        let search = std::env::current_exe()?;
        let programs = Programs {
            application: self
                .application
                .clone()
                .unwrap_or_else(|| search.with_file_name("robustness-application")),
            library: self.library.clone().unwrap_or_else(|| search.with_file_name("robustness-library")),
            agent: self.binary.clone().unwrap_or_else(|| search.with_file_name("autopilot")),
            previous: self.previous.clone(),
            porcupine: Some(search.with_file_name("porcupine")).filter(|path| path.exists()),
            search,
        };
        let time = humantime::format_rfc3339_millis(SystemTime::now()).to_string().replace(':', "");
        let target = programs.search.ancestors().nth(2).unwrap_or(Path::new("."));
        let output = self.output.clone().unwrap_or_else(|| target.join("robustness").join(time));
        let launcher = Launcher::new(&programs, &output)?;
        println!("Running up to {jobs} clusters at a time, each for a few minutes, in {}", output.display());
        let shrink = self.shrink.unwrap_or(self.replay.is_empty().into());
        let search =
            Search { launcher, jobs, shrink, keep: self.keep, replay_command: self.replay_command() };
        match planted {
            Some(planted) => defects::measure(&search, &planted, &Vec::from_iter(plans)),
            None => Ok(search.run(plans)?),
        }
    }

    fn generated(&self, jobs: usize) -> Result<Plans> {
        let known = include_str!("../known-faults.txt").lines().filter(|_| self.without_known_faults);
        let known =
            known.filter_map(|line| line.split('#').next()?.split_whitespace().next()).map(str::to_owned);
        // Otherwise most runs would test this checkout instead of that binary.
        let programs = [
            ("typed", &self.application),
            ("durable", &self.application),
            ("sqlite", &self.application),
            ("library", &self.library),
        ];
        let unnamed = programs.iter().filter(|(_, path)| self.binary.is_some() && path.is_none());
        let unnamed = unnamed.map(|(name, _)| format!("cluster/{name}"));
        let selection = Selection {
            only: self.only.clone(),
            with: self.with.clone(),
            without: self.without.iter().cloned().chain(known).chain(unnamed).collect(),
            has_previous: self.previous.is_some(),
        };
        let generator = Generator::new(&selection, self.steps.into())?;
        let start = u64::from(self.start.unwrap_or_else(rand::random));
        let time = self.time;
        let started = Instant::now();
        let count = match (time, &self.defects) {
            (Some(_), _) => usize::MAX,
            (None, Some(_)) => defects::RUNS_MAX,
            (None, None) => jobs,
        };
        let runs = 0..self.seeds.map_or(count, NonZero::get);
        let runs = runs.take_while(move |run| *run == 0 || time.is_none_or(|time| started.elapsed() < time));
        Ok(Box::new(runs.zip(generator.plans(start)).map(|(_, (seed, plan))| (format!("seed-{seed}"), plan))))
    }

    fn stored(&self) -> Result<Plans> {
        let mut plans = Vec::new();
        for path in &self.replay {
            plans.extend(self.read_plans(path).with_context(|| format!("cannot replay {}", path.display()))?);
        }
        Ok(Box::new((1..).map(|number| format!("replay-{number}")).zip(plans)))
    }

    fn read_plans(&self, path: &Path) -> Result<Vec<Plan>> {
        let json = std::fs::read(path)?;
        let plans: Vec<Plan> =
            serde_json::Deserializer::from_slice(&json).into_iter().collect::<Result<_, _>>()?;
        ensure!(!plans.is_empty(), "it is empty");
        for plan in &plans {
            plan.validate()?;
            ensure!(plan.cluster.release.is_none() || self.previous.is_some(), "it needs --previous");
        }
        Ok(plans)
    }

    fn replay_command(&self) -> String {
        let flags = [
            ("binary", &self.binary),
            ("previous", &self.previous),
            ("application", &self.application),
            ("library", &self.library),
        ];
        let flags =
            flags.iter().filter_map(|(flag, path)| Some(format!(" --{flag} {}", quote(path.as_ref()?))));
        format!("tests/robustness/run{} --replay", String::from_iter(flags))
    }
}

fn print(mut lines: impl Iterator<Item = String>) -> Result<bool> {
    use std::io::{ErrorKind, Write};
    match lines.try_for_each(|line| writeln!(std::io::stdout(), "{line}")) {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => Err(error.into()),
        _ => Ok(true),
    }
}
