//! Checks that a simulated run refines the specification: every event of every server is a step of the specification,
//! or changes nothing in it.
//!
//! **Method.** The checker keeps its own [`State`] beside the cores. Each core's inputs, effects and completed writes
//! are mapped to [`Action`]s, which must be [enabled](Action::enabled). Afterwards the core must match the
//! specification in term, vote, leadership, log, commit index and configuration. A core may always do less than is
//! allowed, so an ignored message counts as lost.
//!
//! **The cores are not trusted.** Votes and acknowledgements are counted from the messages sent, not from what a core
//! claims to have received, and durability from the completed writes.

mod input;

use std::collections::{BTreeMap, VecDeque};

use raft::core::{
    Effect, Event, Input, Outcome, Persisted, RaftCore, ReplyToken, Request, Response, Role as RealRole,
    SnapshotMeta, Write, WriteId,
};
use raft::{EntryId, LogIndex, Term};

use self::input::{AppendRequest, SpecInput, append_request_of, entries_of, translate};
use super::incarnations::{Incarnations, NODES_MAX, number_of};
use super::newest_members;
use super::{Action, Change, Content, Disk, Entry, Node, Role, Rules, Server, State, invariants, last};
use crate::check::Verdict;
use crate::disk::Disk as RealDisk;
use crate::server::ReceivedRequest;

/// The refinement checker.
#[derive(Debug, Default)]
pub struct RefinementChecker {
    state: State,
    /// The mapping between servers and the specification's nodes.
    incarnations: Incarnations,
    /// The disks that an operator has copied, with the node of each.
    copies: BTreeMap<usize, (Node, Disk)>,
    /// Each server's pending writes, with the number of changes in each.
    writes: BTreeMap<usize, VecDeque<(WriteId, usize)>>,
    disabled: bool,
}

fn index(id: EntryId) -> usize {
    usize::try_from(id.index.0).unwrap_or(usize::MAX)
}

const fn term_and_index(id: EntryId) -> (Term, usize) {
    (id.term, id.index.0 as usize)
}

/// A completed step of a core.
#[derive(Debug)]
pub struct CoreStep<'a> {
    /// The server's number in the simulator, not its node in the specification.
    pub node: usize,
    /// The core after the step.
    pub core: &'a RaftCore,
    /// The step's effects, in order.
    pub effects: &'a [Effect],
    /// The requests that the server had received and not yet responded to.
    pub received: &'a BTreeMap<ReplyToken, ReceivedRequest>,
}

impl CoreStep<'_> {
    fn write(&self) -> Option<&Write> {
        self.effects.iter().find_map(|effect| match effect {
            Effect::Persist(write) => Some(write),
            _ => None,
        })
    }
}

impl RefinementChecker {
    /// Stops checking, for runs that the specification does not model, such as scenarios with forged messages.
    pub const fn disable(&mut self) {
        self.disabled = true;
    }

    /// The server's current node. Creates the nodes on first use, and stops checking if they are used up.
    fn current_node(&mut self, server: usize) -> Node {
        if self.state.servers.is_empty() {
            let empty_server = Server { disk: Some(Disk::default()), ..Server::default() };
            self.state.servers.resize(NODES_MAX, empty_server);
        }
        self.disabled |= self.incarnations.is_full();
        self.incarnations.current(server)
    }

    /// Records that a server's disk was wiped.
    pub fn record_wipe(&mut self, server: usize) {
        if !self.disabled {
            self.current_node(server);
            let node = self.incarnations.record_wipe(server);
            self.state.servers[node] = Server { disk: Some(Disk::default()), ..Server::default() };
            self.writes.remove(&server);
            self.copies.remove(&server);
        }
    }

    /// Records a copy of a server's disk: its durable data, and any unsynced data that survived a crash.
    pub fn record_disk_copy(&mut self, server: usize) {
        let node = self.current_node(server);
        if let Some(disk) = &self.state.servers[node].disk {
            self.copies.insert(server, (node, disk.clone()));
        }
    }

    /// Records that a server's disk was replaced with its copy. The messages that it sent meanwhile still count.
    pub fn record_disk_rollback(&mut self, server: usize) {
        let node = self.current_node(server);
        match self.copies.remove(&server) {
            Some((copied_node, disk)) if copied_node == node => {
                self.state.servers[node] = Server { disk: Some(disk), ..Server::default() };
                self.writes.remove(&server);
            }
            // The copy is of an earlier incarnation, or its contents are unknown.
            Some(_) | None => self.disabled = true,
        }
    }

