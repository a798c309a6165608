//! Restores of a backup that reach only some servers, because their leader fails. Such a restore either commits later,
//! or a later leader makes the servers that have it abandon it.
//!
//! A leader adopts a backup when it has stored it and installs it as its own snapshot, before replicating it.

use raft::LogIndex;
use raft::core::Request;
use simulation::options::Options;
use simulation::world::World;

use crate::{commit, drop_appends, mark_end_of_setup, other_than, seconds};

/// A cluster in which one reachable server has an uncommitted restore and the other does not.
struct PartialRestore {
    world: World,
    /// Lacks the restore, and has an entry of a newer term.
    without_restore: usize,
    /// Has the restore, as does its former leader, which is isolated.
    with_restore: usize,
    /// The log index of the restore.
    restore_index: LogIndex,
}

/// The simulator's counter of restores that a server rolled back.
const ABANDONED: &str = "restores abandoned for the leader's shorter state";

/// An isolated leader of three restores a backup. Another server is elected but replicates nothing. The first leader is
/// re-elected, sends the third server the restore but nothing after it, and is then isolated again. `behind` is the
/// number of commands that are committed after the backup is taken.
fn partial_restore(behind: u64) -> PartialRestore {
    let mut world = World::fault_free(3, 0);
    let leader = world.leader();
    let others: Vec<usize> = (0..3).filter(|node| *node != leader).collect();
    commit(&mut world, leader, 5);
    let backup = world.back_up(leader);
    commit(&mut world, leader, behind);
    world.run_for(seconds(1));
    world.isolate(leader);
    let restore_index = LogIndex(world.core(leader).last().index.0 + 20);
    world.restore_backup(leader, backup, restore_index);
    world.wait_for("the leader adopts the backup", |world| world.counter("restores adopted by a leader") > 0);
    let restore_index = world.core(leader).last().index.previous();
    drop_appends(&mut world);
    world.wait_for("a new leader is elected", |world| others.iter().any(|node| world.leads(*node)));
    let without_restore = others.into_iter().find(|node| world.leads(*node)).expect("the new leader");
    let with_restore = other_than(&world, &[leader, without_restore]);
    assert!(world.core(without_restore).last() > world.core(with_restore).last());

    world.isolate(without_restore);
    world.network.heal();
    world.network.cut(leader, without_restore);
    world.network.cut(with_restore, without_restore);
    // Let one append through, so that the leader learns that the third server lacks the restore.
    let mut probed = false;
    world.request_filter = Some(Box::new(move |_, to, request| {
        let later = matches!(request, Request::Append { prev, entries, .. }
            if prev.index >= restore_index || entries.iter().any(|entry| entry.id.index > restore_index));
        !later || (to == with_restore && !std::mem::replace(&mut probed, true))
    }));
    world.wait_for("the restoring server is re-elected", |world| world.leads(leader));
    world.wait_for("the third server has the restore", |world| {
        world.core(with_restore).last().index == restore_index
    });
    assert!(
        world.core(leader).commit_index() == restore_index
            && world.core(without_restore).last().index < restore_index
    );
    world.network.heal();
    world.isolate(leader);
    world.request_filter = None;
    PartialRestore { world, without_restore, with_restore, restore_index }
}

#[test]
fn d15_uncommitted_restore_yields_to_leader_without_it() {
    let PartialRestore { mut world, without_restore, with_restore, restore_index } = partial_restore(5);
    mark_end_of_setup();
    world.wait_for("the server without the restore is elected", |world| world.leads(without_restore));
    world.wait_for("the follower abandons the restore", |world| world.counter(ABANDONED) > 0);
    assert!(world.core(with_restore).commit_index() < restore_index);
    commit(&mut world, without_restore, 3);
    world.network.heal();
    world.wait_for("the former leader abandons the restore too", |world| world.counter(ABANDONED) > 1);
    world.assert_converges();
}

