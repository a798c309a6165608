//! Reads on followers. The `reads` and `linearizable` checkers verify every served read.

use raft::core::{Outcome, Request, RequestId};
use simulation::world::World;

use crate::{commit, other_than, seconds};

fn served(world: &World, read: RequestId) -> bool {
    matches!(world.workload.outcome(read), Some(Outcome::Read { .. }))
}

fn completed(world: &World, read: RequestId) -> bool {
    world.workload.outcome(read).is_some()
}

#[test]
fn l13_reads_across_servers_are_monotonic() {
    let mut world = World::fault_free(5, 0);
    // Lets the followers learn that the leader supports follower reads.
    world.run_for(seconds(1));
    let leader = world.leader();
    let behind = other_than(&world, &[leader]);
    // One follower receives no entries for a while and falls behind.
    world.request_filter =
        Some(Box::new(move |_, to, request| to != behind || !matches!(request, Request::Append { .. })));
    commit(&mut world, leader, 5);
    let ahead = other_than(&world, &[leader, behind]);
    let first = world.read(ahead);
    world.wait_for("the read is served", |world| served(world, first));
    let second = world.read(behind);
    world.run_for(seconds(1) / 10);
    assert!(
        !completed(&world, second),
        "the lagging follower must wait for the entries that were read elsewhere"
    );
    world.request_filter = None;
    world.wait_for("the read is served", |world| completed(world, second));
    assert!(served(&world, second));
    world.assert_converges();
    assert_eq!(world.checks.linearizable.check_history(), Ok(true));
}
