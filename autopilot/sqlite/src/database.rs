//! Implements [`Durable`] for the file `sqlite.db` in the data directory.

use std::fs::File;
use std::marker::PhantomData;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use autopilot_node::raft::storage::StdFileSystem;
use autopilot_node::{Context, DatabaseResult, Durable, FailureKind, Rejection};
use parking_lot::Mutex;
use rusqlite::{Connection, ffi};

use crate::command::Command;
use crate::error::{self, Error, Rejected, Result};
use crate::row::Rows;
use crate::schema::{self, CHECKPOINT};
use crate::temp_dir::TempDir;
use crate::view::{Pool, View};
use crate::wal::{self, Wal};
use crate::writer::Writer;
use crate::{budget, pending, revisions, script, snapshot, vacuum};

const CREATE: &str = "
    PRAGMA page_size = 4096; PRAGMA journal_mode = WAL; BEGIN;
    CREATE TABLE _autopilot_checkpoint (key BLOB PRIMARY KEY, value BLOB NOT NULL, checksum INTEGER) WITHOUT ROWID;
    PRAGMA user_version = 1; COMMIT";

/// An SQLite database that is changed by the commands `C`.
#[derive(Debug)]
pub struct Sqlite<C> {
    path: PathBuf,
    readers: Arc<Pool>,
    /// Absent during a transaction, and after one that was dropped or changed the schema.
    writer: Mutex<Option<Writer>>,
    /// Dropped after the other connections.
    wal: Wal,
    /// Closed after all connections.
    _wal_index: Option<File>,
    _temp_dir: Option<TempDir>,
    commands: PhantomData<fn(C)>,
}

/// The write transaction of an [`Sqlite`] database. Dropping it discards its changes.
#[derive(Debug)]
pub struct Transaction(pub(crate) Writer);

impl<C> Sqlite<C> {
    /// Opens or creates `sqlite.db` in a directory. [`builder`](crate::builder) calls it.
    ///
    /// A file that has another hard link is first replaced with a copy, so no other connection may have it open.
    ///
    /// # Errors
    /// The file cannot be opened or copied, or was created by another program.
    pub fn open(data_dir: &Path) -> DatabaseResult<Self> {
        // A relative path could be taken for a URI.
        let path = std::path::absolute(data_dir.join("sqlite.db"))?;
        let _temp_dir = path.parent().and_then(TempDir::offer);
        // SQLite writes all of them in place.
        for extension in ["db", "db-wal", "db-shm", "db-journal"] {
            StdFileSystem::unshare(&path.with_extension(extension))?;
        }
        // SQLite would let all users read a new file. Its other files get this one's mode.
        if !path.exists() {
            File::options().write(true).create_new(true).mode(0o600).open(&path)?;
        }
        // The last process may have been killed after a failed sync.
        let _wal_index = wal::reset_index(&path)?;
        let db = Connection::open(&path)?;
        let names: Vec<(String,)> = schema::select(&db, "SELECT name FROM sqlite_schema", [])?;
        if names.is_empty() {
            db.execute_batch(CREATE)?;
        } else if !names.iter().any(|(name,)| name == CHECKPOINT) {
            let path = path.display();
            return Err(format!(
                "{path} is not a server's database: move it away, and restore it with `write_backup`"
            )
            .into());
        }
        // A copy that was made with `VACUUM INTO` has lost the mode.
        db.execute_batch("PRAGMA journal_mode = WAL")?;
        vacuum::normalize(&db)?;
        let wal = Wal::start(db, &path)?;
        wal.check()?;
        let writer = Mutex::new(Some(Writer::open(&path, &wal)?));
        Ok(Self { path, readers: Arc::default(), writer, wal, _wal_index, _temp_dir, commands: PhantomData })
    }

    fn take_writer(&self) -> Result<Writer> {
        self.wal.check()?;
        self.writer.lock().take().map_or_else(|| Writer::open(&self.path, &self.wal), Ok)
    }
}

impl<C: Command> Durable for Sqlite<C> {
    type Command = C;
    type Response = Result<C::Response, Rejected>;
    type Row = Rows;
    type Transaction = Transaction;
    type View = View;

    fn begin(&self) -> DatabaseResult<Transaction> {
        let writer = self.take_writer()?;
        writer.begin(&self.wal)?;
        Ok(Transaction(writer))
    }

    fn apply(transaction: &mut Transaction, command: C, context: &Context) -> DatabaseResult<Self::Response> {
        transaction.0.apply(command, context)
    }

    fn commit(&self, transaction: Transaction, checkpoint: &[(&[u8], Option<&[u8]>)]) -> DatabaseResult<()> {
        self.wal.check()?;
        *self.writer.lock() = transaction.0.commit(checkpoint)?;
        Ok(())
    }

    fn view(&self) -> DatabaseResult<View> {
        self.wal.check()?;
        Ok(View::open(&self.path, &self.readers)?)
    }

    fn checkpoint(view: &View) -> DatabaseResult<Vec<(Vec<u8>, Vec<u8>)>> {
        let mut statement = view.prepare("SELECT key, value, checksum FROM _autopilot_checkpoint")?;
        let records = statement.query_and_then([], |row| match <(Vec<u8>, Vec<u8>, u32)>::try_from(row) {
            Ok((key, value, sum)) if sum == schema::checksum(&key, &value) => Ok((key, value)),
            _ => Err(Error::failed(ffi::SQLITE_CORRUPT, "a record of the checkpoint is damaged")),
        })?;
        Ok(records.collect::<Result<_>>()?)
    }

    fn export(view: &View, mut emit: impl FnMut(Rows) -> DatabaseResult<()>) -> DatabaseResult<()> {
        snapshot::export(view, &mut emit)
    }

    fn import(transaction: &mut Transaction, mut rows: impl Iterator<Item = Rows>) -> DatabaseResult<()> {
        transaction.0.import(|add| rows.try_for_each(add))
    }

    fn required_format(command: &C) -> u32 {
        command.required_format()
    }

    fn sync(&self) -> DatabaseResult<()> {
        let writer = self.take_writer()?;
        writer.sync()?;
        *self.writer.lock() = Some(writer);
        Ok(())
    }

    fn migrate(
        transaction: &mut Transaction,
        from: u32,
        context: &Context,
    ) -> DatabaseResult<Result<(), String>> {
        let scripts = C::MIGRATIONS.get(from as usize..context.format as usize);
        let scripts = scripts.ok_or_else(|| format!("this version lacks migration {}", context.format))?;
        transaction.0.migrate(scripts, from, context)
    }

    fn migrations_id() -> Option<u32> {
        // The complement differs from the id of release 0.1.3, which runs the same scripts by other rules.
        Some(!crc32fast::hash(script::with_unix_line_endings(&C::MIGRATIONS.join("\0")).as_bytes()))
    }

    fn scripts() -> &'static [&'static str] {
        C::MIGRATIONS
    }

    fn revision() -> u32 {
        revisions::REVISION
    }

    fn meter() -> Option<u32> {
        budget::meter_id().ok()
    }

    fn rejection(response: &Self::Response, context: &Context) -> Option<Rejection> {
        pending::classify(response.as_ref().err()?, pending::scripts::<C>(context))
    }

    fn interrupt_when(view: &View, is_abandoned: Arc<AtomicBool>) {
        view.interrupt_when(Some(is_abandoned));
    }

    fn failure_kind(error: &(dyn std::error::Error + 'static)) -> FailureKind {
        error::failure_kind(error)
    }
}
