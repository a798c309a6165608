//! Clients get into each other's way on a few keys while servers are killed, stopped and cut off; what they saw must be
//! linearizable.
//!
//! `LIVE_SEED` repeats the choices of a run (not its timing), `LIVE_SECONDS` sets how long the faults last at least.

mod clients;
mod cuts;
mod leases;
pub(crate) mod namespaces;
mod nemesis;
mod porcupine;

use std::sync::{LazyLock, Mutex};

use clients::{Mode, Seen};
use live_tests::Cluster;
use live_tests::nemesis::{keep_members, seed};
use namespaces::Namespaces;
use rand::SeedableRng;
use rand::rngs::Xoshiro256PlusPlus;
use simulation::linearizable::{STEPS_MAX, Verdict, check};

/// One cluster at a time: both tests want the whole machine.
static TURN: Mutex<()> = Mutex::new(());

/// One run under `kill -9` and SIGSTOP, which both our checker and porcupine judge.
static KILLS_AND_FREEZES: LazyLock<Seen> = LazyLock::new(|| {
    let _turn = TURN.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
    let seed = seed();
    let mut random = Xoshiro256PlusPlus::seed_from_u64(seed);
    let mut cluster = Cluster::start_placed(3, |_, agent| keep_members(agent));
    clients::watch(&mut cluster, seed, |cluster, clients| {
        nemesis::kills_and_pauses(cluster, clients, &mut random)
    })
});

#[test]
#[ignore = "slow"]
fn histories_are_linearizable_under_kill_9_and_sigstop() {
    let seen = &*KILLS_AND_FREEZES;
    seen.judge();
    assert!(seen.faults >= clients::FAULTS_MIN, "only {} faults", seen.faults);
}

#[test]
#[ignore = "needs network namespaces"]
fn histories_are_linearizable_under_one_way_cuts() {
    let _turn = TURN.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
    let seed = seed();
    let mut random = Xoshiro256PlusPlus::seed_from_u64(seed);
    let namespaces = Namespaces::create(3).expect("this test needs network namespaces");
    let mut cluster = Cluster::start_placed(3, |number, agent| {
        namespaces.place(number, agent);
        keep_members(agent);
    });
    let seen = clients::watch(&mut cluster, seed, |cluster, clients| {
        cuts::cuts_and_pauses(cluster, &namespaces, clients, &mut random)
    });
    seen.judge();
    assert!(seen.faults >= clients::FAULTS_MIN, "only {} faults", seen.faults);
}

/// The clients of these tests would notice a lease that is too long: one server's election timeout, on which its lease
/// rests, is not that of the others.
#[test]
#[ignore = "needs network namespaces"]
fn a_lease_that_outlasts_an_election_is_noticed() {
    let _turn = TURN.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
    let seed = seed();
    let namespaces = Namespaces::create(3).expect("this test needs network namespaces");
    let mut cluster = Cluster::start_placed(3, |number, agent| {
        namespaces.place(number, agent);
        keep_members(agent);
        if number == 1 + leases::SLOW {
            agent.flags.extend(["--raft-election-timeout".to_owned(), leases::TOO_LONG.to_owned()]);
        }
    });
    let seen = clients::watch(&mut cluster, seed, |cluster, clients| {
        leases::cut_off_too_long(cluster, &namespaces, clients)
    });
    println!("cut off {} times", seen.faults);
    println!("answered reads: {:?}", seen.reads());
    let history = seen.history();
    let verdict = check(&history, STEPS_MAX);
    assert!(matches!(verdict, Verdict::Violation(_)), "nobody noticed: {verdict:?}");
    println!("noticed:{}", clients::shortened(&history));
    // No other way to read rests on clocks.
    let others = check(&seen.history_without(Mode::Lease), STEPS_MAX);
    assert_eq!(others, Verdict::Linearizable);
}
