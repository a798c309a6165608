//! Membership automation (catalogue 1A): autopilot flies on whichever server leads, and every rule about what it may do is
//! judged after each of its looks. A server counts as stable, and as dead, after two seconds.

use std::time::Duration;

use autopilot::Severity;
use raft::core::{Input, Request};
use raft::{ConfigurationChange, LogIndex, Suffrage};
use simulation::check::autopilot::goal;
use simulation::control_plane::{ControlEvent, Policy};
use simulation::world::{Event, World};

use crate::{changed, commit, eventful, no_appends, seconds};

const REMOVALS: [&str; 2] = ["autopilot: removals of failed servers", "autopilot: removals of stale servers"];

fn removals(world: &World) -> u64 {
    REMOVALS.iter().map(|what| world.count(what)).sum()
}

fn voters(world: &World) -> usize {
    (0..world.servers.len()).filter(|node| world.is_voter(*node)).count()
}

fn followers(world: &mut World) -> Vec<usize> {
    let leader = world.leader();
    (0..world.servers.len()).filter(|node| *node != leader && world.servers[*node].is_up()).collect()
}

fn down(world: &mut World, node: usize, after: Duration, lasts: Duration) {
    world.schedule(after, Event::Control(Box::new(ControlEvent::Crash { node, duration: lasts })));
}

/// The servers whose votes the leader's configuration has are exactly those that are up.
fn the_living_vote(world: &World) -> bool {
    (0..world.servers.len()).all(|node| world.is_voter(node) == world.servers[node].is_up())
}

#[test]
fn servers_join_without_a_vote_and_get_it_when_they_are_stable() {
    let mut world = World::with_autopilot(1, 2, |_| {});
    world.wait_for("both are members", |world| world.suffrage(1).is_some() && world.suffrage(2).is_some());
    assert_eq!((world.is_voter(1), world.is_voter(2)), (false, false), "nobody votes at once");
    world.wait_for("both vote", |world| world.count("autopilot: promotions") == 2);
    assert!(world.is_voter(1) && world.is_voter(2));
    world.assert_converges();
}

#[test]
fn a01_servers_that_die_one_after_the_other_leave_min_quorum_voters() {
    for (min_quorum, left) in [(5, 5), (4, 4), (0, 3)] {
        let mut world = World::with_autopilot(7, 0, |settings| settings.config.min_quorum = min_quorum);
        for _ in 0..4 {
            let victim = followers(&mut world)[0];
            world.terminate(victim);
            world.run_for(seconds(6));
            assert!(voters(&world) >= left, "min_quorum {min_quorum}: {} voters", voters(&world));
        }
        assert_eq!(voters(&world), left, "min_quorum {min_quorum}");
        let leader = world.leader();
        commit(&mut world, leader, 1);
    }
}

#[test]
fn dead_voters_without_a_replacement_are_removed_a_cool_down_apart() {
    let mut world = World::with_autopilot(7, 0, |settings| settings.config.removal.cool_down = seconds(5));
    for _ in 0..2 {
        let victim = followers(&mut world)[0];
        world.terminate(victim);
    }
    world.wait_for("the first is removed", |world| removals(world) == 1);
    eventful();
    world.run_for(seconds(4));
    assert_eq!(removals(&world), 1);
    world.wait_for("the second is removed", |world| removals(world) == 2);
}

#[test]
fn a03_a_rolling_reboot_costs_nobody_the_vote() {
    for count in [3, 5] {
        for every in [500, 1_000, 1_500, 3_000, 6_000] {
            let mut world = World::with_autopilot(count, 0, |_| {});
            let every = Duration::from_millis(every);
            for node in 0..count {
                let after = every * u32::try_from(node).expect("few");
                down(&mut world, node, after, Duration::from_millis(400));
            }
            world.run_for(every * u32::try_from(count).expect("few"));
            world.assert_converges();
            assert_eq!((removals(&world), voters(&world)), (0, count), "every {every:?}");
        }
    }
}

/// Each is down for longer than a dead server is kept, and the next one goes before it votes again.
#[test]
fn a03_a_slow_rolling_reboot_ends_with_everybody_voting() {
    for count in [3, 4, 5] {
        let mut world = World::with_autopilot(count, 0, |_| {});
        for node in 0..count {
            let after = seconds(5) * u32::try_from(node).expect("few");
            down(&mut world, node, after, seconds(4));
        }
        world.run_for(seconds(6) * u32::try_from(count).expect("few"));
        world.assert_converges();
        assert_eq!(voters(&world), count);
        assert!(removals(&world) > 0, "{count}: somebody was away for too long");
    }
}

