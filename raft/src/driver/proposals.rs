//! The calls that put commands into the log, and what the actor does with them.

use std::sync::Arc;

use bytes::Bytes;
use raft_types::{EntryId, Time};
use tokio::sync::{mpsc, oneshot};

use super::Raft;
use super::actor::Actor;
use super::apply::Within;
use super::queues::Command;
use super::replies::{Answer, ApplyReply, Batch};
use super::waiters::{Client, Waiter};
use crate::core::{Input, Role};
use crate::error::ProposeError;
use crate::telemetry;

/// A command that was committed and applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    /// Its entry.
    pub id: EntryId,
    /// What the state machine answered.
    pub response: Bytes,
}

/// A command that is in the leader's log, see [`Raft::submit`]. Dropping it changes nothing.
#[derive(Debug)]
pub struct Proposed {
    /// Its entry, should it be committed.
    pub id: EntryId,
    done: oneshot::Receiver<Answer>,
    within: Within,
}

impl Proposed {
    /// Waits until the command is applied, as [`Raft::propose`] does.
    ///
    /// # Errors
    /// See [`ProposeError`]. Dropping the future does not undo the call.
    pub async fn applied(mut self) -> Result<Applied, ProposeError> {
        if self.within.is_caller() {
            // It cannot come while this waits for it.
            return self.done.try_recv().unwrap_or(Err(ProposeError::OutcomeUnknown));
        }
        self.done.await.unwrap_or(Err(ProposeError::OutcomeUnknown))
    }
}

/// What is for the log and came while leadership was being handed over. In a moment it is known who takes it.
#[derive(Default)]
pub(super) struct HeldBack {
    commands: Vec<Command>,
    bytes: usize,
    /// By then the next leader should be known.
    until: Time,
}

impl HeldBack {
    /// Tells all that the server has stopped and never took them.
    pub(super) fn turn_away(&mut self) {
        std::mem::take(&mut self.commands).into_iter().for_each(Command::turn_away);
    }
}

/// Proposals that go to the core together.
#[derive(Default)]
struct Gathered {
    commands: Vec<(Bytes, Bytes)>,
    clients: Vec<Client>,
    bytes: usize,
}

impl Gathered {
    /// Has the last command answered at this position of a batch.
    fn answer_in(&mut self, batch: &Arc<Batch>, position: usize) {
        if let Some(Client { done: ApplyReply::Of(last, positions), .. }) = self.clients.last_mut()
            && Arc::ptr_eq(last, batch)
            && positions.end == position
        {
            positions.end += 1;
        } else {
            let done = ApplyReply::Of(Arc::clone(batch), position..position + 1);
            self.clients.push(Client { placed: None, done });
        }
    }
}

impl Actor {
    /// Takes a batch of requests. Neighbouring proposals become one.
    pub(super) fn on_commands(&mut self, commands: &mut Vec<Command>) {
        let mut gathered = Gathered::default();
        self.take_held_back();
        for command in commands.drain(..) {
            match command {
                Command::Propose { data, extensions, client } => {
                    self.gather(&mut gathered, data, extensions);
                    gathered.clients.push(client);
                }
                Command::ProposeAll { commands, batch, .. } => {
                    gathered.commands.reserve(commands.len());
                    for (position, data) in commands {
                        self.gather(&mut gathered, data, Bytes::new());
                        gathered.answer_in(&batch, position);
                    }
                }
                other => {
                    self.propose(std::mem::take(&mut gathered));
                    self.on_command(other);
                }
            }
        }
        self.propose(gathered);
    }

    /// Adds a proposal, as far as one append request carries them: the core looks at its limits once for
    /// each.
    fn gather(&mut self, gathered: &mut Gathered, data: Bytes, extensions: Bytes) {
        let size = data.len() + extensions.len();
        if gathered.bytes + size > self.config.append_bytes_max {
            self.propose(std::mem::take(gathered));
        }
        gathered.bytes += size;
        gathered.commands.push((data, extensions));
    }