#[test]
fn d15_crash_while_abandoning_restore_abandons_it_again() {
    let PartialRestore { mut world, without_restore, with_restore, restore_index } = partial_restore(5);
    world.wait_for("the follower abandons the restore", |world| world.counter(ABANDONED) > 0);
    let before = world.core(with_restore).commit_index();
    assert!(world.core(with_restore).is_abandoning_restore() && before < restore_index);
    world.crash(with_restore);
    world.start(with_restore);
    assert_eq!(world.core(with_restore).last().index, restore_index);
    commit(&mut world, without_restore, 3);
    assert!(world.counter(ABANDONED) > 1 && !world.core(with_restore).is_abandoning_restore());
    world.network.heal();
    world.assert_converges();
}

/// A leader pauses while a backup is being written, and has lost leadership when the write completes. The backup is
/// discarded, and a restart recovers the previous state.
#[test]
fn d15_restore_after_leadership_loss_leaves_no_trace() {
    let mut late = 0;
    for seed in 1..=20 {
        let mut world = World::new(Options { seed, ..Options::fault_free(3, 0) });
        let leader = world.leader();
        commit(&mut world, leader, 5);
        let backup = world.back_up(leader);
        commit(&mut world, leader, 5);
        world.run_for(seconds(1));
        let last = world.core(leader).last();
        mark_end_of_setup();
        world.isolate(leader);
        world.restore_backup(leader, backup, LogIndex(last.index.0 + 20));
        world.servers[leader].paused_until = world.now + seconds(3);
        world.run_for(seconds(4));
        late += world.counter("restores that came too late");
        if world.counter("restores that came too late") > 0 {
            world.crash(leader);
            world.start(leader);
            assert_eq!(world.core(leader).last(), last);
            world.assert_converges();
        }
    }
    assert!(late > 0, "expected some backup to be written after leadership was lost");
}

/// An entry commits on two of three servers. One of them restores over it, then abandons the restore for a snapshot
/// that ends before the entry.
#[test]
fn d15_abandoned_restore_keeps_vote_from_stale_candidate() {
    let mut world = World::fault_free(3, 0);
    let restorer = world.leader();
    let behind = other_than(&world, &[restorer]);
    let holder = other_than(&world, &[restorer, behind]);
    commit(&mut world, restorer, 5);
    let backup = world.back_up(restorer);
    world.run_for(seconds(1));
    world.isolate(behind);
    let committed = world.core(restorer).last().index.next();
    // The holder does not learn that the entry is committed.
    world.request_filter = Some(Box::new(
        move |_, _, request| !matches!(request, Request::Append { commit, .. } if *commit >= committed),
    ));
    commit(&mut world, restorer, 1);
    world.isolate(restorer);
    assert!(world.core(holder).last().index == committed && world.core(holder).commit_index() < committed);
    world.restore_backup(restorer, backup, LogIndex(committed.0 + 20));
    world.wait_for("the leader adopts the backup", |world| world.counter("restores adopted by a leader") > 0);
    world.network.heal();
    world.isolate(restorer);
    world.request_filter =
        Some(Box::new(move |_, to, request| to != behind || !matches!(request, Request::Append { .. })));
    world.wait_for("the holder leads", |world| world.leads(holder));
    world.network.heal();
    let mut sent = false;
    world.request_filter = Some(Box::new(move |_, to, request| {
        sent |= to == restorer && matches!(request, Request::InstallSnapshot { .. });
        !matches!(request, Request::Append { .. }) || (to == restorer && !sent)
    }));
    world.wait_for("the restore is abandoned", |world| world.counter(ABANDONED) > 0);
    assert!(world.core(restorer).last().index < committed && world.core(behind).last().index < committed);
    mark_end_of_setup();
    world.crash(holder);
    world.request_filter = None;
    world.run_for(seconds(10));
    assert!(!world.leads(restorer) && !world.leads(behind), "no server may be leader");
    world.start(holder);
    world.assert_converges();
}
