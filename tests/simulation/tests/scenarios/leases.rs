//! Reads, leases and transfers: which server may serve a read, and until when.

use std::time::Duration;

use raft::core::{Features, Input, Outcome, RequestId, Response, Role, Sequence};
use raft::{Config, ConfigurationChange, Incarnation, LogIndex};
use simulation::check::leases;
use simulation::clock::Clock;
use simulation::options::Options;
use simulation::world::World;

use crate::{allow_only_candidate, commit, drop_appends, mark_end_of_setup, other_than, seconds};

const DRIFT_PERMILLE: u32 = 200;

fn options(voters: usize) -> Options {
    let options = Options::fault_free(voters, 0);
    let config = Config { lease_reads: true, clock_drift_permille: DRIFT_PERMILLE, ..options.config };
    Options { config, ..options }
}

fn holds_lease(world: &World, node: usize) -> bool {
    leases::holds_valid_lease(&world.servers[node], world.now)
}

fn served_by_lease(world: &World, request: RequestId) -> bool {
    matches!(world.workload.outcome(request), Some(Outcome::LeaseRead { .. }))
}

/// Requests a lease read, and returns whether the lease served it.
fn lease_read(world: &mut World, node: usize) -> bool {
    let read = world.lease_read(node);
    served_by_lease(world, read)
}

/// A cluster whose leader holds a lease.
fn cluster_with_lease(voters: usize) -> (World, usize) {
    let mut world = World::new(options(voters));
    let leader = world.leader();
    world.wait_for("the leader holds a lease", |world| holds_lease(world, leader));
    (world, leader)
}

fn timeout() -> Duration {
    Config::default().election_timeout
}

#[test]
fn l03_l04_lease_ends_when_transfer_begins() {
    let (mut world, old) = cluster_with_lease(3);
    let target = other_than(&world, &[old]);
    world.run_for(seconds(1));
    assert!(lease_read(&mut world, old), "a leader with quorum contact must serve lease reads");
    // The target is down, so leadership stays, but the leader cannot revoke the transfer request.
    world.crash(target);
    let transfer = world.transfer_leadership(old, Some(target));
    assert!(!lease_read(&mut world, old), "no lease read may be served during a transfer");
    world.wait_for("the transfer ends", |world| world.workload.outcome(transfer).is_some());
    world.assert_converges();
}

#[test]
fn l05_late_response_does_not_extend_lease() {
    let (mut world, leader) = cluster_with_lease(3);
    let (successor, voter) = ((leader + 1) % 3, (leader + 2) % 3);
    // The leader's requests arrive immediately, but the responses almost time out.
    let late = world.options.request_timeout - Duration::from_millis(20);
    for node in [successor, voter] {
        world.network.link_delays.insert((node, leader), late);
    }
    world.run_for(timeout() / 2);
    world.network.cuts.extend([(leader, successor), (leader, voter)]);
    let promises_end = world.servers[leader].clock.local(world.now) + timeout();
    allow_only_candidate(&mut world, successor);
    world.run_for(late);
    let lease = world.core(leader).lease().expect("a quorum has responded");
    assert!(lease <= promises_end, "the lease must not outlast the promises");
    // After every event, a checker verifies that no server leads while another holds a lease.
    world.wait_for("a new leader is elected", |world| world.leads(successor));
    assert!(!holds_lease(&world, leader));
    world.assert_converges();
}

#[test]
fn l06_lease_tolerates_configured_clock_drift() {
    for (slow_leader, seed) in [(true, 1), (false, 1), (true, 2), (true, 3), (true, 4)] {
        let mut world = World::new(Options { seed, ..options(3) });
        let leader = world.leader();
        for (node, server) in world.servers.iter_mut().enumerate() {
            let drift = i64::from(DRIFT_PERMILLE) * 1000;
            let drift = if (node == leader) == slow_leader { -drift } else { drift };
            let now = world.now;
            let local_time = server.clock.local(now);
            server.clock = Clock::new(Duration::ZERO, 0);
            server.clock.jump(local_time.since(raft::Time::ZERO).saturating_sub(now.since(raft::Time::ZERO)));
            server.clock.set_drift(now, drift);
        }
        world.run_for(timeout() * 3);
        let leader = world.leader();
        world.wait_for("the leader holds a lease", |world| holds_lease(world, leader));
        world.isolate(leader);
        world.wait_for("a new leader is elected", |world| {
            (0..3).any(|node| node != leader && world.leads(node))
        });
        assert!(!holds_lease(&world, leader));
        world.assert_converges();
    }
}

