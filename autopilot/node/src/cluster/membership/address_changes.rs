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
/// addresses. `advertised` has the addresses of live servers.
///
/// A server at another member's old address waits until that member has moved or is removed.
pub(crate) fn next(
    configuration: &Configuration,
    advertised: &BTreeMap<ServerId, ServerAddress>,
) -> Vec<Move> {
    if configuration.is_joint() {
        return Vec::new();
    }
    let moved = configuration.servers().iter().filter_map(|server| {
        let to = advertised.get(&server.id).filter(|to| **to != server.address)?.clone();
        let (id, from) = (server.id.clone(), server.address.clone());
        Some((from.clone(), Move { id, from, to, suffrage: server.suffrage }))
    });
    let moved: BTreeMap<ServerAddress, Move> = moved.collect();
    let is_taken = |address: &ServerAddress| configuration.server_at(address).is_some();
    if let Some(free) = moved.values().find(|change| !is_taken(&change.to)) {
        return vec![free.clone()];
    }
    moved.values().find_map(|first| find_cycle(first, &moved)).unwrap_or_default()
}

/// Returns the cycle from `first`, if any, in which each server has the next one's old address.
fn find_cycle(first: &Move, moved: &BTreeMap<ServerAddress, Move>) -> Option<Vec<Move>> {
    let mut cycle = vec![first.clone()];
    let mut last = first;
    while last.to != first.from {
        last = moved.get(&last.to)?;
        // If two servers claim one address, the chain may loop without reaching `first`.
        if cycle.len() >= moved.len() {
            return None;
        }
        cycle.push(last.clone());
    }
    Some(cycle)
}

#[cfg(test)]
mod tests {
    use raft::Server;

    use super::*;

    /// Applies the moves to servers `a`, `b` and non-voter `c`, which start at addresses of the same names.
    fn apply_moves(advertised: &[(&str, &str)]) -> (Vec<usize>, Vec<String>) {
        let servers = vec![Server::voter("a", "a"), Server::voter("b", "b"), Server::nonvoter("c", "c")];
        let mut configuration = Configuration::new(servers);
        let advertised = advertised
            .iter()
            .map(|(id, address)| (ServerId::from(*id), ServerAddress::from(*address)))
            .collect();
        let mut steps = Vec::new();
        loop {
            let moves = next(&configuration, &advertised);
            if moves.is_empty() {
                break;
            }
            steps.push(moves.len());
            let changes: Vec<_> = moves.iter().map(Move::change).collect();
            configuration = configuration.apply_all(&changes).expect("valid");
            assert!(!configuration.is_joint(), "the voters stay the same");
        }
        let suffrage: Vec<_> = configuration.servers().iter().map(|server| server.suffrage).collect();
        assert_eq!(suffrage, [Suffrage::Voter, Suffrage::Voter, Suffrage::Nonvoter]);
        (steps, configuration.servers().iter().map(|server| server.address.to_string()).collect())
    }

    #[test]
    fn addresses_are_updated_one_at_a_time() {
        let all = apply_moves(&[("a", "x"), ("b", "y"), ("c", "z")]);
        assert_eq!(all, (vec![1, 1, 1], vec!["x".into(), "y".into(), "z".into()]));
        let one = apply_moves(&[("a", "a"), ("b", "y"), ("d", "c")]);
        assert_eq!(one, (vec![1], vec!["a".into(), "y".into(), "c".into()]), "an unknown server is ignored");
        let chain = apply_moves(&[("a", "b"), ("b", "c"), ("c", "x")]);
        assert_eq!(chain, (vec![1, 1, 1], vec!["b".into(), "c".into(), "x".into()]));
    }

    #[test]
    fn swapped_addresses_are_updated_together() {
        assert_eq!(
            apply_moves(&[("a", "b"), ("b", "a")]),
            (vec![2], vec!["b".into(), "a".into(), "c".into()])
        );
        let rotation = apply_moves(&[("a", "b"), ("b", "c"), ("c", "a")]);
        assert_eq!(rotation, (vec![3], vec!["b".into(), "c".into(), "a".into()]));
    }

    #[test]
    fn address_conflict_removes_no_member() {
        let same = vec!["a".into(), "b".into(), "c".into()];
        assert_eq!(apply_moves(&[("a", "b")]), (vec![], same.clone()), "b may come back elsewhere");
        assert_eq!(
            apply_moves(&[("a", "b"), ("b", "b")]),
            (vec![], same.clone()),
            "two servers claim one address"
        );
        assert_eq!(
            apply_moves(&[("a", "b"), ("b", "c"), ("c", "b")]),
            (vec![2], vec!["a".into(), "c".into(), "b".into()])
        );
    }
}
