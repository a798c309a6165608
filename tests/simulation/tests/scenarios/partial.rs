//! Partial partitions, one-way or two-way. If a server has two-way links with a majority (a hub), a leader is elected
//! and keeps committing. The exception is a hub with a stale log, which must not be elected.

use std::collections::BTreeSet;

use simulation::options::Options;
use simulation::random::stream;
use simulation::world::World;

use rand::seq::SliceRandom;

use crate::{commit, mark_end_of_setup};

/// The blocked links, each as (sender, receiver).
type Cuts = BTreeSet<(usize, usize)>;

/// The ordered pairs of different servers.
fn pairs(servers: usize) -> Vec<(usize, usize)> {
    let all = (0..servers).flat_map(|from| (0..servers).map(move |to| (from, to)));
    all.filter(|(from, to)| from != to).collect()
}

fn cuts_from_mask(servers: usize, mask: u32) -> Cuts {
    pairs(servers)
        .into_iter()
        .enumerate()
        .filter(|(bit, _)| mask & (1 << bit) != 0)
        .map(|(_, pair)| pair)
        .collect()
}

/// Whether some server has two-way links with enough others to form a majority.
fn has_hub(servers: usize, cuts: &Cuts) -> bool {
    let linked = |a: usize, b: usize| a == b || !(cuts.contains(&(a, b)) || cuts.contains(&(b, a)));
    (0..servers).any(|hub| 2 * (0..servers).filter(|other| linked(hub, *other)).count() > servers)
}

/// Cuts these links of a fault-free cluster, and returns an error if it stops making progress.
fn check_liveness(servers: usize, cuts: &Cuts, seed: u64) -> Result<(), String> {
    let mut world = World::new(Options { seed, ..Options::fault_free(servers, 0) });
    let leader = world.leader();
    let value = world.propose(leader);
    world.wait_for("the write commits", |world| world.acknowledged(value));
    let timeout = world.options.config.election_timeout;
    world.run_for(timeout);
    world.network.cuts.clone_from(cuts);
    // A leader is elected and a write commits within ten election timeouts.
    world.run_for(timeout * 8);
    try_commit(&mut world, timeout * 2).map_err(|error| format!("{error} after ten election timeouts"))?;
    // Writes keep committing for the next hundred.
    let before = world.checks.election_safety.elections();
    for round in 0..10 {
        world.run_for(timeout * 8);
        try_commit(&mut world, timeout * 2)
            .map_err(|error| format!("{error} in round {round} after that"))?;
    }
    let elections = world.checks.election_safety.elections() - before;
    if elections > 3 {
        return Err(format!("{elections} leaders in a hundred election timeouts"));
    }
    world.assert_converges();
    Ok(())
}

fn try_commit(world: &mut World, within: std::time::Duration) -> Result<(), String> {
    let leaders: Vec<usize> = (0..world.servers.len()).filter(|node| world.leads(*node)).collect();
    let values: Vec<u64> = leaders.iter().map(|leader| world.propose(*leader)).collect();
    let done = world.run_until(within, |world| values.iter().any(|value| world.acknowledged(*value)));
    world.assert_no_failure();
    if done { Ok(()) } else { Err(format!("leaders {leaders:?} commit nothing")) }
}

/// Without a hub, only safety is guaranteed. Clients keep sending requests to every server, then the links heal.
fn check_safety(servers: usize, cuts: &Cuts, seed: u64) {
    let mut world = World::new(Options { seed, ..Options::fault_free(servers, 0) });
    let leader = world.leader();
    let value = world.propose(leader);
    world.wait_for("the write commits", |world| world.acknowledged(value));
    let timeout = world.options.config.election_timeout;
    world.network.cuts.clone_from(cuts);
    for _ in 0..20 {
        for node in 0..servers {
            world.propose(node);
            world.read(node);
        }
        world.run_for(timeout / 2);
    }
    world.assert_converges();
}

fn check_all(servers: usize, masks: impl Iterator<Item = u32>) {
    let mut failures = Vec::new();
    let mut checked = 0;
    for mask in masks {
        let cuts = cuts_from_mask(servers, mask);
        let seed = u64::from(mask) + 1;
        checked += 1;
        if !has_hub(servers, &cuts) {
            check_safety(servers, &cuts, seed);
        } else if let Err(error) = check_liveness(servers, &cuts, seed) {
            failures.push(format!("{cuts:?}: {error}"));
        }
    }
    assert!(checked > 0);
    assert!(failures.is_empty(), "{} of {checked}:\n{}", failures.len(), failures.join("\n"));
}

#[test]
fn e14_three_servers_with_all_one_way_cuts() {
    check_all(3, 0..1 << 6);
}

