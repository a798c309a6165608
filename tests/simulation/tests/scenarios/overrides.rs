//! People's orders, what one leader leaves to the next, and the word of others. Every order is judged after each look.

use std::cell::Cell;
use std::panic::catch_unwind;
use std::time::Duration;

use autopilot::NodeStatus;
use autopilot::overrides::OverrideRequest;
use autopilot::plan::{Action, Verdict};
use simulation::control_plane::AutopilotSettings;
use simulation::control_plane::operators::WitnessLie;
use simulation::mutant::Mutant;
use simulation::world::World;

use crate::{commit, other_than, seconds};

thread_local! {
    /// The defect with which stories are told on this thread.
    static PLANTED: Cell<Option<Mutant>> = const { Cell::new(None) };
}

/// A calm cluster with autopilot, and with the planted defect.
fn flown(voters: usize, spares: usize, change: impl FnOnce(&mut AutopilotSettings)) -> World {
    let mut world = World::with_autopilot(voters, spares, change);
    world.options.mutant = PLANTED.get().or(world.options.mutant);
    world
}

fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

/// An application that keeps ledgers.
fn kept(settings: &mut AutopilotSettings) {
    settings.stores_ledgers = true;
}

fn id(world: &World, node: usize) -> autopilot::ServerId {
    world.servers[node].id().clone()
}

fn cordon(world: &mut World, node: usize) {
    let server = id(world, node);
    world.submit_override(OverrideRequest::Cordon { server, why: String::new() });
}

fn drain(world: &mut World, node: usize) {
    let server = id(world, node);
    world.submit_override(OverrideRequest::Drain { server, why: String::new() });
}

fn voters(world: &World) -> usize {
    (0..world.servers.len()).filter(|node| world.is_voter(*node)).count()
}

/// A cluster of three and a joiner that is a member, with autopilot flying.
fn three_and_a_joiner(change: impl FnOnce(&mut AutopilotSettings)) -> (World, usize) {
    let mut world = flown(3, 1, |settings| {
        kept(settings);
        change(settings);
    });
    let leader = world.leader();
    world.wait_for("it flies", |world| world.autopilot_task(leader).is_some_and(|task| task.ledger_loaded));
    world.wait_for("the joiner is a member", |world| world.suffrage(3).is_some());
    (world, leader)
}

/// Kills the leader and waits until another one flies.
fn next_leader(world: &mut World, old: usize) -> usize {
    world.crash(old);
    world.wait_for("another one flies", |world| {
        (0..world.servers.len())
            .any(|node| node != old && world.autopilot_task(node).is_some_and(|p| p.ledger_loaded))
    });
    world.leader()
}

#[test]
fn a_cordon_outlives_its_leader_and_ends_when_it_is_lifted() {
    let (mut world, old) = three_and_a_joiner(|_| {});
    cordon(&mut world, 3);
    world.run_for(ms(300));
    let leader = next_leader(&mut world, old);
    world.start(old);
    world.run_for(seconds(8));
    assert!(!world.is_voter(3), "it is cordoned");
    assert_eq!(world.autopilot_task(leader).expect("it flies").overrides.cordoned.len(), 1);
    let server = id(&world, 3);
    world.submit_override(OverrideRequest::Uncordon { server });
    world.wait_for("it votes", |world| world.is_voter(3));
    world.assert_converges();
}

/// A person takes a vote away. The policy wants it back, unless an order says otherwise: that holds under the next leader,
/// too, until it is lifted.
#[test]
fn a_vote_that_a_person_took_away_comes_back_unless_the_server_is_cordoned() {
    for cordoned in [false, true] {
        let (mut world, old) = three_and_a_joiner(|_| {});
        world.wait_for("the joiner votes", |world| world.is_voter(3));
        let promotions = world.count("autopilot: promotions");
        if cordoned {
            cordon(&mut world, 3);
        }
        world.run_for(ms(300));
        crate::eventful();
        let demote = raft::ConfigurationChange::DemoteVoter { id: id(&world, 3) };
        let request = world.change_membership(old, demote);
        world.wait_for("it has no vote", |world| crate::changed(world, request));
        if cordoned {
            world.run_for(seconds(5));
            next_leader(&mut world, old);
            world.start(old);
            world.run_for(seconds(8));
            assert_eq!(world.suffrage(3), Some(raft::Suffrage::Nonvoter), "it is cordoned");
            let server = id(&world, 3);
            world.submit_override(OverrideRequest::Uncordon { server });
        }
        world.wait_for("it votes again", |world| world.is_voter(3));
        assert_eq!(world.count("autopilot: promotions"), promotions + 1);
        world.assert_converges();
    }
}

#[test]
fn a_pause_outlives_its_leader_and_ends_by_itself() {
    let (mut world, old) = three_and_a_joiner(|_| {});
    let given = world.now;
    world.submit_override(OverrideRequest::Pause { lasts: seconds(9), why: String::new() });
    world.run_for(ms(300));
    next_leader(&mut world, old);
    world.start(old);
    world.wait_for("the joiner votes", |world| world.is_voter(3));
    assert!(world.now.since(given) >= ms(8_500), "after {:?}", world.now.since(given));
    world.assert_converges();
}

