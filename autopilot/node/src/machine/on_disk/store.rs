//! The side of a database that the apply thread uses.

use std::io::{self, Read};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes};
use raft::{Checkpoint, ClusterId, Digester, EntryId, SnapshotWriter};

use super::checkpoint::{self, OWNER, POSITION, SHAPE};
use super::database::{Database, discard};
use super::rows;
use super::scan::{self, Scan};
use super::shape::Shape;
use crate::machine::codec;
use crate::machine::durable::{self, Durable, Failure, FailureKind, Rejection, catch_panic};
use crate::machine::migration::{Migration, Outcome};
use crate::machine::progress::Progress;
use crate::machine::replicated::Context;
use crate::machine::store::{Header, Store};

/// Frequent syncs keep each of them short, and the replay after a crash too.
const SYNC_INTERVAL: Duration = Duration::from_millis(200);
/// How long a transaction waits for a busy database, before the server stops.
const BUSY_TIMEOUT: Duration = Duration::from_secs(600);
const BUSY_PAUSE: Duration = Duration::from_millis(100);

pub(crate) struct DiskStore<D: Durable> {
    /// The changes since the last commit.
    transaction: Option<D::Transaction>,
    /// Whether they are an import or a migration.
    is_rewritten: bool,
    /// Whether a restore has begun, which makes the old rows dispensable.
    is_restoring: bool,
    /// As of the last commit.
    applied: EntryId,
    synced_at: Instant,
    cluster: Option<ClusterId>,
    /// As of the last commit.
    owner: Option<ClusterId>,
    /// Whether this build's shape has been committed.
    has_shape: bool,
    /// `None` after it was closed for a failure.
    instance: Option<Arc<D>>,
    database: Arc<Database<D>>,
    progress: Arc<Progress>,
}

impl<D: Durable> DiskStore<D> {
    pub(crate) fn open(database: Arc<Database<D>>, cluster: Option<ClusterId>) -> io::Result<Self> {
        let instance = Some(database.open()?);
        database.publish(instance.as_ref());
        Ok(Self {
            transaction: None,
            is_rewritten: false,
            is_restoring: false,
            applied: EntryId::default(),
            synced_at: Instant::now(),
            cluster,
            owner: None,
            has_shape: false,
            instance,
            progress: Arc::clone(&database.progress),
            database,
        })
    }

    fn instance(&self) -> io::Result<&D> {
        self.instance.as_deref().ok_or_else(|| io::Error::other("the database is closed"))
    }

    fn view(&self) -> io::Result<D::View> {
        self.instance()?.view().map_err(Failure::of::<D>)
    }

    fn encode(&self) -> io::Result<Vec<u8>> {
        rows::to_vec::<D>(&self.view()?)
    }

    fn take_transaction(&mut self) -> io::Result<D::Transaction> {
        self.transaction.take().map_or_else(|| self.when_free(D::begin), Ok)
    }

    /// Repeats a call while the database is busy. Returns the first error, which may have caused the later ones.
    fn when_free<T>(&self, call: fn(&D) -> durable::DatabaseResult<T>) -> io::Result<T> {
        let attempt = || call(self.instance()?).map_err(Failure::of::<D>);
        let is_busy = |error: &io::Error| Failure::kind_of(error) == Some(FailureKind::Busy);
        let error = match attempt() {
            Err(error) if is_busy(&error) => error,
            result => return result,
        };
        tracing::warn!(%error, "waiting for the database");
        *self.progress.obstacle.lock() = Some("its database is locked, or cannot be opened");
        let deadline = Instant::now() + BUSY_TIMEOUT;
        while Instant::now() < deadline && !self.progress.stopping.is_cancelled() {
            std::thread::sleep(BUSY_PAUSE);
            match attempt() {
                Err(next) if is_busy(&next) => {}
                result => return result.map_err(|_| error),
            }
        }
        Err(error)
    }

    fn sync(&mut self) -> io::Result<()> {
        self.when_free(D::sync).map(|()| self.synced_at = Instant::now())
    }

    fn close(&mut self) -> io::Result<()> {
        self.transaction = None;
        self.instance.take().map_or(Ok(()), |instance| self.database.close(instance))
    }

    /// Handles a failed write. The server stops, unless a restore can be tried again.
    fn fail(&mut self, action: &str, error: io::Error) -> io::Error {
        if self.is_restoring && error.kind() == io::ErrorKind::StorageFull {
            // That frees the space of the failed transaction, and some databases refuse all calls after an I/O error.
            *self.progress.obstacle.lock() = Some("it lacks the disk space to restore a snapshot");
            let text = format!(
                "{error}; nothing is lost, and the restore needs more free space in the data directory"
            );
            return self.close().err().unwrap_or_else(|| io::Error::new(error.kind(), text));
        }
        let Some(kind) = Failure::kind_of(&error) else { return error };
        let is_damaged = kind == FailureKind::Damaged
            || (self.is_restoring && scan::may_be_damage(&error) && scan::keeps_failing(&self.database));
        let remedy = match kind {
            _ if is_damaged && self.close().is_ok() && self.database.set_aside(&error) => {
                "the damaged database was set aside, and the next start rebuilds it"
            }
            FailureKind::Full => "free some disk space, and start this server again",
            _ => "the next start tries again",
        };
        self.progress.fail(format!("the database failed to {action}: {error}; the log is intact: {remedy}"))
    }

