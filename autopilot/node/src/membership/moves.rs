//! Orders the address updates for members that have moved.
//!
//! Raft still reaches them, so updates are not urgent, and no member is removed to free an address.

use std::collections::BTreeMap;

use raft::{Configuration, ConfigurationChange, ServerAddress, ServerId, Suffrage};

/// A member whose address has changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Move {
    pub(crate) id: ServerId,
    pub(crate) from: ServerAddress,
    pub(crate) to: ServerAddress,
    suffrage: Suffrage,
}

impl Move {
    /// Returns the change that updates the address and keeps the suffrage.
    pub(crate) fn change(&self) -> ConfigurationChange {
        let (id, address) = (self.id.clone(), self.to.clone());
        match self.suffrage {
            Suffrage::Voter => ConfigurationChange::AddVoter { id, address },
            Suffrage::Nonvoter => ConfigurationChange::AddNonvoter { id, address },
        }
    }
}

/// Returns the next update: one server whose new address is free, or else a whole cycle of servers that swapped
/// addresses. `seen` has the addresses of live servers.
///
/// A server at another member's old address waits until that member has moved or is removed.
pub(crate) fn next(configuration: &Configuration, seen: &BTreeMap<ServerId, ServerAddress>) -> Vec<Move> {
    if configuration.is_joint() {
        return Vec::new();
    }
    let moved = configuration.servers().iter().filter_map(|server| {
        let to = seen.get(&server.id).filter(|to| **to != server.address)?.clone();
        let (id, from) = (server.id.clone(), server.address.clone());
        Some((from.clone(), Move { id, from, to, suffrage: server.suffrage }))
    });
    let moved: BTreeMap<ServerAddress, Move> = moved.collect();
    let is_taken = |address: &ServerAddress| configuration.server_at(address).is_some();
    if let Some(free) = moved.values().find(|one| !is_taken(&one.to)) {
        return vec![free.clone()];
    }
    moved.values().find_map(|first| ring(first, &moved)).unwrap_or_default()
}

/// Returns the cycle from `first`, if any, in which each server has the next one's old address.
fn ring(first: &Move, moved: &BTreeMap<ServerAddress, Move>) -> Option<Vec<Move>> {
    let mut ring = vec![first.clone()];
    let mut last = first;
    while last.to != first.from {
        last = moved.get(&last.to)?;
        // If two servers claim one address, the chain may loop without reaching `first`.
        if ring.len() >= moved.len() {
            return None;
        }
        ring.push(last.clone());
    }
    Some(ring)
}

#[cfg(test)]
mod tests {
    use raft::Server;

    use super::*;

    /// Applies the moves to servers `a`, `b` and non-voter `c`, which start at addresses of the same names.
    fn follow(seen: &[(&str, &str)]) -> (Vec<usize>, Vec<String>) {
        let servers = vec![Server::voter("a", "a"), Server::voter("b", "b"), Server::nonvoter("c", "c")];
        let mut configuration = Configuration::new(servers);
        let seen = seen.iter().map(|(id, at)| (ServerId::from(*id), ServerAddress::from(*at))).collect();
        let mut steps = Vec::new();
        loop {
            let moves = next(&configuration, &seen);
            if moves.is_empty() {
                break;
            }
            steps.push(moves.len());
            let changes: Vec<_> = moves.iter().map(Move::change).collect();
            configuration = configuration.apply_all(&changes).expect("valid");
            assert!(!configuration.is_joint(), "no vote changes hands");
        }
        let suffrage: Vec<_> = configuration.servers().iter().map(|server| server.suffrage).collect();
        assert_eq!(suffrage, [Suffrage::Voter, Suffrage::Voter, Suffrage::Nonvoter]);
        (steps, configuration.servers().iter().map(|server| server.address.to_string()).collect())
    }

    #[test]
    fn a_configuration_follows_its_members_one_at_a_time() {
        let all = follow(&[("a", "x"), ("b", "y"), ("c", "z")]);
        assert_eq!(all, (vec![1, 1, 1], vec!["x".into(), "y".into(), "z".into()]));
        let one = follow(&[("a", "a"), ("b", "y"), ("d", "c")]);
        assert_eq!(one, (vec![1], vec!["a".into(), "y".into(), "c".into()]), "a stranger is no member");
        let in_a_row = follow(&[("a", "b"), ("b", "c"), ("c", "x")]);
        assert_eq!(in_a_row, (vec![1, 1, 1], vec!["b".into(), "c".into(), "x".into()]));
    }

    #[test]
    fn members_that_swap_addresses_are_followed_together() {
        assert_eq!(follow(&[("a", "b"), ("b", "a")]), (vec![2], vec!["b".into(), "a".into(), "c".into()]));
        let around = follow(&[("a", "b"), ("b", "c"), ("c", "a")]);
        assert_eq!(around, (vec![3], vec!["b".into(), "c".into(), "a".into()]));
    }

    #[test]
    fn nobody_is_sent_away_for_an_address() {
        let same = vec!["a".into(), "b".into(), "c".into()];
        assert_eq!(follow(&[("a", "b")]), (vec![], same.clone()), "b may come back elsewhere");
        assert_eq!(
            follow(&[("a", "b"), ("b", "b")]),
            (vec![], same.clone()),
            "both say that they live there"
        );
        assert_eq!(
            follow(&[("a", "b"), ("b", "c"), ("c", "b")]),
            (vec![2], vec!["a".into(), "c".into(), "b".into()])
        );
    }
}