#[test]
fn in_a_maintenance_window_a_server_may_be_down() {
    let mut world = flown(3, 0, kept);
    let leader = world.leader();
    let node = other_than(&world, &[leader]);
    world.wait_for("it flies", |world| world.autopilot_task(leader).is_some_and(|task| task.ledger_loaded));
    let server = Some(id(&world, node));
    let (starts_in, lasts) = (Duration::ZERO, seconds(8));
    world.submit_override(OverrideRequest::Schedule { server, starts_in, lasts, why: String::new() });
    world.run_for(ms(300));
    world.crash(node);
    world.run_for(seconds(7));
    assert!(world.is_voter(node), "somebody works on it");
    world.wait_for("it is out", |world| world.suffrage(node).is_none());
    world.start(node);
    world.assert_converges();
}

#[test]
fn a_drained_leader_ends_without_leadership_and_vote() {
    let (mut world, old) = three_and_a_joiner(|_| {});
    world.wait_for("the joiner votes", |world| world.is_voter(3));
    drain(&mut world, old);
    world.wait_for("another one leads", |world| {
        (0..4).any(|node| node != old && world.autopilot_task(node).is_some())
    });
    world.wait_for("it has no vote", |world| !world.is_voter(old));
    let leader = world.leader();
    assert_ne!(leader, old);
    assert!(world.autopilot_task(leader).expect("it flies").overrides.drained.contains_key(&id(&world, old)));
    world.run_for(seconds(5));
    assert_eq!((world.is_voter(old), voters(&world)), (false, 3), "it does not get it back");
    world.assert_converges();
}

#[test]
fn a_drain_that_cannot_be_done_says_why() {
    let mut world = flown(1, 0, kept);
    let leader = world.leader();
    world.wait_for("it flies", |world| world.autopilot_task(leader).is_some_and(|task| task.ledger_loaded));
    drain(&mut world, leader);
    world.run_for(seconds(3));
    let task = world.autopilot_task(leader).expect("it flies");
    let why = task.plan.decisions.iter().find(|decision| decision.action == Action::Transfer);
    let why = why.expect("it is told");
    assert_eq!((why.verdict, why.reason.code()), (Verdict::Refused, "no-successor"));
    world.assert_converges();
}

#[test]
fn two_that_ask_around_an_election_are_not_both_let_go() {
    let mut world = flown(5, 0, kept);
    let old = world.leader();
    world.wait_for("it flies", |world| world.autopilot_task(old).is_some_and(|task| task.ledger_loaded));
    world.run_for(seconds(3));
    let others: Vec<usize> = (0..5).filter(|node| *node != old).collect();
    assert_eq!(world.query_safe_to_stop(others[0]), Some(true));
    world.run_for(ms(300));
    let leader = next_leader(&mut world, old);
    world.run_for(seconds(1));
    // One is dead and one was let go: nobody else may.
    let another = others.iter().copied().find(|node| *node != leader && *node != others[0]).expect("one");
    assert_eq!(world.query_safe_to_stop(another), Some(false), "the old leader is dead, and one was let go");
    world.start(old);
    world.assert_converges();
}

#[test]
fn probation_goes_on_under_the_next_leader_by_as_much_as_the_ledger_says() {
    for ledgers in [true, false] {
        let (mut world, old) = three_and_a_joiner(|settings| {
            settings.stores_ledgers = ledgers;
            settings.config.server_stabilization_time = seconds(6);
        });
        world.run_for(seconds(5));
        assert!(!world.is_voter(3));
        let leader = next_leader(&mut world, old);
        let elected = world.now;
        world.wait_for("the joiner votes", |world| world.is_voter(3));
        let waited = world.now.since(elected);
        assert_eq!(waited < seconds(4), ledgers, "{waited:?} under {leader}, ledgers: {ledgers}");
        world.start(old);
        world.assert_converges();
    }
}

#[test]
fn who_fails_during_an_election_starts_its_probation_anew() {
    let (mut world, old) = three_and_a_joiner(|settings| {
        settings.config.server_stabilization_time = seconds(6);
    });
    world.run_for(seconds(5));
    world.crash(3);
    next_leader(&mut world, old);
    world.run_for(seconds(1));
    world.start(3);
    let back = world.now;
    world.wait_for("the joiner votes", |world| world.is_voter(3));
    assert!(world.now.since(back) >= seconds(6), "{:?}", world.now.since(back));
    world.start(old);
    world.assert_converges();
}

