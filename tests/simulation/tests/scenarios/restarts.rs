//! Restarts, which rebuild the state machine from durable state.

use std::collections::BTreeSet;
use std::time::Duration;

use raft::EntryId;
use simulation::options::Options;
use simulation::world::World;

use crate::{commit, mark_end_of_setup, other_than};

/// A cluster with slow state machines that takes a snapshot every four entries.
fn slow_applying_cluster(voters: usize) -> World {
    let mut options = Options::fault_free(voters, 0);
    options.snapshot_every = 4;
    options.config.trailing_logs = 1;
    // The leader can retain little log for a lagging follower, so snapshots are sent.
    options.config.log_bytes_max = 1000;
    options.apply_time = Duration::from_millis(2);
    World::new(options)
}

/// Restarts a server `steps` events after a batch of proposals. Returns false if there was no work left to interrupt.
fn restart_after(steps: u64, voters: usize, crash_leader: bool) -> bool {
    let mut world = slow_applying_cluster(voters);
    let leader = world.leader();
    let subject = if crash_leader { leader } else { other_than(&world, &[leader]) };
    commit(&mut world, leader, 6);
    mark_end_of_setup();
    for _ in 0..6 {
        world.propose(leader);
    }
    for _ in 0..steps {
        world.advance();
        world.assert_no_failure();
    }
    let server = &world.servers[subject];
    let busy = server.state_machine.last_applied != world.core(leader).last() || server.snapshotting;
    let before = server.state_machine.values.clone();
    world.crash(subject);
    world.start(subject);
    let server = &world.servers[subject];
    let snapshot = server.disk.newest_snapshot().map_or(EntryId::default(), |snapshot| snapshot.meta.last);
    assert_eq!(
        server.state_machine.last_applied, snapshot,
        "the state machine must restart at the snapshot's last entry"
    );
    let leader = world.leader();
    let last = world.core(leader).last().index;
    world.wait_for("the restarted server catches up", |world| {
        world.servers[subject].state_machine.last_applied.index >= last
    });
    let machine = &world.servers[subject].state_machine;
    assert!(machine.values.starts_with(&before), "the same commands must be reapplied in the same order");
    let distinct: BTreeSet<u64> = machine.values.iter().copied().collect();
    assert_eq!(distinct.len(), machine.values.len(), "a command was applied twice: {:?}", machine.values);
    world.assert_converges();
    busy
}

#[test]
fn d13_restart_at_any_event_applies_each_entry_once() {
    for (voters, crash_leader) in [(1, true), (3, true), (3, false)] {
        let mut steps = 0;
        while restart_after(steps, voters, crash_leader) {
            steps += 1;
            assert!(steps < 1000, "the server never becomes idle");
        }
        assert!(steps > 5, "too few crash points: {steps}");
    }
}
