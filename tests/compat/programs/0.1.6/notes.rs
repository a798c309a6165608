//! A service that keeps its state in redb and has its own promoter. It takes the flags of `autopilot agent`.
//!
//! `POST /notes/KEY` appends the body to a note, and `GET /notes/KEY` reads it. Start each server with `--meta rack=NAME`.

use std::io::ErrorKind;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::ExitCode;

use autopilot_node::autopilot::{Changes, Promoter, PromoterInput};
use autopilot_node::axum::extract::{Path, State};
use autopilot_node::axum::{Router, routing::get};
use autopilot_node::{Context, DatabaseResult, Durable, Error, FailureKind, Node, OnDisk};
use redb::{
    CommitError, Database, DatabaseError, Durability, ReadTransaction, ReadableDatabase, ReadableTable,
    StorageError, TableDefinition, TableError, TransactionError, WriteTransaction,
};
use serde::{Deserialize, Serialize};

const NOTES: TableDefinition<'_, &str, &str> = TableDefinition::new("notes");
const CHECKPOINT: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("raft-records");
/// The default is 1 GiB.
const CACHE_BYTES: usize = 64 << 20;

pub(crate) struct Notes(Database);

#[derive(Serialize, Deserialize)]
pub(crate) enum Command {
    Append { key: String, text: String },
}

/// redb panics on some damaged pages. The node rebuilds a database that reports damage.
fn catch_damage<T>(calls: impl FnOnce() -> DatabaseResult<T>) -> DatabaseResult<T> {
    let damage = |_| StorageError::Corrupted("redb panicked".to_owned());
    catch_unwind(AssertUnwindSafe(calls)).map_err(damage)?
}

impl Notes {
    pub(crate) fn open(data_dir: &std::path::Path) -> DatabaseResult<Self> {
        catch_damage(|| {
            let notes =
                Self(Database::builder().set_cache_size(CACHE_BYTES).create(data_dir.join("notes.redb"))?);
            let transaction = notes.begin()?;
            transaction.open_table(NOTES)?;
            notes.commit(transaction, &[])?;
            Ok(notes)
        })
    }

    pub(crate) fn get(view: &ReadTransaction, key: &str) -> DatabaseResult<Option<String>> {
        Ok(view.open_table(NOTES)?.get(key)?.map(|text| text.value().to_owned()))
    }
}

impl Durable for Notes {
    type Command = Command;
    /// The new length of the note.
    type Response = usize;
    type Row = (String, String);
    type Transaction = WriteTransaction;
    type View = ReadTransaction;

    fn begin(&self) -> DatabaseResult<WriteTransaction> {
        let mut transaction = self.0.begin_write()?;
        // The log is durable, and the node calls `sync` before it compacts the log.
        transaction.set_durability(Durability::None)?;
        Ok(transaction)
    }

    fn sync(&self) -> DatabaseResult<()> {
        let mut transaction = self.0.begin_write()?;
        // Otherwise redb reads the whole file after a crash.
        transaction.set_quick_repair(true);
        Ok(transaction.commit()?)
    }

    fn failure_kind(error: &(dyn std::error::Error + 'static)) -> FailureKind {
        // These wrappers do not return the storage error as their source.
        let storage =
            match (error.downcast_ref(), error.downcast_ref(), error.downcast_ref(), error.downcast_ref()) {
                (Some(DatabaseError::Storage(error)), ..)
                | (_, Some(TransactionError::Storage(error)), ..)
                | (.., Some(TableError::Storage(error)), _)
                | (.., Some(CommitError::Storage(error))) => Some(error),
                _ => error.downcast_ref(),
            };
        let is_damage = |kind| matches!(kind, ErrorKind::InvalidData | ErrorKind::UnexpectedEof);
        match storage {
            Some(StorageError::Io(error)) if is_damage(error.kind()) => FailureKind::Damaged,
            Some(StorageError::Corrupted(_)) => FailureKind::Damaged,
            _ => FailureKind::of(error),
        }
    }

    /// Each `?` is a local failure, which stops this server. An invalid command would be rejected in the response.
    fn apply(transaction: &mut WriteTransaction, command: Command, _: &Context) -> DatabaseResult<usize> {
        let Command::Append { key, text } = command;
        catch_damage(|| {
            let mut notes = transaction.open_table(NOTES)?;
            let note = notes.get(&*key)?.map_or_else(String::new, |note| note.value().to_owned()) + &text;
            notes.insert(&*key, &*note)?;
            Ok(note.len())
        })
    }

    fn commit(
        &self,
        transaction: WriteTransaction,
        records: &[(&[u8], Option<&[u8]>)],
    ) -> DatabaseResult<()> {
        catch_damage(|| {
            let mut checkpoint = transaction.open_table(CHECKPOINT)?;
            for (key, value) in records {
                match value {
                    Some(value) => checkpoint.insert(key, value)?,
                    None => checkpoint.remove(key)?,
                };
            }
            drop(checkpoint);
            Ok(transaction.commit()?)
        })
    }

    fn view(&self) -> DatabaseResult<ReadTransaction> {
        Ok(self.0.begin_read()?)
    }

    fn checkpoint(view: &ReadTransaction) -> DatabaseResult<Vec<(Vec<u8>, Vec<u8>)>> {
        catch_damage(|| {
            let table = view.open_table(CHECKPOINT)?;
            table
                .iter()?
                .map(|row| Ok(row.map(|(key, it)| (key.value().into(), it.value().into()))?))
                .collect()
        })
    }

    fn export(
        view: &ReadTransaction,
        mut emit: impl FnMut(Self::Row) -> DatabaseResult<()>,
    ) -> DatabaseResult<()> {
        for row in view.open_table(NOTES)?.iter()? {
            let (key, text) = row?;
            emit((key.value().to_owned(), text.value().to_owned()))?;
        }
        Ok(())
    }

    fn import(
        transaction: &mut WriteTransaction,
        rows: impl Iterator<Item = Self::Row>,
    ) -> DatabaseResult<()> {
        transaction.delete_table(NOTES)?;
        let mut notes = transaction.open_table(NOTES)?;
        for (key, text) in rows {
            notes.insert(&*key, &*text)?;
        }
        Ok(())
    }
}

/// Promotes a server only if its rack has no healthy voter.
struct OnePerRack;

impl Promoter for OnePerRack {
    fn name(&self) -> &'static str {
        "one-per-rack"
    }

    fn changes(&self, input: &PromoterInput<'_>) -> Changes {
        let mut changes = Changes::default();
        for (rack, servers) in input.state.by_metadata("rack") {
            if !servers.iter().any(|server| server.is_healthy_voter())
                && let Some(candidate) = servers.iter().find(|server| server.is_promotable(input.now))
            {
                changes.promote(&candidate.id, format!("rack {rack} has no healthy voter"));
            }
        }
        changes
    }
}

type Server = State<Node<OnDisk<Notes>>>;

async fn append(State(node): Server, Path(key): Path<String>, text: String) -> Result<String, Error> {
    Ok(node.propose(&Command::Append { key, text }).await?.to_string())
}

async fn read(State(node): Server, Path(key): Path<String>) -> Result<String, Error> {
    let not_found = Error::NotFound(format!("there is no note {key:?}"));
    let note = node.spawn_read(move |view| Notes::get(view, &key)).await?;
    note.map_err(|error| Error::Unavailable(error.to_string()))?.ok_or(not_found)
}

fn main() -> ExitCode {
    Node::durable_builder("notes", Notes::open)
        .promoter(OnePerRack)
        .routes(|node| Router::new().route("/notes/{key}", get(read).post(append)).with_state(node))
        .main()
}
