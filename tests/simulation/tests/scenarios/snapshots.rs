//! How snapshots interact with a server's existing log and state.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use raft::ConfigurationChange;
use raft::core::{EntryKind, Request, Role};
use simulation::options::Options;
use simulation::world::World;

use crate::{allow_only_candidate, commit, mark_end_of_setup, other_than, seconds};

/// A cluster that takes a snapshot every ten entries and keeps no trailing log.
fn compacting_cluster(voters: usize, spares: usize) -> World {
    let mut options = Options::fault_free(voters, spares);
    options.snapshot_every = 10;
    options.config.trailing_logs = 0;
    let mut world = World::new(options);
    world.leader();
    world
}

/// Isolates the leader, which appends uncommitted entries in `while_isolated`. Then lets a new leader commit and
/// compact beyond them. Returns the old and the new leader.
fn overtake(world: &mut World, while_isolated: impl FnOnce(&mut World, usize)) -> (usize, usize) {
    let old = world.leader();
    let successor = other_than(world, &[old]);
    world.run_for(seconds(1));
    world.isolate(old);
    while_isolated(world, old);
    let tail = world.core(old).last();
    world.wait_for("the entries are durable", |world| world.servers[old].disk.log.last() == tail);
    allow_only_candidate(world, successor);
    world.wait_for("a new leader is elected", |world| {
        world.leads(successor) && world.core(successor).is_ready()
    });
    commit(world, successor, 100);
    assert!(
        world.servers[successor].log.last_compacted.index > tail.index,
        "the log must be compacted beyond the old leader's"
    );
    (old, successor)
}

#[test]
fn p01_snapshot_replaces_divergent_log() {
    let mut world = compacting_cluster(3, 0);
    let (old, successor) = overtake(&mut world, |world, old| {
        for _ in 0..40 {
            world.propose(old);
        }
    });
    world.network.heal();
    let last = world.core(successor).last();
    world.wait_for("the old leader has the new leader's log", |world| {
        world.servers[old].state_machine.last_applied == last
    });
    assert!(world.coverage["snapshots installed"] <= 2);
    world.assert_converges();
}

#[test]
fn p02_d09_restart_completes_interrupted_log_reset() {
    let mut log_resets = 0;
    for seed in 1..=20 {
        let mut options = Options::fault_free(3, 0);
        options.seed = seed;
        options.snapshot_every = 10;
        options.config.trailing_logs = 0;
        let mut world = World::new(options);
        let (old, _) = overtake(&mut world, |world, old| {
            for _ in 0..20 {
                world.propose(old);
            }
        });
        world.network.heal();
        world.wait_for("the snapshot arrives", |world| world.coverage.contains_key("snapshots installed"));
        world.crash(old);
        world.start(old);
        log_resets += world.coverage.get("logs reset to a newer snapshot at a restart").copied().unwrap_or(0);
        world.assert_converges();
    }
    assert!(log_resets > 0, "expected some crash between the snapshot and the log reset");
}

#[test]
fn p03_snapshot_overtakes_slow_state_machine() {
    let mut world = compacting_cluster(3, 0);
    world.options.apply_time = seconds(3);
    let leader = world.leader();
    let behind = other_than(&world, &[leader]);
    commit(&mut world, leader, 3);
    mark_end_of_setup();
    world.isolate(behind);
    commit(&mut world, leader, 30);
    world.network.heal();
    let last = world.core(leader).last();
    world.wait_for("the follower catches up", |world| {
        world.servers[behind].state_machine.last_applied == last
    });
    assert!(world.counter("snapshots installed") >= 1);
    for server in &world.servers {
        let values = &server.state_machine.values;
        assert!(values.is_sorted_by(|a, b| a < b), "{} applied a command twice: {values:?}", server.id());
    }
    world.assert_converges();
}

