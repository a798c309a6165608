//! A simulated operator who performs routines (tasks such as an upgrade or a resize) on a cluster for up to hours, with
//! autopilot's default limits and intervals.
//!
//! Unlike the [random fault injector](crate::nemesis), the operator causes one failure at a time, so the cluster has to
//! stay available throughout. `observer` advances time and checks [availability](crate::check::availability),
//! `procedures` replaces and upgrades servers, `faults` breaks disks and links, and `mistakes` makes wrong requests.

mod faults;
mod mistakes;
mod observer;
mod procedures;

use std::time::Duration;

use raft::Time;
use rand::RngExt;

use crate::check::availability::RECOVERY_TIME;
use crate::random::{Random, chance_per_mille, stream};
use crate::world::{Report, World};

struct Operator {
    world: World,
    random: Random,
    observer: observer::Observer,
    /// The server that currently has a disk or network fault.
    fault: Option<(usize, faults::Fault)>,
    /// The minor version of new servers.
    version: u32,
}

/// Starts one routine after another until `length` has passed, and finishes the last one.
#[must_use]
pub fn run(mut world: World, length: Duration) -> Report {
    // The check against the Raft specification keeps every entry and supports only a few servers.
    world.spec_checker.disable();
    world.fleet.versions = (0..world.servers.len()).map(|node| (node, 1)).collect();
    let mut operator = Operator {
        random: stream(world.options.seed, "routines"),
        world,
        observer: observer::Observer::default(),
        fault: None,
        version: 1,
    };
    operator.wait(RECOVERY_TIME);
    operator.wait_for_recovery();
    while operator.world.now < Time::ZERO + length && operator.world.failure.is_none() {
        operator.next_routine();
    }
    operator.world.report()
}

impl Operator {
    fn next_routine(&mut self) {
        let (name, routine): (_, fn(&mut Self)) = match self.random.random_range(0..29) {
            0..=1 => ("routines: instance refreshes", Self::replace_all_servers),
            2..=3 => ("routines: spot reclaims", Self::reclaim_spot_instances),
            4 => ("routines: upgrades one by one", Self::upgrade),
            5 => ("routines: blue-green upgrades", Self::blue_green),
            6 => ("routines: rollbacks", Self::roll_back),
            7..=8 => ("routines: resizes", Self::resize),
            9..=10 => ("routines: faults of a joining server", Self::break_new_server),
            11..=12 => ("routines: mistaken removals", Self::remove_wrong_voter),
            13 => ("routines: false departures", Self::report_false_departure),
            14 => ("routines: crash loops", Self::crash_loop),
            15 => ("routines: broken links between followers", Self::break_link),
            16 => ("routines: wrong failure detectors", Self::break_failure_detector),
            _ => ("routines: faults of a member", Self::break_member),
        };
        self.trace_and_count(name);
        let idle = chance_per_mille(&mut self.random, 300);
        if idle {
            self.trace_and_count("routines: idle periods");
        }
        self.set_writing(!idle);
        routine(self);
        self.set_writing(true);
        self.remove_terminated();
    }

    fn trace_and_count(&mut self, counter: &'static str) {
        self.world.trace(|| counter.to_owned());
        self.world.record_coverage(counter);
    }

    /// The servers that have not been terminated, oldest first.
    fn machines(&self) -> Vec<usize> {
        (0..self.world.servers.len()).filter(|node| !self.world.fleet.terminated.contains(node)).collect()
    }

    /// The running machines that the policy allows to vote, which excludes read replicas.
    fn eligible(&self) -> Vec<usize> {
        let settings = self.world.options.autopilot.as_ref();
        let replica = |node: usize| {
            settings.is_some_and(|s| s.policy.is_read_replica(self.world.fleet.placement(node)))
        };
        self.machines().into_iter().filter(|node| !replica(*node)).collect()
    }
}
