//! The proposal API of [`Raft`], and the actor's handling of proposals.

use bytes::Bytes;
use raft_types::{EntryId, Term};
use tokio::sync::{mpsc, oneshot};

use super::apply::ReentryGuard;
use super::handle::Raft;
use super::queues::Command;
use super::requests::replies::{Answer, Applied, ApplyReply};
use super::requests::waiters::{Client, Waiter};
use super::state::Actor;
use crate::core::{Input, Role};
use crate::error::ProposeError;
use crate::telemetry;

/// A command that is in the leader's log, see [`Raft::submit`]. Dropping it changes nothing.
#[derive(Debug)]
pub struct Proposed {
    /// Its entry, if it is committed.
    pub id: EntryId,
    done: oneshot::Receiver<Answer>,
    within: ReentryGuard,
}

impl Proposed {
    /// Waits until the command is applied, as [`Raft::propose`] does.
    ///
    /// # Errors
    /// See [`ProposeError`]. Dropping the future does not undo the call.
    pub async fn applied(mut self) -> Result<Applied, ProposeError> {
        if self.within.is_caller() {
            // Waiting here would block the state machine that must produce the result.
            return self.done.try_recv().unwrap_or(Err(ProposeError::OutcomeUnknown));
        }
        self.done.await.unwrap_or(Err(ProposeError::OutcomeUnknown))
    }
}

/// Proposals that go to the core together.
#[derive(Default)]
pub(super) struct Gathered {
    commands: Vec<(Bytes, Bytes)>,
    clients: Vec<Client>,
    bytes: usize,
}

impl Gathered {
    /// Adds commands, each with its extensions, and the clients that wait for them.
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
        let mut gathered = Gathered::default();
        self.take_held_back();
        for command in commands.drain(..) {
            match command {
                Command::Propose { .. } | Command::ProposeAll(_) if self.repair.is_quarantined => {
                    let leader = self.core.leader().filter(|leader| *leader != self.core.me()).cloned();
                    command.refuse(ProposeError::NotLeader { leader });
                }
                Command::Propose { client, .. }
                    if client.term.is_some_and(|term| term != self.core.term()) =>
                {
                    client.refuse(ProposeError::NotLeader { leader: self.core.leader().cloned() });
                }
                Command::Propose { data, extensions, client } => {
                    self.reserve(&mut gathered, data.len() + extensions.len());
                    gathered.add([(data, extensions)], [client]);
                }
                Command::ProposeAll(piece) => self.on_piece(&mut gathered, piece),
                other => {
                    self.propose(std::mem::take(&mut gathered));
                    self.on_command(other);
                }
            }
        }
        self.propose(gathered);
    }

    /// Proposes what was gathered if `size` more bytes would not fit into one append request. The core checks
    /// its limits once per proposal.
    pub(super) fn reserve(&mut self, gathered: &mut Gathered, size: usize) {
        if gathered.bytes + size > self.config.append_bytes_max {
            self.propose(std::mem::take(gathered));
        }
    }

    pub(super) fn propose(&mut self, Gathered { commands, clients, .. }: Gathered) {
        if self.core.is_transferring_leadership() {
            // During a transfer no piece of a batch is gathered, so each client has one command.
            for ((data, extensions), client) in commands.into_iter().zip(clients) {
                self.hold_back(Command::Propose { data, extensions, client });
            }
        } else if !commands.is_empty() {
            metrics::counter!(telemetry::APPLY).increment(commands.len() as u64);
            let request = self.wait(Waiter::Proposals(clients));
            self.step(Input::Propose { request, commands });
            self.settle();
        }
    }

    pub(super) fn hold_back(&mut self, command: Command) {
        let until = self.now() + 2 * self.config.election_timeout;
        let held = &mut self.held_back;
        let full = held.commands.len() >= self.config.proposal_queue
            || held.bytes >= self.config.uncommitted_bytes_max;
        // Pieces of batches are bounded by the permits that they hold.
        if full && !matches!(command, Command::ProposeAll(_)) {
            return command.refuse(ProposeError::Overloaded);
        }
        if held.commands.is_empty() {
            held.until = until;
        }
        held.bytes += command.log_bytes();
        held.commands.push(command);
    }

    /// Submits the held proposals once this server remains the leader or knows the new one.
    pub(super) fn take_held_back(&mut self) {
        if self.held_back.commands.is_empty() || self.core.is_transferring_leadership() {
            return;
        }
        let decided = self.core.role() == Role::Leader || self.core.leader().is_some();
        if decided || self.core.storage_failed() || self.now() >= self.held_back.until {
            let mut commands = std::mem::take(&mut self.held_back).commands;
            self.on_commands(&mut commands);
        }
    }
}