    /// Replaces an unreadable database with an empty one, because an import could not even delete its rows. Reads fail
    /// until the restore is committed.
    fn begin_restore(&mut self) -> io::Result<()> {
        self.is_restoring = true;
        let damage = self.progress.unreadable.lock().take();
        if let Some(damage) = damage {
            self.close()?;
            self.database.set_aside(&damage);
        }
        if self.instance.is_none() {
            self.instance = Some(self.database.open()?);
        }
        Ok(())
    }

    fn try_commit(&mut self, checkpoint: &Checkpoint, header: Header) -> io::Result<()> {
        let mut records = checkpoint.records.clone();
        if checkpoint.applied == EntryId::default() {
            self.begin_restore()?;
        } else if self.is_restoring && self.is_rewritten {
            // A restore writes all records again. A failed attempt may have lost the deletions.
            for key in checkpoint::read::<D>(&self.view()?)?.0.records.into_keys() {
                records.entry(key).or_default();
            }
            self.owner = None;
            self.has_shape = false;
        }
        let mut put = |key, value: Vec<u8>| records.insert(Bytes::from_static(key), Some(value.into()));
        put(POSITION, checkpoint::encode_position(checkpoint.applied, header));
        if let Some(cluster) = self.cluster.filter(|_| self.cluster != self.owner) {
            put(OWNER, cluster.0.to_le_bytes().into());
        }
        if !self.has_shape {
            put(SHAPE, codec::encode(&Shape::declared::<D>())?);
        }
        let records: Vec<_> = records.iter().map(|(key, value)| (&**key, value.as_deref())).collect();
        let transaction = self.take_transaction()?;
        self.instance()?.commit(transaction, &records).map_err(Failure::of::<D>)?;
        self.owner = self.cluster;
        self.has_shape = true;
        if !checkpoint.may_skip_sync || self.synced_at.elapsed() >= SYNC_INTERVAL {
            self.sync()?;
        }
        Ok(())
    }

    /// Leaves nothing to replay, since the next build may apply commands differently, and records the fields in use.
    fn finish(&self) -> io::Result<()> {
        let instance = self.instance()?;
        let failed = Failure::of::<D>;
        instance.sync().map_err(failed)?;
        let shape = codec::encode(&Shape::sampled::<D>(&self.view()?, self.applied))?;
        instance.commit(instance.begin().map_err(failed)?, &[(SHAPE, Some(&shape))]).map_err(failed)?;
        instance.sync().map_err(failed)
    }
}

impl<D: Durable> Drop for DiskStore<D> {
    fn drop(&mut self) {
        self.database.publish(None);
        let is_clean =
            self.transaction.is_none() && !self.is_restoring && self.progress.failure.get().is_none();
        if self.has_shape
            && is_clean
            && let Err(error) = catch_panic::<D, _>(|| self.finish())
        {
            tracing::warn!(%error, "the last commit before the stop failed; the log is intact");
        }
    }
}

impl<D: Durable> Store for DiskStore<D> {
    type Command = D::Command;
    type Response = D::Response;
    type Target = D::Transaction;

    const IS_ON_DISK: bool = true;

    fn initial_state(&self) -> io::Result<Vec<u8>> {
        Ok(Vec::new())
    }

    fn initialize(&mut self, initial: Option<&[u8]>) -> io::Result<()> {
        match initial {
            Some([]) => Ok(()),
            _ => Err(self.progress.cannot_decode(&rows::other_kind())),
        }
    }

    fn write<T>(&mut self, batch: impl FnOnce(&mut D::Transaction) -> io::Result<T>) -> io::Result<T> {
        let mut transaction =
            self.take_transaction().map_err(|error| self.fail("begin a transaction", error))?;
        let result = batch(&mut transaction);
        match result {
            Ok(_) => self.transaction = Some(transaction),
            Err(_) => discard(transaction),
        }
        result
    }

    fn apply(
        transaction: &mut D::Transaction,
        command: D::Command,
        context: &Context,
    ) -> io::Result<D::Response> {
        D::apply(transaction, command, context).map_err(Failure::of::<D>)
    }

    fn required_format(command: &D::Command) -> u32 {
        D::required_format(command)
    }

    fn rejection(response: &D::Response, context: &Context) -> Option<Rejection> {
        D::rejection(response, context)
    }

    fn discard(&mut self) {
        if let Some(transaction) = self.transaction.take() {
            discard(transaction);
        }
    }

    fn apply_failed(&mut self, command: &str, error: io::Error) -> io::Error {
        self.fail(&format!("apply {command}"), error)
    }

