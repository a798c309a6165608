//! [`Raft::propose_all`]: batches that wait for capacity and leave no gaps.
//!
//! A batch is cut into pieces. The core appends a piece whole or not at all, and the next piece is proposed
//! only after the previous one was applied. So the applied commands are a prefix, whatever fails.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::handle::Raft;
use super::proposals::Gathered;
use super::queues::{Command, Piece};
use super::requests::replies::{Answer, Applied, ApplyReply, Batch};
use super::requests::waiters::Client;
use super::state::Actor;
use crate::error::ProposeError;

/// How long batches wait for a leader that frees no capacity, for example because it cannot take a snapshot.
const CAPACITY_TIMEOUT: Duration = Duration::from_secs(30);

impl Piece {
    fn add_to(self, gathered: &mut Gathered) {
        let commands = self.commands.into_iter().map(|data| (data, Bytes::new()));
        gathered.add(commands, [Client { placed: None, done: self.reply, term: None }]);
    }
}

impl Actor {
    /// Gathers a piece, or keeps it until the core can take it.
    pub(super) fn on_piece(&mut self, gathered: &mut Gathered, piece: Piece) {
        self.reserve(gathered, piece.commands.iter().map(Bytes::len).sum());
        if self.core.is_transferring_leadership() {
            self.hold_back(Command::ProposeAll(piece));
        } else if !self.backlog.pieces.is_empty() {
            self.backlog.pieces.push_back(piece);
        } else if self.core.is_overloaded() {
            self.backlog.deadline = self.now() + CAPACITY_TIMEOUT;
            self.backlog.pieces.push_back(piece);
        } else {
            piece.add_to(gathered);
        }
    }

    /// Proposes waiting pieces while there is capacity. A server that no longer leads refuses them.
    pub(super) fn drain_backlog(&mut self) {
        while !self.core.is_overloaded()
            && let Some(piece) = self.backlog.pieces.pop_front()
        {
            self.backlog.deadline = self.now() + CAPACITY_TIMEOUT;
            if self.core.is_transferring_leadership() {
                self.hold_back(Command::ProposeAll(piece));
                continue;
            }
            let mut gathered = Gathered::default();
            piece.add_to(&mut gathered);
            self.propose(gathered);
        }
        if !self.backlog.pieces.is_empty() && self.now() >= self.backlog.deadline {
            self.backlog.refuse(&ProposeError::Overloaded);
        }
    }
}

impl Raft {
    /// Proposes many commands in order, which costs much less than one call for each. Returns one result per
    /// command, as [`Raft::propose`] would.
    ///
    /// The batch may have any size: it waits for capacity, and fails with [`ProposeError::Overloaded`] only
    /// during a restore or if the leader frees none for 30 s. Commands of other callers may come in between.
    ///
    /// **The applied commands are a prefix of the batch**, also among those whose outcome is unknown. To
    /// continue, propose the rest from the first command that was not applied. The one exception is a command
    /// above [`Config::command_bytes_max`](crate::Config::command_bytes_max): it fails with
    /// [`ProposeError::TooLarge`] and counts as not being part of the batch.
    ///
    /// # Cancel safety
    /// After the future is dropped, any prefix may be applied.
    pub async fn propose_all<C: Into<Bytes>>(
        &self,
        commands: impl IntoIterator<Item = C>,
    ) -> Vec<Result<Applied, ProposeError>> {
        let limit = self.inner.command_bytes_max;
        let mut commands = commands.into_iter().map(Into::into);
        let mut answers = Vec::new();
        let mut failure = self.refuse_state_machine().err();
        loop {
            let (mut piece, mut bytes, mut too_large) = (Vec::new(), 0, None);
            while piece.len() < self.inner.batch_max
                && bytes < self.inner.piece_bytes
                && let Some(command) = commands.next()
            {
                let size = Bytes::len(&command);
                if size > limit {
                    too_large = Some(Err(ProposeError::TooLarge { size, limit }));
                    break;
                }
                bytes += size;
                piece.push(command);
            }
            if piece.is_empty() && too_large.is_none() {
                break;
            }
            let mut results = match &failure {
                Some(error) => vec![Err(error.clone()); piece.len()],
                None if piece.is_empty() => Vec::new(),
                None => self.propose_piece(piece).await,
            };
            if let Some(error) = results.iter().find_map(|result| result.as_ref().err()) {
                failure = Some(if error.may_be_applied() { ProposeError::Skipped } else { error.clone() });
            }
            results.extend(too_large);
            if answers.is_empty() { answers = results } else { answers.append(&mut results) }
        }
        if answers.iter().any(Result::is_err) {
            self.inner.views.metrics.shown().await;
        }
        answers
    }

    async fn propose_piece(&self, commands: Vec<Bytes>) -> Vec<Answer> {
        let count = commands.len();
        let wanted = u32::try_from(count).expect("the proposal queue is smaller");
        let permit = Arc::clone(&self.inner.batched).acquire_many_owned(wanted).await;
        let (Ok(permit), Ok(slot)) = (permit, self.inner.commands.reserve().await) else {
            return vec![Err(ProposeError::Stopped); count];
        };
        let (batch, done) = Batch::new(count);
        let reply = ApplyReply::Of(Arc::new(batch), 0..count);
        slot.send(Command::ProposeAll(Piece { commands, reply, _permit: permit }));
        done.await.unwrap_or_else(|_| vec![Err(ProposeError::OutcomeUnknown); count])
    }
}