    /// Moves a server to a new node, which has the same state but is not the sender of the old node's messages.
    fn switch_node(&mut self, (old, new): (Node, Node)) {
        if old != new {
            self.state.servers[new] = self.state.servers[old].clone();
        }
    }

    fn act(&mut self, action: Action) -> Verdict {
        let rules = Rules::default();
        action.enabled(&self.state, rules).map_err(|rule| {
            let server = &self.state.servers[action.node()];
            let term = server.term;
            let role = server.role;
            let end = server.log.len();
            format!("s{} ({role:?} in term {term}, {end} entries) may not {action:?}: {rule}", action.node())
        })?;
        action.apply(&mut self.state);
        let violation = match action {
            Action::BecomeLeader { .. } => invariants::after_election(&self.state),
            Action::AdvanceCommit { .. } | Action::Restart { .. } => invariants::after_commit(&self.state),
            _ => None,
        };
        violation.map_or(Ok(()), Err)
    }

    /// Checks one step of a core.
    ///
    /// # Errors
    /// The specification does not allow it.
    pub fn check_step(&mut self, input: Option<&Input>, step: &CoreStep<'_>) -> Verdict {
        if self.disabled {
            return Ok(());
        }
        self.current_node(step.node);
        for effect in step.effects {
            if let Effect::Notify(Event::StartedOver { incarnation }) = effect {
                let nodes = self.incarnations.record_new_incarnation(step.node, *incarnation);
                self.switch_node(nodes);
            }
        }
        let node = self.current_node(step.node);
        let input = input.map_or(SpecInput::Ignored, |input| translate(input, &mut self.incarnations));
        let written =
            step.write().map_or_else(Vec::new, |write| entries_of(&write.entries, &mut self.incarnations));
        let first_index =
            step.write().and_then(|write| write.entries.first()).map_or(0, |entry| index(entry.id));
        let mut mapper = StepMapper { checker: self, step, node, written, first_index };
        mapper.map_input(&input)?;
        for effect in step.effects {
            mapper.map_effect(effect)?;
        }
        mapper.map_appends(usize::MAX)?;
        mapper.check_state()?;
        self.record_hard_state(step, node);
        self.record_write(step, node)
    }

    /// Writing the hard state persists the current term and vote, even if a restart recovered the term from a snapshot.
    fn record_hard_state(&mut self, step: &CoreStep<'_>, node: Node) {
        if step.write().is_none_or(|write| write.hard_state.is_none()) {
            return;
        }
        let server = &mut self.state.servers[node];
        let current = (server.term, server.voted_for);
        let Some(disk) = &server.disk else { return };
        let recorded = disk.unsynced.iter().rev().find_map(|change| match change {
            Change::Vote(term, vote) => Some((*term, *vote)),
            _ => None,
        });
        if recorded.unwrap_or((disk.term, disk.voted_for)) != current {
            server.vote(current.0, current.1);
        }
    }

    fn record_write(&mut self, step: &CoreStep<'_>, node: Node) -> Verdict {
        let writes = self.writes.entry(step.node).or_default();
        let recorded: usize = writes.iter().map(|(_, changes)| changes).sum();
        let pending = self.state.servers[node].disk.as_ref().map_or(0, |disk| disk.unsynced.len());
        match step.write() {
            Some(write) => writes.push_back((write.id, pending - recorded)),
            None if pending > recorded => {
                return Err(format!("s{} changes its term, vote or log without a write", step.node));
            }
            None => {}
        }
        Ok(())
    }

    /// Checks a disk after its writes up to `through` have become durable.
    ///
    /// # Errors
    /// The disk differs from the specification.
    pub fn check_sync(&mut self, server: usize, through: WriteId, real: &RealDisk) -> Verdict {
        if self.disabled {
            return Ok(());
        }
        let node = self.current_node(server);
        let mut changes = 0;
        let writes = self.writes.entry(server).or_default();
        while let Some((id, count)) = writes.front()
            && *id <= through
        {
            changes += count;
            writes.pop_front();
        }
        self.act(Action::Sync { node, changes })?;
        let Some(disk) = &self.state.servers[node].disk else { return Ok(()) };
        let vote = real.hard_state.voted_for.as_ref().map(number_of);
        let actual = (real.hard_state.term, vote, term_and_index(real.log.last()));
        let voted_for = disk.voted_for.map(|node| self.incarnations.owner(node));
        let expected = (disk.term, voted_for, last(&disk.log));
        if actual == expected {
            return Ok(());
        }
        Err(format!("the disk of s{node} has (term, vote, last entry) {actual:?}, expected {expected:?}"))
    }

