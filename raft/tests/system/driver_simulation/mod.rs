//! Runs complete servers under fault injection: the production event loop, log, state machine thread and snapshots, on
//! an in-memory network and a file system that loses unsynced data.
//!
//! On a paused clock and one thread, the seed determines every event of a run. Replay one with
//! `DRIVER_SEED=17 cargo test -p raft --test system one_seed`; `DRIVER_SEEDS=3000` runs more seeds. A few runs use
//! threads and the real clock, as in production; there the seed determines only the faults.
//!
//! Each run checks that:
//! * there is one leader per term, and all servers apply commands in the same order;
//! * writes and reads (through the log, read index, lease or a follower) are linearizable;
//! * every call completes;
//! * no acknowledged command is lost, no rejected one is applied, and none is applied twice;
//! * memory is bounded, heartbeats continue under load, and no task leaks;
//! * all servers converge once the faults end.
//!
//! To test the checks themselves, `Options` can plant defects.

mod checker;
mod clients;
mod cluster;
mod forks;
mod server;

use std::ops::Range;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rand::SeedableRng;
use rand::rngs::Xoshiro256PlusPlus;

use checker::{Checker, OperationKind, Outcome, lock};
use cluster::SimulatedCluster;

pub(crate) type Random = Xoshiro256PlusPlus;

/// Takes a few seconds in a debug build.
const SEEDS: u64 = 4;
const SERVERS: [&str; 3] = ["a", "b", "c"];

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Options {
    /// Uses threads and the real clock.
    pub(crate) threads: bool,
    /// Hashes every event, to compare runs. Formatting the events is slow.
    pub(crate) hashes_events: bool,
    /// Planted defect: disks acknowledge writes before they are durable.
    pub(crate) early_ack: bool,
    /// Planted defect: clients read local state without confirming leadership.
    pub(crate) reads_unconfirmed: bool,
}

fn random(seed: u64, stream: u64) -> Random {
    Random::seed_from_u64(seed.wrapping_mul(1_000_003).wrapping_add(stream))
}

async fn run_scenario(seed: u64, options: Options) -> Outcome {
    let checker = Checker::new(options);
    let mut cluster = SimulatedCluster::new(seed, options, Arc::clone(&checker));
    cluster.bootstrap().await;
    let mut client_tasks = Vec::new();
    for number in 0..3 {
        let (servers, checker) = (cluster.servers(), Arc::clone(&checker));
        let confirmed = !options.reads_unconfirmed;
        client_tasks.push(tokio::spawn(clients::client(
            servers,
            checker,
            random(seed, 10 + number),
            confirmed,
        )));
    }
    let session_client = clients::session_client(cluster.servers(), Arc::clone(&checker), random(seed, 20));
    client_tasks.push(tokio::spawn(session_client));
    tokio::time::sleep(Duration::from_millis(300)).await;
    for _ in 0..if options.threads { 12 } else { 30 } {
        cluster.inject_fault().await;
    }
    checker.stop.store(true, Ordering::Relaxed);
    cluster.heal_and_converge().await;
    for client in client_tasks {
        if tokio::time::timeout(checker.timeout, client).await.is_err() {
            checker.violation("a client did not finish".to_owned());
        }
    }
    cluster.crash_all().await;
    checker.finish()
}

/// Checks that the only tasks still alive are the disk writes and applies that fault injection made to hang.
async fn check_no_leaked_tasks(outcome: &mut Outcome) {
    // Longer than the in-memory network's response timeout.
    tokio::time::sleep(Duration::from_secs(10)).await;
    let alive = tokio::runtime::Handle::current().metrics().num_alive_tasks() as u64;
    let hung = outcome.hung;
    if alive != hung {
        outcome.violations.push(format!("{alive} tasks are still alive, but only {hung} were hung"));
    }
}

fn on_paused_clock<T>(run: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    runtime.unwrap().block_on(run)
}

fn run(seed: u64, options: Options) -> Outcome {
    on_paused_clock(async {
        let mut outcome = run_scenario(seed, options).await;
        check_no_leaked_tasks(&mut outcome).await;
        outcome
    })
}

