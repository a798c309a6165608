//! Tests of the model checker: it passes with all of Raft's rules, and finds a violation when one is disabled.

use super::*;

/// Limits the search to this many servers, membership changes, terms and log entries. Joint configurations are allowed.
fn bounds(servers: usize, changes: u8, terms: u64, log: usize) -> Bounds {
    let rules = Rules::default();
    Bounds { servers, changes, terms, log, joint: true, rules, states: 20_000_000, threads: 2 }
}

/// Checks that the search passes with all rules, and returns the violation that it finds without `rule`.
fn violation_without(bounds: Bounds, rule: &str) -> Violation {
    let rules = bounds.rules.without(rule).expect("the rule exists");
    let baseline = explore(&bounds, |_| {});
    assert!(baseline.exhausted && baseline.violation.is_none(), "{:?}", baseline.violation);
    let outcome = explore(&Bounds { rules, ..bounds }, |_| {});
    outcome.violation.unwrap_or_else(|| panic!("no violation without {rule}: {:?}", outcome.progress))
}

#[test]
fn small_cluster_has_no_violation() {
    let outcome = explore(&bounds(3, 1, 2, 3), |_| {});
    assert!(outcome.exhausted, "{:?}", outcome.progress);
    assert!(outcome.violation.is_none(), "{:?}", outcome.violation);
    assert!(outcome.progress.states > 10_000, "{:?}", outcome.progress);
}

#[test]
#[ignore = "slow"]
fn joint_configuration_needs_both_majorities() {
    let violation = violation_without(bounds(3, 1, 2, 3), "joint-needs-both");
    assert!(["leader completeness", "state machine safety"].contains(&violation.invariant), "{violation:?}");
}

#[test]
fn voter_must_compare_logs() {
    let violation = violation_without(bounds(3, 0, 2, 2), "newer-log-wins");
    assert_eq!(violation.invariant, "leader completeness");
}

/// Figure 8 of the Raft paper: an entry of an older term is committed by counting replicas, and then overwritten.
#[test]
#[ignore = "slow"]
fn figure_8_is_found() {
    let violation = violation_without(bounds(3, 0, 4, 2), "own-term-commit");
    assert_eq!(violation.invariant, "leader completeness");
}

/// Two leaders each remove a different server of four, and each commits with half of the cluster (known failure mode
/// M01 in `tests/simulation/catalogue.md`). The first leader is already elected here; `sim explore` finds the same
/// violation from the initial state.
#[test]
#[ignore = "slow"]
fn change_before_own_term_commit_splits_four_servers() {
    let baseline = Bounds { joint: false, ..bounds(4, 2, 3, 2) };
    let mut state = initial_state(4, 4);
    let update_term = |node| Action::UpdateTerm { node, term: raft::Term(1) };
    let votes =
        |node| [update_term(node), Action::HandleVote { node, candidate: 0 }, Action::SendVote { node }];
    let election = [Action::Timeout { node: 0 }, Action::RequestVote { node: 0 }].into_iter();
    let election =
        election.chain(votes(1)).chain(votes(2)).chain([update_term(3), Action::BecomeLeader { node: 0 }]);
    for action in election {
        assert_eq!(action.enabled(&state, baseline.rules), Ok(()));
        action.apply(&mut state);
    }
    // The leader knows that the initial configuration is committed.
    state.servers[0].commit = 1;
    let initial_states = [SearchState { state, changes: 0 }];
    let outcome = explore_from(&initial_states, &baseline, |_| {});
    assert!(outcome.exhausted && outcome.violation.is_none(), "{:?}", outcome.violation);
    let rules = baseline.rules.without("own-term-before-change").expect("the rule exists");
    let outcome = explore_from(&initial_states, &Bounds { rules, ..baseline }, |_| {});
    let violation = outcome.violation.expect("the cluster splits in two");
    assert_eq!(violation.invariant, "leader completeness");
    let changes = violation.path.iter().flatten().filter(|a| matches!(a, Action::ChangeConfiguration { .. }));
    assert_eq!(changes.count(), 2);
}

#[test]
fn symmetric_states_have_the_same_encoding() {
    let bounds = bounds(3, 1, 2, 3);
    let encoder = Encoder::new(3);
    let mut frontier = initial_states(&bounds);
    for _ in 0..4 {
        let mut next = Vec::new();
        for search_state in &frontier {
            let encoded = encoder.encode(search_state);
            assert_eq!(encoder.encode(&encoder.decode(&encoded)), encoded);
            assert_eq!(encoder.encode(&encoder.normalize(search_state)), encoded);
            assert_eq!(encoder.encode(&rotated(search_state)), encoded);
            transitions::for_each(search_state, &bounds, |_, search_state| next.push(search_state));
        }
        frontier = next.into_iter().step_by(7).collect();
    }
}

/// The same state, with every server's number rotated by one.
fn rotated(search_state: &SearchState) -> SearchState {
    let next = |node: usize| (node + 1) % 3;
    let set = |nodes: Nodes| Nodes::of(nodes.iter().map(next));
    let log = |log: &[Entry]| -> Vec<Entry> {
        let content = |content| match content {
            Content::Members(m) => {
                Content::Members(Members { voters: set(m.voters), outgoing: set(m.outgoing), ..m })
            }
            plain @ Content::Data(_) => plain,
        };
        log.iter().map(|entry| Entry { content: content(entry.content), ..*entry }).collect()
    };
    let (state, mut other) = (&search_state.state, search_state.clone());
    for (node, server) in state.servers.iter().enumerate() {
        other.state.servers[next(node)] =
            Server { log: log(&server.log), voted_for: server.voted_for.map(next), ..server.clone() };
    }
    let messages = &mut other.state.messages;
    messages.vote_requests =
        state.messages.vote_requests.iter().map(|((t, n), end)| ((*t, next(*n)), *end)).collect();
    messages.votes = state.messages.votes.iter().map(|(t, a, b)| (*t, next(*a), next(*b))).collect();
    messages.acknowledged = state
        .messages
        .acknowledged
        .iter()
        .map(|((t, n), acknowledged)| ((*t, next(*n)), *acknowledged))
        .collect();
    for sent in messages.appends.values_mut() {
        sent.leader = next(sent.leader);
        sent.log = log(&sent.log);
    }
    other.state.committed = log(&state.committed);
    other
}
