//! Limits that must hold across leader changes.

use raft::core::Request;
use simulation::options::Options;
use simulation::world::World;

use crate::{is_vote, other_than, seconds};

#[test]
fn r20_uncommitted_bytes_are_bounded_across_terms() {
    let mut options = Options::fault_free(3, 0);
    options.config.uncommitted_bytes_max = 2_000;
    let mut world = World::new(options);
    let leader = world.leader();
    let other = other_than(&world, &[leader]);
    // Drop all appends, so that nothing commits, and the other servers' vote requests, so that only `leader` can win.
    world.request_filter = Some(Box::new(move |from, _, request| match request {
        Request::Append { .. } => false,
        request => from == leader || !is_vote(request),
    }));
    for _ in 0..10 {
        for _ in 0..50 {
            world.propose(leader);
        }
        // The leader is re-elected in a new term, still holding the entries that it could not commit.
        let term = world.core(leader).term();
        world.isolate(leader);
        world.wait_for("the leader steps down", |world| !world.leads(leader));
        world.network.heal();
        world.wait_for("the leader is re-elected", |world| {
            world.leads(leader) && world.core(leader).term() > term
        });
    }
    let bytes = world.core(leader).log_bytes();
    assert!(bytes < 4_000, "{bytes} bytes");
    assert!(world.core(other).last() < world.core(leader).last());
    world.request_filter = None;
    world.run_for(seconds(2));
    let value = world.propose(leader);
    world.wait_for("writes are accepted again", |world| world.acknowledged(value));
    world.assert_converges();
}