#[test]
fn a04_a_new_leader_watches_a_joiner_for_the_whole_time() {
    let mut world = World::with_autopilot(3, 1, |_| {});
    world.wait_for("the joiner is a member", |world| world.suffrage(3).is_some());
    eventful();
    for time in 1..5 {
        down(&mut world, 3, seconds(1) * time, Duration::from_millis(600));
    }
    world.run_for(seconds(5));
    assert!(!world.is_voter(3), "it was never up for two seconds");
    let old = world.leader();
    world.crash(old);
    world.wait_for("another one leads", |world| (0..3).any(|node| node != old && world.leads(node)));
    let elected = world.now;
    world.wait_for("the joiner votes", |world| world.is_voter(3));
    assert!(world.now.since(elected) >= seconds(2), "{:?} after the election", world.now.since(elected));
    world.start(old);
    world.assert_converges();
}

#[test]
fn a05_what_the_application_does_not_know_changes_nothing() {
    for ill in 0..6 {
        let mut world = World::with_autopilot(5, 1, |settings| settings.supplies_stats = ill == 5);
        let leader = world.leader();
        let dead = followers(&mut world)[0];
        world.wait_for("the joiner is a member", |world| world.suffrage(5).is_some());
        let until = world.now + seconds(60);
        let (now, ills) = (world.now, world.fleet.application_faults.entry(leader).or_default());
        match ill {
            0 => ills.unresponsive_until = until,
            1 => ills.empty_until = until,
            2 => ills.no_config_until = until,
            3 => ills.frozen = (until, now),
            4 => {
                world.misreport_status(None, dead, Some(autopilot::NodeStatus::Unknown), seconds(60));
                world.misreport_status(None, 5, Some(autopilot::NodeStatus::Unknown), seconds(60));
            }
            _ => {
                world.misreport_status(None, leader, None, seconds(60));
                world.misreport_status(None, 5, None, seconds(60));
            }
        }
        world.crash(dead);
        world.run_for(seconds(10));
        assert_eq!(world.leader(), leader);
        assert_eq!(removals(&world), 0, "ill {ill}");
        // Late gossip is right about the joiner, and says that the dead one lives.
        assert_eq!(world.is_voter(5), ill == 3, "ill {ill}");
        world.start(dead);
        world.assert_converges();
        assert_eq!(voters(&world), 6);
    }
}

#[test]
fn a06_replacements_that_come_faster_than_the_dead_go_end_well() {
    for pause in [500, 2_000, 3_000] {
        let mut world = World::with_autopilot(5, 0, |_| {});
        for _ in 0..2 {
            world.wait_for("five live and vote", |world| the_living_vote(world) && voters(world) == 5);
            for victim in followers(&mut world).into_iter().take(2) {
                world.terminate(victim);
                world.spawn();
                world.run_for(Duration::from_millis(pause));
            }
        }
        world.wait_for("five live and vote", |world| the_living_vote(world) && voters(world) == 5);
        assert_eq!(world.servers.len(), 9);
        world.assert_converges();
    }
}

#[test]
#[ignore = "slow"]
fn a08_a_blind_application_costs_no_live_server_its_place() {
    for known in 0..16_u32 {
        for status in [None, Some(autopilot::NodeStatus::Failed)] {
            let mut world = World::with_autopilot(5, 0, |_| {});
            let hidden: Vec<usize> = followers(&mut world)
                .into_iter()
                .enumerate()
                .filter(|(bit, _)| known >> bit & 1 == 0)
                .map(|(_, node)| node)
                .collect();
            for node in &hidden {
                world.misreport_status(None, *node, status, seconds(20));
            }
            world.run_for(seconds(8));
            assert_eq!((removals(&world), voters(&world)), (0, 5), "without {hidden:?}, {status:?}");
        }
    }
}

