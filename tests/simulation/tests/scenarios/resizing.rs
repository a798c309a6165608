//! Clusters that grow and shrink, one server at a time.

use raft::core::{Outcome, Refusal, RequestId};
use raft::{ConfigurationChange, LogIndex};
use simulation::options::Options;
use simulation::world::World;

use crate::{change_completed, commit};

fn remove(world: &mut World, leader: usize, node: usize) -> RequestId {
    let id = world.servers[node].id().clone();
    world.change_membership(leader, ConfigurationChange::RemoveServer { id })
}

fn voters(world: &World, leader: usize) -> usize {
    world.core(leader).configuration().voters_count()
}

#[test]
fn m05_cluster_grows_to_eight_and_shrinks_by_removing_leaders() {
    let mut world = World::fault_free(1, 7);
    for node in 1..8 {
        let leader = world.leader();
        let request = world.add_voter(leader, node);
        let value = world.propose(leader);
        world.wait_for("the server becomes a voter", |world| {
            change_completed(world, request) && world.is_voter(node)
        });
        world.wait_for("the concurrent write is acknowledged", |world| world.acknowledged(value));
        assert_eq!(voters(&world, leader), node + 1);
    }
    for remaining in (1..8).rev() {
        let leader = world.leader();
        let value = world.propose(leader);
        let request = remove(&mut world, leader, leader);
        world.wait_for("the leader is removed", |world| change_completed(world, request));
        assert!(!world.leads(leader), "the leader must step down once its removal commits");
        let successor = world.leader();
        assert_ne!(successor, leader);
        assert_eq!(voters(&world, successor), remaining);
        assert!(world.acknowledged(value), "the write before the change must commit with it");
        commit(&mut world, successor, 2);
    }
    let last = world.leader();
    let request = remove(&mut world, last, last);
    assert!(matches!(world.workload.outcome(request), Some(Outcome::Refused(Refusal::Invalid(_)))));
    world.assert_converges();
}

/// The fault that is injected during the change. The subject is the server that joins or leaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    /// The subject crashes and restarts with its data.
    Restart,
    /// The subject crashes and restarts without its data.
    Wipe,
    /// The subject crashes permanently.
    PermanentCrash,
    /// The leader crashes and restarts with its data.
    LeaderRestart,
}

const FAULTS: [Fault; 4] = [Fault::Restart, Fault::Wipe, Fault::PermanentCrash, Fault::LeaderRestart];

/// A cluster of `initial_voters` voters, its leader, and the server to add or remove.
fn setup(initial_voters: usize, grows: bool) -> (World, usize, usize) {
    let mut world = World::new(Options {
        real_storage: false,
        ..Options::fault_free(initial_voters, usize::from(grows))
    });
    let leader = world.leader();
    commit(&mut world, leader, 3);
    world.run_for(world.options.config.election_timeout);
    let subject = if grows { initial_voters } else { (leader + 1) % initial_voters };
    (world, leader, subject)
}

/// Whether the leader's latest configuration has a quorum without the subject.
fn has_quorum_without(world: &World, leader: usize, subject: usize) -> bool {
    let members = world.core(leader).configuration();
    let other_voters = members.voters().filter(|server| server.id != *world.servers[subject].id()).count();
    2 * other_voters > members.voters_count()
}

/// Injects the fault `steps` events into a membership change. Returns false if the change had already completed.
fn inject_fault_after(steps: u64, (initial_voters, grows): (usize, bool), fault: Fault) -> bool {
    let context = format!("{initial_voters} voters, grows: {grows}, {fault:?} after {steps} events");
    let (mut world, leader, subject) = setup(initial_voters, grows);
    let change = |world: &mut World, leader: usize, grows: bool| {
        if grows { world.add_voter(leader, subject) } else { remove(world, leader, subject) }
    };
    let request = change(&mut world, leader, grows);
    for _ in 0..steps {
        world.advance();
        world.assert_no_failure();
    }
    let completed = change_completed(&world, request);
    let timeout = world.options.config.election_timeout;
    match fault {
        Fault::Restart | Fault::PermanentCrash => world.crash(subject),
        Fault::Wipe => world.wipe_disk(subject),
        Fault::LeaderRestart => world.crash(leader),
    }
    // Messages that the crashed server had sent still arrive.
    world.run_for(timeout / 20);
    let quorum_lost =
        matches!(fault, Fault::Wipe | Fault::PermanentCrash) && !has_quorum_without(&world, leader, subject);
    match fault {
        Fault::PermanentCrash => {}
        Fault::Restart | Fault::LeaderRestart => {
            world.run_for(timeout);
            world.start(if fault == Fault::Restart { subject } else { leader });
        }
        Fault::Wipe => world.start(subject),
    }
    if quorum_lost {
        let committed = world.checks.committed_log.len();
        world.propose(leader);
        world.run_for(timeout * 4);
        if world.checks.committed_log.len() == committed {
            return !completed;
        }
        // Without a quorum of intact disks nothing commits. The exception is a leader that learned of the subject's new
        // disk before it had to step down. That is safe, because the leader stores every committed entry itself.
        assert_eq!(fault, Fault::Wipe, "{context}: one of two voters must not commit");
        world.assert_converges();
        return !completed;
    }
    // Once a quorum of the stored configuration is running, the change can be completed or undone.
    let id = world.servers[subject].id().clone();
    let voter = grows && fault != Fault::PermanentCrash;
    for _ in 0..40 {
        let leader = world.leader();
        let members = world.core(leader).configuration();
        let committed = world.core(leader).configuration_index() <= world.core(leader).commit_index();
        let reached_target = members.is_voter(&id) == voter && (voter || members.server(&id).is_none());
        if reached_target && committed && !members.is_joint() {
            break;
        }
        let retry = change(&mut world, leader, voter);
        world.run_until(timeout * 2, |world| change_completed(world, retry));
        world.assert_no_failure();
    }
    let leader = world.leader();
    let members = world.core(leader).configuration();
    assert_eq!(members.is_voter(&id), voter, "{context}: {members:?}");
    assert!(!members.is_joint() && (voter || members.server(&id).is_none()), "{context}: {members:?}");
    assert_eq!(
        members.voters_count(),
        initial_voters + usize::from(voter) - usize::from(!grows),
        "{context}"
    );
    assert!(world.core(leader).commit_index() > LogIndex::ZERO);
    if fault == Fault::PermanentCrash {
        let value = world.propose(leader);
        world.wait_for("the remaining servers commit a write", |world| world.acknowledged(value));
    } else {
        world.assert_converges();
    }
    !completed
}

#[test]
fn m05_small_cluster_changes_survive_crash_at_every_event() {
    for change in [(1, true), (2, true), (3, false), (2, false)] {
        for fault in FAULTS {
            let mut steps = 0;
            // Also cover the events just after the change completes, while its last messages are in flight.
            while inject_fault_after(steps, change, fault) || steps < 15 {
                steps += 1;
                assert!(steps < 2000, "{change:?} never completes");
            }
        }
    }
}
