//! The proposal API of [`Raft`], and how the actor handles proposals.

use bytes::Bytes;
use raft_types::EntryId;
use tokio::sync::{mpsc, oneshot};

use super::apply::ReentryGuard;
use super::handle::Raft;
use super::proposal::{Fence, Proposal};
use super::queues::Command;
use super::requests::replies::{Applied, ApplyReply, ProposalResult};
use super::requests::waiters::{Client, Waiter};
use super::state::Actor;
use crate::core::landmark::is_client_write;
use crate::core::{EntryKind, Input, Role};
use crate::error::ProposeError;
use crate::telemetry;

/// A command that is in the leader's log, see [`Raft::submit`]. Dropping it changes nothing.
#[derive(Debug)]
pub struct Proposed {
    /// The id that its entry will have if it is committed.
    pub id: EntryId,
    done: oneshot::Receiver<ProposalResult>,
    reentry_guard: ReentryGuard,
}

impl Proposed {
    /// Waits until the command is applied, as [`Raft::propose`] does.
    ///
    /// # Errors
    /// See [`ProposeError`]. Dropping the future does not undo the call.
    pub async fn applied(mut self) -> Result<Applied, ProposeError> {
        if self.reentry_guard.is_caller() {
            // Waiting here would block the state machine that must produce the result.
            return self
                .done
                .try_recv()
                .unwrap_or(Err(ProposeError::unknown("a state machine cannot wait for its own server")));
        }
        self.done.await.unwrap_or(Err(ProposeError::ABANDONED))
    }
}

/// Proposals that go to the core together.
#[derive(Default)]
pub(super) struct ProposalBatch {
    commands: Vec<(Bytes, Bytes)>,
    clients: Vec<Client>,
    bytes: usize,
}

impl ProposalBatch {
    pub(super) fn add(
        &mut self,
        commands: impl IntoIterator<Item = (Bytes, Bytes)>,
        clients: impl IntoIterator<Item = Client>,
    ) {
        let sized =
            commands.into_iter().inspect(|(data, extensions)| self.bytes += data.len() + extensions.len());
        self.commands.extend(sized);
        self.clients.extend(clients);
    }
}

impl Actor {
    /// Handles a batch of requests, merging adjacent proposals.
    pub(super) fn on_commands(&mut self, commands: &mut Vec<Command>) {
        let mut batch = ProposalBatch::default();
        let mut reads = Vec::new();
        self.resubmit_deferred();
        for command in commands.drain(..) {
            match command {
                Command::Propose { .. } | Command::ProposeAll(_) if self.repair.is_quarantined() => {
                    let leader = self.core.leader().filter(|leader| *leader != self.core.me()).cloned();
                    command.refuse(ProposeError::NotLeader { leader });
                }
                Command::Propose { client, .. } if !self.is_within(client.fence) => {
                    client.refuse(ProposeError::NotLeader { leader: self.core.leader().cloned() });
                }
                // The core would refuse the whole batch, with the cluster's own commands.
                Command::Propose { ref extensions, .. }
                    if self.core.awaits_choice() && is_client_write(&EntryKind::Command, extensions) =>
                {
                    command.refuse(ProposeError::AwaitsChoice);
                }
                Command::Propose { ref extensions, .. }
                    if self.is_apply_overloaded() && is_client_write(&EntryKind::Command, extensions) =>
                {
                    command.refuse(ProposeError::Overloaded);
                }
                Command::Propose { data, extensions, client } => {
                    self.flush_if_full(&mut batch, data.len() + extensions.len());
                    batch.add([(data, extensions)], [client]);
                }
                Command::ProposeAll(chunk) => self.on_chunk(&mut batch, chunk),
                Command::Read { reply } => reads.push(reply),
                other => {
                    self.propose(std::mem::take(&mut batch));
                    self.on_command(other);
                }
            }
        }
        self.propose(batch);
        // One by one, the first read would start a round of heartbeats, and all others would wait for a second round.
        if !reads.is_empty() {
            let request = self.add_waiter(Waiter::Reads(reads));
            self.step(Input::Read { request });
        }
    }

    pub(super) fn is_within(&self, Fence { term, restored_index }: Fence) -> bool {
        term.is_none_or(|term| term == self.core.term())
            && restored_index.is_none_or(|index| index == self.core.restored_index())
    }

    /// Proposes the batch if `size` more bytes would not fit into one append request. The core checks
    /// its limits once per proposal.
    pub(super) fn flush_if_full(&mut self, batch: &mut ProposalBatch, size: usize) {
        if batch.bytes + size > self.config.append_bytes_max {
            self.propose(std::mem::take(batch));
        }
    }

    pub(super) fn propose(&mut self, ProposalBatch { commands, clients, .. }: ProposalBatch) {
        if self.core.is_transferring_leadership() {
            // Chunks of `propose_all` are deferred separately during a transfer, so each client has one command.
            for ((data, extensions), client) in commands.into_iter().zip(clients) {
                self.defer(Command::Propose { data, extensions, client });
            }
        } else if !commands.is_empty() {
            metrics::counter!(telemetry::APPLY).increment(commands.len() as u64);
            let request = self.add_waiter(Waiter::Proposals(clients));
            self.step(Input::Propose { request, commands });
            self.drain_effects();
        }
    }