#[test]
fn a09_a_server_that_was_removed_without_knowing_comes_back_and_disturbs_nobody() {
    for pre_vote in [true, false] {
        let mut world = World::with_autopilot(4, 0, |_| {});
        let leader = world.leader();
        let removed = followers(&mut world)[0];
        let config = world.options.config.clone();
        world.reload(removed, &raft::Config { pre_vote, ..config });
        let elections = world.checks.election_safety.elections();
        world.isolate(removed);
        let id = world.servers[removed].id().clone();
        world.change_membership(leader, ConfigurationChange::RemoveServer { id });
        world.wait_for("it is out", |world| world.suffrage(removed).is_none());
        world.run_for(seconds(5));
        world.network.cuts.clear();
        // Taken in once more before anybody missed it, and then taken out as dead: by itself it does not come back.
        world.fleet.operators.to_readmit.insert(removed);
        world.wait_for("it votes again", |world| world.is_voter(removed));
        // Its term is ahead where it does not ask first, and the leader that takes it in goes on in that one at most.
        let elected = world.checks.election_safety.elections() - elections;
        assert!(elected <= u64::from(!pre_vote), "{elected} elections, pre-vote: {pre_vote}");
        world.assert_converges();
    }
}

#[test]
fn a10_a_leave_takes_a_server_out_once() {
    let mut world = World::with_autopilot(4, 0, |_| {});
    let leaver = followers(&mut world)[0];
    world.leave(leaver);
    let asked = world.now;
    world.wait_for("it is out", |world| removals(world) == 1);
    assert!(world.now.since(asked) < seconds(2), "it did not have to be silent for two seconds first");
    world.wait_for("it has stopped", |world| !world.servers[leaver].is_up());
    // The word goes round once more, and another word about somebody who is no member.
    world.misreport_status(None, leaver, Some(autopilot::NodeStatus::Left), seconds(20));
    world.run_for(seconds(8));
    assert_eq!((removals(&world), voters(&world)), (1, 3));
    world.assert_converges();
}

#[test]
fn a10_a_leave_that_nobody_hears_is_a_death() {
    let mut world = World::with_autopilot(4, 0, |_| {});
    let leader = world.leader();
    let leaver = followers(&mut world)[0];
    for node in 0..4 {
        world.fleet.application_faults.entry(node).or_default().no_gossip_until = world.now + seconds(5);
    }
    world.leave(leaver);
    world.wait_for("it has stopped", |world| !world.servers[leaver].is_up());
    assert!(world.suffrage(leaver).is_some(), "nobody heard it");
    world.wait_for("it is out", |world| removals(world) == 1);
    assert_eq!((world.leader(), world.suffrage(leaver)), (leader, None));
    world.assert_converges();
}

#[test]
fn a11_ghosts_are_told_of_where_nobody_cleans_up() {
    let mut world = World::with_autopilot(5, 0, |settings| settings.config.cleanup_dead_servers = false);
    for ghosts in 1..=2 {
        let victim = followers(&mut world)[0];
        world.terminate(victim);
        world.run_for(seconds(2));
        let leader = world.leader();
        let state = &world.autopilot_task(leader).expect("it flies").state;
        let worse = if ghosts == 1 { Severity::Degraded } else { Severity::QuorumAtRisk };
        assert_eq!(state.severity, worse, "{ghosts} ghosts");
        world.spawn();
        world.wait_for("the replacement votes", |world| voters(world) == 5 + ghosts);
        world.run_for(seconds(1));
        let state = &world.autopilot_task(leader).expect("it flies").state;
        let configuration = world.core(leader).configuration();
        assert_eq!(goal::truth_is_told(state, configuration, &world.servers), Ok(()));
        assert_eq!(state.failure_tolerance, 5 - configuration.quorum());
    }
    assert_eq!(removals(&world), 0);
    world.assert_converges();
}

/// The leader decides to promote, and stands still before it does, until another one leads.
#[test]
fn a12_a_decision_does_not_outlive_its_leader() {
    let mut world = World::with_autopilot(3, 1, |_| {});
    let old = world.leader();
    world.fleet.pause_before_next_step = Some(seconds(3));
    world.wait_for("it stands still over a decision", |world| world.servers[old].paused_until > world.now);
    world.wait_for("another one leads", |world| (0..3).any(|node| node != old && world.leads(node)));
    world.run_for(seconds(3));
    assert!(world.count("autopilot: stale decisions") + world.count("autopilot: tasks started") >= 2);
    assert_eq!(world.count("autopilot: promotions"), u64::from(world.is_voter(3)));
    world.wait_for("the joiner votes", |world| world.is_voter(3));
    world.assert_converges();
}

