//! The `explore` subcommand, which model-checks the executable Raft specification within the given bounds.
#![allow(clippy::disallowed_methods, reason = "the wall clock only measures the search's duration")]

use std::time::Instant;

use simulation::spec::Rules;
use simulation::spec::explore::{Bounds, Progress, Violation, explore};

use super::Arguments;

/// Runs the model checker, and prints its progress and any violation.
pub(crate) fn run_explore(arguments: &Arguments) -> Result<bool, String> {
    arguments.reject_unknown(&[
        "--servers",
        "--changes",
        "--terms",
        "--log",
        "--single",
        "--without",
        "--states",
        "--threads",
    ])?;
    let count = |name, default| arguments.number(name, default);
    let processors = std::thread::available_parallelism().map_or(1, std::num::NonZeroUsize::get) as u64;
    let rules = match arguments.text("--without") {
        Some(name) => Rules::default().without(name).ok_or_else(|| format!("unknown rule {name:?}"))?,
        None => Rules::default(),
    };
    let bounded = |name, default, max: u64| {
        count(name, default).and_then(|n| {
            if (1..=max).contains(&n) {
                Ok(n)
            } else {
                Err(format!("{name} must be from 1 to {max}, not {n}"))
            }
        })
    };
    let bounds = Bounds {
        servers: usize::try_from(bounded("--servers", 3, 6)?).unwrap_or(6),
        changes: u8::try_from(count("--changes", 2)?.min(100)).unwrap_or(100),
        terms: bounded("--terms", 3, 60)?,
        log: usize::try_from(bounded("--log", 4, 60)?).unwrap_or(60),
        joint: arguments.text("--single").is_none(),
        rules,
        states: count("--states", 400_000_000)?,
        threads: usize::try_from(count("--threads", processors)?).unwrap_or(1),
    };
    println!("{bounds:#?}");
    let started = Instant::now();
    let outcome = explore(&bounds, |progress| print_progress(progress, started.elapsed().as_secs_f64()));
    if let Some(violation) = &outcome.violation {
        print_violation(violation);
    }
    let summary = if outcome.exhausted { "search complete within the bounds" } else { "search incomplete" };
    println!("{} states, {summary}", outcome.progress.states);
    Ok(outcome.violation.is_none() && outcome.exhausted)
}

fn print_progress(progress: &Progress, seconds: f64) {
    let Progress { depth, states, steps, frontier } = progress;
    println!(
        "depth {depth:>3}: {states:>11} states, {steps:>12} steps, {frontier:>9} in the frontier, {seconds:>7.1} s"
    );
}

fn print_violation(violation: &Violation) {
    println!("{} is violated: {}", violation.invariant, violation.message);
    for (number, actions) in violation.path.iter().enumerate() {
        let actions: Vec<String> = actions.iter().map(|action| format!("{action:?}")).collect();
        println!("{:>4}. {}", number + 1, actions.join(", then "));
    }
    for (node, server) in violation.end.servers.iter().enumerate() {
        println!("{node}: {:?} in term {}, log {:?}", server.role, server.term, server.log);
    }
    println!("committed: {:?}", violation.end.committed);
}
