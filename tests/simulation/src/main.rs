//! The simulator's command line: `swarm` runs many seeds, `replay` traces one, `mutants` runs mutation tests with
//! planted defects, and `explore` model-checks the specification.
#![allow(clippy::disallowed_methods, reason = "the wall clock only measures the simulator's speed")]

mod explore;

use std::io::IsTerminal;
use std::process::ExitCode;
use std::time::Instant;

use simulation::coverage::regions::REGIONS;
use simulation::defects::{self, Detection};
use simulation::mutant::Mutant;
use simulation::options::Options;
use simulation::plant;
use simulation::shrink::{Reduction, Shrunk, shrink};
use simulation::swarm::{Totals, detect_all, run, swarm_with};
use simulation::switch::PLANTED;
use simulation::world::Report;

const USAGE: &str = "usage:
  sim swarm [--seeds N] [--start S] [--events E] [--threads T] [--only CHECKER] [MODE]
      run N seeds
  sim replay --seed S [--events E] [--mutant NAME] [MODE] [--quiet]
             [--stop E] [--without PARTS] [--skip FAULTS] [--shrink]
      run one seed and print every event
  sim mutants [--seeds N] [--start S] [--events E] [--table] [--only CHECKER] [--autopilot | --policies | --forks]
      plant each known defect and search for a seed that detects it
  sim planted CARGO-ARGUMENTS
      run cargo on a copy of the repository that contains the planted defects
  sim explore [--servers N] [--changes N] [--terms N] [--log N] [--single] [--without RULE]
              [--states MAX] [--threads T]
      model-check the specification within these bounds

modes (default: Raft with the real stores on simulated disks):
  --model           use a model of the disks instead of the real stores (faster)
  --autopilot       run autopilot while machines join and are terminated (uses the disk model)
  --policies        like --autopilot, with the built-in policies in every seed
  --routines        run operator routines and single faults under the default limits, and check availability

options:
  --only CHECKER    ignore the failures of all other checkers
  --stop E          stop injecting faults after exactly E events
  --without PARTS   disable some of: neighbour (the second cluster), faults, clients, changes, spares, snapshots,
                    loss, duplicates, late, delay, disks, reports (unordered write completions), apply, drift, leases
  --skip FAULTS     skip individual faults, such as 0-4,7
  --shrink          search for a smaller run that still fails

options of explore:
  --single          no joint configurations
  --without RULE    disable one of: own-term-commit, own-term-before-change, joint-needs-both, one-change-at-a-time,
                    one-server-at-a-time, newer-log-wins";

/// The default number of events before fault injection stops.
const DEFAULT_EVENTS: u64 = 6000;

/// The kind of simulation to run.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    /// Raft with the production storage code, on a simulated file system.
    Files,
    /// Raft with an in-memory model of the disks.
    Model,
    /// Raft with autopilot.
    Autopilot,
    /// Raft with autopilot and the built-in policies.
    Policies,
    /// An operator who performs routine procedures, such as upgrades, under autopilot's default limits.
    Routines,
}

impl Mode {
    /// The mode that can detect this defect.
    const fn for_mutant(mutant: Option<Mutant>) -> Self {
        match mutant {
            Some(Mutant::Autopilot(_)) => Self::Autopilot,
            Some(Mutant::Policy(_)) => Self::Policies,
            Some(Mutant::Core(_)) => Self::Model,
            _ => Self::Files,
        }
    }

    fn options(self, seed: u64, events: u64) -> Options {
        match self {
            Self::Autopilot => Options::with_autopilot(seed, events),
            Self::Policies => Options::with_policies(seed, events),
            Self::Routines => Options::with_routines(seed),
            _ => Options { real_storage: self == Self::Files, ..Options::from_seed(seed, events) },
        }
    }

    const fn argument(self) -> &'static str {
        match self {
            Self::Files => "",
            Self::Model => " --model",
            Self::Autopilot => " --autopilot",
            Self::Policies => " --policies",
            Self::Routines => " --routines",
        }
    }
}

struct Arguments(Vec<String>);