/// A follower takes over twenty request timeouts to restore a snapshot. It keeps responding to the leader, which
/// resends neither the snapshot nor older entries.
#[test]
fn p07_slow_snapshot_restore_causes_no_resend() {
    let mut slow_restores = 0;
    for seed in 1..=3 {
        let mut options = Options { seed, snapshot_every: 10, ..Options::fault_free(3, 0) };
        options.config.trailing_logs = 0;
        let mut world = World::new(options);
        let leader = world.leader();
        let behind = other_than(&world, &[leader]);
        world.isolate(behind);
        // The leader retains no log for a follower that has been silent this long.
        world.run_for(seconds(1));
        // Nothing follows the snapshot, so that nothing else is applied while it is restored.
        let snapshot_is_current = |world: &World| {
            world.core(leader).snapshot().is_some_and(|s| s.last == world.core(leader).last())
        };
        while !snapshot_is_current(&world) {
            commit(&mut world, leader, 1);
            world.run_for(seconds(1) / 100);
        }
        let snapshot = world.core(leader).last().index;
        let (id, term) = (world.servers[behind].id().clone(), world.core(leader).term());
        let timeout = world.options.request_timeout;
        let sent = world.counter("snapshots sent");
        mark_end_of_setup();
        world.network.heal();
        world.wait_for("a snapshot is being sent", |world| is_sending_snapshot(world, leader, behind));
        world.options.apply_time = timeout * 100;
        world.wait_for("the snapshot is stored", |world| world.core(behind).last().index >= snapshot);
        world.options.apply_time = Duration::ZERO;
        let start = world.now;
        let resends = Rc::new(Cell::new(0_u32));
        let resends_in_filter = Rc::clone(&resends);
        world.request_filter = Some(Box::new(move |_, to, request| {
            let is_resend = match request {
                Request::Append { prev, .. } => prev.index < snapshot,
                Request::InstallSnapshot { .. } => true,
                _ => false,
            };
            resends_in_filter.set(resends_in_filter.get() + u32::from(is_resend && to == behind));
            true
        }));
        while world.core(behind).applied_index() < snapshot {
            world.run_for(timeout / 4);
            let progress = world.core(leader).follower(&id).expect("the server is a member");
            let silence = world.servers[leader].clock.local(world.now).since(progress.contact);
            assert!(
                silence < world.options.config.election_timeout / 2,
                "the follower was silent for {silence:?}"
            );
            assert!(progress.matched.index >= snapshot && progress.next > snapshot);
        }
        assert_eq!(
            (world.counter("snapshots sent"), resends.get()),
            (sent + 1, 0),
            "the snapshot must be sent only once"
        );
        assert!(world.leads(leader) && world.core(leader).term() == term);
        slow_restores += u32::from(world.now.since(start) >= timeout * 20);
        commit(&mut world, leader, 3);
        world.assert_converges();
    }
    assert!(slow_restores > 0, "expected some restore to take twenty request timeouts");
}

#[test]
fn p04_p05_snapshot_discards_uncommitted_configuration() {
    let mut world = compacting_cluster(3, 1);
    let (old, successor) = overtake(&mut world, |world, old| {
        let peer = world.servers[3].peer.clone();
        world.change_membership(old, ConfigurationChange::AddVoter { id: peer.id, address: peer.address });
    });
    // The new server has not responded yet, so it is added as a non-voter first.
    assert!(world.core(old).configuration().server(&world.servers[3].peer.id).is_some());
    world.network.heal();
    let last = world.core(successor).last();
    world.wait_for("the old leader has the new leader's log", |world| {
        world.servers[old].state_machine.last_applied == last
    });
    assert_eq!(world.core(old).configuration(), world.core(successor).configuration());
    world.crash(old);
    world.start(old);
    assert_eq!(world.core(old).configuration(), world.core(successor).configuration());
    world.assert_converges();
}

#[test]
fn p08_p09_compacted_leader_sends_new_member_one_snapshot() {
    let mut world = compacting_cluster(1, 1);
    commit(&mut world, 0, 40);
    world.crash(0);
    world.start(0);
    world.leader();
    let peer = world.servers[1].peer.clone();
    world.change_membership(0, ConfigurationChange::AddNonvoter { id: peer.id, address: peer.address });
    let last = world.core(0).last();
    world.wait_for("the new member catches up", |world| {
        world.servers[1].state_machine.last_applied >= last || world.counter("snapshots sent") > 1
    });
    for _ in 0..50 {
        assert_eq!(world.counter("snapshots sent"), 1, "log replication must follow the first snapshot");
        world.run_for(seconds(1) / 10);
    }
    world.assert_converges();
}

