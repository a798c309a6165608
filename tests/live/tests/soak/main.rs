//! A cluster under constant load whose servers are killed and frozen keeps all of its promises and takes no more than it needs.
//!
//! `SOAK` says for how many seconds, `LIVE_SEED` repeats the choices of a run (not its timing).

#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "these tests wait for real processes on a real clock"
)]

mod faults;
mod growth;
mod judge;
mod load;

use std::io::Write;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime};

use live_tests::nemesis::{keep_members, seed};
use live_tests::{Agent, Cluster, wait};
use rand::SeedableRng;
use rand::rngs::Xoshiro256PlusPlus;

use judge::Said;
use load::Load;

/// How long the faults last unless told.
const SECONDS: u64 = 3;

/// Logs are cut often, so that a long run has as much of them as a short one.
fn place(agent: &mut Agent) {
    keep_members(agent);
    let short = ["--raft-snapshot-threshold", "1000", "--raft-trailing-logs", "500"];
    agent.flags.extend(short.map(str::to_owned));
}

#[test]
#[ignore = "slow"]
fn a_cluster_keeps_its_promises_and_its_size_under_load_kills_and_freezes() {
    let seconds = std::env::var("SOAK").ok().map_or(SECONDS, |text| text.parse().expect("SOAK in seconds"));
    let seed = seed();
    let mut cluster = Cluster::start_placed(3, |_, agent| place(agent));
    match catch_unwind(AssertUnwindSafe(|| soak(&mut cluster, seed, Duration::from_secs(seconds)))) {
        // Says so past the test harness, which hides what a passing test prints.
        Ok(figures) => writeln!(std::io::stderr(), "{figures}").expect("somebody reads"),
        Err(panic) => {
            cluster.keep_folder();
            println!("logs and data are in {}", cluster.folder().display());
            resume_unwind(panic);
        }
    }
}

/// Returns the figures of a good run.
fn soak(cluster: &mut Cluster, seed: u64, lasts: Duration) -> String {
    let mut random = Xoshiro256PlusPlus::seed_from_u64(seed);
    let load = Load::new(cluster);
    let seen = std::thread::scope(|scope| {
        let _end = load.begin(scope, seed);
        let seen = faults::strike(cluster, &load, &mut random, lasts);
        cluster.settle();
        seen
    });
    for server in cluster.running() {
        faults::catch_up(cluster, server);
        let held = wait("all keys of a server", || load.held(server));
        load.judge().ends(&held, Said { server, at: SystemTime::now() });
    }
    let (acknowledged, lists) =
        (load.acknowledged.load(Ordering::Relaxed), load.lists.load(Ordering::Relaxed));
    let figures = format!(
        "soak: {acknowledged} writes acknowledged, {lists} long lists read, {} kills, {} freezes, {} leaders ({} changes excused), \
         {} MiB of memory at most",
        seen.kills,
        seen.freezes,
        seen.leaders(),
        seen.excused,
        seen.usages.peak() >> 10,
    );
    let mut complaints = std::mem::take(&mut *load.judge()).complaints();
    complaints.extend(seen.usages.complaints());
    assert!(complaints.is_empty(), "{figures}\n{}", complaints.join("\n"));
    assert!(acknowledged > 0 && lists > 0, "too little was done to say anything: {figures}");
    figures
}
