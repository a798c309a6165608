//! How a server stops: what it does after each response to its request for approval.

use raft_types::{Configuration, Server, ServerId};

use crate::model::{NodeStatus, Reason, ServerState, State};

/// The next action of a server that wants to stop. Except after [`StopAction::Stop`], it then asks again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopAction {
    Stop,
    TransferLeadership,
    /// Ask for the steps that let the quorum do without it.
    MakeRoom,
    Wait,
}

impl StopAction {
    /// `codes` are those of the reasons against the stop, which is all that a client of the HTTP API gets. A stop `is_urgent` if it
    /// happens soon even without approval; only then is it worth moving votes.
    pub fn after<'a>(codes: impl IntoIterator<Item = &'a str>, is_urgent: bool) -> Self {
        let codes = Vec::from_iter(codes);
        let lacks_quorum = Reason::QuorumAfter { healthy: 0, quorum: 0 }.code();
        if codes.is_empty() {
            Self::Stop
        } else if codes.iter().all(|code| *code == Reason::IsLeader.code()) {
            Self::TransferLeadership
        } else if is_urgent && codes.contains(&lacks_quorum) {
            Self::MakeRoom
        } else {
            Self::Wait
        }
    }
}

/// Whether this is the only voter of a committed configuration, and no other member could take its place. It needs no approval,
/// because it resumes the cluster when it restarts.
#[must_use]
pub fn has_no_successor(committed: &Configuration, state: &State, server: &ServerId) -> bool {
    let cannot_vote = |it: &ServerState| it.node_status == NodeStatus::Failed || it.is_permanent_nonvoter();
    let is_no_successor =
        |it: &Server| !committed.is_voter(&it.id) && state.server(&it.id).is_some_and(cannot_vote);
    committed.all_servers().all(|it| it.id == *server || is_no_successor(it))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leader_hands_over_only_if_nothing_else_is_in_the_way() {
        for (codes, patient, urgent) in [
            (&[][..], StopAction::Stop, StopAction::Stop),
            (&["is-leader"], StopAction::TransferLeadership, StopAction::TransferLeadership),
            (&["is-leader", "quorum-after"], StopAction::Wait, StopAction::MakeRoom),
            (&["is-leader", "paused"], StopAction::Wait, StopAction::Wait),
        ] {
            let actions = [false, true].map(|is_urgent| StopAction::after(codes.iter().copied(), is_urgent));
            assert_eq!(actions, [patient, urgent], "{codes:?}");
        }
    }
}
