//! The invariants that hold in every state of the executable Raft specification.

use super::{Content, Entry, Members, Role, Rules, State};

/// The name and description of the first violated invariant. An invariant that only restates a rule is skipped while
/// that rule is disabled, so that the model checker goes on to find the safety violation that the rule prevents.
#[must_use]
pub fn first_violation(state: &State, rules: Rules) -> Option<(&'static str, String)> {
    let named = |name, message: Option<String>| message.map(|message| (name, message));
    named("election safety", election_safety(state))
        .or_else(|| named("log matching", log_matching(state)))
        .or_else(|| named("leader completeness", leader_completeness(state)))
        .or_else(|| named("state machine safety", state_machine_safety(state)))
        .or_else(|| named("one uncommitted change", one_uncommitted_change(state, rules)))
        .or_else(|| named("quorum intersection", consecutive_quorums_intersect(state, rules)))
        .or_else(|| named("own-term entry before change", own_term_entry_before_change(state, rules)))
}

/// Checks the invariants that electing a leader can violate.
#[must_use]
pub fn after_election(state: &State) -> Option<String> {
    election_safety(state).or_else(|| leader_completeness(state))
}

/// Checks the invariants that committing entries can violate.
#[must_use]
pub fn after_commit(state: &State) -> Option<String> {
    state_machine_safety(state)
}

/// A term has at most one leader.
fn election_safety(state: &State) -> Option<String> {
    let leaders = || state.servers.iter().enumerate().filter(|(_, server)| server.role == Role::Leader);
    leaders().find_map(|(node, server)| {
        let other = leaders().find(|(other, second)| *other != node && second.term == server.term);
        let other = other.map(|(other, _)| other);
        let sender =
            state.messages.appends.get(&server.term).map(|sent| sent.leader).filter(|leader| *leader != node);
        other.or(sender).map(|other| format!("{node} and {other} both lead in term {}", server.term))
    })
}

/// Entries with the same index and term have the same content and the same entries before them.
fn log_matching(state: &State) -> Option<String> {
    let logs = || {
        state
            .servers
            .iter()
            .map(|server| &server.log)
            .chain(state.messages.appends.values().map(|sent| &sent.log))
    };
    for (number, a) in logs().enumerate() {
        for b in logs().skip(number + 1) {
            let same = a.iter().zip(b).rposition(|(a, b)| a.term == b.term).map_or(0, |at| at + 1);
            if a[..same] != b[..same] {
                return Some(format!(
                    "two logs have the same term at index {same}, but differ: {a:?} and {b:?}"
                ));
            }
        }
    }
    None
}

/// A leader holds everything that was committed in earlier terms.
fn leader_completeness(state: &State) -> Option<String> {
    state.servers.iter().enumerate().filter(|(_, server)| server.role == Role::Leader).find_map(
        |(node, server)| {
            let earlier =
                state.commit_terms.iter().rposition(|term| *term < server.term).map_or(0, |at| at + 1);
            let missing = (0..earlier).find(|at| server.log.get(*at) != state.committed.get(*at))?;
            let index = missing + 1;
            Some(format!("{node} leads in term {} without the entry committed at {index}", server.term))
        },
    )
}

/// What is committed at an index never changes.
fn state_machine_safety(state: &State) -> Option<String> {
    state.commit_conflict.then(|| "two different entries were committed at one index".to_owned())
}

fn configurations(log: &[Entry]) -> impl Iterator<Item = (usize, Members)> {
    log.iter().enumerate().filter_map(|(at, entry)| match entry.content {
        Content::Members(members) => Some((at + 1, members)),
        Content::Data(_) => None,
    })
}

/// No log holds two uncommitted configurations (invariant M1; this id and those below refer to
/// `tests/simulation/README.md`).
fn one_uncommitted_change(state: &State, rules: Rules) -> Option<String> {
    let has_two =
        |log: &[Entry]| configurations(log).filter(|(index, _)| *index > state.committed.len()).count() > 1;
    let node = state
        .servers
        .iter()
        .position(|server| has_two(&server.log))
        .filter(|_| rules.one_change_at_a_time)?;
    Some(format!("the log of {node} holds two uncommitted configurations"))
}

/// Any two quorums of consecutive configurations intersect (M2).
fn consecutive_quorums_intersect(state: &State, rules: Rules) -> Option<String> {
    if !rules.joint_needs_both || !rules.one_server_at_a_time {
        return None;
    }
    state.servers.iter().enumerate().find_map(|(node, server)| {
        let pairs = configurations(&server.log).zip(configurations(&server.log).skip(1));
        let (index, _) = pairs
            .map(|((_, a), (index, b))| (index, have_disjoint_quorums(a, b)))
            .find(|(_, disjoint)| *disjoint)?;
        Some(format!("the configuration at {index} of {node} and its predecessor have disjoint quorums"))
    })
}

/// Whether some quorum of `a` and some quorum of `b` are disjoint.
#[must_use]
pub fn have_disjoint_quorums(a: Members, b: Members) -> bool {
    let all_voters = a.voters.0 | a.outgoing.0 | b.voters.0 | b.outgoing.0;
    let rules = Rules::default();
    let mut subset = all_voters;
    loop {
        let (one, other) = (super::Nodes(subset), super::Nodes(all_voters & !subset));
        if a.has_quorum(rules, |node| one.contains(node)) && b.has_quorum(rules, |node| other.contains(node))
        {
            return true;
        }
        if subset == 0 {
            return false;
        }
        subset = (subset - 1) & all_voters;
    }
}

/// A configuration follows an entry of its own term (M3).
fn own_term_entry_before_change(state: &State, rules: Rules) -> Option<String> {
    if !rules.own_term_before_change {
        return None;
    }
    state.servers.iter().enumerate().find_map(|(node, server)| {
        let is_first_of_term = |(index, _): &(usize, Members)| {
            *index > 1 && server.log[index - 2].term != server.log[index - 1].term
        };
        let (index, _) = configurations(&server.log).find(is_first_of_term)?;
        Some(format!("the configuration at {index} of {node} is the first entry of its term"))
    })
}
