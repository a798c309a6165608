//! The actions of the executable Raft specification: the precondition and the effect of each.

use raft::Term;

use super::preconditions::{
    CHANGE_IN_PROGRESS, DURABLE_TERM, NO_OWN_COMMIT, RESTORE_ON_DISK, has_committed_in_term,
    is_change_complete, may_append, may_campaign, may_change, may_commit, may_vote, require,
};
use super::{
    Content, Entry, KnownLogs, Members, Node, Role, Rules, SentLog, Server, SnapshotPrefix, State, last,
};

pub use super::preconditions::Refusal;

/// One step of the specification.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// An empty server receives the initial configuration.
    Bootstrap {
        /// The server whose log is still empty.
        node: Node,
        /// The initial members, which must be the same on all servers.
        members: Members,
    },
    /// A server starts a campaign: it increments its term and votes for itself.
    Timeout {
        /// The server that becomes a candidate.
        node: Node,
    },
    /// A candidate requests votes, and its own vote counts. Its requests may also be sent after it has found a leader.
    RequestVote {
        /// The candidate.
        node: Node,
    },
    /// A server learns of a newer term.
    UpdateTerm {
        /// The server that becomes a follower.
        node: Node,
        /// The newer term, which some message must have carried.
        term: Term,
    },
    /// A server sends any message that carries its term.
    SendTerm {
        /// The sender.
        node: Node,
        /// The term in the message, which must be durable.
        term: Term,
    },
    /// A server receives a vote request and grants it.
    HandleVote {
        /// The voter.
        node: Node,
        /// The candidate.
        candidate: Node,
    },
    /// A vote is sent.
    SendVote {
        /// The voter.
        node: Node,
    },
    /// A candidate wins a majority of the votes.
    BecomeLeader {
        /// The candidate.
        node: Node,
    },
    /// A leader or candidate becomes a follower.
    StepDown {
        /// The server that becomes a follower.
        node: Node,
    },
    /// A leader appends an entry that is not a configuration.
    ClientRequest {
        /// The leader.
        node: Node,
        /// A fingerprint that distinguishes the entry from others.
        content: u64,
    },
    /// A leader appends a configuration that adds or removes one server, or a joint one.
    ChangeConfiguration {
        /// The leader.
        node: Node,
        /// The members after the change.
        members: Members,
    },
    /// A leader leaves a joint configuration.
    LeaveJoint {
        /// The leader.
        node: Node,
    },
    /// A leader sends its log and its commit index.
    AppendEntries {
        /// The leader.
        node: Node,
    },
    /// A server handles an append request.
    HandleAppend {
        /// The receiver.
        node: Node,
        /// The leader's term.
        term: Term,
        /// The index before the request's first entry.
        after: usize,
        /// The index of the request's last entry.
        through: usize,
        /// The server's resulting commit index.
        commit: usize,
    },
    /// An initial member replaces its first entry with another initial member's copy, which may carry a different
    /// cluster id, and discards the rest of its log.
    AdoptBootstrapEntry {
        /// The initial member, which must have committed nothing.
        node: Node,
    },
    /// A server acknowledges that a prefix of the leader's log is durable.
    Acknowledge {
        /// The follower that responds.
        node: Node,
        /// The length of the prefix.
        through: usize,
    },
    /// A leader commits by counting replicas.
    AdvanceCommit {
        /// The leader.
        node: Node,
        /// The new commit index.
        to: usize,
    },
    /// Changes become durable.
    Sync {
        /// The owner of the disk.
        node: Node,
        /// The number of changes.
        changes: usize,
    },
    /// A snapshot of committed entries or of a restore becomes durable.
    StoreSnapshot {
        /// The owner of the disk.
        node: Node,
        /// The term and the index of its last entry.
        end: (Term, usize),
    },
    /// A leader starts to store the snapshot of a restore.
    BeginRestore {
        /// The leader.
        node: Node,
        /// The snapshot's index, which is above the log.
        through: usize,
    },
    /// The restore's snapshot is durable, and replaces the leader's log.
    CompleteRestore {
        /// The leader.
        node: Node,
    },
    /// The restore's snapshot is not on the disk, and never will be.
    AbortRestore {
        /// The server that began the restore.
        node: Node,
    },
    /// A received snapshot that was not installed is deleted from the disk.
    DropSnapshot {
        /// The owner of the disk.
        node: Node,
        /// The term and the index of its last entry.
        end: (Term, usize),
    },
    /// A server replaces a prefix of its log with a leader's snapshot, which is already durable.
    InstallSnapshot {
        /// The receiver.
        node: Node,
        /// The leader's term.
        term: Term,
        /// The index of the snapshot's last entry.
        through: usize,
    },
    /// A server crashes and restarts.
    Restart {
        /// The server that loses its volatile state.
        node: Node,
        /// How many unsynced changes survived the crash.
        kept: usize,
        /// The commit index stored on its disk.
        commit: usize,
    },
}