#[test]
fn p16_candidate_accepts_snapshot_from_leader() {
    let mut world = compacting_cluster(3, 0);
    let leader = world.leader();
    let behind = other_than(&world, &[leader]);
    world.isolate(behind);
    // The leader retains no log for a follower that has been silent this long.
    world.run_for(seconds(1));
    commit(&mut world, leader, 40);
    world.wait_for("the server campaigns", |world| world.core(behind).role() == Role::Candidate);
    world.network.heal();
    let last = world.core(leader).last();
    world.wait_for("the follower catches up", |world| {
        world.servers[behind].state_machine.last_applied == last
    });
    assert!(world.coverage["snapshots installed"] >= 1);
    assert!(world.leads(leader));
    world.assert_converges();
}

#[test]
fn m09_silent_member_is_removable_during_snapshot() {
    let mut world = compacting_cluster(3, 1);
    let leader = world.leader();
    commit(&mut world, leader, 30);
    let peer = world.servers[3].peer.clone();
    let add = ConfigurationChange::AddNonvoter { id: peer.id.clone(), address: peer.address };
    let added = world.change_membership(leader, add);
    world.wait_for("the server is added", |world| world.workload.outcome(added).is_some());
    world.wait_for("a snapshot is being sent", |world| {
        world.core(leader).follower(&peer.id).is_some_and(|progress| progress.snapshotting)
    });
    world.isolate(3);
    let removed = world.change_membership(leader, ConfigurationChange::RemoveServer { id: peer.id.clone() });
    world.wait_for("the server is removed", |world| world.workload.outcome(removed).is_some());
    assert_eq!(world.core(leader).follower(&peer.id), None);
    world.assert_converges();
}

#[test]
fn m17_readded_member_survives_replaying_own_removal() {
    let mut world = World::fault_free(3, 1);
    let leader = world.leader();
    let peer = world.servers[3].peer.clone();
    for _ in 0..2 {
        let add = ConfigurationChange::AddVoter { id: peer.id.clone(), address: peer.address.clone() };
        for change in [add, ConfigurationChange::RemoveServer { id: peer.id.clone() }] {
            world.network.heal();
            let request = world.change_membership(leader, change);
            world.wait_for("the change commits", |world| world.workload.outcome(request).is_some());
        }
    }
    world.isolate(3);
    let add = ConfigurationChange::AddVoter { id: peer.id.clone(), address: peer.address.clone() };
    world.change_membership(leader, add);
    world.run_for(seconds(1));
    world.network.heal();
    let last = world.core(leader).last();
    world.wait_for("the server replays the whole log", |world| {
        world.servers[3].state_machine.last_applied == last
    });
    world.wait_for("the server is promoted", |world| world.core(3).configuration().is_voter(&peer.id));
    world.assert_converges();
}

/// Adds an empty member whose snapshot takes half a second to send. Callers write every few milliseconds meanwhile,
/// far more than the trailing log holds.
fn start_slow_snapshot(configure: impl FnOnce(&mut Options)) -> (World, usize) {
    let mut options = Options::fault_free(3, 1);
    options.snapshot_every = 10;
    options.config.trailing_logs = 3;
    options.request_timeout = seconds(5);
    configure(&mut options);
    let mut world = World::new(options);
    let leader = world.leader();
    commit(&mut world, leader, 40);
    let delay = seconds(1) / 2;
    world.network.link_delays.insert((leader, 3), delay);
    let peer = world.servers[3].peer.clone();
    world.change_membership(leader, ConfigurationChange::AddNonvoter { id: peer.id, address: peer.address });
    world.wait_for("a snapshot is being sent", |world| is_sending_snapshot(world, leader, 3));
    (world, leader)
}

fn is_sending_snapshot(world: &World, leader: usize, node: usize) -> bool {
    world.core(leader).follower(world.servers[node].id()).is_some_and(|progress| progress.snapshotting)
}

/// Writes until the new member lags by at most `max_lag` entries. Returns false after `max_writes` writes.
fn write_until_caught_up(world: &mut World, leader: usize, max_lag: u64, max_writes: u32) -> bool {
    for _ in 0..max_writes {
        world.propose(leader);
        world.run_for(seconds(1) / 200);
        if world.core(leader).last().index.ahead_of(world.servers[3].state_machine.last_applied.index)
            <= max_lag
        {
            return true;
        }
    }
    false
}

