//! Replication and commit.

use raft::core::Request;
use raft::{Config, LogIndex};
use simulation::options::Options;
use simulation::world::World;

use crate::{allow_only_candidate, mark_end_of_setup, other_than, seconds};

/// Figure 8 of the Raft paper, step by step. s1 is the first leader, s5 the rival, s2 to s4 the rest.
#[test]
fn r01_old_term_entry_is_not_committed_by_counting() {
    let mut options = Options::fault_free(5, 0);
    options.config.append_entries_max = 1;
    let mut world = World::new(options);
    let s1 = world.leader();
    let rest: Vec<usize> = (0..5).filter(|node| *node != s1).collect();
    let (s2, s3, s4, s5) = (rest[0], rest[1], rest[2], rest[3]);
    world.run_for(seconds(1));

    mark_end_of_setup();
    // (a) s1 replicates x to s2 only.
    world.request_filter =
        Some(Box::new(move |_, to, request| to == s2 || !matches!(request, Request::Append { .. })));
    world.propose(s1);
    let x = world.core(s1).last();
    world.wait_for("x is on s2", |world| world.servers[s2].disk.log.last() == x);
    world.crash(s1);
    world.isolate(s2);

    // (b) s5 leads with s3 and s4, and writes another entry at the same index, to itself only.
    world.request_filter =
        Some(Box::new(move |from, _, request| from == s5 && !matches!(request, Request::Append { .. })));
    world.wait_for("s5 leads", |world| world.leads(s5));
    let rival = world.core(s5).last();
    world.wait_for("the entry of s5 is durable", |world| world.servers[s5].disk.log.last() == rival);
    assert_eq!(rival.index, x.index);
    world.crash(s5);

    // (c) s1 leads again and replicates x to s3, so a majority stores it. Its own entry reaches at most s2.
    world.start(s1);
    world.request_filter = Some(Box::new(move |from, to, request| match request {
        Request::Append { entries, .. } => to != s4 && entries.iter().all(|entry| entry.id.index <= x.index),
        _ => from == s1,
    }));
    world.wait_for("s1 leads", |world| world.leads(s1));
    // Entries are sent one at a time. s3 lacks x, rejects s1's own entry once, and receives nothing after x.
    let mut offered = false;
    world.request_filter = Some(Box::new(move |_, to, request| {
        let is_own_entry = to == s3 && reaches_beyond(request, x.index);
        to != s4 && (!is_own_entry || !std::mem::replace(&mut offered, true))
    }));
    world.network.heal();
    world.wait_for("s1 knows that two others hold x", |world| {
        [s2, s3].iter().all(|node| {
            let progress = world.core(s1).follower(world.servers[*node].id());
            progress.is_some_and(|view| view.matched.index >= x.index)
        })
    });
    for node in [s1, s2, s3] {
        assert!(world.servers[node].disk.log.covers(x), "a majority holds x");
        assert!(world.core(node).commit_index() < x.index, "x must not be committed yet");
    }

    // (d) s1 crashes; s5 wins with its newer last term and overwrites x everywhere.
    world.crash(s1);
    world.start(s5);
    allow_only_candidate(&mut world, s5);
    world.wait_for("s5 leads again", |world| world.leads(s5) && world.core(s5).is_ready());
    assert_eq!(world.core(s5).term_at(x.index), Some(rival.term));
    world.assert_converges();
}

fn reaches_beyond(request: &Request, index: LogIndex) -> bool {
    matches!(request, Request::Append { entries, .. } if entries.iter().any(|entry| entry.id.index > index))
}

/// A leader and any one follower out of five can neither commit nor confirm reads. With a third server they can.
#[test]
fn r07_two_of_five_neither_commit_nor_confirm_reads() {
    for offset in 1..5 {
        let mut world = World::fault_free(5, 0);
        let leader = world.leader();
        let reachable = (leader + offset) % 5;
        let third = other_than(&world, &[leader, reachable]);
        world.run_for(seconds(1));
        mark_end_of_setup();
        for unreachable in (0..5).filter(|node| ![leader, reachable].contains(node)) {
            world.network.cut(leader, unreachable);
        }
        let committed = world.core(leader).commit_index();
        let (value, read) = (world.propose(leader), world.read(leader));
        // Too short for the leader to step down.
        world.run_for(world.options.config.election_timeout / 2);
        assert!(world.leads(leader) && !world.acknowledged(value), "with {reachable}");
        assert_eq!(world.core(leader).commit_index(), committed);
        assert_eq!(world.workload.outcome(read), None);
        world.network.cuts.remove(&(leader, third));
        world.network.cuts.remove(&(third, leader));
        world.wait_for("three servers commit the write", |world| world.acknowledged(value));
        world.assert_converges();
    }
}

