//! Measures the power of the search: how many runs it needs to find each planted defect.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use parking_lot::Mutex;
use simulation::defects::{self, Defect};

use crate::plan::Plan;
use crate::search::{Search, in_parallel};

/// The number of runs within which each defect must be found.
pub(crate) const RUNS_MAX: usize = 16;

type Named = (&'static str, &'static Defect);

/// Returns the defects with these names, or all of them.
pub(crate) fn select(names: &[String]) -> Result<Vec<Named>> {
    ensure!(simulation::switch::PLANTED, "this build has no defects; use tests/robustness/run --defects");
    if names.is_empty() {
        return Ok(defects::in_processes().collect());
    }
    let find = |name| defects::in_processes().find(|(it, _)| it == name);
    names.iter().map(|name| find(name).with_context(|| format!("unknown defect {name:?}"))).collect()
}

/// Prints the first plan that finds each defect. Returns whether all were found, and the plans up to those pass without
/// a defect.
pub(crate) fn measure(search: &Search, selected: &[Named], plans: &[(String, Plan)]) -> Result<bool> {
    let found = find(search, selected, plans);
    println!("\n| defect | runs needed | check |\n|---|---|---|");
    for (name, _) in selected {
        match found.get(name) {
            Some((runs, code)) => println!("| `{name}` | {runs} | `{code}` |"),
            None => println!("| `{name}` | NOT FOUND in {} | |", plans.len()),
        }
    }
    let needed = found.values().map(|(runs, _)| *runs).max().unwrap_or(0);
    println!("\nRunning the first {needed} plans without a defect");
    Ok(search.run(plans[..needed].iter().cloned())? && found.len() == selected.len())
}

/// Returns the number of runs that each defect needed, and the code of its violation.
fn find(
    search: &Search,
    selected: &[Named],
    plans: &[(String, Plan)],
) -> BTreeMap<&'static str, (usize, String)> {
    let launcher = &search.launcher;
    let found = Mutex::new(BTreeMap::new());
    let is_needed =
        |name: &str, position: usize| found.lock().get(name).is_none_or(|(runs, _)| position < *runs);
    // Every defect gets its first run before any gets its second, so that few runs are started in vain.
    let trials = (0..plans.len()).flat_map(|position| selected.iter().map(move |it| (position, *it)));
    let trials = trials.filter(|(position, (name, _))| is_needed(name, *position));
    in_parallel(search.jobs, trials, |(position, (name, defect))| {
        let run_name = |(seed, _): &(String, Plan)| format!("{name}-{seed}");
        let run = run_name(&plans[position]);
        let report = launcher.run_with_defect(&run, &plans[position].1, Some(""), defects::number(name));
        let fitting = report.violations.iter().find(|violation| defect.checks.contains(&violation.code));
        match (fitting, report.violations.first()) {
            _ if !is_needed(name, position) => {}
            (Some(violation), _) => {
                println!("{run}: found in {:.0} s by {violation}", report.seconds);
                found.lock().insert(name, (position + 1, violation.code.clone()));
                plans[position + 1..].iter().for_each(|later| launcher.stop(&run_name(later)));
            }
            (None, Some(other)) => return println!("{run}: ended by a check that does not count, {other}"),
            (None, None) => println!("{run}: passed in {:.0} s", report.seconds),
        }
        if !search.keep {
            let _ = std::fs::remove_dir_all(launcher.dir(&run));
        }
    });
    found.into_inner()
}
