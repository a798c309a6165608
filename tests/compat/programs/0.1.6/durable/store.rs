//! A durable state machine on redb. The command `key=text` appends the text to the value of the key.
//!
//! Changes are committed together with their checkpoint, from which the server continues after a restart.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::path::Path;

use bytes::Bytes;
use raft::core::Entry;
use raft::{Checkpoint, Digester, EntryId, SnapshotWriter, StateMachine};
use redb::{Database, ReadableDatabase, ReadableTable, TableDefinition, WriteTransaction};

const DATA: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("data");
const RECORDS: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("raft-records");
/// The term and index of the last applied entry.
const APPLIED: TableDefinition<'_, (), (u64, u64)> = TableDefinition::new("raft-applied");

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

pub(crate) struct Store {
    /// The changes since the last checkpoint.
    pending: Option<WriteTransaction>,
    database: Database,
}

impl Store {
    pub(crate) fn open(path: &Path) -> Result<Self> {
        let mut store = Self { pending: None, database: Database::create(path)? };
        let transaction = store.transaction()?;
        transaction.open_table(DATA)?;
        transaction.open_table(RECORDS)?;
        transaction.open_table(APPLIED)?;
        transaction.commit()?;
        Ok(store)
    }

    fn transaction(&mut self) -> Result<WriteTransaction> {
        if let Some(pending) = self.pending.take() {
            return Ok(pending);
        }
        let mut transaction = self.database.begin_write()?;
        // Otherwise redb reads the whole file after a crash.
        transaction.set_quick_repair(true);
        Ok(transaction)
    }

    /// Makes changes that the next checkpoint commits.
    fn change<T>(&mut self, change: impl FnOnce(&WriteTransaction) -> Result<T>) -> io::Result<T> {
        let transaction = self.transaction().map_err(io::Error::other)?;
        change(self.pending.insert(transaction)).map_err(io::Error::other)
    }

    fn checkpoint(&self) -> Result<Checkpoint> {
        let transaction = self.database.begin_read()?;
        let (term, index) = transaction.open_table(APPLIED)?.get(())?.map_or((0, 0), |id| id.value());
        let mut checkpoint = Checkpoint::new(EntryId::new(term, index));
        for record in transaction.open_table(RECORDS)?.iter()? {
            let (key, value) = record?;
            checkpoint.records.insert(key.value().to_vec().into(), Some(value.value().to_vec().into()));
        }
        Ok(checkpoint)
    }
}

impl StateMachine for Store {
    fn apply(&mut self, commands: &[Entry]) -> Vec<Bytes> {
        self.try_apply(commands).expect("the server calls try_apply instead")
    }

    /// Responds with the new length of each value.
    fn try_apply(&mut self, commands: &[Entry]) -> io::Result<Vec<Bytes>> {
        self.change(|transaction| {
            let mut data = transaction.open_table(DATA)?;
            let append = |command: &Entry| -> Result<Bytes> {
                let mut parts = command.data.splitn(2, |byte| *byte == b'=');
                let (Some(key), Some(text)) = (parts.next(), parts.next()) else {
                    // An error would stop every server.
                    return Ok(Bytes::from("expected key=text"));
                };
                let mut value = data.get(key)?.map_or_else(Vec::new, |value| value.value().to_vec());
                value.extend(text);
                data.insert(key, value.as_slice())?;
                Ok(value.len().to_string().into())
            };
            commands.iter().map(append).collect()
        })
    }

    fn load_checkpoint(&mut self) -> io::Result<Option<Checkpoint>> {
        self.checkpoint().map(Some).map_err(io::Error::other)
    }

    fn commit_checkpoint(&mut self, checkpoint: &Checkpoint) -> io::Result<()> {
        self.change(|transaction| {
            let EntryId { term, index } = checkpoint.applied;
            transaction.open_table(APPLIED)?.insert((), (term.0, index.0))?;
            let mut records = transaction.open_table(RECORDS)?;
            for (key, value) in &checkpoint.records {
                match value {
                    Some(value) => records.insert(&**key, &**value)?,
                    None => records.remove(&**key)?,
                };
            }
            Ok(())
        })?;
        self.pending.take().map_or(Ok(()), WriteTransaction::commit).map_err(io::Error::other)
    }

    fn snapshot(&self) -> SnapshotWriter {
        // A read transaction keeps this version of the data without copying it.
        let transaction = self.database.begin_read();
        let write = move |out: &mut dyn Write| -> Result<()> {
            for pair in transaction?.open_table(DATA)?.iter()? {
                let (key, value) = pair?;
                for part in [key.value(), value.value()] {
                    out.write_all(&u32::try_from(part.len())?.to_le_bytes())?;
                    out.write_all(part)?;
                }
            }
            Ok(())
        };
        Box::new(|out| write(out).map_err(io::Error::other))
    }

    /// redb does not verify checksums when it reads, so only a comparison of the replicas finds a flipped bit.
    fn digest(&self) -> Option<Digester> {
        Some(raft::digest::of_snapshot(self.snapshot()))
    }

    fn restore(&mut self, state: &mut dyn Read) -> io::Result<()> {
        let mut state = BufReader::new(state);
        self.change(|transaction| {
            transaction.delete_table(DATA)?;
            let mut data = transaction.open_table(DATA)?;
            while !state.fill_buf()?.is_empty() {
                let (key, value) = (read_part(&mut state)?, read_part(&mut state)?);
                data.insert(key.as_slice(), value.as_slice())?;
            }
            Ok(())
        })
    }
}

fn read_part(from: &mut impl Read) -> io::Result<Vec<u8>> {
    let mut length = [0; 4];
    from.read_exact(&mut length)?;
    let mut part = vec![0; u32::from_le_bytes(length) as usize];
    from.read_exact(&mut part)?;
    Ok(part)
}
