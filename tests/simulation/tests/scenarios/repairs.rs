//! Quarantine and rebuild of a server whose state has diverged.

use raft::ConfigurationChange;
use simulation::options::Options;
use simulation::world::World;

use crate::{allow_only_candidate, change_completed, commit, other_than, seconds};

fn diverge(world: &mut World, node: usize) {
    world.servers[node].state_machine.divergence = 1;
    let leader = world.leader();
    commit(world, leader, 1);
    world.wait_for("the quarantine", |world| world.servers[node].is_quarantined);
}

#[test]
fn quarantined_leader_transfers_leadership_and_is_rebuilt() {
    let mut world = World::new(Options { self_repair: true, ..Options::fault_free(3, 0) });
    let leader = world.leader();
    diverge(&mut world, leader);
    world.wait_for("the rebuild", |world| !world.servers[leader].is_quarantined);
    assert_ne!(world.leader(), leader);
    assert_eq!(world.servers[leader].state_machine.divergence, 0);
    world.assert_converges();
}

/// The other running voter needs a snapshot, so nothing commits until the quarantined one has copied the non-voter.
#[test]
fn quarantined_leader_is_rebuilt_without_a_quorum() {
    let mut options = Options { self_repair: true, ..Options::fault_free(3, 1) };
    options.config.trailing_logs = 0;
    let mut world = World::new(options);
    let (leader, nonvoter) = (world.leader(), world.servers[3].peer.clone());
    let change = ConfigurationChange::AddNonvoter { id: nonvoter.id, address: nonvoter.address };
    let request = world.change_membership(leader, change);
    world.wait_for("the non-voter is added", |world| change_completed(world, request));
    world.run_for(seconds(1));
    let diverged = other_than(&world, &[leader]);
    let lagging = other_than(&world, &[leader, diverged]);
    diverge(&mut world, diverged);
    world.crash(lagging);
    // This attempt would succeed while there is a quorum. A new repair core starts the next one.
    world.servers[diverged].rebuild = None;
    for snapshot_every in [1, u64::MAX] {
        world.options.snapshot_every = snapshot_every;
        commit(&mut world, leader, 3);
        world.run_for(world.options.config.election_timeout);
    }
    assert!(world.core(diverged).first_index() > world.servers[lagging].disk.log.last().index.next());
    world.crash(leader);
    allow_only_candidate(&mut world, diverged);
    world.start(lagging);
    world.wait_for("the election", |world| world.leads(diverged) && world.servers[diverged].is_quarantined);

    world.servers[diverged].repair = None;
    world.wait_for("the rebuild", |world| !world.servers[diverged].is_quarantined);
    let leader = world.leader();
    commit(&mut world, leader, 1);
    assert!(world.servers.iter().all(|server| server.state_machine.divergence == 0));
}
