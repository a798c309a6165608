//! What has a limit keeps it, whoever leads.

use raft::core::Request;
use simulation::options::Options;
use simulation::world::World;

use crate::{is_vote, other_than, seconds};

#[test]
fn r20_what_is_not_committed_is_bounded_over_all_terms() {
    let mut options = Options::fault_free(3, 0);
    options.config.uncommitted_bytes_max = 2_000;
    let mut world = World::new(options);
    let leader = world.leader();
    let other = other_than(&world, &[leader]);
    world.filter = Some(Box::new(move |from, _, request| match request {
        Request::Append { .. } => false,
        request => from == leader || !is_vote(request),
    }));
    for _ in 0..10 {
        for _ in 0..50 {
            world.propose(leader);
        }
        // It leads again, in another term, with all that it could not commit in this one.
        let term = world.core(leader).term();
        world.isolate(leader);
        world.wait_for("it gives up", |world| !world.leads(leader));
        world.network.heal();
        world.wait_for("it leads again", |world| world.leads(leader) && world.core(leader).term() > term);
    }
    let bytes = world.core(leader).log_bytes();
    assert!(bytes < 4_000, "{bytes} bytes");
    assert!(world.core(other).last() < world.core(leader).last());
    world.filter = None;
    world.run_for(seconds(2));
    let value = world.propose(leader);
    world.wait_for("there is room again", |world| world.acknowledged(value));
    world.assert_converges();
}
