//! Membership automation. Autopilot runs on the current leader, and its invariants are checked after every round. A
//! server counts as stable, or as dead, after two seconds.

mod edge_cases;

use std::time::Duration;

use autopilot::Severity;
use raft::core::Input;
use raft::{ConfigurationChange, LogIndex, Suffrage};
use simulation::check::autopilot::final_state;
use simulation::control_plane::ControlEvent;
use simulation::world::{Event, World};

use crate::{commit, drop_appends, mark_end_of_setup, seconds, voters};

const REMOVALS: [&str; 2] = ["autopilot: removals of failed servers", "autopilot: removals of stale servers"];

fn removals(world: &World) -> u64 {
    REMOVALS.iter().map(|counter| world.counter(counter)).sum()
}

fn followers(world: &mut World) -> Vec<usize> {
    let leader = world.leader();
    (0..world.servers.len()).filter(|node| *node != leader && world.servers[*node].is_up()).collect()
}

fn schedule_crash(world: &mut World, node: usize, after: Duration, duration: Duration) {
    world.schedule(after, Event::Control(Box::new(ControlEvent::Crash { node, duration })));
}

/// Whether the voters in the leader's configuration are exactly the running servers.
fn voters_are_live_servers(world: &World) -> bool {
    (0..world.servers.len()).all(|node| world.is_voter(node) == world.servers[node].is_up())
}

#[test]
fn a01_successive_failures_leave_min_quorum_voters() {
    for (min_quorum, expected_voters) in [(5, 5), (4, 4), (0, 3)] {
        let mut world = World::with_autopilot(7, 0, |settings| settings.config.min_quorum = min_quorum);
        for _ in 0..4 {
            let victim = followers(&mut world)[0];
            world.terminate(victim);
            world.run_for(seconds(6));
            assert!(voters(&world) >= expected_voters, "min_quorum {min_quorum}: {} voters", voters(&world));
        }
        assert_eq!(voters(&world), expected_voters, "min_quorum {min_quorum}");
        let leader = world.leader();
        commit(&mut world, leader, 1);
    }
}

#[test]
fn dead_voter_removals_respect_cool_down() {
    let mut world = World::with_autopilot(7, 0, |settings| settings.config.removal.cool_down = seconds(5));
    for _ in 0..2 {
        let victim = followers(&mut world)[0];
        world.terminate(victim);
    }
    world.wait_for("the first is removed", |world| removals(world) == 1);
    mark_end_of_setup();
    world.run_for(seconds(4));
    assert_eq!(removals(&world), 1);
    world.wait_for("the second is removed", |world| removals(world) == 2);
}

#[test]
fn a03_rolling_reboot_removes_no_voter() {
    for count in [3, 5] {
        for interval in [500, 1_000, 1_500, 3_000, 6_000] {
            let mut world = World::with_autopilot(count, 0, |_| {});
            let interval = Duration::from_millis(interval);
            for node in 0..count {
                let after = interval * u32::try_from(node).expect("a small number");
                schedule_crash(&mut world, node, after, Duration::from_millis(400));
            }
            world.run_for(interval * u32::try_from(count).expect("a small number"));
            world.assert_converges();
            assert_eq!((removals(&world), voters(&world)), (0, count), "every {interval:?}");
        }
    }
}

/// Each server is down long enough to be removed, and the next one goes down before it is promoted again.
#[test]
fn a03_slow_rolling_reboot_restores_all_voters() {
    for count in [3, 4, 5] {
        let mut world = World::with_autopilot(count, 0, |_| {});
        for node in 0..count {
            let after = seconds(5) * u32::try_from(node).expect("a small number");
            schedule_crash(&mut world, node, after, seconds(4));
        }
        world.run_for(seconds(6) * u32::try_from(count).expect("a small number"));
        world.assert_converges();
        assert_eq!(voters(&world), count);
        assert!(removals(&world) > 0, "{count} voters: expected at least one removal");
    }
}

#[test]
fn a04_new_leader_waits_full_stabilization_time() {
    let mut world = World::with_autopilot(3, 1, |_| {});
    world.wait_for("the new server is a member", |world| world.suffrage(3).is_some());
    mark_end_of_setup();
    for time in 1..5 {
        schedule_crash(&mut world, 3, seconds(1) * time, Duration::from_millis(600));
    }
    world.run_for(seconds(5));
    assert!(!world.is_voter(3), "the server was never up for two seconds");
    let old = world.leader();
    world.crash(old);
    world.wait_for("a new leader is elected", |world| (0..3).any(|node| node != old && world.leads(node)));
    let elected_at = world.now;
    world.wait_for("the new server is promoted", |world| world.is_voter(3));
    assert!(
        world.now.since(elected_at) >= seconds(2),
        "{:?} after the election",
        world.now.since(elected_at)
    );
    world.start(old);
    world.assert_converges();
}

