//! Members that live at other addresses than the configuration names, and in which order it follows them.
//!
//! Raft reaches them all the same, so nothing here is urgent, and nobody is removed to make room.

use std::collections::BTreeMap;

use raft::{Configuration, ConfigurationChange, ServerAddress, ServerId, Suffrage};

/// A member that has another address now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Move {
    pub(crate) id: ServerId,
    pub(crate) from: ServerAddress,
    pub(crate) to: ServerAddress,
    suffrage: Suffrage,
}

impl Move {
    /// The same server with the same suffrage at its new address.
    pub(crate) fn change(&self) -> ConfigurationChange {
        let (id, address) = (self.id.clone(), self.to.clone());
        match self.suffrage {
            Suffrage::Voter => ConfigurationChange::AddVoter { id, address },
            Suffrage::Nonvoter => ConfigurationChange::AddNonvoter { id, address },
        }
    }
}

/// Whom the configuration should follow next: one server whose new address is free, else servers that took each other's
/// addresses, all of them at once. `seen` tells where live servers are.
///
/// Whoever lives where another member was waits until that one has moved as well, or is no member any more.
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

/// The servers from `first` on, each of which lives where the next one was, if the last one lives where `first` was.
fn ring(first: &Move, moved: &BTreeMap<ServerAddress, Move>) -> Option<Vec<Move>> {
    let mut ring = vec![first.clone()];
    let mut last = first;
    while last.to != first.from {
        last = moved.get(&last.to)?;
        // Two may claim one address; that leads round and round without coming back here.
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

    /// Servers `a`, `b`, `c` (which does not vote) at addresses of the same names, and what becomes of the configuration when it
    /// follows them to where they are.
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