impl Arguments {
    fn number(&self, name: &str, default: u64) -> Result<u64, String> {
        let Some(text) = self.text(name) else { return Ok(default) };
        text.parse().map_err(|_| format!("{name} takes a number, not {text:?}"))
    }

    fn text(&self, name: &str) -> Option<&str> {
        let at = self.0.iter().position(|argument| argument == name)?;
        Some(self.0.get(at + 1).map_or("", String::as_str))
    }

    /// The only checker whose failures count, if `--only` is given.
    fn only(&self) -> Option<&'static str> {
        self.text("--only").map(|name| &*name.to_owned().leak())
    }

    fn mode(&self) -> Mode {
        let modes = [
            ("--routines", Mode::Routines),
            ("--policies", Mode::Policies),
            ("--autopilot", Mode::Autopilot),
            ("--model", Mode::Model),
        ];
        modes.iter().find(|(name, _)| self.text(name).is_some()).map_or(Mode::Files, |(_, mode)| *mode)
    }

    fn reject_unknown(&self, names: &[&str]) -> Result<(), String> {
        let unknown = self.0.iter().find(|a| a.starts_with("--") && !names.contains(&a.as_str()));
        unknown.map_or(Ok(()), |argument| Err(format!("unknown argument {argument}")))
    }
}

fn main() -> ExitCode {
    let mut words = std::env::args().skip(1);
    let subcommand = words.next().unwrap_or_default();
    let arguments = Arguments(words.collect());
    let outcome = match subcommand.as_str() {
        "swarm" => run_swarm(&arguments),
        "replay" => replay(&arguments),
        "mutants" if arguments.text("--forks").is_some() => fork_mutants(&arguments),
        "mutants" => mutants(&arguments),
        "planted" => plant::cargo(&arguments.0),
        "explore" => explore::run_explore(&arguments),
        _ => Err(USAGE.to_owned()),
    };
    match outcome {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(message) => {
            eprintln!("{message}");
            ExitCode::from(2)
        }
    }
}

fn silence_panics() {
    // A panic is reported as a failure of its seed, so the default panic message would only be noise.
    std::panic::set_hook(Box::new(|_| {}));
}

fn run_swarm(arguments: &Arguments) -> Result<bool, String> {
    arguments.reject_unknown(&[
        "--seeds",
        "--start",
        "--events",
        "--threads",
        "--only",
        "--model",
        "--autopilot",
        "--policies",
        "--routines",
    ])?;
    let seeds = arguments.number("--seeds", 200)?;
    let start = arguments.number("--start", 0)?;
    let events = arguments.number("--events", DEFAULT_EVENTS)?;
    let processors = std::thread::available_parallelism().map_or(1, std::num::NonZeroUsize::get) as u64;
    let threads = arguments.number("--threads", processors)?;
    silence_panics();
    let started = Instant::now();
    let terminal = std::io::stderr().is_terminal();
    let threads = usize::try_from(threads).unwrap_or(1);
    let mode = arguments.mode();
    let only = arguments.only();
    let options_for = |seed| Options { only_checker: only, ..mode.options(seed, events) };
    let totals = swarm_with(start..start.saturating_add(seeds), threads, options_for, |report| {
        if let Some(failure) = &report.failure {
            println!(
                "seed {} failed at {}: {}: {}",
                report.seed, failure.at, failure.checker, failure.message
            );
            println!("  replay: {}", replay_command(report.seed, events, None, mode));
        } else if terminal {
            eprint!("\rseed {} ", report.seed);
        }
    });
    for report in totals.failed.iter().take(SHRINK_MAX).filter(|_| mode != Mode::Routines) {
        if let Some(shrunk) = shrink(&mode.options(report.seed, events)) {
            print_shrunk(&shrunk, None, mode);
        }
    }
    print_totals(&totals, started.elapsed().as_secs_f64());
    println!("{} passed, {} failed", totals.passed, totals.failed.len());
    Ok(totals.failed.is_empty())
}

/// How many of a swarm's failures are shrunk.
const SHRINK_MAX: usize = 3;