    fn propose(&mut self, Gathered { commands, clients, .. }: Gathered) {
        if self.core.is_handing_over() {
            let clients = clients.into_iter().flat_map(Client::one_by_one);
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
        if held.commands.len() >= self.config.proposal_queue
            || held.bytes >= self.config.uncommitted_bytes_max
        {
            return command.refuse(ProposeError::Overloaded);
        }
        if held.commands.is_empty() {
            held.until = until;
        }
        held.bytes += command.log_bytes();
        held.commands.push(command);
    }

    /// Gives the core what was held back: this server leads on, or can say who does.
    pub(super) fn take_held_back(&mut self) {
        if self.held_back.commands.is_empty() || self.core.is_handing_over() {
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
    /// Replicates a command and applies it. Done once the state machine **of this server** has applied it.
    ///
    /// While leadership is being handed over the command waits until it is known who takes it.
    ///
    /// Resolves exactly once: done, certainly not applied, or unknown ([`ProposeError::may_be_applied`]); at
    /// the latest when the server has stopped. A deadline is `tokio::time::timeout` around it; one that
    /// passed leaves the outcome unknown. For a command that must take effect once however often it is tried,
    /// see [`crate::sessions`].
    ///
    /// # Errors
    /// See [`ProposeError`]. Dropping the future does not undo the call.
    pub async fn propose(&self, command: impl Into<Bytes>) -> Result<Applied, ProposeError> {
        self.propose_with(command, Bytes::new()).await
    }

    /// Like [`Raft::propose`], with opaque bytes beside the command.
    ///
    /// # Errors
    /// See [`ProposeError`]. Dropping the future does not undo the call.
    pub async fn propose_with(
        &self,
        command: impl Into<Bytes>,
        extensions: Bytes,
    ) -> Result<Applied, ProposeError> {
        self.refuse_state_machine()?;
        let done = self.queue(command.into(), extensions, None)?;
        self.answer(done.await.unwrap_or(Err(ProposeError::OutcomeUnknown))).await
    }

    /// Proposes many commands at once, which costs much less than one call for each. They stand in the log in
    /// this order, and each is answered as by [`Raft::propose`], at its place: one may fail and the next be
    /// applied. Of those that failed [`ProposeError::may_be_applied`] says which may take effect yet.
    ///
    /// A batch longer than [`Config::proposal_queue`](crate::Config::proposal_queue) is proposed piece by
    /// piece. Dropping the future does not undo the call.
    pub async fn propose_all<C: Into<Bytes>>(
        &self,
        commands: impl IntoIterator<Item = C>,
    ) -> Vec<Result<Applied, ProposeError>> {
        let mut commands = commands.into_iter().map(Into::into);
        let mut answers = Vec::new();
        loop {
            let piece: Vec<Bytes> = commands.by_ref().take(self.inner.batch_max).collect();
            if piece.is_empty() {
                break;
            }
            match self.propose_piece(piece).await {
                first if answers.is_empty() => answers = first,
                more => answers.extend(more),
            }
        }
        if answers.iter().any(Result::is_err) {
            self.inner.views.metrics.shown().await;
        }
        answers
    }

    async fn propose_piece(&self, commands: Vec<Bytes>) -> Vec<Answer> {
        let count = commands.len();
        let done = self.refuse_state_machine().and_then(|()| self.queue_all(commands));
        match done {
            // The batch answers when it is dropped, whatever happens.
            Ok(done) => done.await.unwrap_or_else(|_| vec![Err(ProposeError::OutcomeUnknown); count]),
            Err(error) => vec![Err(error); count],
        }
    }

    fn queue_all(&self, commands: Vec<Bytes>) -> Result<oneshot::Receiver<Vec<Answer>>, ProposeError> {
        let room = Arc::clone(&self.inner.batched);
        let wanted = u32::try_from(commands.len()).unwrap_or(u32::MAX);
        let room = room.try_acquire_many_owned(wanted).map_err(|_| ProposeError::Overloaded)?;
        let (batch, done) = Batch::new(commands.len());
        let limit = self.inner.command_bytes_max;
        let fits = |(position, command): &(usize, Bytes)| {
            let size = command.len();
            if size > limit {
                batch.set(*position, Err(ProposeError::TooLarge { size, limit }));
            }
            size <= limit
        };
        let mut fitting = Vec::with_capacity(commands.len());
        fitting.extend(commands.into_iter().enumerate().filter(fits));
        self.queue_now(Command::ProposeAll { commands: fitting, batch: Arc::new(batch), _room: room })?;
        Ok(done)
    }

    /// Puts a command into the log and answers where it stands there, as soon as it does; it may never be
    /// committed. Whoever is interested can wait with [`Proposed::applied`].
    ///
    /// # Errors
    /// See [`ProposeError`]; certainly not applied unless [`ProposeError::may_be_applied`]. Dropping the
    /// future does not undo the call.
    pub async fn submit(&self, command: impl Into<Bytes>) -> Result<Proposed, ProposeError> {
        let (placed, place) = oneshot::channel();
        let done = self.queue(command.into(), Bytes::new(), Some(placed))?;
        match place.await {
            Ok(id) => Ok(Proposed { id, done, within: self.inner.views.within }),
            // The reason was sent before.
            Err(_) => {
                let why = done.await.ok().and_then(Result::err).unwrap_or(ProposeError::OutcomeUnknown);
                self.answer(Err(why)).await
            }
        }
    }

    /// Waits until everything proposed before is applied on this server, by way of an entry in the log.
    ///
    /// # Errors
    /// See [`ProposeError`]. Dropping the future does not undo the call.
    pub async fn barrier(&self) -> Result<EntryId, ProposeError> {
        self.refuse_state_machine()?;
        let (reply, done) = oneshot::channel();
        self.queue_now(Command::Barrier { reply: ApplyReply::One(reply) })?;
        let done = done.await.unwrap_or(Err(ProposeError::OutcomeUnknown));
        self.answer(done.map(|applied| applied.id)).await
    }

    /// It would wait for itself.
    fn refuse_state_machine(&self) -> Result<(), ProposeError> {
        if self.inner.views.within.is_caller() { Err(ProposeError::WithinStateMachine) } else { Ok(()) }
    }

    fn queue(
        &self,
        data: Bytes,
        extensions: Bytes,
        placed: Option<oneshot::Sender<EntryId>>,
    ) -> Result<oneshot::Receiver<Answer>, ProposeError> {
        let size = data.len() + extensions.len();
        let limit = self.inner.command_bytes_max;
        if size > limit {
            return Err(ProposeError::TooLarge { size, limit });
        }
        let (done, receiver) = oneshot::channel();
        let client = Client { placed, done: ApplyReply::One(done) };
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