/// Another change comes between the decision and the step: the step is refused, and decided anew.
#[test]
fn a12_a_decision_on_another_configuration_is_refused() {
    let mut world = World::with_autopilot(3, 2, |settings| settings.query_time = Duration::from_millis(100));
    world.fleet.excluded.insert(4);
    world.fleet.race_next_step = true;
    world.wait_for("the joiner votes", |world| world.count("autopilot: promotions") == 1);
    assert_eq!(world.count("operators: changes just before a step"), 1);
    assert_eq!(world.count("autopilot: steps decided on another configuration"), 1);
    assert!(world.is_voter(3));
    world.assert_converges();
}

#[test]
fn a13_a_step_that_always_fails_is_tried_seldom_and_stops_nobody_else() {
    let mut world = World::with_autopilot(3, 2, |_| {});
    let id = world.servers[3].id().clone();
    world.fleet.rejected_server = Some((id, world.now + seconds(30)));
    world.wait_for("the other joiner votes", |world| world.is_voter(4));
    world.run_for(seconds(20));
    let tries = world.count("autopilot: steps refused by the engine");
    assert!((2..=16).contains(&tries), "{tries} tries within thirty seconds, one in two at most");
    assert!(!world.is_voter(3));
    world.wait_for("it votes once the engine lets it", |world| world.is_voter(3));
    world.assert_converges();
}

/// A voter has been dead for long enough while a backup is on its way into the cluster.
#[test]
fn a13_nobody_is_taken_out_while_a_backup_is_restored() {
    let mut world = World::with_autopilot(5, 0, |_| {});
    let leader = world.leader();
    commit(&mut world, leader, 5);
    let number = world.back_up(leader);
    let dead = followers(&mut world)[0];
    world.terminate(dead);
    let disk = std::mem::replace(&mut world.options.write_time, (seconds(5), seconds(5)));
    world.restore_backup(leader, number, LogIndex::ZERO);
    world.options.write_time = disk;
    let members = world.core(leader).configuration().clone();
    assert!(world.servers[leader].pending_restore.is_some());
    while world.servers[leader].pending_restore.is_some() {
        assert!(world.advance());
        assert_eq!(*world.core(leader).configuration(), members);
    }
    assert!(world.count("autopilot: steps refused by the engine") > 0, "it was due");
    assert_eq!(world.count("restores adopted by a leader"), 1);
    world.wait_for("it is out", |world| removals(world) == 1);
    assert_eq!((world.suffrage(dead), voters(&world)), (None, 4));
    world.assert_converges();
}

#[test]
fn a14_only_the_leaders_configuration_says_who_is_a_member() {
    let mut world = World::with_autopilot(3, 2, |settings| settings.config.min_quorum = 3);
    world.wait_for("all five vote", |world| voters(world) == 5);
    let leader = world.leader();
    // The application stands where it stood a moment ago, while two more come.
    let now = world.now;
    world.fleet.application_faults.entry(leader).or_default().frozen = (now + seconds(20), now);
    world.fleet.excluded.insert(5);
    let fresh = world.spawn();
    world.run_for(Duration::from_millis(100));
    let peer = world.servers[fresh].peer.clone();
    world.change_membership(leader, ConfigurationChange::AddNonvoter { id: peer.id, address: peer.address });
    world.run_for(seconds(8));
    assert_eq!((removals(&world), voters(&world)), (0, 5), "what it does not know it neither removes");
    assert_eq!(world.suffrage(fresh), Some(Suffrage::Nonvoter), "nor promotes");
    world.assert_converges();
}

