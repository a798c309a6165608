//! The simulator's command line: `swarm`, `replay`, `mutants`, `explore`.
#![allow(clippy::disallowed_methods, reason = "the wall clock only measures the simulator's speed")]

mod search;

use std::io::IsTerminal;
use std::process::ExitCode;
use std::time::Instant;

use simulation::coverage::regions::REGIONS;
use simulation::defects::Found;
use simulation::mutant::Mutant;
use simulation::options::Options;
use simulation::plant;
use simulation::shrink::{Less, Shrunk, shrink};
use simulation::swarm::{Totals, hunt_all, run, swarm_of};
use simulation::switch::PLANTED;
use simulation::world::Report;

const USAGE: &str = "usage:
  sim swarm [--seeds N] [--start S] [--events E] [--threads T] [--only CHECKER] [MODE]
      run N seeds
  sim replay --seed S [--events E] [--mutant NAME] [MODE] [--quiet]
             [--stop E] [--without PARTS] [--skip FAULTS] [--shrink]
      run one seed and print every event
  sim mutants [--seeds N] [--start S] [--events E] [--table] [--only CHECKER] [--autopilot | --policies]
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
  --routines        run operator routines and single faults under the default limits, checked against ground truth

options:
  --only CHECKER    ignore the failures of all other checkers
  --stop E          stop injecting faults after exactly E events
  --without PARTS   disable some of: neighbour, faults, clients, changes, spares, snapshots, loss, duplicates, late,
                    delay, disks, reports, apply, drift, leases
  --skip FAULTS     skip individual faults, such as 0-4,7
  --shrink          search for a smaller run that still fails

options of explore:
  --single          no joint configurations
  --without RULE    disable one of: own-term-commit, own-term-before-change, joint-needs-both, one-change-at-a-time,
                    one-server-at-a-time, newer-log-wins";

/// The default number of events before fault injection stops.
const EVENTS: u64 = 6000;

/// The kind of simulation to run.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// Raft on the real stores.
    Files,
    /// Raft on a model of the stores.
    Model,
    /// Raft with autopilot.
    Autopilot,
    /// Raft with autopilot and the built-in policies.
    Policies,
    /// Operator routines under the default limits.
    Routines,
}

impl Kind {
    /// The mode that can detect this defect.
    const fn of(mutant: Option<Mutant>) -> Self {
        match mutant {
            Some(Mutant::Autopilot(_)) => Self::Autopilot,
            Some(Mutant::Policy(_)) => Self::Policies,
            Some(Mutant::Core(_)) => Self::Model,
            _ => Self::Files,
        }
    }

