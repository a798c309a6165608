//! The transitions of the model checker. Each is a short sequence of the Raft specification's actions.

use raft::Term;

use super::super::{Action, Members, Node, Nodes, Role, Rules, State};
use super::{Bounds, SearchState};

/// The actions of one transition.
type Actions = [Option<Action>; 3];

/// Calls `visit` with every enabled transition and the state that it leads to.
pub(super) fn for_each(
    search_state: &SearchState,
    bounds: &Bounds,
    mut visit: impl FnMut(&[Action], SearchState),
) {
    let mut attempt = |actions: Actions, changes: u8| {
        let actions: Vec<Action> = actions.into_iter().flatten().collect();
        if let Some(mut state) = try_apply(&search_state.state, &actions, bounds.rules) {
            if let [Action::BecomeLeader { node }] = actions[..] {
                learn_commit_index(&mut state, node);
            }
            visit(&actions, SearchState { state, changes });
        }
    };
    let changes = search_state.changes;
    for node in 0..bounds.servers {
        local(search_state, bounds, node, &mut |actions| attempt(actions, changes));
        for candidate in (0..bounds.servers).filter(|candidate| *candidate != node) {
            vote(&search_state.state, node, candidate, &mut |actions| attempt(actions, changes));
        }
        append(&search_state.state, node, &mut |actions| attempt(actions, changes));
        if search_state.changes < bounds.changes {
            change(&search_state.state, bounds, node, &mut |actions| attempt(actions, changes + 1));
        }
    }
}

/// Gives a new leader the highest commit index that any server could have learned for its log.
fn learn_commit_index(state: &mut State, leader: Node) {
    let server = &mut state.servers[leader];
    server.commit =
        server.log.iter().zip(&state.committed).take_while(|(entry, committed)| entry == committed).count();
}

/// The state after these actions, if all of them are enabled.
fn try_apply(state: &State, actions: &[Action], rules: Rules) -> Option<State> {
    let (first, rest) = actions.split_first()?;
    first.enabled(state, rules).ok()?;
    let mut state = state.clone();
    first.apply(&mut state);
    for action in rest {
        action.enabled(&state, rules).ok()?;
        action.apply(&mut state);
    }
    Some(state)
}

/// A server's local transitions: it campaigns, becomes leader, appends, commits, or learns of a newer term.
fn local(search_state: &SearchState, bounds: &Bounds, node: Node, attempt: &mut impl FnMut(Actions)) {
    let server = &search_state.state.servers[node];
    if server.term < Term(bounds.terms) {
        // A leader steps down first. Stepping down alone is invisible to other servers, so it is not a transition.
        let step_down = (server.role == Role::Leader).then_some(Action::StepDown { node });
        attempt([step_down, Some(Action::Timeout { node }), Some(Action::RequestVote { node })]);
    }
    let newer_terms = search_state.state.messages.terms.iter().filter(|term| **term > server.term);
    for term in newer_terms {
        attempt([Some(Action::UpdateTerm { node, term: *term }), None, None]);
    }
    match server.role {
        Role::Candidate => attempt([Some(Action::BecomeLeader { node }), None, None]),
        Role::Leader => {
            let send = Some(Action::AppendEntries { node });
            if server.log.len() < bounds.log {
                attempt([Some(Action::ClientRequest { node, content: 0 }), send, None]);
                attempt([Some(Action::LeaveJoint { node }), send, None]);
            }
            for to in server.commit + 1..=server.log.len() {
                attempt([Some(Action::AdvanceCommit { node, to }), send, None]);
            }
        }
        Role::Follower => {}
    }
}

/// The action that updates a server's term, if it is behind.
fn update_term(state: &State, node: Node, term: Term) -> Option<Action> {
    (state.servers[node].term < term).then_some(Action::UpdateTerm { node, term })
}

/// Delivers a vote request and the vote in one transition. The vote's timing makes no difference until the candidate
/// becomes leader.
fn vote(state: &State, node: Node, candidate: Node, attempt: &mut impl FnMut(Actions)) {
    let term = state.servers[candidate].term;
    if state.servers[candidate].role == Role::Candidate && state.servers[node].term <= term {
        let grant = Action::HandleVote { node, candidate };
        attempt([update_term(state, node, term), Some(grant), Some(Action::SendVote { node })]);
    }
}

/// Delivers an append request of any term, however old, and its response in one transition.
fn append(state: &State, node: Node, attempt: &mut impl FnMut(Actions)) {
    for (term, sent) in &state.messages.appends {
        if sent.leader == node || *term < state.servers[node].term {
            continue;
        }
        for through in 1..=sent.log.len() {
            let handle = Action::HandleAppend { node, term: *term, after: 0, through, commit: 0 };
            let acknowledge = Action::Acknowledge { node, through };
            attempt([update_term(state, node, *term), Some(handle), Some(acknowledge)]);
        }
    }
}

/// A leader adds or removes one server, or enters a joint configuration.
fn change(state: &State, bounds: &Bounds, node: Node, attempt: &mut impl FnMut(Actions)) {
    let server = &state.servers[node];
    if server.role != Role::Leader || server.log.len() >= bounds.log {
        return;
    }
    let (_, current) = server.members();
    for voters in (1..1_u64 << bounds.servers).map(Nodes) {
        let members = match voters.symmetric_difference(current.voters).len() {
            0 => continue,
            1 => Members::of(voters),
            _ if bounds.joint => Members { voters, outgoing: current.voters, ..Members::default() },
            _ => continue,
        };
        let send = Some(Action::AppendEntries { node });
        attempt([Some(Action::ChangeConfiguration { node, members }), send, None]);
    }
}
