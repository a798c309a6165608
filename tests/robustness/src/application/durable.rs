//! The state as a durable state machine: redb holds it, and memory caches all of it.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::io::{self, BufReader, Read};
use std::path::Path;
use std::sync::Arc;

use anyhow::Result;
use bytes::Bytes;
use parking_lot::RwLock;
use raft::{Checkpoint, Digester, EntryId, SnapshotWriter, StateMachine, core::Entry};
use redb::{Database, DatabaseError, ReadableTable, StorageError, TableDefinition};

use crate::state::State;

const ENTRIES: TableDefinition<'_, &str, (&str, u64)> = TableDefinition::new("entries");
const RECORDS: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("records");
/// The term and index of the last applied entry, and the encoded `Meta`.
const HEAD: TableDefinition<'_, (), (u64, u64, &[u8])> = TableDefinition::new("head");

pub(crate) type Cache = Arc<RwLock<State>>;

pub(crate) struct Store {
    database: Database,
    cache: Cache,
    /// The keys that changed since the last checkpoint.
    dirty: BTreeSet<String>,
}

impl Store {
    /// Replaces a damaged database by an empty one, as the guide for durable state machines asks.
    pub(crate) fn open(data_dir: &Path) -> io::Result<(Self, Cache)> {
        let path = data_dir.join("state.redb");
        // redb panics on some damaged pages.
        match std::panic::catch_unwind(|| Database::create(&path)?.check_integrity()) {
            Ok(Ok(_)) => {}
            Ok(Err(DatabaseError::Storage(StorageError::Io(error)))) if error.raw_os_error().is_some() => {
                return Err(error);
            }
            _ => std::fs::remove_file(&path)?,
        }
        let (database, cache) = (Database::builder().set_cache_size(1 << 20).create(path), Cache::default());
        let database = database.map_err(io::Error::other)?;
        Ok((Self { database, cache: Arc::clone(&cache), dirty: BTreeSet::new() }, cache))
    }

    fn load(&self) -> Result<Checkpoint> {
        // Unlike a read transaction, this can open tables that do not exist yet.
        let transaction = self.database.begin_write()?;
        let (mut state, mut checkpoint) = (State::default(), Checkpoint::default());
        if let Some(head) = transaction.open_table(HEAD)?.get(())? {
            let (term, index, meta) = head.value();
            (checkpoint.applied, state.meta) = (EntryId::new(term, index), rmp_serde::from_slice(meta)?);
        }
        for row in transaction.open_table(ENTRIES)?.iter()? {
            let (key, entry) = row?;
            state.entries.insert(key.value().to_owned(), (entry.value().0.to_owned(), entry.value().1));
        }
        for row in transaction.open_table(RECORDS)?.iter()? {
            let (key, record) = row?;
            checkpoint.records.insert(key.value().to_vec().into(), Some(record.value().to_vec().into()));
        }
        *self.cache.write() = state;
        Ok(checkpoint)
    }

    fn commit(&mut self, checkpoint: &Checkpoint) -> Result<()> {
        let (transaction, state) = (self.database.begin_write()?, self.cache.read());
        let (EntryId { term, index }, meta) = (checkpoint.applied, rmp_serde::to_vec(&state.meta)?);
        transaction.open_table(HEAD)?.insert((), (term.0, index.0, &*meta))?;
        let (mut entries, mut records) = (transaction.open_table(ENTRIES)?, transaction.open_table(RECORDS)?);
        for key in std::mem::take(&mut self.dirty) {
            match state.entries.get(&key) {
                Some((value, revision)) => entries.insert(&*key, (&**value, *revision))?,
                None => entries.remove(&*key)?,
            };
        }
        for (key, record) in &checkpoint.records {
            match record {
                Some(record) => records.insert(&**key, &**record)?,
                None => records.remove(&**key)?,
            };
        }
        drop((entries, records));
        Ok(transaction.commit()?)
    }
}

impl StateMachine for Store {
    fn apply(&mut self, commands: &[Entry]) -> Vec<Bytes> {
        let apply = |entry: &Entry| {
            let command = rmp_serde::from_slice(&entry.data).expect("a command of this application");
            let changed = self.cache.write().execute(command);
            changed.map(|keys| self.dirty.extend(keys)).is_some().to_string().into()
        };
        commands.iter().map(apply).collect()
    }

    fn load_checkpoint(&mut self) -> io::Result<Option<Checkpoint>> {
        self.load().map(Some).map_err(io::Error::other)
    }

    fn commit_checkpoint(&mut self, checkpoint: &Checkpoint) -> io::Result<()> {
        self.commit(checkpoint).map_err(io::Error::other)
    }

    fn snapshot(&self) -> SnapshotWriter {
        let bytes = rmp_serde::to_vec(&*self.cache.read());
        Box::new(move |out| out.write_all(&bytes.map_err(io::Error::other)?))
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        let restored: State = rmp_serde::from_read(BufReader::new(from)).map_err(io::Error::other)?;
        let mut state = self.cache.write();
        self.dirty.extend(state.entries.keys().chain(restored.entries.keys()).cloned());
        *state = restored;
        Ok(())
    }

    fn digest(&self) -> Option<Digester> {
        let digest = BuildHasherDefault::<DefaultHasher>::default().hash_one(&*self.cache.read());
        Some(Box::new(move || Ok(digest)))
    }
}
