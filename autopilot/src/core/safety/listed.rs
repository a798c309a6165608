//! Keeps the cluster from relying on a *listed* server: one whose machine an autoscaler may be terminating.
//!
//! A vote beside an even number of others does not raise the quorum, so its loss leaves the cluster as it would have been.
//! One listed server may cast such a vote, as after a swap with a dead voter, until another server can. It never counts for a
//! healthy voter that wants to stop or to give up its vote.

use std::borrow::Cow;

use raft_types::{ServerId, Time};

use crate::core::input::evidence::Evidence;
use crate::model::{BlockedBy, Overrides, Reason, ServerState, State};

const RULE: &str = "its machine was listed for termination in the last 15 minutes";

/// Bars the listed servers from voting or leading. The promoter's and the operators' bars must be marked already.
pub(crate) fn mark(state: &mut State, evidence: &Evidence, now: Time) {
    if evidence.listed.is_empty() {
        return;
    }
    let allowed = allowed_to_vote(state, evidence, now).map(|it| it.id.clone());
    for server in state.servers.values_mut().filter(|it| evidence.listed.contains_key(&it.id)) {
        let may_vote = allowed.as_ref() == Some(&server.id);
        if server.blocked_by.is_none() && (server.is_voter() || !may_vote) {
            server.blocked_by = Some(BlockedBy { reason: reason(may_vote), earliest: None });
        }
    }
}

pub(crate) fn reason(may_vote: bool) -> Reason {
    Reason::Ineligible { may_vote, rule: RULE.to_owned() }
}

/// Returns whether only its listing bars the server.
pub(crate) fn is_barred(server: &ServerState) -> bool {
    matches!(&server.blocked_by, Some(BlockedBy { reason: Reason::Ineligible { rule, .. }, .. }) if rule == RULE)
}

/// Returns the one listed server that may vote, if any may.
fn allowed_to_vote<'a>(state: &'a State, evidence: &Evidence, now: Time) -> Option<&'a ServerState> {
    let listed = || state.servers.values().filter(|it| evidence.listed.contains_key(&it.id));
    let others = || state.servers.values().filter(|it| !evidence.listed.contains_key(&it.id));
    let healthy = others().filter(|it| it.is_healthy_voter()).count();
    let is_needed = healthy.is_multiple_of(2) && !others().any(|it| it.is_promotable(now));
    if let Some(voter) = listed().find(|it| it.is_healthy_voter()) {
        // A failed voter gives up its vote first.
        let has_failure = others().any(|it| it.is_voter() && !it.health.healthy);
        return (is_needed || has_failure).then_some(voter);
    }
    listed().find(|it| is_needed && it.is_promotable(now))
}

/// Returns the overrides against which the stop, demotion or removal of this server is checked. If it is healthy, the
/// listed voters count as approved to stop.
pub(crate) fn with_holds<'a>(
    overrides: &'a Overrides,
    evidence: &Evidence,
    state: &State,
    outgoing: &ServerId,
) -> Cow<'a, Overrides> {
    let mut overrides = Cow::Borrowed(overrides);
    if state.server(outgoing).is_some_and(|it| it.health.healthy) {
        for (id, until) in
            evidence.listed.iter().filter(|(id, _)| *id != outgoing && state.voters.contains(id))
        {
            overrides.to_mut().leaving.insert(id.clone(), *until);
        }
    }
    overrides
}