    /// Checks a snapshot that has become durable.
    ///
    /// # Errors
    /// It is not a prefix of the committed log or of a restore, or has the wrong configuration.
    pub fn check_snapshot(&mut self, server: usize, meta: &SnapshotMeta) -> Verdict {
        if self.disabled {
            return Ok(());
        }
        let node = self.current_node(server);
        let end = term_and_index(meta.last);
        self.act(Action::StoreSnapshot { node, end })?;
        let members = self.incarnations.members(&meta.configuration);
        let known_logs = self.state.known_logs();
        let committed = known_logs.prefix_ending_in(end).map_or(&[][..], |prefix| known_logs.entries(prefix));
        let actual = (usize::try_from(meta.configuration_index.0).unwrap_or(0), members);
        if actual != newest_members(committed) {
            return Err(format!(
                "a snapshot of s{node} has the configuration {actual:?}, expected {:?}",
                newest_members(committed)
            ));
        }
        Ok(())
    }

    /// Checks that restoring a backup is aborted: its snapshot is not on the server's disk, and never will be.
    ///
    /// # Errors
    /// No restore was in progress.
    pub fn check_restore_aborted(&mut self, server: usize) -> Verdict {
        if self.disabled {
            return Ok(());
        }
        let node = self.current_node(server);
        self.act(Action::AbortRestore { node })
    }

    /// Checks the deletion of a received snapshot that was not installed.
    ///
    /// # Errors
    /// The snapshot is installed.
    pub fn check_snapshot_deleted(&mut self, server: usize, last: EntryId) -> Verdict {
        if self.disabled {
            return Ok(());
        }
        let node = self.current_node(server);
        self.act(Action::DropSnapshot { node, end: term_and_index(last) })
    }

    /// Checks a server that restarts from its disk.
    ///
    /// # Errors
    /// It recovers something other than its durable state plus a prefix of its unsynced changes.
    pub fn check_restart(&mut self, server: usize, persisted: &Persisted) -> Verdict {
        if self.disabled {
            return Ok(());
        }
        self.current_node(server);
        let nodes = self.incarnations.record_restart(server, persisted.hard_state.incarnation);
        self.switch_node(nodes);
        let node = nodes.1;
        self.writes.remove(&server);
        let snapshot_end =
            persisted.snapshot.as_ref().map_or_else(Default::default, |meta| term_and_index(meta.last));
        if let Some(meta) = &persisted.snapshot {
            self.check_snapshot(server, meta)?;
        }
        let entries = entries_of(&persisted.entries, &mut self.incarnations);
        let Some(disk) = &self.state.servers[node].disk else { return Ok(()) };
        let mut image = disk.clone();
        let mut kept = 0;
        while !matches_persisted(&image, persisted, &entries, &self.incarnations) {
            if !image.sync_one(self.state.known_logs()) {
                let end = entries
                    .last()
                    .map_or(persisted.base.index.0, |_| persisted.base.index.0 + entries.len() as u64);
                return Err(format!(
                    "s{node} recovers {:?} and a log that ends at {end}, which it never wrote",
                    persisted.hard_state
                ));
            }
            kept += 1;
        }
        let durable = self.state.known_logs().end(image.newest(self.state.known_logs()));
        if durable > snapshot_end {
            return Err(format!(
                "s{node} recovers the snapshot at {snapshot_end:?}, but {durable:?} was durable"
            ));
        }
        let commit = usize::try_from(persisted.commit.0).unwrap_or(usize::MAX);
        self.act(Action::Restart { node, kept, commit })
    }
}

