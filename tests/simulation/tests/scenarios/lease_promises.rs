//! By responding to a leader that uses leases, a voter promises not to elect another server for a time.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use raft::Config;
use raft::core::{Input, Request, Role};
use simulation::check::leases;
use simulation::options::Options;
use simulation::world::World;

use crate::{is_vote, other_than};

/// A cluster with leases and without pre-vote, so that a partitioned server keeps raising its term.
fn cluster_with_leases() -> World {
    let options = Options::fault_free(3, 0);
    let config = Config { lease_reads: true, pre_vote: false, ..options.config };
    World::new(Options { config, ..options })
}

/// Determines which requests are delivered.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// The voter requests the third server's vote; that request is held back.
    VoterCampaigns,
    /// The leader is re-elected, and both others follow it.
    LeaderReelected,
    /// The third server is partitioned from the leader and campaigns.
    ThirdCampaigns,
    /// The voter is partitioned from the leader too.
    LeaderIsolated,
}

/// The voter responds to a leader, then learns a higher term from the response to its own delayed vote request.
#[test]
fn l06_higher_term_without_leader_keeps_lease_promise() {
    let mut world = cluster_with_leases();
    let leader = world.leader();
    let voter = other_than(&world, &[leader]);
    let third = other_than(&world, &[leader, voter]);
    let phase = Rc::new(Cell::new(Phase::VoterCampaigns));
    let current_phase = Rc::clone(&phase);
    world.request_filter = Some(Box::new(move |from, to, request| match current_phase.get() {
        Phase::VoterCampaigns => (from, to) == (voter, third) && is_vote(request),
        Phase::LeaderReelected => from == leader,
        Phase::ThirdCampaigns => (from, to) == (leader, voter) || (from, to) == (third, voter),
        Phase::LeaderIsolated => (from, to) == (third, voter),
    }));
    world.hold_requests =
        Some(Box::new(move |from, _, request| from == voter && matches!(request, Request::Vote { .. })));
    let before = world.core(voter).term();
    world.wait_for("the voter campaigns", |world| world.core(voter).term() > before);
    world.wait_for("the leader steps down", |world| !world.leads(leader));
    // By now the request has been sent.
    world.run_for(Duration::from_millis(5));
    phase.set(Phase::LeaderReelected);
    world.wait_for("the leader is re-elected and both others catch up", |world| {
        let last = world.core(leader).last();
        world.core(leader).is_ready() && world.core(third).last() == last && world.core(voter).last() == last
    });
    let term = world.core(leader).term();
    phase.set(Phase::ThirdCampaigns);
    world.wait_for("the third server campaigns", |world| world.core(third).term() > term);
    world.run_for(Duration::from_millis(5));
    assert_eq!(world.core(voter).term(), term, "a voter with a live leader must ignore candidates");
    assert!(leases::holds_valid_lease(&world.servers[leader], world.now));
    phase.set(Phase::LeaderIsolated);
    world.network.cut(leader, voter);
    world.deliver_held_messages();
    world.wait_for("the voter learns the higher term", |world| world.core(voter).term() > term);
    assert!(leases::holds_valid_lease(&world.servers[leader], world.now));
    // After every event, a checker verifies that no server leads while another holds a lease.
    world.step(third, Input::Campaign);
    world.run_for(Duration::from_millis(20));
    world.step(voter, Input::Campaign);
    assert_eq!(world.core(voter).role(), Role::Follower);
    world.wait_for("the third server is elected", |world| world.leads(third));
    assert!(!leases::holds_valid_lease(&world.servers[leader], world.now));
    world.assert_converges();
}
