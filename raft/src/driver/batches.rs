//! [`Raft::propose_all`]: batches that wait for capacity and leave no gaps.
//!
//! A batch is split into chunks. The core appends a chunk whole or not at all, and the next chunk is proposed
//! only after the previous one was applied. So the applied commands are a prefix, whatever fails.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::handle::Raft;
use super::proposal::{Fence, Proposal};
use super::proposals::ProposalBatch;
use super::queues::{Chunk, Command};
use super::requests::replies::{Applied, ApplyReply, Batch, ProposalResult};
use super::requests::waiters::Client;
use super::state::Actor;
use crate::error::ProposeError;

/// How long batches wait while the leader frees no log capacity, for example because it cannot take a snapshot.
const CAPACITY_TIMEOUT: Duration = Duration::from_secs(30);

impl Actor {
    fn add_chunk(&self, batch: &mut ProposalBatch, chunk: Chunk) {
        if !self.is_within(chunk.fence) {
            return chunk.refuse(&ProposeError::NotLeader { leader: self.core.leader().cloned() });
        }
        batch.add(chunk.commands, [Client { appended: None, done: chunk.reply, fence: chunk.fence }]);
    }

    /// Adds a chunk to the batch, or keeps it until the core can take it.
    pub(super) fn on_chunk(&mut self, batch: &mut ProposalBatch, chunk: Chunk) {
        self.flush_if_full(batch, chunk.size());
        if self.core.is_transferring_leadership() {
            self.defer(Command::ProposeAll(chunk));
        } else if !self.backlog.chunks.is_empty() {
            self.backlog.chunks.push_back(chunk);
        } else if self.core.is_overloaded() || self.is_apply_overloaded() {
            self.backlog.deadline = self.now() + CAPACITY_TIMEOUT;
            self.backlog.chunks.push_back(chunk);
        } else {
            self.add_chunk(batch, chunk);
        }
    }

    /// Proposes waiting chunks while there is capacity. A server that no longer leads refuses them.
    pub(super) fn drain_backlog(&mut self) {
        while !self.core.is_overloaded()
            && !self.is_apply_overloaded()
            && let Some(chunk) = self.backlog.chunks.pop_front()
        {
            self.backlog.deadline = self.now() + CAPACITY_TIMEOUT;
            if self.core.is_transferring_leadership() {
                self.defer(Command::ProposeAll(chunk));
                continue;
            }
            let mut batch = ProposalBatch::default();
            self.add_chunk(&mut batch, chunk);
            self.propose(batch);
        }
        if !self.backlog.chunks.is_empty() && self.now() >= self.backlog.deadline {
            self.backlog.refuse(&ProposeError::Overloaded);
        }
    }
}

/// # Write in batches
impl Raft {
    /// Proposes many commands in order, which costs much less than one call for each. Returns one result per
    /// command, as [`Raft::propose`] would.
    ///
    /// The batch may have any size: it waits for capacity, and fails with [`ProposeError::Overloaded`] only
    /// while a user snapshot is restored, or if the leader frees no capacity for 30 s. Commands of other callers may be
    /// interleaved with those of the batch.
    ///
    /// **The applied commands are a prefix of the batch**, even if the outcome of some is unknown. To
    /// continue, propose the rest from the first command that was not applied. The one exception is a command
    /// above [`Config::command_bytes_max`](crate::Config::command_bytes_max): it fails with
    /// [`ProposeError::TooLarge`] and counts as not being part of the batch.
    ///
    /// # Cancel safety
    /// After the future is dropped, any prefix may be applied.
    pub async fn propose_all<C: Into<Proposal>>(
        &self,
        commands: impl IntoIterator<Item = C>,
    ) -> Vec<Result<Applied, ProposeError>> {
        let limit = self.inner.command_bytes_max;
        let mut commands = commands.into_iter();
        let mut next: Option<Proposal> = commands.next().map(Into::into);
        let mut results = Vec::new();
        let mut failure = self.reject_reentrant_call().err();
        loop {
            let mut chunk = Vec::new();
            let mut bytes = 0;
            let mut too_large = None;
            let fence = next.as_ref().map(|it| it.fence).unwrap_or_default();
            while chunk.len() < self.inner.batch_max
                && bytes < self.inner.chunk_bytes
                && let Some(command) = next.take_if(|it| it.fence == fence)
            {
                next = commands.next().map(Into::into);
                let size = command.size();
                if size > limit {
                    too_large = Some(Err(ProposeError::TooLarge { size, limit }));
                    break;
                }
                bytes += size;
                chunk.push((command.data, command.extensions));
            }
            if chunk.is_empty() && too_large.is_none() {
                break;
            }
            let mut chunk_results = match &failure {
                Some(error) => vec![Err(error.clone()); chunk.len()],
                None if chunk.is_empty() => Vec::new(),
                None => self.propose_chunk(chunk, fence).await,
            };
            if let Some(error) = chunk_results.iter().find_map(|result| result.as_ref().err()) {
                // If the failed command may still be applied, the later ones are reported as skipped.
                failure = Some(if error.may_be_applied() { ProposeError::Skipped } else { error.clone() });
            }
            chunk_results.extend(too_large);
            if results.is_empty() { results = chunk_results } else { results.append(&mut chunk_results) }
        }
        if results.iter().any(Result::is_err) {
            // Let the published metrics catch up before the caller sees the error.
            self.inner.views.metrics.wait_until_visible().await;
        }
        results
    }

    async fn propose_chunk(&self, commands: Vec<(Bytes, Bytes)>, fence: Fence) -> Vec<ProposalResult> {
        let count = commands.len();
        let permits = u32::try_from(count).expect("the proposal queue is smaller");
        let permit = Arc::clone(&self.inner.batch_permits).acquire_many_owned(permits).await;
        let (Ok(permit), Ok(slot)) = (permit, self.inner.commands.reserve().await) else {
            return vec![Err(ProposeError::Stopped); count];
        };
        let (batch, receiver) = Batch::new(count);
        let reply = ApplyReply::Batch(Arc::new(batch), 0..count);
        slot.send(Command::ProposeAll(Chunk { commands, fence, reply, _permit: permit }));
        receiver.await.unwrap_or_else(|_| vec![Err(ProposeError::ABANDONED); count])
    }
}
