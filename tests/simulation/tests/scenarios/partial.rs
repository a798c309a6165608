//! Partial partitions, cut one way or both (catalogue E14): wherever one server has two-way links with a majority, somebody
//! leads and commits, and goes on doing so.

use std::collections::BTreeSet;

use simulation::options::Options;
use simulation::random::stream;
use simulation::swarm::seed_count;
use simulation::world::World;

use rand::seq::SliceRandom;

type Cuts = BTreeSet<(usize, usize)>;

/// The ordered pairs of different servers.
fn pairs(servers: usize) -> Vec<(usize, usize)> {
    let all = (0..servers).flat_map(|from| (0..servers).map(move |to| (from, to)));
    all.filter(|(from, to)| from != to).collect()
}

fn cuts_of(servers: usize, mask: u32) -> Cuts {
    pairs(servers)
        .into_iter()
        .enumerate()
        .filter(|(bit, _)| mask & (1 << bit) != 0)
        .map(|(_, pair)| pair)
        .collect()
}

/// Whether some server hears, and is heard by, enough others for a majority.
fn has_a_hub(servers: usize, cuts: &Cuts) -> bool {
    let linked = |a: usize, b: usize| a == b || !(cuts.contains(&(a, b)) || cuts.contains(&(b, a)));
    (0..servers).any(|hub| 2 * (0..servers).filter(|other| linked(hub, *other)).count() > servers)
}

/// Cuts these links of a calm cluster. Says what goes wrong.
fn survives(servers: usize, cuts: &Cuts, seed: u64) -> Result<(), String> {
    let mut world = World::new(Options { seed, ..Options::fault_free(servers, 0) });
    let leader = world.leader();
    let value = world.propose(leader);
    world.wait_for("it commits", |world| world.acknowledged(value));
    let timeout = world.options.config.election_timeout;
    world.run_for(timeout);
    world.network.cuts.clone_from(cuts);
    // V1, V2: somebody commits within ten election timeouts.
    world.run_for(timeout * 8);
    commits(&mut world, timeout * 2).map_err(|what| format!("{what} after ten election timeouts"))?;
    // V5: and goes on for the next hundred.
    let before = world.checks.election_safety.elections();
    for round in 0..10 {
        world.run_for(timeout * 8);
        commits(&mut world, timeout * 2).map_err(|what| format!("{what} in round {round} after that"))?;
    }
    let elections = world.checks.election_safety.elections() - before;
    if elections > 3 {
        return Err(format!("{elections} leaders in a hundred election timeouts"));
    }
    world.assert_converges();
    Ok(())
}

fn commits(world: &mut World, within: std::time::Duration) -> Result<(), String> {
    let leaders: Vec<usize> = (0..world.servers.len()).filter(|node| world.leads(*node)).collect();
    let values: Vec<u64> = leaders.iter().map(|leader| world.propose(*leader)).collect();
    let done = world.run_until(within, |world| values.iter().any(|value| world.acknowledged(*value)));
    world.assert_no_failure();
    if done { Ok(()) } else { Err(format!("leaders {leaders:?} commit nothing")) }
}

/// Where nobody reaches a majority both ways no leader is promised, only that nothing is lost: clients ask whoever believes
/// that it leads all the time, and the links come back.
fn stays_safe(servers: usize, cuts: &Cuts, seed: u64) {
    let mut world = World::new(Options { seed, ..Options::fault_free(servers, 0) });
    let leader = world.leader();
    let value = world.propose(leader);
    world.wait_for("it commits", |world| world.acknowledged(value));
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

fn judge(servers: usize, masks: impl Iterator<Item = u32>) {
    let mut wrong = Vec::new();
    let mut judged = 0;
    for mask in masks {
        let cuts = cuts_of(servers, mask);
        let seed = u64::from(mask) + 1;
        judged += 1;
        if !has_a_hub(servers, &cuts) {
            stays_safe(servers, &cuts, seed);
        } else if let Err(what) = survives(servers, &cuts, seed) {
            wrong.push(format!("{cuts:?}: {what}"));
        }
    }
    assert!(judged > 0);
    assert!(wrong.is_empty(), "{} of {judged}:\n{}", wrong.len(), wrong.join("\n"));
}

#[test]
#[ignore = "slow"]
fn e14_three_servers_with_every_set_of_one_way_cuts() {
    judge(3, 0..1 << 6);
}

fn orders(servers: usize) -> Vec<Vec<usize>> {
    let Some(last) = servers.checked_sub(1) else { return vec![Vec::new()] };
    let shorter = orders(last);
    let put = |order: &Vec<usize>, at: usize| {
        let mut longer = order.clone();
        longer.insert(at, last);
        longer
    };
    shorter.iter().flat_map(|order| (0..servers).map(move |at| put(order, at))).collect()
}

/// Every set of one-way cuts between five servers, up to the servers' names: servers are alike, so the first stands for all that
/// renumber them.
fn sets_of_five() -> Vec<u32> {
    let mut position = vec![vec![0; 5]; 5];
    let all = pairs(5);
    for (bit, (from, to)) in (0..).zip(&all) {
        position[*from][*to] = bit;
    }
    let orders = orders(5);
    let mut known = vec![false; 1 << 20];
    let mut sets = Vec::new();
    for mask in 0..1_u32 << 20 {
        if known[mask as usize] {
            continue;
        }
        sets.push(mask);
        for order in &orders {
            let cut = all.iter().enumerate().filter(|(bit, _)| mask & (1 << bit) != 0);
            let renumbered =
                cut.fold(0_u32, |sum, (_, (from, to))| sum | 1 << position[order[*from]][order[*to]]);
            known[renumbered as usize] = true;
        }
    }
    sets
}

/// There are 9608 sets up to the servers' names, and 6338 of them leave a hub; a sample of both, or with `E14_ALL` all.
#[test]
fn e14_five_servers_with_sets_of_one_way_cuts() {
    let (mut hubs, mut others): (Vec<u32>, Vec<u32>) =
        sets_of_five().into_iter().partition(|mask| has_a_hub(5, &cuts_of(5, *mask)));
    assert_eq!((hubs.len(), others.len()), (6338, 3270));
    if std::env::var_os("E14_ALL").is_none() {
        let mut random = stream(14, "cuts");
        for (sets, sample) in [(&mut hubs, seed_count(40)), (&mut others, seed_count(12))] {
            sets.shuffle(&mut random);
            sets.truncate(usize::try_from(sample).expect("few"));
        }
    }
    judge(5, hubs.into_iter().chain(others));
}