    /// Holds a proposal back until a leadership transfer has ended.
    pub(super) fn defer(&mut self, command: Command) {
        let until = self.now() + 2 * self.config.election_timeout;
        let deferred = &mut self.deferred;
        let full = deferred.commands.len() >= self.config.proposal_queue
            || deferred.bytes >= self.config.uncommitted_bytes_max;
        // Chunks need no limit here: each holds semaphore permits for its share of the proposal queue.
        if full && !matches!(command, Command::ProposeAll(_)) {
            return command.refuse(ProposeError::Overloaded);
        }
        if deferred.commands.is_empty() {
            deferred.until = until;
        }
        deferred.bytes += command.log_bytes();
        deferred.commands.push(command);
    }

    /// Submits the deferred proposals once this server remains the leader or knows the new one.
    pub(super) fn resubmit_deferred(&mut self) {
        if self.deferred.commands.is_empty() || self.core.is_transferring_leadership() {
            return;
        }
        let is_leader_known = self.core.role() == Role::Leader || self.core.leader().is_some();
        if is_leader_known || self.core.storage_failed() || self.now() >= self.deferred.until {
            let mut commands = std::mem::take(&mut self.deferred).commands;
            self.on_commands(&mut commands);
        }
    }
}

/// # Write
impl Raft {
    /// Replicates a command and applies it. Resolves once the state machine **of this server** has applied
    /// it.
    ///
    /// Only the leader accepts it; [`Raft::propose_to_leader`] works on any server. During a leadership transfer, the command waits until the next leader is known.
    ///
    /// Resolves at the latest when the server stops, as applied, certainly not applied, or unknown
    /// ([`ProposeError::may_be_applied`]). For a deadline, wrap it in `tokio::time::timeout`; after a timeout
    /// the outcome is unknown. To apply a command exactly once despite retries, see [`crate::sessions`].
    ///
    /// # Errors
    /// See [`ProposeError`]. Dropping the future does not undo the call.
    pub async fn propose(&self, command: impl Into<Proposal>) -> Result<Applied, ProposeError> {
        self.reject_reentrant_call()?;
        let done = self.queue(command.into(), None)?;
        self.sync_metrics_on_error(done.await.unwrap_or(Err(ProposeError::ABANDONED))).await
    }

    /// Short for [`Raft::propose`] with [`Proposal::with_extensions`].
    ///
    /// # Errors
    /// See [`ProposeError`]. Dropping the future does not undo the call.
    pub async fn propose_with(
        &self,
        command: impl Into<Bytes>,
        extensions: Bytes,
    ) -> Result<Applied, ProposeError> {
        self.propose(Proposal::new(command).with_extensions(extensions)).await
    }

    /// Appends a command to the log and returns its position immediately; it may never be committed. Use
    /// [`Proposed::applied`] to wait for the result.
    ///
    /// # Errors
    /// See [`ProposeError`]; certainly not applied unless [`ProposeError::may_be_applied`]. Dropping the
    /// future does not undo the call.
    pub async fn submit(&self, command: impl Into<Proposal>) -> Result<Proposed, ProposeError> {
        let (appended, position) = oneshot::channel();
        let done = self.queue(command.into(), Some(appended))?;
        match position.await {
            Ok(id) => Ok(Proposed { id, done, reentry_guard: self.inner.views.reentry_guard }),
            // The proposal was refused, and the error is already in `done`.
            Err(_) => {
                let error = done.await.ok().and_then(Result::err).unwrap_or(ProposeError::ABANDONED);
                self.sync_metrics_on_error(Err(error)).await
            }
        }
    }

    /// Waits until everything proposed before is applied on this server, by appending a barrier entry.
    ///
    /// # Errors
    /// See [`ProposeError`]. Dropping the future does not undo the call.
    pub async fn barrier(&self) -> Result<EntryId, ProposeError> {
        self.barrier_with(Bytes::new()).await
    }

    pub(super) async fn barrier_with(&self, extensions: Bytes) -> Result<EntryId, ProposeError> {
        self.reject_reentrant_call()?;
        let (reply, done) = oneshot::channel();
        queue_now(&self.inner.commands, Command::Barrier { extensions, reply: ApplyReply::One(reply) })?;
        let done = done.await.unwrap_or(Err(ProposeError::ABANDONED));
        self.sync_metrics_on_error(done.map(|applied| applied.id)).await
    }

    /// Rejects calls from this server's state machine, which would deadlock.
    pub(super) fn reject_reentrant_call(&self) -> Result<(), ProposeError> {
        if self.inner.views.reentry_guard.is_caller() {
            Err(ProposeError::WithinStateMachine)
        } else {
            Ok(())
        }
    }

    fn queue(
        &self,
        Proposal { data, extensions, fence }: Proposal,
        appended: Option<oneshot::Sender<EntryId>>,
    ) -> Result<oneshot::Receiver<ProposalResult>, ProposeError> {
        check_size(data.len() + extensions.len(), self.inner.command_bytes_max)?;
        let (done, receiver) = oneshot::channel();
        let client = Client { appended, done: ApplyReply::One(done), fence };
        queue_now(&self.inner.commands, Command::Propose { data, extensions, client })?;
        Ok(receiver)
    }
}

pub(super) const fn check_size(size: usize, limit: usize) -> Result<(), ProposeError> {
    if size > limit { Err(ProposeError::TooLarge { size, limit }) } else { Ok(()) }
}

pub(super) fn queue_now(commands: &mpsc::Sender<Command>, command: Command) -> Result<(), ProposeError> {
    commands.try_send(command).map_err(|error| match error {
        mpsc::error::TrySendError::Full(_) => ProposeError::Overloaded,
        mpsc::error::TrySendError::Closed(_) => ProposeError::Stopped,
    })
}
