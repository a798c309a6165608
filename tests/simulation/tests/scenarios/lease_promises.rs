//! What a voter that answered a leader with leases has promised, and for how long.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use raft::Config;
use raft::core::{Input, Request, Role};
use simulation::check::leases;
use simulation::options::Options;
use simulation::world::World;

use crate::{is_vote, other_than};

/// A cluster with leases and without pre-votes, in which whoever is cut off goes on to newer terms.
fn leased() -> World {
    let options = Options::fault_free(3, 0);
    let config = Config { lease_reads: true, pre_vote: false, ..options.config };
    World::new(Options { config, ..options })
}

/// Whose requests pass, step by step.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// The voter asks the third server for its vote; that request is kept back.
    VoterAsks,
    /// The leader is elected again, and everybody follows it.
    LeaderLeads,
    /// The third server hears nothing of the leader and campaigns.
    ThirdAsks,
    /// Nor does the voter.
    LeaderIsAlone,
}

/// The voter answers a leader, and then hears of the term of a candidate that its own, late request for a vote has reached.
#[test]
fn l06_a_newer_term_in_which_nobody_leads_ends_no_promise() {
    let mut world = leased();
    let leader = world.leader();
    let voter = other_than(&world, &[leader]);
    let third = other_than(&world, &[leader, voter]);
    let phase = Rc::new(Cell::new(Phase::VoterAsks));
    let now = Rc::clone(&phase);
    world.filter = Some(Box::new(move |from, to, request| match now.get() {
        Phase::VoterAsks => (from, to) == (voter, third) && is_vote(request),
        Phase::LeaderLeads => from == leader,
        Phase::ThirdAsks => (from, to) == (leader, voter) || (from, to) == (third, voter),
        Phase::LeaderIsAlone => (from, to) == (third, voter),
    }));
    world.hold =
        Some(Box::new(move |from, _, request| from == voter && matches!(request, Request::Vote { .. })));
    let before = world.core(voter).term();
    world.wait_for("the voter asks for votes", |world| world.core(voter).term() > before);
    world.wait_for("the leader gave up", |world| !world.leads(leader));
    // The request has left by now.
    world.run_for(Duration::from_millis(5));
    phase.set(Phase::LeaderLeads);
    world.wait_for("it is elected again, by both", |world| {
        let last = world.core(leader).last();
        world.core(leader).is_ready() && world.core(third).last() == last && world.core(voter).last() == last
    });
    let term = world.core(leader).term();
    phase.set(Phase::ThirdAsks);
    world.wait_for("the third campaigns", |world| world.core(third).term() > term);
    world.run_for(Duration::from_millis(5));
    assert_eq!(world.core(voter).term(), term, "who hears a leader listens to no candidate");
    assert!(leases::holds(&world.servers[leader], world.now));
    phase.set(Phase::LeaderIsAlone);
    world.network.cut(leader, voter);
    world.release();
    world.wait_for("the voter hears of the newer term", |world| world.core(voter).term() > term);
    assert!(leases::holds(&world.servers[leader], world.now));
    // Every event is judged: nobody leads beside a lease.
    world.step(third, Input::Campaign);
    world.run_for(Duration::from_millis(20));
    world.step(voter, Input::Campaign);
    assert_eq!(world.core(voter).role(), Role::Follower);
    world.wait_for("the third is elected in the end", |world| world.leads(third));
    assert!(!leases::holds(&world.servers[leader], world.now));
    world.assert_converges();
}