/// It is cut off, taken out as dead, and comes back as the one that it was.
#[test]
fn who_was_taken_out_stays_out_until_it_starts_again_or_is_wanted() {
    for restarts in [true, false] {
        let mut world = flown(4, 0, kept);
        let leader = world.leader();
        let node = other_than(&world, &[leader]);
        world.isolate(node);
        world.wait_for("it is out", |world| world.suffrage(node).is_none());
        world.run_for(seconds(1));
        let now = next_leader(&mut world, leader);
        world.start(leader);
        world.network.cuts.clear();
        world.run_for(seconds(6));
        assert_eq!(world.suffrage(node), None, "nobody wants it back, under {now}");
        assert!(world.count("autopilot: admissions blocked by a tombstone") > 0);
        if restarts {
            world.crash(node);
            world.start(node);
        } else {
            world.fleet.operators.to_readmit.insert(node);
        }
        world.wait_for("it votes", |world| world.is_voter(node));
        world.assert_converges();
    }
}

/// The leader hears nothing of a voter, and its application calls it dead: others are asked.
#[test]
fn one_witness_that_lies_or_is_cut_off_takes_nobody_out() {
    // Where one is asked for, those who hear from it count against the one that lies.
    for (witnesses, lies) in [(2, true), (2, false), (1, true)] {
        let mut world = flown(5, 0, |settings| settings.config.health.witnesses = witnesses);
        let leader = world.leader();
        let node = other_than(&world, &[leader]);
        let bad = other_than(&world, &[leader, node]);
        world.misreport_status(Some(leader), node, Some(NodeStatus::Failed), seconds(10));
        world.network.cuts.extend([(leader, node), (node, leader)]);
        if lies {
            let until = world.now + seconds(10);
            world.fleet.lying_witnesses.insert(bad, WitnessLie { until, dead: true });
        } else {
            world.network.cuts.extend([(bad, node), (node, bad)]);
        }
        world.run_for(seconds(9));
        assert_eq!((world.leader(), world.is_voter(node)), (leader, true), "two hear from it, lies: {lies}");
        assert!(world.count("autopilot refuses: not-corroborated") > 0);
        world.network.cuts.clear();
        world.terminate(node);
        world.wait_for("it is out once it is dead", |world| world.suffrage(node).is_none());
        world.assert_converges();
    }
}

#[test]
fn a_flapping_server_has_to_be_calm_for_longer_than_others() {
    let mut world = flown(3, 1, |settings| {
        settings.config.health.flap_limit = 3;
        settings.config.health.flap_half_life = seconds(8);
    });
    world.wait_for("the joiner is a member", |world| world.suffrage(3).is_some());
    for _ in 0..3 {
        world.run_for(ms(1_200));
        world.crash(3);
        world.run_for(ms(1_200));
        world.start(3);
    }
    let back = world.now;
    world.run_for(seconds(5));
    assert!(!world.is_voter(3), "it was healthy for long enough, and is flapping");
    world.wait_for("it votes", |world| world.is_voter(3));
    assert!(world.now.since(back) < seconds(20));
    world.assert_converges();
}

#[test]
fn what_a_leader_has_used_up_its_successor_does_not_have() {
    let mut world = flown(5, 2, |settings| {
        kept(settings);
        (settings.config.changes.max, settings.config.changes.window) = (1, seconds(12));
    });
    let old = world.leader();
    world.wait_for("one votes", |world| voters(world) == 6);
    let stepped = world.now;
    world.run_for(seconds(1));
    commit(&mut world, old, 1);
    next_leader(&mut world, old);
    world.start(old);
    world.wait_for("the other votes", |world| voters(world) == 7);
    assert!(world.now.since(stepped) >= seconds(12), "{:?}", world.now.since(stepped));
    world.assert_converges();
}

/// It knows nobody, or not the leader: what it does not say proves nothing.
#[test]
fn an_application_that_is_blind_takes_nobody_out() {
    for blank in [true, false] {
        let mut world = flown(5, 0, |_| {});
        let leader = world.leader();
        let dead = other_than(&world, &[leader]);
        match blank {
            true => {
                world.fleet.application_faults.entry(leader).or_default().empty_until =
                    world.now + seconds(10);
            }
            false => world.misreport_status(None, leader, None, seconds(10)),
        }
        world.crash(dead);
        world.run_for(seconds(9));
        assert!(world.is_voter(dead), "blank: {blank}");
        world.start(dead);
        world.assert_converges();
    }
}

/// What random runs may miss.
#[test]
fn defects_that_random_runs_seldom_meet_spoil_a_story() {
    let stories: [(&str, fn()); 5] = [
        ("blind-application-trusted", an_application_that_is_blind_takes_nobody_out),
        ("flaps-ignored", a_flapping_server_has_to_be_calm_for_longer_than_others),
        ("limits-lost", what_a_leader_has_used_up_its_successor_does_not_have),
        ("tombstones-lost", who_was_taken_out_stays_out_until_it_starts_again_or_is_wanted),
        ("living-witnesses-ignored", one_witness_that_lies_or_is_cut_off_takes_nobody_out),
    ];
    for (defect, story) in stories {
        let mutant = Mutant::from_name(defect).filter(|mutant| mutant.is_available());
        if mutant.is_none() {
            continue;
        }
        PLANTED.set(mutant);
        let told = catch_unwind(story);
        PLANTED.set(None);
        assert!(told.is_err(), "{defect} spoils nothing");
    }
}
