//! Clients contend for a few keys while servers are killed, frozen and partitioned. Their history must be linearizable.
//!
//! `LIVE_SEED` repeats the choices of a run, but not its timing. `LIVE_SECONDS` sets the minimum duration of the
//! faults.

mod clients; // The clients, which record the history.
mod leases; // Provokes stale reads with a misconfigured lease.
pub(crate) mod namespaces; // One network namespace per server.
mod nemesis; // Injects kills, freezes and damaged logs.
mod partitions; // Injects network partitions.
mod porcupine; // Checks a history with porcupine, a linearizability checker in Go.

use std::sync::{LazyLock, Mutex};

use clients::{Mode, Run};
use live_tests::Cluster;
use live_tests::nemesis::{disable_dead_server_cleanup, seed};
use namespaces::Namespaces;
use rand::SeedableRng;
use rand::rngs::Xoshiro256PlusPlus;
use simulation::linearizable::{STEPS_MAX, Verdict, check};

/// Runs one cluster at a time, because each test needs the whole machine.
static EXCLUSIVE: Mutex<()> = Mutex::new(());

/// One run under `kill -9` and SIGSTOP, which both the simulator's checker and porcupine verify.
static KILLS_AND_FREEZES: LazyLock<Run> = LazyLock::new(|| {
    let _exclusive = EXCLUSIVE.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
    let seed = seed();
    let mut random = Xoshiro256PlusPlus::seed_from_u64(seed);
    let mut cluster = Cluster::start_with(3, |_, agent| disable_dead_server_cleanup(agent));
    clients::record(&mut cluster, seed, |cluster, clients| {
        nemesis::inject_kills_and_freezes(cluster, clients, &mut random)
    })
});

#[test]
#[ignore = "slow"]
fn histories_are_linearizable_under_kill_9_and_sigstop() {
    let run = &*KILLS_AND_FREEZES;
    run.assert_linearizable();
    assert!(run.faults >= clients::FAULTS_MIN, "only {} faults", run.faults);
}

#[test]
#[ignore = "needs network namespaces"]
fn netns_histories_are_linearizable_under_one_way_partitions() {
    let _exclusive = EXCLUSIVE.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
    let seed = seed();
    let mut random = Xoshiro256PlusPlus::seed_from_u64(seed);
    let namespaces = Namespaces::create(3).expect("this test needs network namespaces");
    let mut cluster = Cluster::start_with(3, |number, agent| {
        namespaces.assign(number, agent);
        disable_dead_server_cleanup(agent);
    });
    let run = clients::record(&mut cluster, seed, |cluster, clients| {
        partitions::inject_partitions(cluster, &namespaces, clients, &mut random)
    });
    run.assert_linearizable();
    assert!(run.faults >= clients::FAULTS_MIN, "only {} faults", run.faults);
}

/// Verifies that these tests can detect a lease that is too long. One server has a longer election timeout than the
/// others, and its lease derives from that.
#[test]
#[ignore = "needs network namespaces"]
fn netns_overlong_lease_is_detected() {
    let _exclusive = EXCLUSIVE.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
    let seed = seed();
    let namespaces = Namespaces::create(3).expect("this test needs network namespaces");
    let mut cluster = Cluster::start_with(3, |number, agent| {
        namespaces.assign(number, agent);
        disable_dead_server_cleanup(agent);
        // `SLOW` is the zero-based index of that server.
        if number == 1 + leases::SLOW {
            agent
                .flags
                .extend(["--raft-election-timeout".to_owned(), leases::LONG_ELECTION_TIMEOUT.to_owned()]);
        }
    });
    let run = clients::record(&mut cluster, seed, |cluster, clients| {
        leases::isolate_until_violation(cluster, &namespaces, clients)
    });
    println!("isolated {} times", run.faults);
    println!("completed reads: {:?}", run.reads());
    let history = run.history();
    let verdict = check(&history, STEPS_MAX);
    assert!(matches!(verdict, Verdict::Violation(_)), "no violation was detected: {verdict:?}");
    println!("detected:{}", clients::shortened(&history));
    // No other read mode depends on clocks.
    let others = check(&run.history_without(Mode::Lease), STEPS_MAX);
    assert_eq!(others, Verdict::Linearizable);
}