impl Action {
    /// The server that acts.
    #[must_use]
    pub const fn node(self) -> Node {
        match self {
            Self::Bootstrap { node, .. }
            | Self::Timeout { node }
            | Self::RequestVote { node }
            | Self::UpdateTerm { node, .. }
            | Self::SendTerm { node, .. }
            | Self::HandleVote { node, .. }
            | Self::SendVote { node }
            | Self::BecomeLeader { node }
            | Self::StepDown { node }
            | Self::ClientRequest { node, .. }
            | Self::ChangeConfiguration { node, .. }
            | Self::LeaveJoint { node }
            | Self::AppendEntries { node }
            | Self::HandleAppend { node, .. }
            | Self::AdoptBootstrapEntry { node }
            | Self::Acknowledge { node, .. }
            | Self::AdvanceCommit { node, .. }
            | Self::Sync { node, .. }
            | Self::StoreSnapshot { node, .. }
            | Self::BeginRestore { node, .. }
            | Self::CompleteRestore { node }
            | Self::AbortRestore { node }
            | Self::DropSnapshot { node, .. }
            | Self::InstallSnapshot { node, .. }
            | Self::Restart { node, .. } => node,
        }
    }

    /// Checks the action's precondition.
    ///
    /// # Errors
    /// The rule that forbids the action.
    #[allow(clippy::too_many_lines, reason = "one rule for each action")]
    pub fn enabled(self, state: &State, rules: Rules) -> Result<(), Refusal> {
        let server = &state.servers[self.node()];
        match self {
            Self::Bootstrap { members, .. } => {
                require(
                    server.log.is_empty() && server.term == Term(0),
                    "only an empty server is bootstrapped",
                )?;
                require(
                    state.initial_members.is_none_or(|initial| initial == members),
                    "all servers are bootstrapped with the same configuration",
                )
            }
            Self::Timeout { node } => {
                require(server.role != Role::Leader, "a leader does not campaign")?;
                require(server.restoring.is_none() && server.abandoned_restore.1 == 0, RESTORE_ON_DISK)?;
                require(may_campaign(server, node), "only voters campaign")
            }
            Self::RequestVote { node } => {
                let own = (server.term, Some(node));
                require(
                    state.durable_vote(node) == own,
                    "a candidate's term and own vote must be durable first",
                )
            }
            Self::UpdateTerm { term, .. } => {
                require(term > server.term, "terms only grow")?;
                require(state.messages.terms.contains(&term), "no message has carried that term")
            }
            Self::SendTerm { node, term } => {
                require(term <= server.term, "a server cannot send a term that it has not reached")?;
                require(state.durable_vote(node).0 >= term, DURABLE_TERM)
            }
            Self::HandleVote { candidate, .. } => may_vote(state, server, candidate, rules),
            Self::SendVote { node } => {
                require(server.voted_for.is_some(), "the server has not voted")?;
                let vote = (server.term, server.voted_for);
                require(state.durable_vote(node) == vote, "a vote must be durable before it is sent")
            }
            Self::BecomeLeader { node } => {
                require(server.role == Role::Candidate, "only a candidate becomes leader")?;
                let voted = |voter| state.messages.votes.contains(&(server.term, voter, node));
                let (_, members) = server.members();
                require(
                    members.has_quorum(rules, voted),
                    "a leader needs votes from a majority of every set of voters",
                )
            }
            Self::StepDown { .. } => {
                require(server.role != Role::Follower, "the server is already a follower")
            }
            Self::ClientRequest { .. } => {
                require(server.role == Role::Leader, "only a leader appends")?;
                require(server.restoring.is_none(), "nothing is appended during a restore")
            }
            Self::ChangeConfiguration { members, .. } => may_change(server, members, rules),
            Self::LeaveJoint { .. } => {
                let (index, members) = server.members();
                require(server.role == Role::Leader, "only a leader changes the membership")?;
                require(members.is_joint(), "the configuration is not joint")?;
                require(index <= server.commit, "a joint configuration must be committed before it is left")?;
                require(has_committed_in_term(server) || !rules.own_term_before_change, NO_OWN_COMMIT)
            }
            Self::AppendEntries { node } => {
                require(server.role == Role::Leader, "only a leader sends entries")?;
                let sent = state.messages.appends.get(&server.term);
                require(sent.is_none_or(|sent| sent.leader == node), "a term has one leader")?;
                require(state.durable_vote(node).0 >= server.term, DURABLE_TERM)
            }
            Self::HandleAppend { term, after, through, commit, .. } => {
                require(server.restoring.is_none(), RESTORE_ON_DISK)?;
                may_append(state, server, term, after, through, commit)
            }
            Self::AdoptBootstrapEntry { .. } => {
                require(server.commit == 0 && server.role != Role::Leader, "the server is past bootstrap")?;
                let second = server.log.get(1);
                require(
                    second.is_none() || state.committed.get(1) != second,
                    "a committed entry would be discarded",
                )
            }
            Self::Acknowledge { node, through } => {
                let Some(sent) = state.messages.appends.get(&server.term) else {
                    return Err("its term has no leader");
                };
                // After a server has abandoned a restore, entries up to that restore's term do not have to be durable
                // yet.
                let uncounted = |at: usize| {
                    sent.log.get(at).is_some_and(|entry| entry.term <= server.abandoned_restore.0)
                };
                let equal = through.checked_sub(1).is_none_or(|at| {
                    let own = if uncounted(at) { &server.log[..] } else { state.durable_log(node) };
                    own.get(at).is_some() && sent.log.get(at) == own.get(at)
                });
                require(equal, "acknowledged entries must be durable and match the leader's")?;
                require(server.restoring.is_none(), RESTORE_ON_DISK)?;
                require(state.durable_vote(node).0 >= server.term, DURABLE_TERM)
            }
            Self::AdvanceCommit { node, to } => may_commit(state, node, to, rules),
            Self::Sync { changes, .. } => {
                let pending = server.disk.as_ref().map_or(0, |disk| disk.unsynced.len());
                require(changes <= pending, "more changes are synced than are pending")
            }
            Self::StoreSnapshot { end, .. } => {
                let is_valid = state.known_logs().prefix_ending_in(end).is_some();
                require(is_valid, "a snapshot must hold only committed entries, or be a restore")
            }
            Self::BeginRestore { through, .. } => {
                require(server.role == Role::Leader, "only a leader restores")?;
                require(has_committed_in_term(server), NO_OWN_COMMIT)?;
                require(is_change_complete(server), CHANGE_IN_PROGRESS)?;
                require(server.restoring.is_none(), "another restore is in progress")?;
                require(through > server.log.len(), "a restore's index must be above the log")
            }
            Self::CompleteRestore { .. } => {
                let end = server.restoring.map(|through| (server.term, through));
                let stored = server
                    .disk
                    .as_ref()
                    .is_none_or(|disk| disk.pending_snapshots.iter().any(|snapshot| snapshot.restore == end));
                require(
                    server.role == Role::Leader && end.is_some(),
                    "the server is not a leader with a restore in progress",
                )?;
                require(stored, "a snapshot must be durable before it replaces the log")
            }
            Self::AbortRestore { .. } => require(server.restoring.is_some(), "no restore is in progress"),
            Self::DropSnapshot { end, .. } => {
                let installed =
                    server.disk.as_ref().is_some_and(|disk| state.known_logs().end(disk.snapshot) == end);
                require(!installed, "the installed snapshot must not be deleted")
            }
            Self::InstallSnapshot { term, through, .. } => {
                let Some(sent) = state.messages.appends.get(&term) else {
                    return Err("no leader sent that snapshot");
                };
                require(
                    term == server.term && server.role != Role::Leader,
                    "the server must be a follower in the leader's term",
                )?;
                require(server.restoring.is_none(), RESTORE_ON_DISK)?;
                require(through <= sent.commit, "a snapshot must not exceed the leader's commit index")?;
                require(
                    through > server.commit || server.must_abandon_restore(sent),
                    "an older snapshot must be ignored",
                )?;
                let stored = server
                    .disk
                    .as_ref()
                    .is_none_or(|disk| disk.has_snapshot(state.known_logs(), last(&sent.log[..through])));
                require(stored, "a snapshot must be durable before it replaces the log")
            }
            Self::Restart { kept, .. } => {
                let pending = server.disk.as_ref().map_or(0, |disk| disk.unsynced.len());
                require(kept <= pending, "more changes survive the crash than were pending")
            }
        }
    }