    fn migrate(&mut self, migration: Migration, context: &Context) -> io::Result<Outcome> {
        *self.progress.obstacle.lock() = Some("it is running a migration");
        let migrated = self.write(|transaction| {
            catch_panic::<D, _>(|| durable::migrate::<D>(transaction, migration.from, context))
        });
        let outcome = match migrated {
            Ok(None) => return Ok(None),
            Ok(Some(outcome)) => outcome,
            // It would stop every server in turn.
            Err(error) if migration.is_trial && Failure::kind_of(&error).is_some() => Err(error.to_string()),
            Err(error) => return Err(self.fail(&format!("migrate to format {}", migration.to), error)),
        };
        self.is_rewritten = outcome.is_ok() && !migration.is_trial;
        self.transaction.take_if(|_| !self.is_rewritten);
        Ok(Some(outcome))
    }

    fn load(&mut self) -> io::Result<Option<(Checkpoint, Header)>> {
        let (mut checkpoint, header) = checkpoint::read::<D>(&self.view()?)?;
        let owner = checkpoint.records.remove(OWNER).flatten();
        self.owner = owner.and_then(|mut record| record.try_get_u64_le().ok()).map(ClusterId);
        // The position alone proves nothing: the logs of two clusters may have the same terms.
        if let Some((owner, cluster)) = self.owner.zip(self.cluster)
            && owner != cluster
            && owner.generations_after(cluster).is_none()
        {
            return Err(io::Error::other(format!(
                "the database belongs to cluster {owner}, and the log to cluster {cluster}; nothing was changed: put this \
                 server's database back, or move this one away to have it rebuilt"
            )));
        }
        let mut is_orderly = false;
        if let Some(shape) = checkpoint.records.remove(SHAPE).flatten() {
            let cannot_decode = |error| self.progress.cannot_decode(&error);
            let shape = codec::decode::<Shape>(&shape).map_err(cannot_decode)?;
            shape.check::<D>(checkpoint.applied).map_err(cannot_decode)?;
            is_orderly = shape.is_sampled();
        }
        self.progress.runs.observe_state(checkpoint.applied.index, is_orderly);
        if checkpoint.applied == EntryId::default() {
            self.progress.runs.observe_empty_database();
        }
        self.applied = checkpoint.applied;
        self.progress.restart_recording(|| self.encode());
        Ok(Some((checkpoint, header)))
    }

    fn set_cluster(&mut self, cluster: ClusterId) {
        self.cluster = Some(cluster);
    }

    fn commit(&mut self, checkpoint: &Checkpoint, header: Header) -> io::Result<()> {
        let (previous, applied) = (self.applied, checkpoint.applied);
        self.try_commit(checkpoint, header).map_err(|error| {
            let action = match previous.index.next() {
                _ if self.is_restoring => "commit a snapshot".to_owned(),
                first if first >= applied.index => format!("commit log index {}", applied.index),
                first => format!("commit log indexes {first} to {}", applied.index),
            };
            self.fail(&action, error)
        })?;
        self.applied = applied;
        if applied == EntryId::default() {
            return Ok(());
        }
        *self.progress.obstacle.lock() = None;
        if previous == EntryId::default() {
            // Without its checkpoint, the next start would apply every command again.
            let checked = self.view().and_then(|view| checkpoint::check_position::<D>(&view, applied));
            checked.map_err(|error| self.progress.fail(error.to_string()))?;
            self.is_restoring = false;
            self.database.publish(self.instance.as_ref());
        }
        if std::mem::take(&mut self.is_rewritten) {
            self.progress.restart_recording(|| self.encode());
        }
        self.progress.end_full_recording(|| self.encode());
        Ok(())
    }

    fn export(&self, header: Header) -> SnapshotWriter {
        let scan = Scan::begin(&self.database);
        let applied = self.applied;
        Box::new(move |out| {
            scan.run("export", applied, |view, step| rows::write::<D>(view, header, out, step))
        })
    }

    fn import(&mut self, snapshot: &mut dyn Read) -> io::Result<Header> {
        self.is_rewritten = true;
        let Database { progress, data_dir, .. } = &*Arc::clone(&self.database);
        let mut operation = progress.work.begin("import", data_dir);
        let decode = |row: &[u8]| {
            operation.step()?;
            codec::decode_lossless(row).map_err(|error| progress.cannot_decode(&error))
        };
        self.write(|transaction| catch_panic::<D, _>(|| rows::import::<D>(transaction, snapshot, decode)))
            .map_err(|error| self.fail("import a snapshot", error))
    }

    fn check(snapshot: &mut dyn Read, _: &std::path::Path) -> io::Result<()> {
        let discard = |rows: &mut dyn Iterator<Item = D::Row>| {
            rows.for_each(drop);
            Ok(())
        };
        rows::read(snapshot, codec::decode_lossless, discard).map(drop)
    }

    fn digest(&self) -> Digester {
        let scan = Scan::begin(&self.database);
        let applied = self.applied;
        Box::new(move || scan.run("digest", applied, rows::digest::<D>))
    }
}
