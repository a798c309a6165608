//! An in-memory store for openraft 0.10 whose sync can hang while the core keeps running.

use std::io;
use std::sync::Arc;

use memstore10::{MemLogStore, MemStateMachine, TypeConfig as Types};
use openraft10::alias::{EntryOf, LogIdOf, VoteOf};
use openraft10::storage::{IOFlushed, LogState, RaftLogStorage};
use parking_lot::Mutex;

#[derive(Clone)]
pub(crate) struct Store {
    log: Arc<MemLogStore>,
    pub(crate) machine: Arc<MemStateMachine>,
    /// Once the disk hangs: the callbacks that are never called.
    unsynced: Arc<Mutex<Option<Vec<IOFlushed<Types>>>>>,
}

impl Default for Store {
    fn default() -> Self {
        let (log, machine) = memstore10::new_mem_store();
        Self { log, machine, unsynced: Arc::default() }
    }
}

impl Store {
    pub(crate) fn hang(&self) {
        *self.unsynced.lock() = Some(Vec::new());
    }
}

impl RaftLogStorage<Types> for Store {
    type LogReader = Arc<MemLogStore>;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        self.log.get_log_state().await
    }

    async fn get_log_reader(&mut self) -> Self::LogReader {
        Arc::clone(&self.log)
    }

    async fn save_vote(&mut self, vote: &VoteOf<Types>) -> io::Result<()> {
        if self.unsynced.lock().is_some() {
            std::future::pending::<()>().await;
        }
        self.log.save_vote(vote).await
    }

    async fn append<I>(&mut self, entries: I, mut callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = EntryOf<Types>> + Send,
        I::IntoIter: Send,
    {
        if let Some(unsynced) = &mut *self.unsynced.lock() {
            unsynced.push(std::mem::replace(&mut callback, IOFlushed::noop()));
        }
        self.log.append(entries, callback).await
    }

    async fn truncate_after(&mut self, last: Option<LogIdOf<Types>>) -> io::Result<()> {
        self.log.truncate_after(last).await
    }

    async fn purge(&mut self, last: LogIdOf<Types>) -> io::Result<()> {
        self.log.purge(last).await
    }
}