#[test]
fn a05_missing_application_data_changes_nothing() {
    for fault in 0..6 {
        let mut world = World::with_autopilot(5, 1, |settings| settings.supplies_stats = fault == 5);
        let leader = world.leader();
        let dead = followers(&mut world)[0];
        world.wait_for("the new server is a member", |world| world.suffrage(5).is_some());
        let until = world.now + seconds(60);
        let now = world.now;
        let faults = world.fleet.application_faults.entry(leader).or_default();
        // The application fails queries, lists no servers, has no configuration, reports outdated statuses, reports the
        // status as unknown, or omits servers.
        match fault {
            0 => faults.unresponsive_until = until,
            1 => faults.empty_until = until,
            2 => faults.no_config_until = until,
            3 => faults.frozen_view = (until, now),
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
        assert_eq!(removals(&world), 0, "fault {fault}");
        // Stale gossip is right about the new server, and reports the dead one as alive.
        assert_eq!(world.is_voter(5), fault == 3, "fault {fault}");
        world.start(dead);
        world.assert_converges();
        assert_eq!(voters(&world), 6);
    }
}

#[test]
fn a06_replacements_faster_than_removals_converge() {
    for pause in [500, 2_000, 3_000] {
        let mut world = World::with_autopilot(5, 0, |_| {});
        for _ in 0..2 {
            world.wait_for("all five voters are alive", |world| {
                voters_are_live_servers(world) && voters(world) == 5
            });
            for victim in followers(&mut world).into_iter().take(2) {
                world.terminate(victim);
                world.spawn_server();
                world.run_for(Duration::from_millis(pause));
            }
        }
        world.wait_for("all five voters are alive", |world| {
            voters_are_live_servers(world) && voters(world) == 5
        });
        assert_eq!(world.servers.len(), 9);
        world.assert_converges();
    }
}

#[test]
fn a08_wrong_application_status_removes_no_live_server() {
    for known_mask in 0..16_u32 {
        for status in [None, Some(autopilot::NodeStatus::Failed)] {
            let mut world = World::with_autopilot(5, 0, |_| {});
            let hidden: Vec<usize> = followers(&mut world)
                .into_iter()
                .enumerate()
                .filter(|(bit, _)| known_mask >> bit & 1 == 0)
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
fn a09_unaware_removed_server_rejoins_without_disruption() {
    for pre_vote in [true, false] {
        let mut world = World::with_autopilot(4, 0, |_| {});
        let leader = world.leader();
        let removed = followers(&mut world)[0];
        let config = world.options.config.clone();
        world.reload_config(removed, &raft::Config { pre_vote, ..config });
        let elections = world.checks.election_safety.elections();
        world.isolate(removed);
        let id = world.servers[removed].id().clone();
        world.change_membership(leader, ConfigurationChange::RemoveServer { id });
        world.wait_for("the server is removed", |world| world.suffrage(removed).is_none());
        world.run_for(seconds(5));
        // Its vote requests arrive before it learns of its removal.
        world.network.cuts.retain(|(from, _)| *from != removed);
        world.run_for(seconds(5));
        world.network.cuts.clear();
        // A removed server does not return by itself, so an operator readmits it.
        world.fleet.operators.to_readmit.insert(removed);
        world.wait_for("the server is promoted again", |world| world.is_voter(removed));
        // Without pre-vote its term is ahead, which may cause one election when it is readmitted.
        let new_elections = world.checks.election_safety.elections() - elections;
        assert!(new_elections <= u64::from(!pre_vote), "{new_elections} elections, pre-vote: {pre_vote}");
        world.assert_converges();
    }
}

#[test]
fn a10_leave_removes_server_once() {
    let mut world = World::with_autopilot(4, 0, |_| {});
    let leaving = followers(&mut world)[0];
    world.leave(leaving);
    let left_at = world.now;
    world.wait_for("the server is removed", |world| removals(world) == 1);
    assert!(
        world.now.since(left_at) < seconds(2),
        "a leave must not wait for the two-second failure timeout"
    );
    world.wait_for("the server stops", |world| !world.servers[leaving].is_up());
    // The leave is gossiped again, now about a server that is no longer a member.
    world.misreport_status(None, leaving, Some(autopilot::NodeStatus::Left), seconds(20));
    world.run_for(seconds(8));
    assert_eq!((removals(&world), voters(&world)), (1, 3));
    world.assert_converges();
}

#[test]
fn a10_lost_leave_is_treated_as_failure() {
    let mut world = World::with_autopilot(4, 0, |_| {});
    let leader = world.leader();
    let leaving = followers(&mut world)[0];
    for node in 0..4 {
        world.fleet.application_faults.entry(node).or_default().no_gossip_until = world.now + seconds(5);
    }
    world.leave(leaving);
    world.wait_for("the server stops", |world| !world.servers[leaving].is_up());
    assert!(world.suffrage(leaving).is_some(), "the leave must not have reached the leader");
    world.wait_for("the server is removed", |world| removals(world) == 1);
    assert_eq!((world.leader(), world.suffrage(leaving)), (leader, None));
    world.assert_converges();
}

#[test]
fn a11_dead_voters_are_reported_when_cleanup_is_off() {
    let mut world = World::with_autopilot(5, 0, |settings| settings.config.cleanup_dead_servers = false);
    for dead_voters in 1..=2 {
        let victim = followers(&mut world)[0];
        world.terminate(victim);
        world.run_for(seconds(2));
        let leader = world.leader();
        let state = &world.autopilot_task(leader).expect("autopilot is running").state;
        let expected = if dead_voters == 1 { Severity::Degraded } else { Severity::QuorumAtRisk };
        assert_eq!(state.severity, expected, "{dead_voters} dead voters");
        world.spawn_server();
        world.wait_for("the replacement is promoted", |world| voters(world) == 5 + dead_voters);
        world.run_for(seconds(1));
        let state = &world.autopilot_task(leader).expect("autopilot is running").state;
        let configuration = world.core(leader).configuration();
        assert_eq!(final_state::check_reported_state(state, configuration, &world.servers), Ok(()));
        assert_eq!(state.failure_tolerance, 5 - configuration.quorum());
    }
    assert_eq!(removals(&world), 0);
    world.assert_converges();
}

/// The leader decides on a promotion, then pauses before executing it until another server is elected.
#[test]
fn a12_decision_does_not_outlive_its_leader() {
    let mut world = World::with_autopilot(3, 1, |_| {});
    let old = world.leader();
    world.fleet.pause_before_next_step = Some(seconds(3));
    world.wait_for("the leader pauses before the step", |world| world.servers[old].paused_until > world.now);
    world.wait_for("a new leader is elected", |world| (0..3).any(|node| node != old && world.leads(node)));
    world.run_for(seconds(3));
    assert!(world.counter("autopilot: stale decisions") + world.counter("autopilot: tasks started") >= 2);
    assert_eq!(world.counter("autopilot: promotions"), u64::from(world.is_voter(3)));
    world.wait_for("the new server is promoted", |world| world.is_voter(3));
    world.assert_converges();
}

/// Another change lands between the decision and its execution. The step is refused and planned again.
#[test]
fn a12_decision_on_stale_configuration_is_refused() {
    let mut world = World::with_autopilot(3, 2, |settings| settings.query_time = Duration::from_millis(100));
    // Keeps server 4 from being admitted. An operator then changes the membership just before the next step.
    world.fleet.excluded.insert(4);
    world.fleet.race_with_next_step = true;
    world.wait_for("the new server is promoted", |world| world.counter("autopilot: promotions") == 1);
    assert_eq!(world.counter("operators: changes just before a step"), 1);
    assert_eq!(world.counter("autopilot: steps decided on another configuration"), 1);
    assert!(world.is_voter(3));
    world.assert_converges();
}

#[test]
fn a13_failing_step_backs_off_and_blocks_no_other() {
    let mut world = World::with_autopilot(3, 2, |_| {});
    let id = world.servers[3].id().clone();
    // For 30 s, Raft rejects every change that concerns this server.
    world.fleet.rejected_server = Some((id, world.now + seconds(30)));
    world.wait_for("the other new server is promoted", |world| world.is_voter(4));
    world.run_for(seconds(20));
    let attempts = world.counter("autopilot: steps refused by Raft");
    assert!(
        (2..=16).contains(&attempts),
        "{attempts} attempts in thirty seconds, expected at most one every two seconds"
    );
    assert!(!world.is_voter(3));
    world.wait_for("the server is promoted once Raft accepts it", |world| world.is_voter(3));
    world.assert_converges();
}

/// A dead voter becomes due for removal while a backup is being restored.
#[test]
fn a13_no_removal_during_backup_restore() {
    let mut world = World::with_autopilot(5, 0, |settings| settings.probes = false);
    let leader = world.leader();
    commit(&mut world, leader, 5);
    let backup = world.back_up(leader);
    let dead = followers(&mut world)[0];
    world.terminate(dead);
    let write_time = std::mem::replace(&mut world.options.write_time, (seconds(5), seconds(5)));
    world.restore_backup(leader, backup, LogIndex::ZERO);
    world.options.write_time = write_time;
    let members = world.core(leader).configuration().clone();
    assert!(world.servers[leader].pending_restore.is_some());
    while world.servers[leader].pending_restore.is_some() {
        assert!(world.advance());
        assert_eq!(*world.core(leader).configuration(), members);
    }
    assert!(world.counter("autopilot: steps refused by Raft") > 0, "the removal must have been attempted");
    assert_eq!(world.counter("restores adopted by a leader"), 1);
    world.wait_for("the server is removed", |world| removals(world) == 1);
    assert_eq!((world.suffrage(dead), voters(&world)), (None, 4));
    world.assert_converges();
}

#[test]
fn a14_only_leader_configuration_defines_membership() {
    let mut world = World::with_autopilot(3, 2, |settings| settings.config.min_quorum = 3);
    world.wait_for("all five are voters", |world| voters(world) == 5);
    let leader = world.leader();
    // The application's view is frozen while another server joins.
    let now = world.now;
    world.fleet.application_faults.entry(leader).or_default().frozen_view = (now + seconds(20), now);
    // Keeps the new server from being admitted automatically.
    world.fleet.excluded.insert(5);
    let new_server = world.spawn_server();
    world.run_for(Duration::from_millis(100));
    let peer = world.servers[new_server].peer.clone();
    world.change_membership(leader, ConfigurationChange::AddNonvoter { id: peer.id, address: peer.address });
    world.run_for(seconds(8));
    assert_eq!(
        (removals(&world), voters(&world)),
        (0, 5),
        "a server unknown to the application must not be removed"
    );
    assert_eq!(
        world.suffrage(new_server),
        Some(Suffrage::Nonvoter),
        "a server unknown to the application must not be promoted"
    );
    world.assert_converges();
}

/// The leader's network fails for two election timeouts, and its gossip for much longer.
#[test]
fn a15_isolated_leader_removes_no_server() {
    for outage_secs in [1, 5, 10] {
        let mut world = World::with_autopilot(5, 0, |_| {});
        let leader = world.leader();
        world.fleet.application_faults.entry(leader).or_default().no_gossip_until =
            world.now + seconds(outage_secs);
        world.isolate(leader);
        let timeout = world.options.config.election_timeout;
        world.run_for(timeout * 2);
        world.network.cuts.clear();
        world.run_for(seconds(12));
        assert_eq!((removals(&world), voters(&world)), (0, 5), "no gossip for {outage_secs} s");
        world.assert_converges();
    }
    let mut world = World::with_autopilot(5, 0, |_| {});
    let leader = world.leader();
    world.fleet.application_faults.entry(leader).or_default().no_gossip_until = world.now + seconds(10);
    world.run_for(seconds(15));
    assert_eq!(
        (world.leader(), removals(&world), voters(&world)),
        (leader, 0, 5),
        "Raft contact alone must prevent removals"
    );
    world.assert_converges();
}

/// A server becomes due for removal during a leadership transfer to another dead server.
#[test]
fn a16_no_removal_during_leadership_transfer() {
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
            assert_eq!(
                world.core(leader).configuration_index(),
                before,
                "membership changed during a transfer"
            );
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

/// A joint change of two servers cannot commit for longer than another new server's stabilization time.
#[test]
fn a16_no_step_is_planned_during_joint_change() {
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
    mark_end_of_setup();
    drop_appends(&mut world);
    let request = world.workload.next_request();
    world.step(leader, Input::ChangeMembership { request, changes, expected: None });
    assert_eq!(world.workload.outcome(request), None);
    for _ in 0..30 {
        world.run_for(Duration::from_millis(100));
        assert!(world.core(leader).configuration().is_joint());
        assert_eq!(world.autopilot_task(leader).expect("autopilot is running").plan.step, None);
    }
    assert_eq!(world.counter("autopilot: promotions"), 0);
    world.assert_converges();
    assert_eq!(voters(&world), 5, "all servers must be voters afterwards");
}
