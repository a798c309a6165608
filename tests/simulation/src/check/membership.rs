//! Checks the safety of membership changes.
//!
//! * A leader's log has at most one uncommitted configuration, so a joint one is committed before it is left (invariant
//!   M1 in `tests/simulation/README.md`).
//! * Any two quorums of consecutive configurations intersect. A joint configuration leads from its old voters to its
//!   new ones (M2).
//! * A leader makes no change before committing an entry of its own term (M3).
//! * A leader steps down once a configuration without its vote is committed (M8).

use std::collections::BTreeSet;

use raft::core::{EntryKind, Role, Write};
use raft::{Configuration, LogIndex, Server, ServerId, Suffrage};

use super::commit::CommittedLog;
use super::{Step, Verdict};

/// Checks one step.
///
/// # Errors
/// A leader has two changes in flight, or should have stepped down.
pub fn check_step(step: &Step<'_>, commit: &CommittedLog) -> Verdict {
    let core = step.core();
    if core.role() != Role::Leader {
        return Ok(());
    }
    if step.before.last != core.last() {
        let log = &step.server().log;
        // Use the global commit index: a new leader learns only later what its predecessor committed.
        let committed = commit.last().unwrap_or_default().index;
        let uncommitted = log.entries.iter().rev().take_while(|entry| entry.id.index > committed);
        let changes = uncommitted.filter(|entry| matches!(entry.kind, EntryKind::Configuration(_))).count();
        if changes > 1 && changes_above(step, committed) > 1 {
            return Err(format!("{} leads with {changes} configurations in flight", core.me().id));
        }
    }
    if core.configuration_index() <= core.commit_index() && !core.configuration().is_voter(&core.me().id) {
        return Err(format!("{} leads, but is not a voter in the committed configuration", core.me().id));
    }
    Ok(())
}

/// The number of membership changes above an index. An entry that only adds a cluster id is not a change.
fn changes_above(step: &Step<'_>, index: LogIndex) -> usize {
    let mut previous = step.core().checkpoint().or(step.core().snapshot()).map(|meta| &meta.configuration);
    let mut changes = 0;
    for entry in &step.server().log.entries {
        if let EntryKind::Configuration(next) = &entry.kind {
            changes += usize::from(entry.id.index > index && previous != Some(next));
            previous = Some(next);
        }
    }
    changes
}

/// Checks a write before it is applied to the server's log.
///
/// # Errors
/// A leader appends a configuration too early, or its quorums do not intersect those of the previous one.
pub fn check_write(step: &Step<'_>, write: &Write) -> Verdict {
    if !write.entries.iter().any(|entry| matches!(entry.kind, EntryKind::Configuration(_))) {
        return Ok(());
    }
    let (core, server) = (step.core(), step.server());
    // Use the core's own snapshot, because a newer one may be stored that the core has not accepted yet.
    let snapshot = core.checkpoint().or(core.snapshot());
    let mut log = server.log.clone_without_entries_of(write);
    for entry in &write.entries {
        if let EntryKind::Configuration(next) = &entry.kind {
            let (_, current) = log.configuration(snapshot);
            if !current.is_empty() && !quorums_intersect(&current, next) {
                return Err(format!(
                    "{}: the quorums of {current:?} and {next:?} at {} do not intersect",
                    core.me().id,
                    entry.id
                ));
            }
            if !current.is_empty() {
                check_joint_transition(&current, next)
                    .map_err(|message| format!("{}: {message}", core.me().id))?;
            }
            let leads = step.before.role == Role::Leader && entry.id.term == step.before.term;
            if leads && log.term_at(step.before.commit.max(core.commit_index())) != Some(entry.id.term) {
                return Err(format!(
                    "{} changes the membership at {} before committing an entry of its term",
                    core.me().id,
                    entry.id
                ));
            }
        }
        log.entries.push_back(entry.clone());
    }
    Ok(())
}

/// Checks the transitions into and out of a joint configuration (invariant M1), which a new leader could otherwise
/// leave too early (known failure mode M04 in `tests/simulation/catalogue.md`).
fn check_joint_transition(current: &Configuration, next: &Configuration) -> Verdict {
    if current.is_joint() && *next != current.leave_joint() {
        return Err(format!("the joint configuration {current:?} is followed by {next:?}"));
    }
    if next.is_joint() && next.outgoing() != current.servers() {
        return Err(format!("the outgoing servers of {next:?} are not those of {current:?}"));
    }
    Ok(())
}

