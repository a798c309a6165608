//! Reads.

use simulation::options::Options;
use simulation::world::World;

use crate::seconds;

/// A leader is told that it holds the lease, stands still before it has read its state, and goes on when another leads and
/// has written.
#[test]
fn l07_a_pause_between_the_lease_and_the_state_gives_no_stale_read() {
    let mut options = Options::fault_free(3, 0);
    options.config.lease_reads = true;
    options.apply_time = seconds(1) / 10;
    let mut world = World::new(options);
    let old = world.leader();
    for _ in 0..10 {
        let value = world.propose(old);
        world.wait_for("it is applied", |world| world.acknowledged(value));
    }
    world.propose(old);
    world.wait_for("committed and not applied", |world| {
        world.core(old).commit_index() > world.servers[old].machine.last.index
    });
    for _ in 0..20 {
        world.read(old);
    }
    assert!(!world.servers[old].pending_reads.is_empty(), "reads wait for what is committed");
    world.servers[old].paused_until = world.now + seconds(5);
    world.wait_for("another leads", |world| (0..3).any(|node| node != old && world.leads(node)));
    let new = (0..3).find(|node| *node != old && world.leads(*node)).expect("another leads");
    world.wait_for("it can serve", |world| world.core(new).is_ready());
    for _ in 0..20 {
        let value = world.propose(new);
        world.wait_for("it is applied", |world| world.acknowledged(value));
    }
    // It wakes up, and first finds what it was about to do.
    world.run_for(seconds(6));
    world.assert_converges();
    let given_up = world.coverage.get("leases expired before the response").copied().unwrap_or(0);
    assert!(given_up > 0, "some read had the lease and lost it");
    assert_eq!(world.checks.linearizable.judged(), Ok(true));
}
