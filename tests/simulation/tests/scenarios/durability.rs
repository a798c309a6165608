//! Hung disks under autopilot's default limits and intervals.
//!
//! Autopilot must notice a failure within `DETECTION_TIME`. The disks hang for `RECOVERY_TIME`, which is much longer.

use simulation::check::availability::{DETECTION_TIME, RECOVERY_TIME};
use simulation::control_plane::{AutopilotSettings, Policy};
use simulation::world::World;

use crate::{commit, failure_tolerance, mark_end_of_setup, other_than, seconds};

/// Returns a cluster of three healthy voters without clients, and its leader.
fn idle_cluster() -> (World, usize) {
    let mut world = World::with_autopilot(3, 0, |settings| {
        *settings = AutopilotSettings {
            policy: Policy::Stable,
            stores_ledgers: false,
            query_time: seconds(0),
            ..AutopilotSettings::with_defaults(0)
        };
    });
    world.run_for(seconds(13));
    let leader = world.leader();
    assert_eq!(failure_tolerance(&world, leader), Some(1));
    mark_end_of_setup();
    (world, leader)
}

#[test]
fn voter_with_hung_disk_reduces_failure_tolerance() {
    let (mut world, leader) = idle_cluster();
    world.stall_disk(other_than(&world, &[leader]), RECOVERY_TIME);
    commit(&mut world, leader, 1);
    world.run_for(DETECTION_TIME);
    assert_eq!(failure_tolerance(&world, leader), Some(0));
}

#[test]
fn safe_to_stop_detects_hung_disk_when_idle() {
    let (mut world, leader) = idle_cluster();
    let hung = other_than(&world, &[leader]);
    world.stall_disk(hung, RECOVERY_TIME);
    assert_eq!(world.query_safe_to_stop(other_than(&world, &[leader, hung])), Some(false));
}

#[test]
fn disk_hang_just_before_promotion_prevents_it() {
    let (mut world, leader) = idle_cluster();
    let new = world.spawn_server();
    world.wait_for("the promotion is planned", |world| {
        world.autopilot_task(leader).is_some_and(|task| task.plan.step.is_some())
    });
    world.stall_disk(new, RECOVERY_TIME);
    world.run_for(DETECTION_TIME);
    assert!(world.leads(leader) && !world.is_voter(new));
}
