//! Reads the log on disk in the background, for followers, the state machine and the application.

use std::sync::Arc;

use raft_types::LogIndex;

use super::executor::{Operation, catch_panic};
use super::handle::Raft;
use super::queues::{Command, EntryReply, Report};
use super::state::Actor;
use crate::config::Config;
use crate::core::{Consumer, Entry, Fetch, FetchError, Input, LogDamage};
use crate::error::EntryError;
use crate::storage::StorageError;

/// The calls of [`Raft::entry`] that may wait for the disk.
const LOOKUPS_MAX: usize = 1024;

/// A user who has lowered the threshold expects no more than this in memory.
pub(super) fn cache_limit(config: &Config, bytes: usize) -> usize {
    bytes.min((config.snapshot_threshold_bytes / 2).saturating_mul(3))
}

/// # Read the log
impl Raft {
    /// Changes [`RaftBuilder::log_cache_bytes`](crate::RaftBuilder::log_cache_bytes) on the running server.
    pub async fn set_log_cache_bytes(&self, bytes: usize) {
        let _ = self.inner.commands.send(Command::ResizeCache { bytes }).await;
    }

    /// Reads a committed entry from this server's log, in any role. Consecutive indexes share their reads of the disk.
    ///
    /// # Errors
    /// See [`EntryError`].
    #[doc(alias = "GetLog")]
    pub async fn entry(&self, index: LogIndex) -> Result<Entry, EntryError> {
        self.request(|reply| Command::Entry { index, reply }).await.unwrap_or(Err(EntryError::Stopped))
    }
}

impl Actor {
    pub(super) fn resize_cache(&mut self, bytes: usize) {
        if self.log_reader.is_some() {
            self.core.set_cache_limit(cache_limit(&self.config, bytes));
        }
    }

    pub(super) fn look_up(&mut self, index: LogIndex, reply: EntryReply) {
        if let Some(result) = self.look_up_in_memory(index) {
            let _ = reply.send(result);
        } else if self.lookups.len() >= LOOKUPS_MAX {
            let _ = reply.send(Err(EntryError::Overloaded));
        } else {
            self.lookups.push_back((index, reply));
        }
    }

    fn look_up_in_memory(&self, index: LogIndex) -> Option<Result<Entry, EntryError>> {
        let (first, commit) = (self.core.first_index(), self.core.commit_index());
        if self.core.storage_failed() {
            Some(Err(EntryError::Stopped))
        } else if index < first {
            Some(Err(EntryError::Compacted { first }))
        } else if index > commit {
            Some(Err(EntryError::NotCommitted { commit }))
        } else {
            self.core.entries(index, index, 0).pop().map(Ok)
        }
    }

    pub(super) fn serve_lookups(&mut self) {
        while let Some(&(index, _)) = self.lookups.front()
            && let Some(result) = self
                .look_up_in_memory(index)
                .or_else(|| self.core.read_committed(Consumer::Application, index, index, 0).pop().map(Ok))
            && let Some((_, reply)) = self.lookups.pop_front()
        {
            let _ = reply.send(result);
        }
    }

    pub(super) fn begin_fetch(&mut self) {
        let Some(reader) = &self.log_reader else { return };
        let Some(fetch) = self.core.next_fetch() else { return };
        let (reader, reports, jobs) = (Arc::clone(reader), self.report_sender.clone(), self.jobs.clone());
        self.jobs.run(async move {
            jobs.inject_delay(Operation::Read).await;
            let result = catch_panic("read", "the log", || reader.read(fetch.from, fetch.through)).flatten();
            let _ = reports.send(Report::Fetched { fetch, result }).await;
        });
    }

    pub(super) fn on_fetched(&mut self, fetch: Fetch, result: Result<Vec<Entry>, StorageError>) {
        let mut error = None;
        let result = result.map_err(|cause| FetchError::from(&*error.insert(cause)));
        if let Err(damage) = self.core.fetched(fetch, result) {
            let detail = format!("the store returned wrong entries for index {}", fetch.from);
            let error =
                error.unwrap_or(StorageError::Corrupt { path: "the log".to_owned(), offset: 0, detail });
            self.on_log_damage(damage, &error);
        }
        self.step(Input::Tick);
    }

    fn on_log_damage(&mut self, damage: LogDamage, error: &StorageError) {
        if damage == LogDamage::Fatal {
            return self.on_storage_failed(error);
        }
        // The advice in the error's own message is for a server that cannot start.
        let damage = match error {
            StorageError::Corrupt { path, offset, detail } => {
                format!("{path} is corrupt at byte {offset}: {detail}")
            }
            other => other.to_string(),
        };
        tracing::warn!(damage, "cannot read the log; writing it again from the state");
        self.request_rewrite().damage = Some(damage);
    }
}
