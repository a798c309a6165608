//! What an action needs, where that takes more than a line to say.

use raft::Term;

use super::{Content, Entry, Members, Node, Role, Rules, Server, State, newest_members};

/// Why an action may not happen.
pub type Refusal = &'static str;

pub(super) fn need(holds: bool, otherwise: Refusal) -> Result<(), Refusal> {
    if holds { Ok(()) } else { Err(otherwise) }
}

/// A server campaigns if it is a voter, or was one before a change that may still be undone: it may be needed to bring that
/// change about (dissertation, section 4.2.2).
pub(super) fn may_campaign(server: &Server, node: Node) -> bool {
    let (index, members) = server.members();
    let before = newest_members(&server.log[..index.saturating_sub(1)]).1;
    members.is_voter(node) || (index > server.commit && before.is_voter(node))
}

pub(super) fn may_vote(state: &State, server: &Server, candidate: Node, rules: Rules) -> Result<(), Refusal> {
    let asked = state.sent.campaigns.get(&(server.term, candidate));
    let Some(theirs) = asked else { return Err("it did not ask for votes in this term") };
    need(server.voted_for.is_none_or(|known| known == candidate), "one vote in a term")?;
    need(server.role != Role::Leader, "a leader votes for itself")?;
    let newer = *theirs >= server.floor();
    need(newer || !rules.newer_log_wins, "the candidate's log is older than the voter's")
}

pub(super) const DURABLE_TERM: Refusal = "a term is durable before it is spoken in";

pub(super) const FENCED: Refusal = "a snapshot from outside may be what the next start finds";

pub(super) const NO_OWN_COMMIT: Refusal = "no entry of the leader's own term is committed";

/// Whether a leader has committed an entry of its own term.
pub(super) fn has_committed(leader: &Server) -> bool {
    leader.commit.checked_sub(1).is_some_and(|at| leader.log[at].term == leader.term)
}

pub(super) const UNSETTLED: Refusal = "the change before is not over";

/// Whether the last change of members is committed, as far as a leader knows.
pub(super) fn is_settled(leader: &Server) -> bool {
    let (index, present) = leader.members();
    // One that only gives the cluster an id has the members of the one before.
    let committed = newest_members(&leader.log[..leader.commit]).1;
    let only_named = |entry: &Entry| !matches!(entry.content, Content::Members(next) if next != committed);
    let changed = index > leader.commit && !leader.log[leader.commit..].iter().all(only_named);
    !changed && !present.is_joint()
}

pub(super) fn may_change(server: &Server, members: Members, rules: Rules) -> Result<(), Refusal> {
    need(server.role == Role::Leader, "only a leader changes members")?;
    let present = server.members().1;
    need(!members.voters.is_empty(), "somebody must vote")?;
    need(is_settled(server) || !rules.one_change_at_a_time, UNSETTLED)?;
    need(has_committed(server) || !rules.own_term_before_change, NO_OWN_COMMIT)?;
    if members.is_joint() {
        return need(members.leaving == present.voters, "a joint configuration leaves the present one");
    }
    let moved = members.voters.difference(present.voters).len();
    need(moved <= 1 || !rules.one_server_at_a_time, "more than one vote changes hands")
}

pub(super) fn may_append(
    state: &State,
    server: &Server,
    term: Term,
    after: usize,
    through: usize,
    commit: usize,
) -> Result<(), Refusal> {
    let Some(led) = state.sent.led.get(&term) else { return Err("nobody sent that") };
    need(after <= through && through <= led.log.len(), "the leader did not send these entries")?;
    need(term == server.term && server.role != Role::Leader, "it follows its term's leader")?;
    let fits =
        after == 0 || server.log.get(after - 1).map(|e| e.term) == led.log.get(after - 1).map(|e| e.term);
    need(fits, "its log does not hold the entry before the first one")?;
    let bound = led.commit.min(through);
    need(commit <= bound.max(server.commit), "more is committed than was compared, or than the leader said")
}

pub(super) fn may_commit(state: &State, node: Node, to: usize, rules: Rules) -> Result<(), Refusal> {
    let server = &state.servers[node];
    need(server.role == Role::Leader, "only a leader commits by counting")?;
    need(to > server.commit && to <= server.log.len(), "the commit index only grows, within the log")?;
    let own = server.log[to - 1].term == server.term;
    need(own || !rules.own_term_commit, "an entry of an older term is not committed by counting")?;
    let durable = state.durable_log(node);
    let holds = |voter: Node| {
        if voter == node {
            durable.get(to - 1) == server.log.get(to - 1)
        } else {
            state.sent.held.get(&(server.term, voter)).is_some_and(|held| *held >= to)
        }
    };
    let (_, members) = server.members();
    need(members.agreed(rules, holds), "a majority of every electorate holds the entry durably")
}
