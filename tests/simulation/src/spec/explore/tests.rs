//! The encoding of states.

use super::*;

#[test]
fn symmetric_states_have_the_same_encoding() {
    let bounds = Bounds {
        servers: 3,
        changes: 1,
        terms: 2,
        log: 3,
        joint: true,
        rules: Rules::default(),
        states: 0,
        threads: 1,
    };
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
