//! Keeps the cluster from relying on a *listed* server: one whose machine an autoscaler may be terminating.
//!
//! | rule | why |
//! |---|---|
//! | it gets only a vote that raises no quorum, and none of a healthy voter | its loss then leaves the voters as they were before |
//! | listed voters never form a quorum | they could take the only copies of a write along |
//! | a healthy voter stops or gives up its vote only if a quorum works without them | |
//! | it is not made leader | |
//!
//! `autoscaling::last_resort` chooses the steps that give and take back such a vote.

use crate::model::{Reason, ServerState, State};

/// Checks that the cluster may rely on the server.
pub(crate) fn check_reliable(state: &State, server: &ServerState) -> Result<(), Reason> {
    match server.listed_until {
        Some(until) => Err(Reason::Listed { server: server.id.clone(), left: until.since(state.at) }),
        None => Ok(()),
    }
}

pub(crate) fn is_listed(server: &ServerState) -> bool {
    server.listed_until.is_some()
}

/// Checks a step in which a server gains a vote, loses one, or both. `works` says which of the voters count for a quorum.
pub(crate) fn check_change(
    state: &State,
    incoming: Option<&ServerState>,
    outgoing: Option<&ServerState>,
    works: impl Fn(&ServerState) -> bool,
) -> Result<(), Reason> {
    let outgoing = outgoing.filter(|it| it.is_voter());
    if let Some(incoming) = incoming {
        let raises_quorum = outgoing.is_none() && state.voters.len() % 2 == 1;
        if raises_quorum || outgoing.is_some_and(|it| it.health.healthy) {
            check_reliable(state, incoming)?;
        }
    }

    let staying = state.voters.iter().filter(|id| outgoing.is_none_or(|it| it.id != **id));
    let after = staying.map(|id| &state.servers[id]).chain(incoming);
    let (listed, others): (Vec<_>, Vec<_>) = after.partition(|it| is_listed(it));
    let quorum = (listed.len() + others.len()) / 2 + 1;
    let strengthens_listed = match incoming {
        Some(incoming) => is_listed(incoming),
        None => outgoing.is_some_and(|it| !is_listed(it)),
    };
    let is_their_quorum = strengthens_listed && listed.len() >= quorum;
    let needs_them = outgoing.is_some_and(|it| it.health.healthy)
        && others.into_iter().filter(|it| works(it)).count() < quorum;
    match listed.last() {
        Some(server) if is_their_quorum || needs_them => check_reliable(state, server),
        _ => Ok(()),
    }
}
