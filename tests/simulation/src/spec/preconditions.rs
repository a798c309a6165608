//! The longer preconditions of the actions in the executable Raft specification.

use raft::Term;

use super::{Content, Entry, Members, Node, Role, Rules, Server, State, newest_members};

/// The reason why an action is not enabled.
pub type Refusal = &'static str;

pub(super) fn require(condition: bool, otherwise: Refusal) -> Result<(), Refusal> {
    if condition { Ok(()) } else { Err(otherwise) }
}

/// A server may campaign if it is a voter, or was one before a change that is not committed yet: it may be needed to
/// commit that change (dissertation, section 4.2.2).
pub(super) fn may_campaign(server: &Server, node: Node) -> bool {
    let (index, members) = server.members();
    let before = newest_members(&server.log[..index.saturating_sub(1)]).1;
    members.is_voter(node) || (index > server.commit && before.is_voter(node))
}

pub(super) fn may_vote(state: &State, server: &Server, candidate: Node, rules: Rules) -> Result<(), Refusal> {
    let request = state.messages.vote_requests.get(&(server.term, candidate));
    let Some(candidate_last) = request else {
        return Err("the candidate did not request votes in this term");
    };
    require(server.voted_for.is_none_or(|voted_for| voted_for == candidate), "a server votes once per term")?;
    require(server.role != Role::Leader, "a leader has voted for itself")?;
    let is_up_to_date = *candidate_last >= server.min_candidate_log();
    require(is_up_to_date || !rules.newer_log_wins, "the candidate's log is older than the voter's")
}

pub(super) const DURABLE_TERM: Refusal = "a term must be durable before it is sent";

/// Forbids an action while a backup that is being restored, or was abandoned, is still on the server's disk.
pub(super) const RESTORE_ON_DISK: Refusal = "a restart could still find a restore's snapshot";

pub(super) const NO_OWN_COMMIT: Refusal = "no entry of the leader's own term is committed";

/// Whether a leader has committed an entry of its own term.
pub(super) fn has_committed_in_term(leader: &Server) -> bool {
    leader.commit.checked_sub(1).is_some_and(|at| leader.log[at].term == leader.term)
}

pub(super) const CHANGE_IN_PROGRESS: Refusal = "the previous membership change is not complete";

/// Whether the last membership change is complete, as far as the leader knows.
pub(super) fn is_change_complete(leader: &Server) -> bool {
    let (index, current) = leader.members();
    // An entry that only adds a cluster id has the same members as the previous one.
    let committed_members = newest_members(&leader.log[..leader.commit]).1;
    let keeps_members =
        |entry: &Entry| !matches!(entry.content, Content::Members(next) if next != committed_members);
    let changed = index > leader.commit && !leader.log[leader.commit..].iter().all(keeps_members);
    !changed && !current.is_joint()
}

pub(super) fn may_change(server: &Server, members: Members, rules: Rules) -> Result<(), Refusal> {
    require(server.role == Role::Leader, "only a leader changes the membership")?;
    let current = server.members().1;
    require(!members.voters.is_empty(), "a configuration needs a voter")?;
    require(is_change_complete(server) || !rules.one_change_at_a_time, CHANGE_IN_PROGRESS)?;
    require(has_committed_in_term(server) || !rules.own_term_before_change, NO_OWN_COMMIT)?;
    if members.is_joint() {
        return require(members.outgoing == current.voters, "the outgoing voters must be the current voters");
    }
    let changed_voters = members.voters.symmetric_difference(current.voters).len();
    require(changed_voters <= 1 || !rules.one_server_at_a_time, "more than one voter changes at once")
}

/// Checks that a follower may accept the entries after index `after`, up to `through`, from the leader of `term`, and
/// set its commit index to `commit`.
pub(super) fn may_append(
    state: &State,
    server: &Server,
    term: Term,
    after: usize,
    through: usize,
    commit: usize,
) -> Result<(), Refusal> {
    let Some(sent) = state.messages.appends.get(&term) else { return Err("no leader sent that request") };
    require(after <= through && through <= sent.log.len(), "the leader did not send these entries")?;
    require(
        term == server.term && server.role != Role::Leader,
        "the server must be a follower in the leader's term",
    )?;
    let prev_matches =
        after == 0 || server.log.get(after - 1).map(|e| e.term) == sent.log.get(after - 1).map(|e| e.term);
    require(prev_matches, "the log does not contain the request's previous entry")?;
    let bound = sent.commit.min(through);
    require(
        commit <= bound.max(server.commit),
        "the commit index exceeds the request's last entry or the leader's",
    )
}

pub(super) fn may_commit(state: &State, node: Node, to: usize, rules: Rules) -> Result<(), Refusal> {
    let server = &state.servers[node];
    require(server.role == Role::Leader, "only a leader commits by counting replicas")?;
    require(
        to > server.commit && to <= server.log.len(),
        "the commit index must grow, and stay within the log",
    )?;
    let is_own_term = server.log[to - 1].term == server.term;
    require(
        is_own_term || !rules.own_term_commit,
        "an entry of an older term must not be committed by counting",
    )?;
    let durable = state.durable_log(node);
    let has_entry = |voter: Node| {
        if voter == node {
            durable.get(to - 1) == server.log.get(to - 1)
        } else {
            state
                .messages
                .acknowledged
                .get(&(server.term, voter))
                .is_some_and(|acknowledged| *acknowledged >= to)
        }
    };
    let (_, members) = server.members();
    require(
        members.has_quorum(rules, has_entry),
        "the entry must be durable on a majority of every set of voters",
    )
}