fn print_shrunk(shrunk: &Shrunk, mutant: Option<Mutant>, mode: Mode) {
    let Report { seed, events, faults, failure, .. } = &shrunk.report;
    let remaining =
        faults - shrunk.reduction.skip.as_ref().map_or(0, |skip| skip.range(..faults).count() as u64);
    let checker = failure.as_ref().map_or("", |failure| failure.checker);
    println!(
        "seed {seed}: {checker} fails after {events} events with {remaining} faults, found in {} runs",
        shrunk.runs
    );
    let command = replay_command(*seed, DEFAULT_EVENTS, mutant, mode);
    println!("  replay: {command} --stop {}{}", shrunk.events, shrunk.reduction.arguments());
}

fn print_totals(totals: &Totals, seconds: f64) {
    println!();
    for (name, count) in &totals.coverage {
        println!("{count:>12}  {name}");
    }
    println!("\nseeds that enter each region of the fault catalogue:");
    let seeds = |region| totals.regions.get(region).copied().unwrap_or(0);
    for (region, description) in REGIONS {
        println!("{:>12}  {region} {description}", seeds(region));
    }
    for (region, description) in REGIONS.iter().filter(|(region, _)| seeds(region) == 0) {
        println!("never entered: {region} {description}");
    }
    let events = totals.events;
    let virtual_seconds = totals.time.as_secs_f64();
    #[allow(clippy::cast_precision_loss, reason = "only displayed")]
    let speed = events as f64 / seconds.max(1e-9);
    println!(
        "{} seeds, {events} events, {virtual_seconds:.0} s of virtual time in {seconds:.1} s: {speed:.0} events/s, {:.0} times real time",
        totals.passed + totals.failed.len() as u64,
        virtual_seconds / seconds.max(1e-9)
    );
}

fn replay_command(seed: u64, events: u64, mutant: Option<Mutant>, mode: Mode) -> String {
    let events = if events == DEFAULT_EVENTS { String::new() } else { format!(" --events {events}") };
    let mode = mode.argument();
    let mutant = mutant.map_or_else(String::new, |mutant| format!(" --mutant {}", mutant.name()));
    format!("cargo sim replay --seed {seed}{events}{mutant}{mode}")
}

fn replay(arguments: &Arguments) -> Result<bool, String> {
    arguments.reject_unknown(&[
        "--seed",
        "--events",
        "--mutant",
        "--model",
        "--autopilot",
        "--policies",
        "--routines",
        "--quiet",
        "--stop",
        "--without",
        "--skip",
        "--shrink",
    ])?;
    let seed = arguments.number("--seed", u64::MAX)?;
    if seed == u64::MAX {
        return Err("replay needs --seed".to_owned());
    }
    let events = arguments.number("--events", DEFAULT_EVENTS)?;
    let mutant = match arguments.text("--mutant") {
        Some(name) => Some(Mutant::from_name(name).ok_or_else(|| format!("unknown mutant {name:?}"))?),
        None => None,
    };
    if mutant.is_some_and(|mutant| !mutant.is_available()) {
        return rerun_in_planted_copy("replay", arguments);
    }
    let mode = arguments.mode();
    let reduction = Reduction::from_arguments(arguments.text("--without"), arguments.text("--skip"))?;
    if arguments.text("--shrink").is_some() {
        if mode == Mode::Routines {
            return Err("--shrink does not work with --routines".to_owned());
        }
        silence_panics();
        let smallest = shrink(&Options { mutant, ..mode.options(seed, events) });
        match &smallest {
            Some(shrunk) => print_shrunk(shrunk, mutant, mode),
            None => println!("seed {seed} does not fail"),
        }
        return Ok(smallest.is_none());
    }
    let trace = arguments.text("--quiet").is_none();
    let mut options = reduction.apply(Options { mutant, trace, ..mode.options(seed, events) });
    options.events = arguments.number("--stop", options.events)?;
    if trace {
        println!("{options:#?}");
    }
    let report = run(options);
    for (name, count) in &report.coverage {
        println!("{count:>12}  {name}");
    }
    println!("seed {seed}: {} events, {:?}, hash {:016x}", report.events, report.time, report.hash);
    match &report.failure {
        None => println!("1 passed, 0 failed"),
        Some(failure) => println!("{}: {}\n0 passed, 1 failed", failure.checker, failure.message),
    }
    Ok(report.failure.is_none())
}

