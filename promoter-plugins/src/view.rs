//! A policy's view of the cluster. It is built from the full input during a round, or from a published state alone when
//! reporting status.

use autopilot::{Overrides, PromoterInput, Reason, ServerState, State, Time};

/// The cluster as a policy sees it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct View<'a> {
    pub(crate) state: &'a State,
    pub(crate) now: Time,
    /// The operator overrides. With only a state, the servers' `blocked_by` is used instead.
    overrides: Option<&'a Overrides>,
    pub(crate) min_quorum: usize,
}

impl<'a> From<&PromoterInput<'a>> for View<'a> {
    fn from(input: &PromoterInput<'a>) -> Self {
        let min_quorum = input.config.min_quorum;
        Self { state: input.state, now: input.now, overrides: Some(input.overrides()), min_quorum }
    }
}

impl<'a> From<&'a State> for View<'a> {
    fn from(state: &'a State) -> Self {
        Self { state, now: state.at, overrides: None, min_quorum: state.min_quorum }
    }
}

impl View<'_> {
    /// Whether these are the inputs of a round, and not a state alone.
    pub(crate) const fn is_round(&self) -> bool {
        self.overrides.is_some()
    }

    /// Whether an operator override, a listing or its eligibility keeps the server from being promoted or made leader.
    pub(crate) fn is_blocked(&self, server: &ServerState) -> bool {
        match (blocked_by(server), self.overrides) {
            (Some(Reason::Ineligible { .. } | Reason::Listed { .. }), _) => true,
            (_, Some(overrides)) => overrides.is_blocked(&server.id, self.now),
            (reason, None) => matches!(
                reason,
                Some(
                    Reason::Drained { .. }
                        | Reason::Cordoned { .. }
                        | Reason::Maintenance { .. }
                        | Reason::Leaving { .. }
                )
            ),
        }
    }

    /// Whether leadership can move to this server. Autopilot would refuse a transfer to any other in every round.
    pub(crate) fn may_take_over(&self, server: &ServerState) -> bool {
        server.is_undoubted_voter() && !server.is_leader() && !self.is_blocked(server)
    }

    /// Whether an operator has drained the server. Autopilot then demotes it without consulting the policy.
    pub(crate) fn is_drained(&self, server: &ServerState) -> bool {
        match self.overrides {
            Some(overrides) => overrides.drained.contains_key(&server.id),
            None => matches!(blocked_by(server), Some(Reason::Drained { .. })),
        }
    }

    /// Whether the server is in a maintenance window, and so keeps its vote.
    pub(crate) fn is_in_maintenance(&self, server: &ServerState) -> bool {
        let Some(overrides) = self.overrides else {
            return matches!(blocked_by(server), Some(Reason::Maintenance { .. }));
        };
        overrides
            .windows
            .iter()
            .any(|window| window.is_open(self.now) && window.server.as_ref() == Some(&server.id))
    }
}

/// The voters: the leader first, then the longest healthy.
pub(crate) fn voters(state: &State) -> impl DoubleEndedIterator<Item = &ServerState> {
    state.voters.iter().filter_map(|id| state.server(id))
}

pub(crate) fn leader(state: &State) -> Option<&ServerState> {
    state.server(state.leader.as_ref()?)
}

/// Whether the configured policy, including any that wraps this one, bars the server from voting. A non-voter that
/// is ineligible for now still counts, for example as a member of its zone.
pub(crate) fn is_barred_by_policy(server: &ServerState) -> bool {
    match blocked_by(server) {
        Some(Reason::Ineligible { may_vote, .. }) => server.is_voter() && !may_vote,
        reason => matches!(reason, Some(Reason::NeverVotes { .. })),
    }
}

fn blocked_by(server: &ServerState) -> Option<&Reason> {
    server.blocked_by.as_ref().map(|blocked| &blocked.reason)
}