#[test]
fn r15_idle_cluster_catches_up_lagging_follower() {
    let mut world = World::fault_free(3, 0);
    let leader = world.leader();
    let behind = other_than(&world, &[leader]);
    world.isolate(behind);
    mark_end_of_setup();
    let value = world.propose(leader);
    world.wait_for("the write commits", |world| world.acknowledged(value));
    world.network.heal();
    let last = world.core(leader).last();
    world.wait_for("heartbeats trigger the catch-up", |world| {
        world.servers[behind].state_machine.last_applied == last
    });
    world.run_for(seconds(1));
    // A restarted server learns the commit index without new writes, with or without its log.
    for node in [behind, other_than(&world, &[leader, behind])] {
        world.crash(node);
        world.start(node);
        world.wait_for("the restarted server reapplies its log", |world| {
            world.servers[node].state_machine.last_applied == last
        });
    }
    world.wipe_disk(behind);
    world.start(behind);
    world.wait_for("the wiped server catches up", |world| {
        world.servers[behind].state_machine.last_applied >= last
    });
    world.assert_converges();
}

#[test]
fn d14_single_server_reapplies_log_after_restart() {
    let mut world = World::fault_free(1, 0);
    for _ in 0..100 {
        let value = world.propose(0);
        world.wait_for("the write commits", |world| world.acknowledged(value));
    }
    mark_end_of_setup();
    world.crash(0);
    world.start(0);
    world.wait_for("all entries are reapplied", |world| world.servers[0].state_machine.values.len() == 100);
    world.assert_converges();
}

/// A leader's uncommitted entries fill its followers' memory. Only an entry of the next leader's term can commit them,
/// so followers must still accept that entry.
#[test]
fn r20_full_follower_accepts_entry_that_commits_backlog() {
    let mut options = Options::fault_free(3, 0);
    options.config.log_bytes_max = 4000;
    options.config.snapshot_threshold_bytes = 2000;
    options.config.trailing_logs = 0;
    options.snapshot_every = 10;
    let mut world = World::new(options);
    let old = world.leader();
    let successor = other_than(&world, &[old]);
    let third = other_than(&world, &[old, successor]);
    world.network.cut(old, third);
    world.hold_responses = Some((successor, old));
    while world.core(old).log_bytes() < 4000 {
        world.propose(old);
    }
    let last = world.core(old).last();
    world.wait_for("the successor has all entries", |world| world.core(successor).last() == last);
    world.crash(old);
    // Use small batches, so that the third server, with its lower limit, fills up before it has all entries.
    let config = world.options.config.clone();
    world.reload_config(successor, &Config { append_entries_max: 2, ..config.clone() });
    world.reload_config(third, &Config { log_bytes_max: 2000, snapshot_threshold_bytes: 1000, ..config });
    world.hold_responses = None;
    world.network.cuts.clear();
    world.wait_for("the successor is elected and commits", |world| {
        world.core(successor).commit_index() > last.index
    });
    world.assert_converges();
}

/// The leader's commit index is beyond the common prefix of the two logs, where the follower's log diverges.
#[test]
fn r13_append_ending_before_conflict_commits_no_conflicting_entry() {
    let mut world = World::fault_free(3, 0);
    let old = world.leader();
    world.run_for(seconds(1));
    let common = world.core(old).last();
    world.isolate(old);
    for _ in 0..3 {
        world.propose(old);
    }
    let tail = world.core(old).last();
    world.wait_for("the entries are durable", |world| world.servers[old].disk.log.last() == tail);
    world.wait_for("a new leader is elected", |world| (0..3).any(|node| node != old && world.leads(node)));
    let new = (0..3).find(|node| *node != old && world.leads(*node)).expect("ensured by the preceding wait");
    world.wait_for("the new leader is ready", |world| world.core(new).is_ready());
    crate::commit(&mut world, new, 5);
    let (term, commit) = (world.core(new).term(), world.core(new).commit_index());
    assert!(commit > tail.index);
    world.inject_request(new, old, Request::Append { term, prev: common, entries: Vec::new(), commit });
    world.assert_no_failure();
    assert_eq!(world.core(old).commit_index(), common.index);
    world.assert_converges();
}
