//! Under constant load, kills and freezes (SIGSTOP), a cluster stays consistent and its resource usage stays bounded.
//!
//! `SOAK` sets the duration in seconds. `LIVE_SEED` repeats the choices of a run, but not its timing.

#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "these tests wait for real processes on a real clock"
)]

mod checker;
mod faults;
// Checks the servers' resource usage for leaks.
mod growth;
mod load;

use std::io::Write;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime};

use live_tests::nemesis::{disable_dead_server_cleanup, seed};
use live_tests::{Agent, Cluster, wait_for};
use rand::SeedableRng;
use rand::rngs::Xoshiro256PlusPlus;

use checker::Source;
use load::Load;

/// The default duration of the faults.
const SECONDS: u64 = 3;

/// Compacts logs often, so that a long run has no more log than a short one.
fn configure(agent: &mut Agent) {
    disable_dead_server_cleanup(agent);
    let short = ["--raft-snapshot-threshold", "1000", "--raft-trailing-logs", "500"];
    agent.flags.extend(short.map(str::to_owned));
}

#[test]
#[ignore = "slow"]
fn cluster_stays_consistent_and_bounded_under_faults() {
    let seconds = std::env::var("SOAK").ok().map_or(SECONDS, |text| text.parse().expect("SOAK in seconds"));
    let seed = seed();
    let mut cluster = Cluster::start_with(3, |_, agent| configure(agent));
    match catch_unwind(AssertUnwindSafe(|| soak(&mut cluster, seed, Duration::from_secs(seconds)))) {
        // Writes directly to stderr, because the test harness hides the output of a passing test.
        Ok(summary) => writeln!(std::io::stderr(), "{summary}").expect("a writable stderr"),
        Err(panic) => {
            cluster.keep_dir();
            println!("logs and data are in {}", cluster.dir().display());
            resume_unwind(panic);
        }
    }
}

/// Returns the summary of a successful run.
fn soak(cluster: &mut Cluster, seed: u64, duration: Duration) -> String {
    let mut random = Xoshiro256PlusPlus::seed_from_u64(seed);
    let load = Load::new(cluster);
    let report = std::thread::scope(|scope| {
        let _stop = load.start(scope, seed);
        let report = faults::inject(cluster, &load, &mut random, duration);
        cluster.wait_until_stable();
        report
    });
    for server in cluster.running() {
        faults::catch_up(cluster, server);
        let state = wait_for("all keys of a server", || load.local_state(server));
        load.checker().check_final_state(&state, Source { server, at: SystemTime::now() });
    }
    // `lists` counts the large key listings that clients read completely.
    let (acknowledged, lists) =
        (load.acknowledged.load(Ordering::Relaxed), load.lists.load(Ordering::Relaxed));
    let summary = format!(
        "soak: {acknowledged} writes acknowledged, {lists} long lists read, {} kills, {} freezes, \
         {} leaders ({} changes during scheduling stalls), {} MiB of memory at most",
        report.kills,
        report.freezes,
        report.leaders(),
        report.changes_during_stalls,
        report.usages.peak() >> 10,
    );
    let mut violations = std::mem::take(&mut *load.checker()).violations();
    violations.extend(report.usages.violations());
    assert!(violations.is_empty(), "{summary}\n{}", violations.join("\n"));
    assert!(acknowledged > 0 && lists > 0, "too few operations completed: {summary}");
    summary
}
