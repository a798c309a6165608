//! Quorum arithmetic over the voters of one configuration, which may be joint. Non-voters never count.

use raft_types::{Configuration, Server, Suffrage};

/// The highest value that a quorum of the voters has reached, of both sets while joint; `None` without
/// voters.
pub(super) fn reached_by_quorum<T: Ord + Copy>(
    configuration: &Configuration,
    value: impl Fn(&Server) -> T,
) -> Option<T> {
    let reached = |servers: &[Server]| {
        let voters = || servers.iter().filter(|server| server.suffrage == Suffrage::Voter).map(&value);
        // This runs for every response, so avoid allocating for up to nine voters.
        let mut inline = [None; 9];
        let mut heap = Vec::new();
        let count = voters().count();
        let values = match inline.get_mut(..count) {
            Some(values) => {
                values.iter_mut().zip(voters()).for_each(|(slot, value)| *slot = Some(value));
                values
            }
            None => {
                heap.extend(voters().map(Some));
                &mut heap[..]
            }
        };
        values.sort_unstable_by(|a, b| b.cmp(a));
        values.get(count / 2).copied().flatten()
    };
    // `None` is less than any value, so a set without voters decides nothing.
    let found = configuration.quorum_sets().map(reached).min().flatten();
    debug_assert!(found == reached_by_counting(configuration, &value), "sorting and counting agree");
    found
}

/// Naive reference implementation: the highest value that a majority of every voter set has reached.
fn reached_by_counting<T: Ord + Copy>(
    configuration: &Configuration,
    value: impl Fn(&Server) -> T,
) -> Option<T> {
    let reached = |set: &[Server], threshold: T| {
        let voters = set.iter().filter(|server| server.suffrage == Suffrage::Voter);
        let count = voters.clone().filter(|server| value(server) >= threshold).count();
        2 * count > voters.count()
    };
    let voters = configuration.quorum_sets().flatten().filter(|server| server.suffrage == Suffrage::Voter);
    voters
        .map(&value)
        .filter(|threshold| configuration.quorum_sets().all(|set| reached(set, *threshold)))
        .max()
}

/// Whether a quorum of the voters satisfies a condition.
pub(super) fn has_quorum(configuration: &Configuration, predicate: impl Fn(&Server) -> bool) -> bool {
    reached_by_quorum(configuration, predicate) == Some(true)
}

#[cfg(test)]
mod tests {
    use rand::rngs::Xoshiro256PlusPlus;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn joint_configuration_needs_both_quorums() {
        let set = |ids: &str| ids.chars().map(|c| Server::voter(c.to_string(), format!("{c}:1"))).collect();
        let joint = Configuration::joint(set("cde"), set("abc"));
        let is_quorum = |ids: &str| has_quorum(&joint, |server| ids.contains(server.id.as_str()));
        assert!(is_quorum("abde") && is_quorum("cad"));
        assert!(!is_quorum("abc") && !is_quorum("cde") && !is_quorum("de"));
    }

    #[test]
    fn agrees_with_counting_for_every_small_cluster() {
        for voters in 0..=5_usize {
            let mut servers: Vec<Server> =
                (0..voters).map(|n| Server::voter(n.to_string(), format!("{n}:1"))).collect();
            servers.push(Server::nonvoter("9", "9:1"));
            let configuration = Configuration::new(servers);
            for assignment in 0..4_u64.pow(6) {
                let value = |server: &Server| {
                    let n: u32 = server.id.as_str().parse().expect("a number");
                    assignment / 4_u64.pow(n.min(5)) % 4
                };
                assert_eq!(
                    reached_by_quorum(&configuration, value),
                    reached_by_counting(&configuration, value)
                );
            }
        }
    }

    fn voters(rng: &mut Xoshiro256PlusPlus) -> Vec<Server> {
        let mut ids: Vec<usize> = (0..9).collect();
        let count = rng.random_range(1..=9);
        (0..count)
            .map(|_| {
                let id = ids.swap_remove(rng.random_range(0..ids.len())).to_string();
                Server::voter(id.clone(), format!("{id}:1"))
            })
            .collect()
    }

    #[test]
    fn agrees_with_counting_for_random_joint_clusters() {
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(7);
        for round in 0..10_000 {
            let mut new = voters(&mut rng);
            let configuration = if round % 2 == 0 {
                new.push(Server::nonvoter("x", "x:1"));
                Configuration::new(new)
            } else {
                Configuration::joint(new, voters(&mut rng))
            };
            let acks: [u64; 10] = std::array::from_fn(|_| rng.random_range(0..5));
            let value = |server: &Server| acks[server.id.as_str().parse::<usize>().unwrap_or(9)];
            let found = reached_by_quorum(&configuration, value);
            assert_eq!(found, reached_by_counting(&configuration, value), "{configuration:?} with {acks:?}");
            let is_reached = |threshold: u64| has_quorum(&configuration, |server| value(server) >= threshold);
            assert!((0..6).all(|threshold| is_reached(threshold) == (found >= Some(threshold))));
        }
    }
}