    /// Applies the action. Call [`Action::enabled`] first.
    #[allow(clippy::too_many_lines, reason = "one rule for each action")]
    pub fn apply(self, state: &mut State) {
        let State {
            initial_members,
            servers,
            messages,
            committed,
            commit_terms,
            restores,
            commit_conflict,
            ..
        } = state;
        let server = &mut servers[self.node()];
        if let Self::BeginRestore { through, .. } = self {
            restores.insert((server.term, through), server.log_with_restore(through));
        }
        let known_logs = KnownLogs { committed, restores };
        match self {
            Self::Bootstrap { members, .. } => {
                server.vote(Term(1), None);
                server.append(Entry { term: Term(1), content: Content::Members(members) });
                messages.terms.insert(Term(1));
                *initial_members = Some(members);
            }
            Self::Timeout { node } => {
                server.role = Role::Candidate;
                server.campaign_last = last(&server.log);
                server.vote(Term(server.term.0 + 1), Some(node));
            }
            Self::RequestVote { node } => {
                messages.terms.insert(server.term);
                messages.vote_requests.insert((server.term, node), server.campaign_last);
                messages.votes.insert((server.term, node, node));
            }
            Self::UpdateTerm { term, .. } => {
                server.role = Role::Follower;
                server.vote(term, None);
            }
            Self::SendTerm { term, .. } => _ = messages.terms.insert(term),
            Self::HandleVote { candidate, .. } => {
                if server.voted_for.is_none() {
                    server.vote(server.term, Some(candidate));
                }
            }
            Self::SendVote { node } => {
                messages.votes.extend(server.voted_for.map(|candidate| (server.term, node, candidate)));
            }
            Self::BecomeLeader { .. } => server.role = Role::Leader,
            Self::StepDown { .. } => server.role = Role::Follower,
            Self::ClientRequest { content, .. } => {
                server.append(Entry { term: server.term, content: Content::Data(content) });
            }
            Self::ChangeConfiguration { members, .. } => {
                server.append(Entry { term: server.term, content: Content::Members(members) });
            }
            Self::LeaveJoint { .. } => {
                let members = Members { outgoing: super::Nodes::default(), ..server.members().1 };
                server.append(Entry { term: server.term, content: Content::Members(members) });
            }
            Self::AppendEntries { node } => {
                let sent = messages
                    .appends
                    .entry(server.term)
                    .or_insert_with(|| SentLog { leader: node, ..SentLog::default() });
                if sent.leader == node {
                    sent.log.extend_from_slice(&server.log[sent.log.len()..]);
                    sent.commit = sent.commit.max(server.commit);
                }
            }
            Self::HandleAppend { term, after, through, commit, .. } => {
                server.role = Role::Follower;
                if let Some(sent) = messages.appends.get(&term) {
                    append_entries(server, &sent.log[after..through], after);
                }
                server.update_abandoned_restore();
                server.commit = server.commit.max(commit);
            }
            Self::AdoptBootstrapEntry { .. } => {
                let first = server.log.first().copied();
                server.truncate(0);
                first.into_iter().for_each(|entry| server.append(entry));
            }
            Self::Acknowledge { node, through } => {
                let acknowledged = messages.acknowledged.entry((server.term, node)).or_default();
                *acknowledged = through.max(*acknowledged);
            }
            Self::AdvanceCommit { to, .. } => {
                let common = to.min(committed.len());
                *commit_conflict |= server.log[..common] != committed[..common];
                committed.extend_from_slice(&server.log[common..to]);
                commit_terms.resize(committed.len(), server.term);
                server.commit = to;
            }
            Self::Sync { changes, .. } => {
                if let Some(disk) = &mut server.disk {
                    (0..changes).for_each(|_| _ = disk.sync_one(known_logs));
                }
            }
            Self::StoreSnapshot { end, .. } => {
                let Some((prefix, disk)) = known_logs.prefix_ending_in(end).zip(server.disk.as_mut()) else {
                    return;
                };
                disk.store(known_logs, prefix, server.commit);
            }
            Self::InstallSnapshot { term, through, .. } => {
                server.role = Role::Follower;
                let Some(sent) = messages.appends.get(&term) else { return };
                if let Some(prefix) = known_logs.prefix_ending_in(last(&sent.log[..through])) {
                    server.install(prefix, known_logs);
                }
            }
            Self::BeginRestore { through, .. } => server.restoring = Some(through),
            Self::CompleteRestore { .. } => {
                let Some(through) = server.restoring.take() else { return };
                let prefix = SnapshotPrefix { through, restore: Some((server.term, through)) };
                if let Some(disk) = &mut server.disk {
                    disk.install(known_logs, known_logs.end(prefix));
                }
                server.replace(prefix, known_logs);
                server.commit = through;
            }
            Self::AbortRestore { .. } => {
                let Some(through) = server.restoring.take() else { return };
                if let Some(disk) = &mut server.disk {
                    disk.pending_snapshots
                        .retain(|other| other.restore.is_none_or(|(_, end)| end != through));
                }
            }
            Self::DropSnapshot { end, .. } => {
                if let Some(disk) = &mut server.disk {
                    disk.pending_snapshots.retain(|other| known_logs.end(*other) != end);
                }
            }
            Self::Restart { kept, commit, .. } => {
                *commit_conflict |= !server.restart(known_logs, kept, commit);
            }
        }
    }
}

/// Appends the missing entries, and truncates only where the terms differ (Raft paper, figure 2).
fn append_entries(server: &mut Server, entries: &[Entry], after: usize) {
    for (offset, entry) in entries.iter().enumerate() {
        let at = after + offset;
        match server.log.get(at) {
            Some(own) if own.term == entry.term => continue,
            Some(_) => server.truncate(at),
            None => {}
        }
        server.append(*entry);
    }
}