/// The leader's network fails for two election timeouts, and its gossip for much longer.
#[test]
fn a15_a_leader_that_hears_nobody_removes_nobody() {
    for deaf in [1, 5, 10] {
        let mut world = World::with_autopilot(5, 0, |_| {});
        let leader = world.leader();
        world.fleet.application_faults.entry(leader).or_default().no_gossip_until = world.now + seconds(deaf);
        world.isolate(leader);
        let timeout = world.options.config.election_timeout;
        world.run_for(timeout * 2);
        world.network.cuts.clear();
        world.run_for(seconds(12));
        assert_eq!((removals(&world), voters(&world)), (0, 5), "deaf for {deaf} s");
        world.assert_converges();
    }
    let mut world = World::with_autopilot(5, 0, |_| {});
    let leader = world.leader();
    world.fleet.application_faults.entry(leader).or_default().no_gossip_until = world.now + seconds(10);
    world.run_for(seconds(15));
    assert_eq!((world.leader(), removals(&world), voters(&world)), (leader, 0, 5), "it hears by Raft alone");
    world.assert_converges();
}

/// Somebody is dead for long enough at the moment at which leadership is being handed to another dead server.
#[test]
fn a16_nothing_is_removed_while_leadership_is_handed_over() {
    let mut world = World::with_autopilot(5, 0, |_| {});
    let leader = world.leader();
    let victims = followers(&mut world);
    world.crash(victims[0]);
    world.crash(victims[1]);
    world.run_for(Duration::from_millis(1_900));
    while removals(&world) == 0 {
        let transfer = world.transfer_leadership(leader, Some(victims[1]));
        let before = world.core(leader).configuration_index();
        while world.workload.outcome(transfer).is_none() {
            assert!(world.advance());
            assert_eq!(world.core(leader).configuration_index(), before, "members change during a transfer");
        }
        world.run_for(Duration::from_millis(300));
    }
    assert!(world.leads(leader));
    for victim in [victims[0], victims[1]] {
        world.start(victim);
    }
    world.assert_converges();
    assert_eq!(voters(&world), 5);
}

/// A joint change of two servers is under way and cannot commit, for longer than another joiner needs for its vote.
#[test]
fn a16_nothing_is_decided_while_several_servers_change_at_once() {
    let mut world = World::with_autopilot(3, 2, |settings| {
        settings.config.cleanup_dead_servers = false;
        settings.reconcile_interval = Duration::from_millis(200);
    });
    world.wait_for("all are members", |world| world.suffrage(3).is_some() && world.suffrage(4).is_some());
    world.run_for(Duration::from_millis(500));
    let leader = world.leader();
    let demoted = (leader + 1) % 3;
    let peer = world.servers[3].peer.clone();
    let changes = vec![
        ConfigurationChange::AddVoter { id: peer.id, address: peer.address },
        ConfigurationChange::DemoteVoter { id: world.servers[demoted].id().clone() },
    ];
    eventful();
    no_appends(&mut world);
    let request = world.workload.next_request();
    world.step(leader, Input::ChangeMembership { request, changes, expected: None });
    assert_eq!(world.workload.outcome(request), None);
    for _ in 0..30 {
        world.run_for(Duration::from_millis(100));
        assert!(world.core(leader).configuration().is_joint());
        assert_eq!(world.autopilot_task(leader).expect("it flies").plan.step, None);
    }
    assert_eq!(world.count("autopilot: promotions"), 0);
    world.assert_converges();
    assert_eq!(voters(&world), 5, "then everybody gets the vote");
}

/// A voter and the server that would have replaced it die in the same moment.
#[test]
fn a_voter_and_its_standby_die_in_the_same_moment() {
    let mut world = World::with_autopilot(3, 1, |_| {});
    world.wait_for("the joiner is a member", |world| world.suffrage(3).is_some());
    let victim = followers(&mut world)[0];
    world.terminate(victim);
    world.terminate(3);
    world.wait_for("both are out", |world| world.suffrage(3).is_none() && world.suffrage(victim).is_none());
    assert_eq!(voters(&world), 2);
    world.spawn();
    world.wait_for("a third one votes", |world| voters(world) == 3);
    world.assert_converges();
}

#[test]
fn two_of_five_die_and_then_a_third() {
    let mut world = World::with_autopilot(5, 0, |settings| settings.config.min_quorum = 3);
    for victim in followers(&mut world).into_iter().take(2) {
        world.terminate(victim);
    }
    world.wait_for("both are out", |world| voters(world) == 3);
    let victim = followers(&mut world)[0];
    world.terminate(victim);
    world.run_for(seconds(10));
    assert_eq!(voters(&world), 3, "min_quorum holds it");
    world.spawn();
    world.wait_for("three live and vote", |world| the_living_vote(world) && voters(world) == 3);
    world.assert_converges();
}

