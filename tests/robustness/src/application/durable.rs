//! The state in redb. Each command and read loads the part of it that it needs.

use std::path::Path;

use autopilot_node::{Context, DatabaseResult, Durable, FailureKind};
use redb::{
    Database, DatabaseError, Durability, ReadTransaction, ReadableDatabase, ReadableTable, StorageError,
    TableDefinition, WriteTransaction,
};
use serde::{Deserialize, Serialize};

use crate::state::{Command, Meta, State, copy_value};

const ENTRIES: TableDefinition<'_, &str, (&str, u64)> = TableDefinition::new("entries");
const META: TableDefinition<'_, (), &[u8]> = TableDefinition::new("meta");
const CHECKPOINT: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("checkpoint");
/// More than the largest state of a generated plan.
const CACHE_BYTES: usize = 64 << 20;

pub(crate) struct Store(Database);

#[derive(Serialize, Deserialize)]
pub(crate) enum Row {
    Meta(Meta),
    Entry(String, (String, u64)),
}

impl Store {
    /// Replaces a damaged database by an empty one, as the guide for durable state asks.
    pub(crate) fn open(data_dir: &Path) -> DatabaseResult<Self> {
        let path = data_dir.join("state.redb");
        let create = || Database::builder().set_cache_size(CACHE_BYTES).create(&path);
        // redb panics on some damaged pages.
        match std::panic::catch_unwind(|| create()?.check_integrity()) {
            Ok(Ok(_)) => {}
            Ok(Err(DatabaseError::Storage(StorageError::Io(error)))) if error.raw_os_error().is_some() => {
                return Err(error.into());
            }
            _ => std::fs::remove_file(&path)?,
        }
        let store = Self(create()?);
        let transaction = store.begin()?;
        // redb verifies no checksums on reads. Filling its cache keeps later damage out of the clients' histories.
        load(&transaction.open_table(META)?, &transaction.open_table(ENTRIES)?, "")?;
        store.commit(transaction, &[])?;
        Ok(store)
    }

    pub(crate) fn read(view: &ReadTransaction, prefix: &str) -> DatabaseResult<State> {
        load(&view.open_table(META)?, &view.open_table(ENTRIES)?, prefix)
    }
}

fn load_meta(table: &impl ReadableTable<(), &'static [u8]>) -> DatabaseResult<Meta> {
    match table.get(())? {
        Some(meta) => Ok(rmp_serde::from_slice(meta.value())?),
        None => Ok(Meta::default()),
    }
}

fn load(
    meta: &impl ReadableTable<(), &'static [u8]>,
    entries: &impl ReadableTable<&'static str, (&'static str, u64)>,
    prefix: &str,
) -> DatabaseResult<State> {
    let mut state = State { meta: load_meta(meta)?, ..State::default() };
    for row in entries.range(prefix..&*format!("{prefix}{}", char::MAX))? {
        let (key, entry) = row?;
        state.entries.insert(key.value().to_owned(), (copy_value(prefix, entry.value().0), entry.value().1));
    }
    Ok(state)
}

fn insert(transaction: &WriteTransaction, row: Row) -> DatabaseResult<()> {
    match row {
        Row::Meta(meta) => drop(transaction.open_table(META)?.insert((), &*rmp_serde::to_vec(&meta)?)?),
        Row::Entry(key, (value, revision)) => {
            drop(transaction.open_table(ENTRIES)?.insert(&*key, (&*value, revision))?);
        }
    }
    Ok(())
}

impl Durable for Store {
    type Command = Command;
    type Response = bool;
    type Row = Row;
    type Transaction = WriteTransaction;
    type View = ReadTransaction;

    fn begin(&self) -> DatabaseResult<WriteTransaction> {
        let mut transaction = self.0.begin_write()?;
        transaction.set_durability(Durability::None)?;
        Ok(transaction)
    }

    fn apply(transaction: &mut WriteTransaction, command: Command, _: &Context) -> DatabaseResult<bool> {
        let mut state =
            load(&transaction.open_table(META)?, &transaction.open_table(ENTRIES)?, command.key())?;
        let changed = state.execute(command);
        for key in changed.iter().flatten() {
            match state.entries.remove(key) {
                Some(entry) => insert(transaction, Row::Entry(key.clone(), entry))?,
                None => drop(transaction.open_table(ENTRIES)?.remove(&**key)?),
            }
        }
        insert(transaction, Row::Meta(state.meta))?;
        Ok(changed.is_some())
    }

    fn commit(
        &self,
        transaction: WriteTransaction,
        records: &[(&[u8], Option<&[u8]>)],
    ) -> DatabaseResult<()> {
        let mut table = transaction.open_table(CHECKPOINT)?;
        for (key, value) in records {
            if let Some(value) = value { table.insert(key, value) } else { table.remove(key) }?;
        }
        drop(table);
        Ok(transaction.commit()?)
    }

    fn sync(&self) -> DatabaseResult<()> {
        Ok(self.0.begin_write()?.commit()?)
    }

    fn failure_kind(error: &(dyn std::error::Error + 'static)) -> FailureKind {
        match error.downcast_ref() {
            Some(StorageError::Corrupted(_)) => FailureKind::Damaged,
            _ => FailureKind::of(error),
        }
    }

    fn view(&self) -> DatabaseResult<ReadTransaction> {
        Ok(self.0.begin_read()?)
    }

    fn checkpoint(view: &ReadTransaction) -> DatabaseResult<Vec<(Vec<u8>, Vec<u8>)>> {
        let table = view.open_table(CHECKPOINT)?;
        table.iter()?.map(|row| Ok(row.map(|(key, it)| (key.value().into(), it.value().into()))?)).collect()
    }

    fn export(view: &ReadTransaction, mut emit: impl FnMut(Row) -> DatabaseResult<()>) -> DatabaseResult<()> {
        // A read of all keys would give only the hashes of long values.
        emit(Row::Meta(load_meta(&view.open_table(META)?)?))?;
        for row in view.open_table(ENTRIES)?.iter()? {
            let (key, entry) = row?;
            let (value, revision) = entry.value();
            emit(Row::Entry(key.value().to_owned(), (value.to_owned(), revision)))?;
        }
        Ok(())
    }

    fn import(transaction: &mut WriteTransaction, mut rows: impl Iterator<Item = Row>) -> DatabaseResult<()> {
        transaction.delete_table(ENTRIES)?;
        transaction.open_table(ENTRIES)?;
        rows.try_for_each(|row| insert(transaction, row))
    }
}