/// Runs the seeds on several threads.
fn run_seeds<T: Send>(seeds: Range<u64>, run: impl Fn(u64) -> T + Sync) -> Vec<(u64, T)> {
    let seeds = Mutex::new(seeds);
    let next = || lock(&seeds).next();
    let work = || std::iter::from_fn(next).map(|seed| (seed, run(seed))).collect::<Vec<_>>();
    let threads = std::thread::available_parallelism().map_or(2, std::num::NonZeroUsize::get).min(8);
    std::thread::scope(|scope| {
        let workers: Vec<_> = (0..threads).map(|_| scope.spawn(work)).collect();
        workers.into_iter().flat_map(|worker| worker.join().unwrap()).collect()
    })
}

fn env_number(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

#[test]
fn acknowledged_commands_survive_network_disk_and_process_faults() {
    let count = env_number("DRIVER_SEEDS").unwrap_or(SEEDS);
    let start = env_number("DRIVER_START").unwrap_or(0);
    let outcomes = run_seeds(start..start + count, |seed| run(seed, Options::default()));
    let sum =
        |field: fn(&Outcome) -> usize| outcomes.iter().map(|(_, outcome)| field(outcome)).sum::<usize>();
    let (acknowledged, reads) = (sum(|outcome| outcome.acknowledged), sum(|outcome| outcome.reads));
    let time: Duration = outcomes.iter().map(|(_, outcome)| outcome.time).sum();
    println!("{count} seeds, {time:?} simulated, {acknowledged} commands acknowledged, {reads} reads");
    let failures: Vec<String> = outcomes
        .iter()
        .flat_map(|(seed, outcome)| {
            outcome.violations.iter().take(3).map(move |message| format!("seed {seed}: {message}"))
        })
        .collect();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    let seeds = usize::try_from(count).unwrap_or(0);
    assert!(acknowledged > seeds * 20 && reads > seeds * 20, "the clients made too little progress");
}

#[test]
fn one_seed_replays_identically() {
    let seed = env_number("DRIVER_SEED").unwrap_or(1);
    let options = Options { hashes_events: true, ..Options::default() };
    let [first, second, other] = [seed, seed, seed + 1000].map(|seed| run(seed, options));
    println!("seed {seed}: hash {:016x}, {:?}, {:?}", first.hash.unwrap(), first.time, first.violations);
    assert_eq!((first.hash, first.time), (second.hash, second.time), "seed {seed} is not deterministic");
    assert_eq!((first.acknowledged, first.reads), (second.acknowledged, second.reads));
    assert_eq!(first.violations, [""; 0]);
    assert_ne!(other.hash, first.hash, "different seeds should give different runs");
}

/// Returns the first run that detects a violation.
fn find_violation(options: Options) -> Outcome {
    let mut outcomes = (0..100).map(|seed| run(seed, options));
    outcomes.find(|outcome| !outcome.violations.is_empty()).expect("the defect should be found")
}

#[test]
fn planted_defects_are_found() {
    let lost_write = find_violation(Options { early_ack: true, ..Options::default() });
    println!("early acknowledgements: {}", lost_write.violations[0]);
    let stale = find_violation(Options { reads_unconfirmed: true, ..Options::default() });
    let kind = stale.misordered.map(|operation| operation.kind);
    assert!(matches!(kind, Some(OperationKind::Read(_))), "{:?}", stale.violations);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invariants_hold_with_threads_and_real_clock() {
    let options = Options { threads: true, ..Options::default() };
    let runs: Vec<_> = (0..10).map(|seed| (seed, tokio::spawn(run_scenario(seed, options)))).collect();
    let (mut failures, mut acknowledged, mut reads) = (Vec::new(), 0, 0);
    for (seed, run) in runs {
        let outcome = run.await.unwrap();
        acknowledged += outcome.acknowledged;
        reads += outcome.reads;
        failures
            .extend(outcome.violations.into_iter().take(3).map(|message| format!("seed {seed}: {message}")));
    }
    // On a busy machine a single run may make no progress, so only the total is checked.
    assert!(acknowledged > 0 && reads > 0, "the clients made no progress");
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}
