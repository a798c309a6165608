//! Restores that reach some servers, are never decided, and whose leader fails.

use raft::LogIndex;
use raft::core::Request;
use simulation::options::Options;
use simulation::world::World;

use crate::{commit, eventful, no_appends, other_than, seconds};

/// A restore and the server that holds nothing else, and whoever goes on without it.
struct Undecided {
    world: World,
    /// It lacks the restore and has an entry of a newer term.
    without: usize,
    /// It has the restore, and so had its leader, which is cut off.
    left: usize,
    /// Where the restore stands.
    at: LogIndex,
}

const LEFT: &str = "restores abandoned for the leader's shorter state";

/// Of three servers, a leader restores alone; another is elected and tells nobody of its first entry; the restoring one comes back,
/// leads again, and gives the third the restore, but nothing after it. Then it is cut off for good.
fn undecided(behind: u64) -> Undecided {
    let mut world = World::fault_free(3, 0);
    let leader = world.leader();
    let others: Vec<usize> = (0..3).filter(|node| *node != leader).collect();
    commit(&mut world, leader, 5);
    let number = world.back_up(leader);
    commit(&mut world, leader, behind);
    world.run_for(seconds(1));
    world.isolate(leader);
    let at = LogIndex(world.core(leader).last().index.0 + 20);
    world.restore_backup(leader, number, at);
    world.wait_for("it takes the backup over", |world| world.count("restores adopted by a leader") > 0);
    let at = world.core(leader).last().index.previous();
    no_appends(&mut world);
    world.wait_for("another leads", |world| others.iter().any(|node| world.leads(*node)));
    let without = others.into_iter().find(|node| world.leads(*node)).expect("it does");
    let left = other_than(&world, &[leader, without]);
    assert!(world.core(without).last() > world.core(left).last());

    world.isolate(without);
    world.network.heal();
    world.network.cut(leader, without);
    world.network.cut(left, without);
    // The first one tells the leader that the third lacks the restore.
    let mut told = false;
    world.filter = Some(Box::new(move |_, to, request| {
        let later = matches!(request, Request::Append { prev, entries, .. }
            if prev.index >= at || entries.iter().any(|entry| entry.id.index > at));
        !later || (to == left && !std::mem::replace(&mut told, true))
    }));
    world.wait_for("the restoring one leads again", |world| world.leads(leader));
    world.wait_for("the third has the restore", |world| world.core(left).last().index == at);
    assert!(world.core(leader).commit_index() == at && world.core(without).last().index < at);
    world.network.heal();
    world.isolate(leader);
    world.filter = None;
    Undecided { world, without, left, at }
}

#[test]
fn d15_a_restore_that_was_never_decided_gives_way_to_a_leader_who_lacks_it() {
    let Undecided { mut world, without, left, at } = undecided(5);
    eventful();
    world.wait_for("who lacks it leads", |world| world.leads(without));
    world.wait_for("the other one leaves the restore", |world| world.count(LEFT) > 0);
    assert!(world.core(left).commit_index() < at);
    commit(&mut world, without, 3);
    world.network.heal();
    world.wait_for("the restoring one leaves it, too", |world| world.count(LEFT) > 1);
    world.assert_converges();
}

#[test]
fn d15_a_crash_while_a_restore_is_left_brings_it_back_whole_and_it_is_left_again() {
    let Undecided { mut world, without, left, at } = undecided(5);
    world.wait_for("the other one leaves the restore", |world| world.count(LEFT) > 0);
    let before = world.core(left).commit_index();
    assert!(world.core(left).is_abandoning_restore() && before < at);
    world.crash(left);
    world.start(left);
    assert_eq!(world.core(left).last().index, at);
    commit(&mut world, without, 3);
    assert!(world.count(LEFT) > 1 && !world.core(left).is_abandoning_restore());
    world.network.heal();
    world.assert_converges();
}

/// A leader stands still while a backup is written, and leads no more when it is there. The backup goes again, and a restart finds what
/// the server had before.
#[test]
fn d15_a_restore_that_comes_too_late_leaves_nothing_behind() {
    let mut late = 0;
    for seed in 1..=20 {
        let mut world = World::new(Options { seed, ..Options::fault_free(3, 0) });
        let leader = world.leader();
        commit(&mut world, leader, 5);
        let number = world.back_up(leader);
        commit(&mut world, leader, 5);
        world.run_for(seconds(1));
        let last = world.core(leader).last();
        eventful();
        world.isolate(leader);
        world.restore_backup(leader, number, LogIndex(last.index.0 + 20));
        world.servers[leader].paused_until = world.now + seconds(3);
        world.run_for(seconds(4));
        late += world.count("restores that came too late");
        if world.count("restores that came too late") > 0 {
            world.crash(leader);
            world.start(leader);
            assert_eq!(world.core(leader).last(), last);
            world.assert_converges();
        }
    }
    assert!(late > 0, "some backup was written after leadership was lost");
}

/// What only two of three hold is committed, one of them restores over it, and then leaves the restore for a snapshot that ends before.
#[test]
fn d15_who_has_left_a_restore_elects_nobody_that_lacks_what_it_acknowledged_before() {
    let mut world = World::fault_free(3, 0);
    let restorer = world.leader();
    let behind = other_than(&world, &[restorer]);
    let holder = other_than(&world, &[restorer, behind]);
    commit(&mut world, restorer, 5);
    let number = world.back_up(restorer);
    world.run_for(seconds(1));
    world.isolate(behind);
    let committed = world.core(restorer).last().index.next();
    // Who holds it does not hear that it is committed.
    world.filter = Some(Box::new(
        move |_, _, request| !matches!(request, Request::Append { commit, .. } if *commit >= committed),
    ));
    commit(&mut world, restorer, 1);
    world.isolate(restorer);
    assert!(world.core(holder).last().index == committed && world.core(holder).commit_index() < committed);
    world.restore_backup(restorer, number, LogIndex(committed.0 + 20));
    world.wait_for("it takes the backup over", |world| world.count("restores adopted by a leader") > 0);
    world.network.heal();
    world.isolate(restorer);
    world.filter =
        Some(Box::new(move |_, to, request| to != behind || !matches!(request, Request::Append { .. })));
    world.wait_for("the holder leads", |world| world.leads(holder));
    world.network.heal();
    let mut sent = false;
    world.filter = Some(Box::new(move |_, to, request| {
        sent |= to == restorer && matches!(request, Request::InstallSnapshot { .. });
        !matches!(request, Request::Append { .. }) || (to == restorer && !sent)
    }));
    world.wait_for("the restore is left", |world| world.count(LEFT) > 0);
    assert!(world.core(restorer).last().index < committed && world.core(behind).last().index < committed);
    eventful();
    world.crash(holder);
    world.filter = None;
    world.run_for(seconds(10));
    assert!(!world.leads(restorer) && !world.leads(behind), "nobody may lead");
    world.start(holder);
    world.assert_converges();
}
