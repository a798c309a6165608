//! Lease reads across a process pause.

use simulation::options::Options;
use simulation::world::World;

use crate::seconds;

/// A leader confirms its lease, pauses before reading its state, and resumes after a new leader has committed writes.
#[test]
fn l07_pause_after_lease_check_serves_no_stale_read() {
    let mut options = Options::fault_free(3, 0);
    options.config.lease_reads = true;
    options.apply_time = seconds(1) / 10;
    let mut world = World::new(options);
    let old = world.leader();
    for _ in 0..10 {
        let value = world.propose(old);
        world.wait_for("the write is applied", |world| world.acknowledged(value));
    }
    world.propose(old);
    world.wait_for("the write is committed but not applied", |world| {
        world.core(old).commit_index() > world.servers[old].state_machine.last_applied.index
    });
    for _ in 0..20 {
        world.read(old);
    }
    assert!(
        !world.servers[old].pending_reads.is_empty(),
        "reads must wait for committed entries to be applied"
    );
    world.servers[old].paused_until = world.now + seconds(5);
    world.wait_for("a new leader is elected", |world| (0..3).any(|node| node != old && world.leads(node)));
    let new = (0..3).find(|node| *node != old && world.leads(*node)).expect("the new leader");
    world.wait_for("the new leader is ready", |world| world.core(new).is_ready());
    for _ in 0..20 {
        let value = world.propose(new);
        world.wait_for("the write is applied", |world| world.acknowledged(value));
    }
    // The old leader resumes and first handles its pending reads.
    world.run_for(seconds(6));
    world.assert_converges();
    let expired = world.coverage.get("leases expired before the response").copied().unwrap_or(0);
    assert!(expired > 0, "expected some read's lease to expire");
    assert_eq!(world.checks.linearizable.check_history(), Ok(true));
}