fn matches_persisted(
    disk: &Disk,
    persisted: &Persisted,
    entries: &[Entry],
    incarnations: &Incarnations,
) -> bool {
    let vote = persisted.hard_state.voted_for.as_ref().map(number_of);
    let base = index(persisted.base);
    disk.term == persisted.hard_state.term
        && disk.voted_for.map(|node| incarnations.owner(node)) == vote
        && disk.log.len() == base + entries.len()
        && last(&disk.log[..base]) == term_and_index(persisted.base)
        && disk.log[base..] == *entries
}

/// Maps one step of a core to actions.
struct StepMapper<'t, 'm> {
    checker: &'t mut RefinementChecker,
    step: &'m CoreStep<'m>,
    /// The server's current node.
    node: Node,
    /// The entries of the step's write.
    written: Vec<Entry>,
    /// The index of the first of them.
    first_index: usize,
}

impl StepMapper<'_, '_> {
    fn spec(&self) -> &Server {
        &self.checker.state.servers[self.node]
    }

    fn act(&mut self, action: Action) -> Verdict {
        self.checker.act(action)
    }

    /// Maps the step's input, unless the core ignored it.
    fn map_input(&mut self, input: &SpecInput) -> Verdict {
        let node = self.node;
        if let Some(term) = input.term().filter(|term| *term > self.spec().term) {
            let adopts = |effect: &Effect| match effect {
                Effect::Notify(Event::Role { role: RealRole::Follower, term: new }) => *new == term,
                _ => false,
            };
            if self.step.effects.iter().any(adopts) {
                self.act(Action::UpdateTerm { node, term })?;
            }
        }
        match input {
            SpecInput::Ignored | SpecInput::Term(_) => Ok(()),
            SpecInput::Bootstrap(members) => {
                let accepted = self.spec().log.is_empty() && self.step.core.last().index.0 == 1;
                if accepted { self.act(Action::Bootstrap { node, members: *members }) } else { Ok(()) }
            }
            SpecInput::Vote { voter, term } => {
                // A wiped server reports the incarnation that all initial members share, so any node of that server may
                // have sent the vote. Which node the vote counts for is checked when the candidate becomes leader.
                let RefinementChecker { state, incarnations, .. } = &*self.checker;
                let server = incarnations.owner(*voter);
                let mut votes = state.messages.votes.range((*term, 0, 0)..=(*term, NODES_MAX, NODES_MAX));
                if votes
                    .any(|(_, sender, candidate)| incarnations.owner(*sender) == server && *candidate == node)
                {
                    return Ok(());
                }
                Err(format!("s{node} receives a vote from s{voter} in term {term} that was never sent"))
            }
            SpecInput::VoteRequest { candidate, term, last } => {
                self.map_vote_request(*candidate, *term, *last)
            }
            SpecInput::Append(append) => self.map_append_request(append),
            SpecInput::Snapshot { term, last } => {
                let restores = |effect: &Effect| matches!(effect, Effect::Restore { .. });
                if !self.step.effects.iter().any(restores) {
                    return Ok(());
                }
                self.act(Action::InstallSnapshot { node, term: *term, through: last.1 })
            }
        }
    }

    fn map_vote_request(&mut self, server: usize, term: Term, last: (Term, usize)) -> Verdict {
        let node = self.node;
        let RefinementChecker { state, incarnations, .. } = &*self.checker;
        let mut requests = state.messages.vote_requests.range((term, 0)..=(term, NODES_MAX));
        let Some(((_, candidate), _)) =
            requests.find(|((_, candidate), end)| incarnations.owner(*candidate) == server && **end == last)
        else {
            return Err(format!(
                "s{node} receives a vote request from s{server} in term {term} that was never sent"
            ));
        };
        let candidate = *candidate;
        let hard_state = self.step.core.hard_state();
        let grants = hard_state.term == term
            && hard_state.voted_for.as_ref().map(number_of) == Some(server)
            && (self.spec().term, self.spec().voted_for) == (term, None);
        if grants { self.act(Action::HandleVote { node, candidate }) } else { Ok(()) }
    }