/// Newcomers wait for ten minutes here. The one that comes back has been a voter.
#[test]
fn three_of_five_are_a_quorum_once_the_one_that_was_removed_is_back() {
    let mut world = World::with_autopilot(5, 0, |settings| {
        settings.config.server_stabilization_time = seconds(600);
        settings.config.removal.voter_after = Some(seconds(2));
        settings.config.health.flap_limit = 3;
    });
    let leader = world.leader();
    let others = followers(&mut world);
    world.crash(others[0]);
    world.wait_for("it is out", |world| world.suffrage(others[0]).is_none());
    world.start(others[0]);
    world.wait_for("it votes again", |world| world.is_voter(others[0]));
    world.crash(others[1]);
    world.crash(others[2]);
    commit(&mut world, leader, 3);
    world.start(others[1]);
    world.start(others[2]);
    world.assert_converges();
    assert_eq!((removals(&world), voters(&world)), (1, 5));
}

#[test]
fn a_server_that_joins_during_an_election_is_watched_for_the_whole_time() {
    let mut world = World::with_autopilot(3, 0, |_| {});
    let old = world.leader();
    world.crash(old);
    let joiner = world.spawn();
    world.wait_for("it is a member", |world| world.suffrage(joiner).is_some());
    let joined = world.now;
    world.start(old);
    world.wait_for("it votes", |world| world.is_voter(joiner));
    assert!(world.now.since(joined) >= seconds(2), "{:?}", world.now.since(joined));
    world.assert_converges();
}

/// A joiner that catches up does not answer gossip: it is told from the dead by its answers to the leader.
#[test]
fn a_joiner_that_installs_a_snapshot_is_not_taken_for_dead() {
    let mut world = World::with_autopilot(3, 0, |_| {});
    let leader = world.leader();
    commit(&mut world, leader, 50);
    let joiner = world.spawn();
    world.wait_for("it is a member", |world| world.suffrage(joiner).is_some());
    world.misreport_status(None, joiner, Some(autopilot::NodeStatus::Failed), seconds(10));
    world.run_for(seconds(9));
    assert_eq!((world.suffrage(joiner), removals(&world)), (Some(Suffrage::Nonvoter), 0));
    world.wait_for("it votes", |world| world.is_voter(joiner));
    world.assert_converges();
}

/// The leader sends it a snapshot again and again: that alone is no progress.
#[test]
fn a_joiner_that_died_before_its_snapshot_arrived_is_taken_out() {
    let mut options = simulation::options::Options::fault_free(3, 0);
    let mut settings = simulation::control_plane::AutopilotSettings::fault_free();
    settings.config.health.joining = seconds(3);
    options.autopilot = Some(settings);
    (options.files, options.snapshot_every, options.config.trailing_logs) = (false, 10, 0);
    let mut world = World::new(options);
    let leader = world.leader();
    commit(&mut world, leader, 40);
    let joiner = world.spawn();
    world.filter = Some(Box::new(move |_, to, request| {
        to != joiner || !matches!(request, Request::InstallSnapshot { .. })
    }));
    world.wait_for("it is a member", |world| world.suffrage(joiner).is_some());
    world.wait_for("a snapshot is on its way", |world| world.count("snapshots sent") > 0);
    world.terminate(joiner);
    world.filter = None;
    world.run_for(seconds(20));
    assert_eq!(world.suffrage(joiner), None);
    world.assert_converges();
}

#[test]
fn a_member_that_a_person_took_out_stays_out() {
    let mut world = World::with_autopilot(4, 0, |_| {});
    let leader = world.leader();
    let removed = followers(&mut world)[0];
    let id = world.servers[removed].id().clone();
    world.fleet.excluded.insert(removed);
    world.change_membership(leader, ConfigurationChange::RemoveServer { id });
    world.run_for(seconds(10));
    assert_eq!((world.suffrage(removed), voters(&world)), (None, 3));
    world.assert_converges();
}

