//! Tests of the model checker: it passes with all of Raft's rules, and finds a violation when one is disabled.

use simulation::spec::explore::{Bounds, SearchState, Violation, explore, explore_from, initial_state};
use simulation::spec::{Action, Rules};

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
fn figure_8_is_found() {
    let violation = violation_without(bounds(3, 0, 4, 2), "own-term-commit");
    assert_eq!(violation.invariant, "leader completeness");
}

/// Two leaders each remove a different server of four, and each commits with half of the cluster (known failure mode
/// M01 in `tests/simulation/catalogue.md`). The first leader is already elected here; `sim explore` finds the same
/// violation from the initial state.
#[test]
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