    fn map_append_request(&mut self, append: &AppendRequest) -> Verdict {
        let node = self.node;
        if !self.was_sent(append) {
            return Err(format!("s{node} receives {append:?}, which was never sent"));
        }
        let commit = self.step.effects.iter().find_map(|effect| match effect {
            Effect::Commit { through } => usize::try_from(through.0).ok(),
            _ => None,
        });
        let changes = self.step.write().is_some_and(|w| w.truncate_from.is_some() || !w.entries.is_empty());
        let follows = self.spec().term == append.term && self.spec().role != Role::Leader;
        if !follows || (commit.is_none() && !changes) {
            return Ok(());
        }
        let commit = commit.unwrap_or_else(|| self.spec().commit);
        let after = append.after.1;
        let rewrites_log = self.step.write().is_some_and(|write| write.truncate_from == Some(LogIndex(1)));
        if rewrites_log && self.spec().log.first() == append.entries.first() {
            self.act(Action::AdoptBootstrapEntry { node })?;
        }
        // A server at its memory limit accepts only a prefix of the request, as if the request had been that short.
        let log_len = usize::try_from(self.step.core.last().index.0).unwrap_or(usize::MAX);
        let through = append.through().min(log_len).max(after);
        self.act(Action::HandleAppend { node, term: append.term, after, through, commit })
    }

    fn was_sent(&self, append: &AppendRequest) -> bool {
        let Some(sent) = self.checker.state.messages.appends.get(&append.term) else { return false };
        let after = append.after.1;
        let through = append.through();
        self.checker.incarnations.owner(sent.leader) == append.leader
            && through <= sent.log.len()
            && append.commit <= sent.commit
            && last(&sent.log[..after]) == append.after
            && sent.log[after..through] == append.entries
    }

    fn map_effect(&mut self, effect: &Effect) -> Verdict {
        let node = self.node;
        match effect {
            Effect::Notify(Event::Role { role, term }) => self.map_role_change(*role, *term),
            Effect::Notify(Event::Configuration { index }) => {
                self.map_appends(usize::try_from(index.0).unwrap_or(usize::MAX))
            }
            Effect::Commit { through } => {
                let to = usize::try_from(through.0).unwrap_or(usize::MAX);
                self.map_appends(to)?;
                if self.spec().commit == to { Ok(()) } else { self.act(Action::AdvanceCommit { node, to }) }
            }
            Effect::Resolve { outcome: Outcome::RestoreBegun { meta }, .. } => {
                self.act(Action::BeginRestore { node, through: index(meta.last) })
            }
            Effect::Restore { meta }
                if self.spec().role == Role::Leader && self.spec().restoring == Some(index(meta.last)) =>
            {
                self.act(Action::CompleteRestore { node })
            }
            Effect::Send { request, .. } => self.map_request(request),
            Effect::Respond { reply, response } => match self.step.received.get(reply) {
                Some(received) => self.map_response(received, response),
                None => Ok(()),
            },
            _ => Ok(()),
        }
    }

    fn map_role_change(&mut self, role: RealRole, term: Term) -> Verdict {
        let node = self.node;
        let (spec_term, spec_role) = (self.spec().term, self.spec().role);
        match role {
            RealRole::Leader => {
                let own_vote = (spec_term, node, node);
                if !self.checker.state.messages.votes.contains(&own_vote) {
                    self.act(Action::RequestVote { node })?;
                }
                self.act(Action::BecomeLeader { node })
            }
            RealRole::Candidate if term > spec_term => self.act(Action::Timeout { node }),
            RealRole::Follower if term > spec_term => self.act(Action::UpdateTerm { node, term }),
            RealRole::Follower if spec_role != Role::Follower => {
                self.map_appends(usize::MAX)?;
                self.act(Action::StepDown { node })
            }
            // Requesting pre-votes changes nothing.
            RealRole::Candidate | RealRole::Follower => Ok(()),
        }
    }

    /// Maps the entries that a leader writes in this step, up to an index.
    fn map_appends(&mut self, through: usize) -> Verdict {
        let node = self.node;
        while self.spec().role == Role::Leader {
            let next = self.spec().log.len() + 1;
            let entry = next.checked_sub(self.first_index).and_then(|at| self.written.get(at)).copied();
            let Some(entry) = entry.filter(|_| self.first_index > 0 && next <= through) else {
                return Ok(());
            };
            if entry.term != self.spec().term {
                return Err(format!(
                    "s{node} appends an entry of term {} while in term {}",
                    entry.term,
                    self.spec().term
                ));
            }
            let (_, current) = self.spec().members();
            self.act(match entry.content {
                Content::Data(content) => Action::ClientRequest { node, content },
                Content::Members(members) if current.is_joint() && !members.is_joint() => {
                    if members.voters != current.voters {
                        return Err(format!("s{node} leaves the joint {current:?} for {members:?}"));
                    }
                    Action::LeaveJoint { node }
                }
                Content::Members(members) => Action::ChangeConfiguration { node, members },
            })?;
        }
        Ok(())
    }