#[test]
fn p11_log_is_retained_during_slow_snapshot_transfer() {
    let (mut world, leader) = start_slow_snapshot(|_| {});
    let sent = world.core(leader).snapshot().expect("the snapshot being sent").last.index;
    let mut overtaken = false;
    for _ in 0..90 {
        world.propose(leader);
        world.run_for(seconds(1) / 200);
        let newest = world.core(leader).snapshot().expect("a snapshot exists").last.index;
        overtaken |= newest.ahead_of(sent) >= 20;
        if is_sending_snapshot(&world, leader, 3) {
            let base = world.servers[leader].log.last_compacted.index;
            assert!(
                base <= sent,
                "the log after the snapshot in flight must be retained: base {base}, snapshot {sent}"
            );
        }
    }
    assert!(overtaken, "the leader took newer snapshots meanwhile");
    assert!(write_until_caught_up(&mut world, leader, 220, 1000), "the member must catch up under load");
    assert_eq!(world.counter("snapshots sent"), 1, "one snapshot must be enough");
    world.network.link_delays.clear();
    assert!(write_until_caught_up(&mut world, leader, 5, 1000));
    commit(&mut world, leader, 20);
    assert!(world.servers[leader].log.last_compacted.index > sent, "the log must be compacted afterwards");
    world.assert_converges();
}

/// The snapshot ends inside the old leader's log, at an entry with a different term. The whole log must be discarded.
#[test]
fn p01_snapshot_ending_inside_divergent_log_replaces_it() {
    let mut world = compacting_cluster(3, 0);
    let old = world.leader();
    let successor = other_than(&world, &[old]);
    world.run_for(seconds(1));
    world.isolate(old);
    for _ in 0..40 {
        world.propose(old);
    }
    let tail = world.core(old).last();
    world.wait_for("the entries are durable", |world| world.servers[old].disk.log.last() == tail);
    allow_only_candidate(&mut world, successor);
    world.wait_for("a new leader is elected", |world| {
        world.leads(successor) && world.core(successor).is_ready()
    });
    commit(&mut world, successor, 15);
    world.run_for(seconds(1));
    let base = world.servers[successor].log.last_compacted;
    let old_term = world.core(old).term_at(base.index);
    assert!(
        old_term.is_some_and(|term| term != base.term),
        "{base} must conflict with the old log: {old_term:?}"
    );
    world.network.heal();
    let last = world.core(successor).last();
    world.wait_for("the old leader has the new leader's log", |world| {
        world.servers[old].state_machine.last_applied == last
    });
    assert!(world.counter("snapshots installed") >= 1 && world.counter("snapshots sent") <= 2);
    world.assert_converges();
}

/// A snapshot is taken while a membership change is in the log but uncommitted. The change is then truncated.
#[test]
fn p05_snapshot_records_configuration_at_its_last_entry() {
    for seed in 1..=5 {
        let mut options = Options::fault_free(3, 1);
        options.seed = seed;
        options.snapshot_every = 10;
        options.config.trailing_logs = 0;
        options.apply_time = seconds(1) / 20;
        let mut world = World::new(options);
        let leader = world.leader();
        world.request_filter = Some(Box::new(|_, _, request| match request {
            Request::Append { entries, .. } => {
                entries.iter().all(|entry| !matches!(entry.kind, EntryKind::Configuration(_)))
            }
            _ => true,
        }));
        for _ in 0..12 {
            world.propose(leader);
        }
        let last = world.core(leader).last().index;
        world.wait_for("the writes are committed but not applied", |world| {
            world.core(leader).commit_index() >= last
                && world.servers[leader].state_machine.last_applied.index < last
        });
        let peer = world.servers[3].peer.clone();
        let add = ConfigurationChange::AddNonvoter { id: peer.id.clone(), address: peer.address };
        world.change_membership(leader, add);
        assert!(
            world.core(leader).configuration().server(&peer.id).is_some(),
            "the change must be in effect"
        );
        world.wait_for("a snapshot is taken", |world| world.core(leader).snapshot().is_some());
        let snapshot_meta = world.core(leader).snapshot().expect("ensured by the preceding wait").clone();
        assert!(
            snapshot_meta.configuration.server(&peer.id).is_none(),
            "not committed at {}",
            snapshot_meta.last
        );
        assert!(snapshot_meta.configuration_index <= snapshot_meta.last.index);
        world.crash(leader);
        world.leader();
        world.start(leader);
        world.wait_for("the change is truncated", |world| {
            world.core(leader).configuration().server(&peer.id).is_none()
        });
        world.assert_converges();
    }
}