impl Raft {
    /// Replicates a command and applies it. Resolves once the state machine **of this server** has applied
    /// it.
    ///
    /// During a leadership transfer, the command waits until the next leader is known.
    ///
    /// Resolves at the latest when the server stops, as applied, certainly not applied, or unknown
    /// ([`ProposeError::may_be_applied`]). For a deadline, wrap it in `tokio::time::timeout`; after a timeout
    /// the outcome is unknown. To apply a command exactly once despite retries, see [`crate::sessions`].
    ///
    /// # Errors
    /// See [`ProposeError`]. Dropping the future does not undo the call.
    pub async fn propose(&self, command: impl Into<Bytes>) -> Result<Applied, ProposeError> {
        self.propose_with(command, Bytes::new()).await
    }

    /// Like [`Raft::propose`], with opaque bytes attached to the command.
    ///
    /// # Errors
    /// See [`ProposeError`]. Dropping the future does not undo the call.
    pub async fn propose_with(
        &self,
        command: impl Into<Bytes>,
        extensions: Bytes,
    ) -> Result<Applied, ProposeError> {
        self.send_proposal(command.into(), extensions, None).await
    }

    /// Like [`Raft::propose_with`], but only while this server leads in `term`. Use it for a command that rests on a
    /// decision made as leader, which another leader may have overtaken.
    ///
    /// # Errors
    /// [`ProposeError::NotLeader`] in any other term, even if this server leads again.
    pub async fn propose_in_term(
        &self,
        term: Term,
        command: impl Into<Bytes>,
        extensions: Bytes,
    ) -> Result<Applied, ProposeError> {
        self.send_proposal(command.into(), extensions, Some(term)).await
    }

    async fn send_proposal(
        &self,
        data: Bytes,
        extensions: Bytes,
        term: Option<Term>,
    ) -> Result<Applied, ProposeError> {
        self.refuse_state_machine()?;
        let done = self.queue(data, extensions, None, term)?;
        self.answer(done.await.unwrap_or(Err(ProposeError::OutcomeUnknown))).await
    }

    /// Appends a command to the log and returns its position immediately; it may never be committed. Use
    /// [`Proposed::applied`] to wait for the result.
    ///
    /// # Errors
    /// See [`ProposeError`]; certainly not applied unless [`ProposeError::may_be_applied`]. Dropping the
    /// future does not undo the call.
    pub async fn submit(&self, command: impl Into<Bytes>) -> Result<Proposed, ProposeError> {
        let (placed, place) = oneshot::channel();
        let done = self.queue(command.into(), Bytes::new(), Some(placed), None)?;
        match place.await {
            Ok(id) => Ok(Proposed { id, done, within: self.inner.views.within }),
            // The reason was sent before.
            Err(_) => {
                let why = done.await.ok().and_then(Result::err).unwrap_or(ProposeError::OutcomeUnknown);
                self.answer(Err(why)).await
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
        self.refuse_state_machine()?;
        let (reply, done) = oneshot::channel();
        self.queue_now(Command::Barrier { extensions, reply: ApplyReply::One(reply) })?;
        let done = done.await.unwrap_or(Err(ProposeError::OutcomeUnknown));
        self.answer(done.map(|applied| applied.id)).await
    }

    /// Rejects calls from this server's state machine, which would deadlock.
    pub(super) fn refuse_state_machine(&self) -> Result<(), ProposeError> {
        if self.inner.views.within.is_caller() { Err(ProposeError::WithinStateMachine) } else { Ok(()) }
    }

    fn queue(
        &self,
        data: Bytes,
        extensions: Bytes,
        placed: Option<oneshot::Sender<EntryId>>,
        term: Option<Term>,
    ) -> Result<oneshot::Receiver<Answer>, ProposeError> {
        let size = data.len() + extensions.len();
        let limit = self.inner.command_bytes_max;
        if size > limit {
            return Err(ProposeError::TooLarge { size, limit });
        }
        let (done, receiver) = oneshot::channel();
        let client = Client { placed, done: ApplyReply::One(done), term };
        self.queue_now(Command::Propose { data, extensions, client })?;
        Ok(receiver)
    }

    fn queue_now(&self, command: Command) -> Result<(), ProposeError> {
        self.inner.commands.try_send(command).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => ProposeError::Overloaded,
            mpsc::error::TrySendError::Closed(_) => ProposeError::Stopped,
        })
    }
}