#[test]
fn l07_lease_expires_during_pause() {
    let (mut world, leader) = cluster_with_lease(3);
    commit(&mut world, leader, 1);
    let request = world.lease_read(leader);
    let Some(Outcome::LeaseRead { until, .. }) = world.workload.outcome(request).cloned() else {
        panic!("no lease: {:?}", world.workload.outcome(request));
    };
    let requested_at = world.servers[leader].clock.local(world.now);
    world.servers[leader].paused_until = world.now + timeout() * 5;
    let expired =
        |world: &World| world.coverage.get("leases expired before the response").copied().unwrap_or(0);
    world.wait_for("a new leader is elected", |world| (0..3).any(|node| node != leader && world.leads(node)));
    let successor =
        (0..3).find(|node| *node != leader && world.leads(*node)).expect("ensured by the preceding wait");
    world.wait_for("the new leader is ready", |world| world.core(successor).is_ready());
    let value = world.propose(successor);
    world.wait_for("the new leader commits a write", |world| world.acknowledged(value));
    assert!(
        world.servers[leader].clock.local(world.now) >= until,
        "the lease must have expired by the old leader's clock"
    );
    // The old leader resumes with the timestamp that it read before the pause.
    let before = expired(&world);
    let request = world.lease_read_at(leader, requested_at);
    assert!(served_by_lease(&world, request), "the lease is valid at the stale timestamp");
    world.run_for(Duration::from_millis(5));
    assert_eq!(expired(&world), before + 1, "the read must be discarded as expired");
    world.assert_converges();
}

#[test]
fn e15_full_restart_elects_leader_in_time() {
    for lease_reads in [true, false] {
        for voters in [1, 2, 3, 5] {
            let mut options = options(voters);
            options.config.lease_reads = lease_reads;
            let mut world = World::new(options);
            let leader = world.leader();
            let value = world.propose(leader);
            world.wait_for("the write commits", |world| world.acknowledged(value));
            (0..voters).for_each(|node| world.crash(node));
            world.run_for(Duration::from_millis(10));
            (0..voters).for_each(|node| world.start(node));
            let limit = timeout() * 10;
            let found = world.run_until(limit, |world| (0..voters).any(|node| world.leads(node)));
            assert!(found, "no leader after {limit:?}: leases {lease_reads}, {voters} voters");
            world.assert_converges();
        }
    }
}

#[test]
fn l08_read_on_new_leader_waits_for_first_commit() {
    let mut world = World::fault_free(3, 0);
    let old = world.leader();
    commit(&mut world, old, 3);
    world.crash(old);
    drop_appends(&mut world);
    world.wait_for("a new leader is elected", |world| (0..3).any(|node| world.leads(node)));
    let new = (0..3).find(|node| world.leads(*node)).expect("ensured by the preceding wait");
    let first_own_index = world.core(new).last().index;
    let read = world.read(new);
    world.run_for(seconds(1) / 5);
    assert_eq!(world.workload.outcome(read), None);
    world.request_filter = None;
    world.wait_for(
        "the read is served",
        |world| matches!(world.workload.outcome(read), Some(Outcome::Read { index }) if *index >= first_own_index),
    );
    world.assert_converges();
}

/// A new leader holds no lease until it commits an entry of its term, even if all followers respond to heartbeats.
#[test]
fn l08_new_leader_has_no_lease_before_first_commit() {
    let mut world = World::new(options(3));
    let old = world.leader();
    commit(&mut world, old, 3);
    mark_end_of_setup();
    world.crash(old);
    drop_appends(&mut world);
    world.wait_for("a new leader is elected", |world| (0..3).any(|node| world.leads(node)));
    let new = (0..3).find(|node| world.leads(*node)).expect("ensured by the preceding wait");
    world.run_for(timeout() / 2);
    assert!(world.leads(new) && !world.core(new).is_ready());
    assert!(!holds_lease(&world, new) && !lease_read(&mut world, new));
    world.request_filter = None;
    world.wait_for("the new leader holds a lease", |world| holds_lease(world, new));
    world.assert_converges();
}

#[test]
fn l09_responses_to_earlier_round_confirm_no_later_read() {
    let mut world = World::fault_free(3, 0);
    let old = world.leader();
    let follower = other_than(&world, &[old]);
    let third = other_than(&world, &[old, follower]);
    world.network.cut(old, third);
    world.hold_responses = Some((follower, old));
    world.run_for(seconds(1) / 10);
    let early = world.read(old);
    world.run_for(seconds(1) / 100);
    // The response to the first round arrives. It was sent before the second read began.
    world.network.cuts.insert((old, follower));
    let late = world.read(old);
    world.deliver_held_messages();
    world.run_for(seconds(1) / 100);
    assert!(matches!(world.workload.outcome(early), Some(Outcome::Read { .. })));
    assert_eq!(world.workload.outcome(late), None);
    world.assert_converges();
}