/// Reruns the subcommand in the copy of the repository that contains the planted defects.
fn rerun_in_planted_copy(subcommand: &str, arguments: &Arguments) -> Result<bool, String> {
    let run = ["run", "--profile=sim", "-q", "-p", "simulation", "--", subcommand].map(str::to_owned);
    plant::cargo(&[run.to_vec(), arguments.0.clone()].concat())
}

/// Searches for each defect with the simulation of forks, which is a test of `raft` because it needs the real driver.
fn fork_mutants(arguments: &Arguments) -> Result<bool, String> {
    arguments.reject_unknown(&["--forks", "--seeds", "--start"])?;
    let (start, seeds) = (arguments.number("--start", 0)?, arguments.number("--seeds", 2000)?);
    let mut finds_all = true;
    for (name, defect) in defects::in_forks() {
        let command = format!(
            "test --quiet --profile sim -p raft --test system --config env.FORK_START='{start}' \
             --config env.FORK_SEEDS='{seeds}' --config env.DEFECT='{}' --config env.FORK_VIOLATES='{}' \
             driver_simulation::forks",
            defects::number(name),
            defect.checks.concat()
        );
        let is_found = plant::cargo(&command.split(' ').map(str::to_owned).collect::<Vec<_>>())?;
        println!("{name}: {}", if is_found { "found" } else { "NOT FOUND" });
        finds_all &= is_found;
    }
    Ok(finds_all)
}

fn mutants(arguments: &Arguments) -> Result<bool, String> {
    arguments.reject_unknown(&[
        "--seeds",
        "--start",
        "--events",
        "--table",
        "--only",
        "--autopilot",
        "--policies",
    ])?;
    if !PLANTED {
        return rerun_in_planted_copy("mutants", arguments);
    }
    let table = arguments.text("--table").is_some();
    let only = arguments.only();
    let seeds = arguments.number("--seeds", 2000)?;
    let start = arguments.number("--start", 0)?;
    let events = arguments.number("--events", DEFAULT_EVENTS)?;
    silence_panics();
    let threads = std::thread::available_parallelism().map_or(1, std::num::NonZeroUsize::get);
    let mode = arguments.mode();
    // Rare defects take many seeds and are covered by scenarios, so only `--table` searches for them.
    let (skipped, searched): (Vec<Mutant>, Vec<Mutant>) = Mutant::all()
        .filter(|m| match Mode::for_mutant(Some(*m)) {
            // These runs are slow, so they need an explicit `--policies`.
            Mode::Policies => mode == Mode::Policies,
            required => mode == Mode::Files || mode == required,
        })
        .partition(|m| {
            m.detection() == Detection::OnlyByScenarios
                || (m.detection() == Detection::RarelyByRandomRuns && !table)
        });
    let results = detect_all(&searched, start..start.saturating_add(seeds), events, threads, only);
    let (mut found, mut rare) = (0, 0);
    for (mutant, result) in searched.iter().zip(results) {
        let name = mutant.name();
        match result {
            Some((seed, failure)) => {
                found += 1;
                let count = seed - start + 1;
                if table {
                    println!("| `{name}` | `{}` | {count} |", failure.checker);
                    continue;
                }
                println!("{name}: found by {} after {count} seeds: {}", failure.checker, failure.message);
                println!(
                    "  replay: {}",
                    replay_command(seed, events, Some(*mutant), Mode::for_mutant(Some(*mutant)))
                );
            }
            None if mutant.detection() == Detection::RarelyByRandomRuns => {
                rare += 1;
                println!("{name}: not found in {seeds} seeds (allowed, because it is marked as rare)");
            }
            None => println!("{name}: NOT FOUND in {seeds} seeds"),
        }
    }
    for mutant in skipped {
        println!("{}: skipped, covered by scenarios", mutant.name());
    }
    println!("found {found} of {}", searched.len());
    Ok(only.is_some() || found + rare == searched.len())
}