/// A cluster of one does not notice that it stood still: its clock shows that much time has passed.
#[test]
fn a_pause_or_a_clock_that_jumps_is_no_probation() {
    for jump in [false, true] {
        let mut world = World::with_autopilot(1, 1, |_| {});
        world.wait_for("the joiner is a member", |world| world.suffrage(1).is_some());
        world.run_for(seconds(1));
        if jump {
            world.servers[0].clock.jump(seconds(30));
        } else {
            for node in 0..2 {
                world.servers[node].paused_until = world.now + seconds(30);
            }
            world.run_for(seconds(30));
        }
        let back = world.now;
        world.wait_for("it votes", |world| world.is_voter(1));
        assert!(world.now.since(back) >= seconds(2), "after {:?}, jump: {jump}", world.now.since(back));
        world.assert_converges();
    }
}

#[test]
fn a_leader_that_stood_still_for_long_changes_nothing_when_it_wakes_up() {
    let mut world = World::with_autopilot(3, 0, |_| {});
    let leader = world.leader();
    world.servers[leader].paused_until = world.now + seconds(30);
    world.run_for(seconds(31));
    assert_ne!(world.leader(), leader);
    world.assert_converges();
    assert_eq!(voters(&world), 3);
}

/// Measurements hang: a server of which nothing is measured gets no vote, however good its last measurement was.
#[test]
fn servers_that_nobody_measures_get_no_vote() {
    let mut world = World::with_autopilot(3, 1, |settings| settings.supplies_stats = true);
    let leader = world.leader();
    world.wait_for("the joiner is a member", |world| world.suffrage(3).is_some());
    world.fleet.application_faults.entry(leader).or_default().partial_stats_until = world.now + seconds(20);
    world.fleet.partial_stats_per_mille = 0;
    world.run_for(seconds(10));
    assert!(!world.is_voter(3));
    world.assert_converges();
    assert!(world.is_voter(3));
}

#[test]
fn a_policy_that_wants_three_voters_of_ten_gets_exactly_three() {
    let mut world = World::with_autopilot(1, 9, |settings| settings.policy = Policy::Reckless);
    let member = |world: &World, node: usize| world.suffrage(node).is_some();
    world.wait_for("all ten are members", |world| (0..10).all(|node| member(world, node)));
    world.wait_for("three vote", |world| voters(world) == 3);
    world.run_for(seconds(10));
    assert_eq!(voters(&world), 3);
    let leader = world.leader();
    world.terminate(leader);
    world.wait_for("another takes its place", |world| voters(world) == 3 && !world.is_voter(leader));
    world.assert_converges();
}

#[test]
fn the_leader_that_a_demotion_names_keeps_its_vote() {
    let mut world = World::with_autopilot(5, 0, |settings| settings.policy = Policy::Reckless);
    world.wait_for("three vote", |world| world.count("autopilot: demotions") == 2);
    let leader = world.leader();
    assert_eq!((voters(&world), world.is_voter(leader)), (3, true));
    world.wait_for("the one that the policy wants leads", |world| world.leads(0));
    world.assert_converges();
}

/// Servers restart under other addresses, one after the other, and a person says where each is now: nobody loses its vote.
/// Then all of them do at once, and nobody finds anybody: nothing is decided until they are back.
#[test]
fn a_cluster_whose_addresses_all_change_loses_no_vote() {
    let mut world = World::with_autopilot(3, 0, |_| {});
    let move_to = |world: &mut World, node: usize, place: &str| {
        world.crash(node);
        let address = format!("{}.{place}:7000", world.servers[node].id());
        world.set_address(node, &address);
        world.start(node);
    };
    for node in 0..3 {
        world.leader();
        move_to(&mut world, node, "new");
        let leader = world.leader();
        let request = world.add_voter(leader, node);
        world.wait_for("its address changes", |world| changed(world, request));
        commit(&mut world, leader, 3);
    }
    assert_eq!((removals(&world), voters(&world)), (0, 3));
    assert_eq!(world.count("autopilot: promotions"), 0, "who moves is no new server");
    let leader = world.leader();
    let (committed, members) = (world.checks.commit.len(), world.core(leader).configuration().clone());
    (0..3).for_each(|node| move_to(&mut world, node, "lost"));
    world.run_for(seconds(20));
    assert!(!(0..3).any(|node| world.leads(node)));
    assert_eq!(world.checks.commit.len(), committed);
    (0..3).for_each(|node| move_to(&mut world, node, "new"));
    let leader = world.leader();
    assert_eq!(*world.core(leader).configuration(), members);
    world.assert_converges();
    assert_eq!((removals(&world), voters(&world)), (0, 3));
}
