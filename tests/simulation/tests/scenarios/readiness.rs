//! Autopilot on a leader whose view is out of date: it has lost leadership without knowing it, or its state machine
//! lags.

use std::time::Duration;

use raft::core::Outcome;
use simulation::world::World;

use crate::{other_than, seconds};

/// A new server is about to be promoted when it and the leader are partitioned from the others. Autopilot's control
/// loop runs again on stale data before the leader steps down, and the promotion reaches no other voter.
#[test]
fn l12_deposed_leader_decisions_change_no_member() {
    let mut attempted_promotions = 0;
    for offset in 0..20 {
        let mut world = World::with_autopilot(3, 1, |settings| {
            settings.reconcile_interval = Duration::from_millis(200);
            settings.probes = false;
        });
        world.wait_for("the new server is a member", |world| world.suffrage(3).is_some());
        // Stop at varying points before the two-second stabilization time ends.
        world.run_for(Duration::from_millis(1100 + 50 * offset));
        let old = world.leader();
        if world.is_voter(3) {
            continue;
        }
        let before = world.core(old).configuration_index();
        let others: Vec<usize> = (0..3).filter(|node| *node != old).collect();
        for other in &others {
            world.network.cut(old, *other);
            world.network.cut(3, *other);
        }
        // No quorum confirms reads on the old leader.
        let read = world.read(old);
        world.wait_for("a new leader is elected", |world| others.iter().any(|node| world.leads(*node)));
        world.wait_for("the old leader steps down", |world| !world.leads(old));
        let attempted = world.core(old).configuration_index() > before;
        attempted_promotions += u32::from(attempted);
        assert!(
            !matches!(world.workload.outcome(read), Some(Outcome::Read { .. })),
            "the deposed leader served a read"
        );
        assert_eq!(
            world.counter("autopilot: promotions"),
            0,
            "the deposed leader's promotion must not complete"
        );
        let new = *others.iter().find(|node| world.leads(**node)).expect("ensured by the preceding wait");
        assert!(!world.core(new).configuration().is_voter(world.servers[3].id()));
        world.network.heal();
        world.wait_for("the new leader promotes the server itself", |world| {
            world.is_voter(3) && world.counter("autopilot: promotions") == 1
        });
        world.assert_converges();
    }
    assert!(attempted_promotions > 0, "expected some leader to decide after the partition");
}

/// The leader's application hangs while applying committed entries. Reads wait, but autopilot uses Raft's own
/// configuration, not the applied state.
#[test]
fn l12_hung_application_blocks_reads_but_not_autopilot() {
    let mut world = World::with_autopilot(3, 0, |_| {});
    let leader = world.leader();
    world.options.apply_time = seconds(20);
    let value = world.propose(leader);
    let committed = world.core(leader).last().index;
    world.wait_for("the write is committed but not applied", |world| {
        world.core(leader).commit_index() >= committed
            && world.servers[leader].state_machine.last_applied.index < committed
    });
    let read = world.read(leader);
    let dead = other_than(&world, &[leader]);
    world.terminate(dead);
    world.wait_for("the dead voter is removed", |world| {
        world.servers[leader]
            .core
            .as_ref()
            .is_some_and(|core| core.configuration().server(world.servers[dead].id()).is_none())
    });
    assert!(world.leads(leader));
    if world.servers[leader].state_machine.last_applied.index < committed {
        assert!(!world.acknowledged(value));
        assert!(!world.servers[leader].pending_reads.is_empty() || world.workload.outcome(read).is_none());
    }
    world.wait_for("the read and the write complete", |world| {
        matches!(world.workload.outcome(read), Some(Outcome::Read { .. })) && world.acknowledged(value)
    });
    world.options.apply_time = Duration::ZERO;
    world.assert_converges();
}