#[test]
fn l01_nothing_is_appended_during_transfer() {
    let mut world = World::fault_free(3, 0);
    let leader = world.leader();
    let target = other_than(&world, &[leader]);
    drop_appends(&mut world);
    world.propose(leader);
    let transfer = world.transfer_leadership(leader, Some(target));
    let last = world.core(leader).last();
    for _ in 0..100 {
        world.propose(leader);
    }
    assert_eq!(world.core(leader).last(), last, "proposals must be refused while the target catches up");
    assert!(world.coverage["refused: transfer in progress"] >= 100);
    world.request_filter = None;
    world.wait_for("the transfer ends", |world| world.workload.outcome(transfer).is_some());
    world.assert_converges();
}

#[test]
fn m14_pending_read_uses_shrunk_quorum() {
    let mut world = World::fault_free(2, 0);
    let leader = world.leader();
    let other = other_than(&world, &[leader]);
    world.run_for(seconds(1));
    world.hold_responses = Some((other, leader));
    let read = world.read(leader);
    world.run_for(seconds(1) / 100);
    assert_eq!(world.workload.outcome(read), None, "one of two voters is not a quorum");
    let id = world.servers[other].peer.id.clone();
    world.change_membership(leader, ConfigurationChange::RemoveServer { id });
    world.run_for(seconds(1) / 100);
    assert!(
        matches!(world.workload.outcome(read), Some(Outcome::Read { .. })),
        "the only remaining voter is a quorum"
    );
    world.assert_converges();
}

/// A leader steps down and campaigns again within its old lease. That lease is void, responses from the old term do not
/// extend the new one, and no other server leads during the new one.
#[test]
fn l11_lease_from_earlier_term_is_void() {
    for (leads_again, seed) in [(true, 1), (true, 2), (true, 3), (false, 1), (false, 2), (false, 3)] {
        let (mut world, leader) = {
            let mut world = World::new(Options { seed, ..options(3) });
            let leader = world.leader();
            world.wait_for("the leader holds a lease", |world| holds_lease(world, leader));
            (world, leader)
        };
        let (other, late) = ((leader + 1) % 3, (leader + 2) % 3);
        // From now on, this follower's responses arrive after the term has ended.
        let delay = timeout() / 4;
        world.network.link_delays.insert((late, leader), delay);
        world.run_for(Config::default().heartbeat_interval * 2);
        assert!(lease_read(&mut world, leader));
        let old = world.core(leader).lease().expect("the lease that served the read");
        let term = world.core(leader).term();
        inject_higher_term(&mut world, leader, other);
        assert!(world.core(leader).term() > term && !world.leads(leader));
        assert!(
            world.servers[leader].clock.local(world.now) < old,
            "the old lease has not expired by the clock"
        );
        assert!(!lease_read(&mut world, leader), "a former leader must not serve lease reads");
        let candidate = if leads_again { leader } else { other };
        if !leads_again {
            // Having stepped down, the old leader would grant its vote. The third server has promised not to.
            world.isolate(leader);
        }
        allow_only_candidate(&mut world, candidate);
        world.step(candidate, Input::Campaign);
        // The other server has promised not to campaign during the lease, although it no longer knows a leader.
        assert_eq!(world.core(candidate).role() != Role::Follower, leads_again);
        // A candidate holds no lease, even if it held one before.
        assert!(!holds_lease(&world, candidate) || world.leads(candidate));
        let elected =
            world.run_until(delay / 2, |world| world.leads(candidate) && world.core(candidate).is_ready());
        world.assert_no_failure();
        if leads_again {
            assert!(elected, "the followers must re-elect the same leader");
            world.isolate(leader);
            let new = world.core(leader).lease().expect("a quorum has responded in the new term");
            world.run_for(delay);
            assert_eq!(
                world.core(leader).lease(),
                Some(new),
                "responses from the old term must not extend the lease"
            );
        } else {
            assert!(!elected, "no other server may be elected during the old lease");
        }
        world.request_filter = None;
        world.wait_for("a leader is elected", |world| (0..3).any(|node| world.leads(node)));
        world.assert_converges();
    }
}

/// Injects a response with a higher term, as from a follower that campaigned while it was partitioned.
fn inject_higher_term(world: &mut World, leader: usize, from: usize) {
    // The executable Raft specification would reject this forged message.
    world.spec_checker.disable();
    let from = world.servers[from].id().clone();
    let response = Response::Append {
        term: world.core(leader).term().next(),
        success: false,
        last_log: LogIndex(0),
        features: Features::OURS,
        incarnation: Incarnation::BOOTSTRAP,
    };
    world.step(leader, Input::Response { from, sequence: Sequence(u64::MAX / 2), response });
}