/// Whether the servers that satisfy `predicate` are a majority of the voters (of both sets, if joint). This
/// deliberately does not use the core's arithmetic, which is under test.
pub fn is_quorum(configuration: &Configuration, predicate: impl Fn(&ServerId) -> bool) -> bool {
    let mut sets = vec![configuration.servers()];
    if configuration.is_joint() {
        sets.push(configuration.outgoing());
    }
    sets.into_iter().all(|set| {
        let voters = set.iter().filter(|server| server.suffrage == Suffrage::Voter);
        let (yes, no): (Vec<&Server>, Vec<&Server>) = voters.partition(|server| predicate(&server.id));
        yes.len() > no.len()
    })
}

/// Whether every quorum of `a` intersects every quorum of `b`.
///
/// # Panics
/// With more than 20 voters, because it enumerates all their subsets.
#[must_use]
pub fn quorums_intersect(a: &Configuration, b: &Configuration) -> bool {
    let sets = [a.servers(), a.outgoing(), b.servers(), b.outgoing()];
    let voters = sets.into_iter().flatten().filter(|server| server.suffrage == Suffrage::Voter);
    let voters: BTreeSet<&ServerId> = voters.map(|server| &server.id).collect();
    let voters: Vec<&ServerId> = voters.into_iter().collect();
    assert!(voters.len() <= 20, "too many voters to enumerate their subsets");
    let position = |id: &ServerId| voters.iter().position(|voter| *voter == id).unwrap_or_default();
    // A superset of a quorum is a quorum, so it is enough to test each subset against its complement.
    (0_u32..1 << voters.len()).all(|set| {
        let inside = |id: &ServerId| set & (1 << position(id)) != 0;
        !(is_quorum(a, inside) && is_quorum(b, |id| !inside(id)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(names: &str) -> Vec<Server> {
        names.chars().map(|c| Server::voter(c.to_string(), format!("{c}:1"))).collect()
    }

    fn voters(names: &str) -> Configuration {
        Configuration::new(set(names))
    }

    /// Compares all pairs of quorums.
    fn brute_force(a: &Configuration, b: &Configuration) -> bool {
        let names: Vec<ServerId> = "abcdef".chars().map(|c| c.to_string().into()).collect();
        let majority = |chosen: &[&ServerId], set: &[Server]| {
            2 * set.iter().filter(|server| chosen.contains(&&server.id)).count() > set.len()
        };
        let quorums = |c: &Configuration| {
            (0_u32..64)
                .filter(|set| {
                    let chosen = names.iter().enumerate().filter(|(i, _)| set & (1 << i) != 0);
                    let chosen: Vec<&ServerId> = chosen.map(|(_, id)| id).collect();
                    c.quorum_sets().all(|set| majority(&chosen, set))
                })
                .collect::<Vec<u32>>()
        };
        let right = quorums(b);
        quorums(a).iter().all(|x| right.iter().all(|y| x & y != 0))
    }

    #[test]
    fn quorums_intersect_matches_brute_force() {
        let sets = ["a", "ab", "abc", "abcd", "abcde", "bc", "cde", "def", "abf", "abcdef", "ef"];
        let mut all: Vec<Configuration> = sets.into_iter().map(voters).collect();
        for (new, old) in [("cde", "abc"), ("abc", "def"), ("abf", "abc"), ("ef", "a"), ("abcde", "abc")] {
            all.push(Configuration::joint(set(new), set(old)));
        }
        for a in &all {
            for b in &all {
                assert_eq!(quorums_intersect(a, b), brute_force(a, b), "{a:?} {b:?}");
            }
        }
    }

    #[test]
    fn joint_configuration_intersects_both_disjoint_sides() {
        let (old, new) = (voters("abc"), voters("cde"));
        let joint = Configuration::joint(set("cde"), set("abc"));
        assert!(!quorums_intersect(&old, &new));
        assert!(quorums_intersect(&old, &joint) && quorums_intersect(&joint, &new));
        assert!(check_joint_transition(&old, &joint).is_ok() && check_joint_transition(&joint, &new).is_ok());
        assert!(
            check_joint_transition(&joint, &voters("cd")).is_err(),
            "it must be followed by its new voters"
        );
        assert!(
            check_joint_transition(&new, &joint).is_err(),
            "its outgoing voters must be the current ones"
        );
    }

    #[test]
    fn joint_quorum_needs_both_majorities() {
        let joint = Configuration::joint(set("cde"), set("abc"));
        let is_joint_quorum = |names: &'static str| is_quorum(&joint, move |id| names.contains(id.as_str()));
        assert!(is_joint_quorum("abde") && is_joint_quorum("acd"));
        assert!(!is_joint_quorum("abc") && !is_joint_quorum("cde") && !is_joint_quorum("abd"));
    }
}