    fn options(self, seed: u64, events: u64) -> Options {
        match self {
            Self::Autopilot => Options::flown(seed, events),
            Self::Policies => Options::governed(seed, events),
            Self::Routines => Options::operated(seed),
            _ => Options { files: self == Self::Files, ..Options::from_seed(seed, events) },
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

    fn only(&self) -> Option<&'static str> {
        self.text("--only").map(|name| &*name.to_owned().leak())
    }

    fn kind(&self) -> Kind {
        let kinds = [
            ("--routines", Kind::Routines),
            ("--policies", Kind::Policies),
            ("--autopilot", Kind::Autopilot),
            ("--model", Kind::Model),
        ];
        kinds.iter().find(|(name, _)| self.text(name).is_some()).map_or(Kind::Files, |(_, kind)| *kind)
    }

    fn known(&self, names: &[&str]) -> Result<(), String> {
        let strange = self.0.iter().find(|a| a.starts_with("--") && !names.contains(&a.as_str()));
        strange.map_or(Ok(()), |argument| Err(format!("unknown argument {argument}")))
    }
}

fn main() -> ExitCode {
    let mut words = std::env::args().skip(1);
    let verb = words.next().unwrap_or_default();
    let arguments = Arguments(words.collect());
    let outcome = match verb.as_str() {
        "swarm" => run_swarm(&arguments),
        "replay" => replay(&arguments),
        "mutants" => mutants(&arguments),
        "planted" => plant::cargo(&arguments.0),
        "explore" => search::explore_within(&arguments),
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

fn quiet_panics() {
    // A panic is reported as a failure of its seed, so the default panic message would only be noise.
    std::panic::set_hook(Box::new(|_| {}));
}

fn run_swarm(arguments: &Arguments) -> Result<bool, String> {
    arguments.known(&[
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
    let events = arguments.number("--events", EVENTS)?;
    let processors = std::thread::available_parallelism().map_or(1, std::num::NonZeroUsize::get) as u64;
    let threads = arguments.number("--threads", processors)?;
    quiet_panics();
    let began = Instant::now();
    let terminal = std::io::stderr().is_terminal();
    let threads = usize::try_from(threads).unwrap_or(1);
    let kind = arguments.kind();
    let only = arguments.only();
    let shape = |seed| Options { only, ..kind.options(seed, events) };
    let totals = swarm_of(start..start.saturating_add(seeds), threads, shape, |report| {
        if let Some(failure) = &report.failure {
            println!(
                "seed {} failed at {}: {}: {}",
                report.seed, failure.at, failure.check, failure.sentence
            );
            println!("  replay: {}", replay_command(report.seed, events, None, kind));
        } else if terminal {
            eprint!("\rseed {} ", report.seed);
        }
    });
    for report in totals.failed.iter().take(SHRUNK).filter(|_| kind != Kind::Routines) {
        if let Some(small) = shrink(&kind.options(report.seed, events)) {
            print_smaller(&small, None, kind);
        }
    }
    print_totals(&totals, began.elapsed().as_secs_f64());
    println!("{} passed, {} failed", totals.passed, totals.failed.len());
    Ok(totals.failed.is_empty())
}

/// How many of a swarm's failures are shrunk.
const SHRUNK: usize = 3;

fn print_smaller(small: &Shrunk, mutant: Option<Mutant>, kind: Kind) {
    let Report { seed, events, faults, failure, .. } = &small.report;
    let left = faults - small.less.skip.as_ref().map_or(0, |skip| skip.range(..faults).count() as u64);
    let what = failure.as_ref().map_or("", |failure| failure.check);
    println!(
        "seed {seed}: {what} fails after {events} events with {left} faults, found in {} runs",
        small.runs
    );
    let command = replay_command(*seed, EVENTS, mutant, kind);
    println!("  replay: {command} --stop {}{}", small.events, small.less.arguments());
}

fn print_totals(totals: &Totals, seconds: f64) {
    println!();
    for (name, count) in &totals.coverage {
        println!("{count:>12}  {name}");
    }
    println!("\nseeds that enter each region of the fault catalogue:");
    let seeds = |region| totals.regions.get(region).copied().unwrap_or(0);
    for (region, what) in REGIONS {
        println!("{:>12}  {region} {what}", seeds(region));
    }
    for (region, what) in REGIONS.iter().filter(|(region, _)| seeds(region) == 0) {
        println!("never entered: {region} {what}");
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

fn replay_command(seed: u64, events: u64, mutant: Option<Mutant>, kind: Kind) -> String {
    let events = if events == EVENTS { String::new() } else { format!(" --events {events}") };
    let kind = kind.argument();
    let mutant = mutant.map_or_else(String::new, |mutant| format!(" --mutant {}", mutant.name()));
    format!("cargo run --release -p simulation -- replay --seed {seed}{events}{mutant}{kind}")
}

fn replay(arguments: &Arguments) -> Result<bool, String> {
    arguments.known(&[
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
    let events = arguments.number("--events", EVENTS)?;
    let mutant = match arguments.text("--mutant") {
        Some(name) => Some(Mutant::named(name).ok_or_else(|| format!("unknown mutant {name:?}"))?),
        None => None,
    };
    if mutant.is_some_and(|mutant| !mutant.is_here()) {
        return again_where_planted("replay", arguments);
    }
    let kind = arguments.kind();
    let less = Less::from_arguments(arguments.text("--without"), arguments.text("--skip"))?;
    if arguments.text("--shrink").is_some() {
        if kind == Kind::Routines {
            return Err("--shrink does not work with --routines".to_owned());
        }
        quiet_panics();
        let found = shrink(&Options { mutant, ..kind.options(seed, events) });
        match &found {
            Some(small) => print_smaller(small, mutant, kind),
            None => println!("seed {seed} does not fail"),
        }
        return Ok(found.is_none());
    }
    let trace = arguments.text("--quiet").is_none();
    let mut options = less.of(Options { mutant, trace, ..kind.options(seed, events) });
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
        Some(failure) => println!("{}: {}\n0 passed, 1 failed", failure.check, failure.sentence),
    }
    Ok(report.failure.is_none())
}

/// Reruns the subcommand in the copy of the repository that contains the planted defects.
fn again_where_planted(verb: &str, arguments: &Arguments) -> Result<bool, String> {
    let run = ["run", "--release", "-q", "-p", "simulation", "--", verb].map(str::to_owned);
    plant::cargo(&[run.to_vec(), arguments.0.clone()].concat())
}

fn mutants(arguments: &Arguments) -> Result<bool, String> {
    arguments.known(&["--seeds", "--start", "--events", "--table", "--only", "--autopilot", "--policies"])?;
    if !PLANTED {
        return again_where_planted("mutants", arguments);
    }
    let table = arguments.text("--table").is_some();
    let only = arguments.only();
    let seeds = arguments.number("--seeds", 1000)?;
    let start = arguments.number("--start", 0)?;
    let events = arguments.number("--events", EVENTS)?;
    quiet_panics();
    let threads = std::thread::available_parallelism().map_or(1, std::num::NonZeroUsize::get);
    let kind = arguments.kind();
    // Rare defects take many seeds and are covered by scenarios, so only `--table` searches for them.
    let (told, all): (Vec<Mutant>, Vec<Mutant>) = Mutant::all()
        .filter(|m| match Kind::of(Some(*m)) {
            // These runs are slow, so they need an explicit `--policies`.
            Kind::Policies => kind == Kind::Policies,
            of => kind == Kind::Files || kind == of,
        })
        .partition(|m| m.found() == Found::ByStories || (m.found() == Found::Seldom && !table));
    let hunts = hunt_all(&all, start..start.saturating_add(seeds), events, threads, only);
    let (mut found, mut rare) = (0, 0);
    for (mutant, hunted) in all.iter().zip(hunts) {
        let name = mutant.name();
        match hunted {
            Some((seed, failure)) => {
                found += 1;
                let count = seed - start + 1;
                if table {
                    println!("| `{name}` | `{}` | {count} |", failure.check);
                    continue;
                }
                println!("{name}: found by {} after {count} seeds: {}", failure.check, failure.sentence);
                println!(
                    "  replay: {}",
                    replay_command(seed, events, Some(*mutant), Kind::of(Some(*mutant)))
                );
            }
            None if mutant.found() == Found::Seldom => {
                rare += 1;
                println!("{name}: not found in {seeds} seeds (allowed, because it is marked as rare)");
            }
            None => println!("{name}: NOT FOUND in {seeds} seeds"),
        }
    }
    for mutant in told {
        println!("{}: skipped, covered by scenarios", mutant.name());
    }
    println!("found {found} of {}", all.len());
    Ok(only.is_some() || found + rare == all.len())
}