/// All permutations of `0..servers`.
fn permutations(servers: usize) -> Vec<Vec<usize>> {
    let Some(last) = servers.checked_sub(1) else { return vec![Vec::new()] };
    let shorter = permutations(last);
    let insert_last = |permutation: &Vec<usize>, at: usize| {
        let mut longer = permutation.clone();
        longer.insert(at, last);
        longer
    };
    shorter.iter().flat_map(|permutation| (0..servers).map(move |at| insert_last(permutation, at))).collect()
}

/// Every set of one-way cuts between five servers, up to renumbering. Servers are interchangeable, so the first set
/// represents all its permutations.
fn distinct_cuts_of_five() -> Vec<u32> {
    let mut position = vec![vec![0; 5]; 5];
    let all = pairs(5);
    for (bit, (from, to)) in (0..).zip(&all) {
        position[*from][*to] = bit;
    }
    let permutations = permutations(5);
    let mut visited = vec![false; 1 << 20];
    let mut sets = Vec::new();
    for mask in 0..1_u32 << 20 {
        if visited[mask as usize] {
            continue;
        }
        sets.push(mask);
        for permutation in &permutations {
            let cut = all.iter().enumerate().filter(|(bit, _)| mask & (1 << bit) != 0);
            let renumbered = cut.fold(0_u32, |sum, (_, (from, to))| {
                sum | 1 << position[permutation[*from]][permutation[*to]]
            });
            visited[renumbered as usize] = true;
        }
    }
    sets
}

/// There are 9608 sets up to renumbering, 6338 of them with a hub. Tests a sample of both kinds, or all with `E14_ALL`.
#[test]
fn e14_five_servers_with_one_way_cuts() {
    let (mut hubs, mut others): (Vec<u32>, Vec<u32>) =
        distinct_cuts_of_five().into_iter().partition(|mask| has_hub(5, &cuts_from_mask(5, *mask)));
    assert_eq!((hubs.len(), others.len()), (6338, 3270));
    if std::env::var_os("E14_ALL").is_none() {
        let mut random = stream(14, "cuts");
        for (sets, sample) in [(&mut hubs, 40), (&mut others, 12)] {
            sets.shuffle(&mut random);
            sets.truncate(usize::try_from(sample).expect("a small number"));
        }
    }
    check_all(5, hubs.into_iter().chain(others));
}

/// The leader of five is isolated, and three up-to-date followers can reach only the fourth, the hub, which lacks an
/// acknowledged write. Only the hub reaches a majority, but electing it would lose that write, so the cluster must stay
/// unavailable until an up-to-date voter reaches a majority.
#[test]
fn e14_stale_hub_is_never_elected() {
    for pre_vote in [true, false] {
        let mut options = Options::fault_free(5, 0);
        options.config.pre_vote = pre_vote;
        let timeout = options.config.election_timeout;
        let mut world = World::new(options);
        let old = world.leader();
        let [hub, a, b, c] = [1, 2, 3, 4].map(|offset| (old + offset) % 5);
        world.isolate(hub);
        let value = world.propose(old);
        let entry = world.core(old).last();
        world.wait_for("the write is acknowledged and stored on all servers but the hub", |world| {
            world.acknowledged(value)
                && [a, b, c].iter().all(|node| world.servers[*node].disk.log.covers(entry))
        });
        assert!(world.core(hub).last() < entry, "the hub must lack the write");
        mark_end_of_setup();

        world.network.heal();
        world.isolate(old);
        for (from, to) in [(a, b), (a, c), (b, c)] {
            world.network.cut(from, to);
        }
        let has_new_leader =
            |world: &World| (0..5).any(|node| world.leads(node) && world.core(node).term() > entry.term);
        let mut attempts = Vec::new();
        for _ in 0..100 {
            attempts.extend((0..5).map(|node| world.propose(node)));
            let elected = world.run_until(timeout, has_new_leader);
            world.assert_no_failure();
            assert!(!elected, "no server may be elected, pre-vote: {pre_vote}");
        }
        let acknowledged = attempts.iter().find(|attempt| world.acknowledged(**attempt));
        assert_eq!(acknowledged, None, "no write may be acknowledged, pre-vote: {pre_vote}");

        // With the hub, `a` and `b` now form a majority.
        world.network.cuts.remove(&(a, b));
        world.network.cuts.remove(&(b, a));
        let is_ready = |world: &World, node: usize| world.leads(node) && world.core(node).is_ready();
        world.wait_for("an up-to-date voter is elected", |world| is_ready(world, a) || is_ready(world, b));
        let new = if is_ready(&world, a) { a } else { b };
        commit(&mut world, new, 1);
        let applied = &world.servers[new].state_machine.values;
        assert!(applied.contains(&value), "the acknowledged write was lost, pre-vote: {pre_vote}");
        world.assert_converges();
    }
}