    fn map_request(&mut self, request: &Request) -> Verdict {
        let node = self.node;
        match request {
            Request::PreVote { .. } => return Ok(()),
            Request::Vote { term, last, .. } => {
                let actual = (*term, term_and_index(*last));
                if actual != (self.spec().term, self.spec().campaign_last) {
                    return Err(format!(
                        "s{node} requests votes with the wrong (term, last entry) {actual:?}: {:?}",
                        self.spec()
                    ));
                }
                return self.act(Action::RequestVote { node });
            }
            Request::Append { .. } | Request::InstallSnapshot { .. } => {
                self.map_appends(usize::MAX)?;
                self.act(Action::AppendEntries { node })?;
            }
            Request::Heartbeat { .. } | Request::TimeoutNow { .. } | Request::ReadIndex => {}
        }
        let server = self.checker.incarnations.owner(node);
        if let Some(append) = append_request_of(server, request, &mut self.checker.incarnations)
            && !self.was_sent(&append)
        {
            return Err(format!("s{node} sends {append:?}, which is not in its log"));
        }
        self.map_term(request.term())
    }

    fn map_term(&mut self, term: Option<Term>) -> Verdict {
        let node = self.node;
        match term {
            None => Ok(()),
            Some(term) if term == self.spec().term => self.act(Action::SendTerm { node, term }),
            Some(term) => Err(format!("s{node} sends term {term}, but is in term {}", self.spec().term)),
        }
    }

    fn map_response(&mut self, received: &ReceivedRequest, response: &Response) -> Verdict {
        let node = self.node;
        if let Response::PreVote { term, .. } | Response::ReadIndex { term, .. } = response {
            // These may carry the term that has just ended: they promise nothing that the specification models.
            return self.act(Action::SendTerm { node, term: *term });
        }
        self.map_term(response.term())?;
        match (&received.request, response) {
            (Request::Vote { .. }, Response::Vote { granted: true, .. }) => {
                let voted_for = self.spec().voted_for.map(|node| self.checker.incarnations.owner(node));
                if voted_for != Some(received.from) {
                    return Err(format!("s{node} grants s{} a vote that it did not record", received.from));
                }
                self.act(Action::SendVote { node })
            }
            (Request::Append { prev, entries, .. }, Response::Append { success: true, .. }) => {
                self.act(Action::Acknowledge { node, through: index(*prev) + entries.len() })
            }
            (Request::InstallSnapshot { meta, .. }, Response::InstallSnapshot { success: true, .. }) => {
                self.act(Action::Acknowledge { node, through: index(meta.last) })
            }
            _ => Ok(()),
        }
    }

    /// Checks that the core's state matches the specification's.
    fn check_state(&mut self) -> Verdict {
        let members = self.checker.incarnations.members(self.step.core.configuration());
        let core = self.step.core;
        let spec = self.spec();
        let node = self.node;
        let vote = core.hard_state().voted_for.as_ref().map(number_of);
        let actual = (
            core.term(),
            vote,
            core.role() == RealRole::Leader,
            term_and_index(core.last()),
            core.commit_index().0,
        );
        let voted_for = spec.voted_for.map(|node| self.checker.incarnations.owner(node));
        let expected = (spec.term, voted_for, spec.role == Role::Leader, last(&spec.log), spec.commit as u64);
        if actual != expected {
            return Err(format!(
                "s{node} has (term, vote, is leader, last entry, commit) {actual:?}, expected {expected:?}"
            ));
        }
        let in_force = (core.configuration_index().0, members);
        let (at, expected) = spec.members();
        if in_force != (at as u64, expected) {
            return Err(format!(
                "s{node} uses the configuration {in_force:?}, expected {:?}",
                (at, expected)
            ));
        }
        let from = self.first_index.max(1) - 1;
        if !self.written.is_empty() && spec.log.get(from..) != Some(&self.written[..]) {
            return Err(format!(
                "s{node} writes entries from {} that differ from the specification's",
                self.first_index
            ));
        }
        Ok(())
    }
}
