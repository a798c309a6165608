//! Keeps a [`Durable`] state in its database.
//!
//! The checkpoint's record "APd1" is `term:u64le index:u64le` of the last applied entry, then the [`Header`]. Its
//! record "APo1" is `cluster:u64le`, the id of the cluster that owns the database.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, Read};
use std::path::Path;
use std::sync::{Arc, Weak};

use bytes::{Buf, Bytes};
use raft::{Checkpoint, ClusterId, Digester, EntryId, SnapshotWriter};

use super::durable::{DatabaseResult, Durable};
use super::progress::Progress;
use super::replicated::Context;
use super::rows;
use super::store::{Access, Header, Store, TypedState};
use crate::codec;

const POSITION: &[u8] = b"APd1";
const OWNER: &[u8] = b"APo1";

pub(crate) type OpenDatabase<D> = Box<dyn Fn(&Path) -> DatabaseResult<D> + Send + Sync>;

/// Marks a [`Node`](crate::Node) whose state is in the [`Durable`] database `D`.
pub struct OnDisk<D> {
    /// Weak, so that the handles of a stopped server do not keep the database locked.
    database: Weak<D>,
    #[cfg_attr(
        not(feature = "testing"),
        allow(dead_code, reason = "a test cluster opens a scratch database")
    )]
    pub(crate) open: OpenDatabase<D>,
}

impl<D> fmt::Debug for OnDisk<D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OnDisk").finish_non_exhaustive()
    }
}

impl<D: Durable> TypedState for OnDisk<D> {
    type Command = D::Command;
    type Response = D::Response;
    type View = D::View;
}

impl<D: Durable> Access<D::Command, D::View> for OnDisk<D> {
    fn format_of(command: &D::Command) -> u32 {
        D::required_format(command)
    }

    fn with_view<T>(&self, query: impl FnOnce(&D::View) -> T) -> io::Result<T> {
        let database = self.database.upgrade().ok_or_else(|| io::Error::other("this server has stopped"))?;
        Ok(query(&database.view().map_err(io::Error::other)?))
    }
}

pub(crate) struct DiskStore<D: Durable> {
    /// The changes since the last commit.
    transaction: Option<D::Transaction>,
    is_importing: bool,
    /// As of the last commit.
    applied: EntryId,
    cluster: Option<ClusterId>,
    /// As of the last commit.
    owner: Option<ClusterId>,
    database: Arc<D>,
    progress: Arc<Progress>,
}

pub(crate) fn read_checkpoint<D: Durable>(view: &D::View) -> io::Result<(Checkpoint, Header)> {
    let records = D::checkpoint(view).map_err(io::Error::other)?;
    if records.is_empty() {
        return Ok(Default::default());
    }
    let mut records: BTreeMap<Bytes, _> =
        records.into_iter().map(|(key, value)| (key.into(), Some(Bytes::from(value)))).collect();
    let decode = |mut record: Bytes| {
        let applied = EntryId::new(record.try_get_u64_le().ok()?, record.try_get_u64_le().ok()?);
        Some((Checkpoint::new(applied), Header::decode(&record)?))
    };
    let (mut checkpoint, header) =
        records.remove(POSITION).flatten().and_then(decode).ok_or_else(rows::other_kind)?;
    checkpoint.records = records;
    Ok((checkpoint, header))
}

impl<D: Durable> DiskStore<D> {
    pub(crate) fn open(
        open: OpenDatabase<D>,
        data_dir: &Path,
        cluster: Option<ClusterId>,
        progress: Arc<Progress>,
    ) -> io::Result<(Self, OnDisk<D>)> {
        let database = Arc::new(open(data_dir).map_err(io::Error::other)?);
        let state = OnDisk { database: Arc::downgrade(&database), open };
        Ok((
            Self {
                transaction: None,
                is_importing: false,
                applied: EntryId::default(),
                cluster,
                owner: None,
                database,
                progress,
            },
            state,
        ))
    }

    fn take_transaction(&mut self) -> io::Result<D::Transaction> {
        self.transaction.take().map_or_else(|| self.database.begin().map_err(io::Error::other), Ok)
    }

    fn encode(&self) -> io::Result<Vec<u8>> {
        self.capture().scan(rows::to_vec::<D>)
    }

    fn capture(&self) -> Capture<D> {
        Capture { view: self.database.view(), applied: self.applied }
    }
}

/// The state at one log entry, to be scanned on another thread.
struct Capture<D: Durable> {
    view: DatabaseResult<D::View>,
    applied: EntryId,
}

impl<D: Durable> Capture<D> {
    /// Fails if the view is not isolated: a server that restored such a snapshot would apply some commands twice.
    fn scan<T>(self, scan: impl FnOnce(&D::View) -> io::Result<T>) -> io::Result<T> {
        let view = self.view.map_err(io::Error::other)?;
        let (result, seen) = (scan(&view)?, read_checkpoint::<D>(&view)?.0.applied);
        if seen != self.applied {
            return Err(io::Error::other(format!(
                "the view that was opened at entry {} shows entry {seen}; `commit` must store the checkpoint, \
                 and `view` must begin a read transaction at once",
                self.applied
            )));
        }
        Ok(result)
    }
}

impl<D: Durable> Store for DiskStore<D> {
    type Command = D::Command;
    type Response = D::Response;
    type Target = D::Transaction;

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
        let mut transaction = self.take_transaction()?;
        let result = batch(&mut transaction)?;
        self.transaction = Some(transaction);
        Ok(result)
    }

    fn apply(
        transaction: &mut D::Transaction,
        command: D::Command,
        context: &Context,
    ) -> io::Result<D::Response> {
        D::apply(transaction, command, context).map_err(io::Error::other)
    }

    fn load(&mut self) -> io::Result<Option<(Checkpoint, Header)>> {
        let (mut checkpoint, header) =
            read_checkpoint::<D>(&self.database.view().map_err(io::Error::other)?)?;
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
        self.applied = checkpoint.applied;
        self.progress.restart_recording(|| self.encode());
        Ok(Some((checkpoint, header)))
    }

    fn set_cluster(&mut self, cluster: ClusterId) {
        self.cluster = Some(cluster);
    }

    fn commit(&mut self, checkpoint: &Checkpoint, header: Header) -> io::Result<()> {
        let EntryId { term, index } = checkpoint.applied;
        let position = [&term.0.to_le_bytes()[..], &index.0.to_le_bytes(), &header.encode()].concat();
        let others = checkpoint.records.iter().map(|(key, value)| (&**key, value.as_deref()));
        let owner = self.cluster.filter(|_| self.cluster != self.owner).map(|id| id.0.to_le_bytes());
        let owner = owner.as_ref().map(|id| (OWNER, Some(&id[..])));
        let records: Vec<_> = others.chain(owner).chain([(POSITION, Some(&*position))]).collect();
        let transaction = self.take_transaction()?;
        self.database.commit(transaction, &records).map_err(io::Error::other)?;
        self.owner = self.cluster;
        // Without its checkpoint, the next start would apply every command again.
        let is_first = std::mem::replace(&mut self.applied, checkpoint.applied) == EntryId::default();
        if is_first && let Err(error) = self.capture().scan(|_| Ok(())) {
            return Err(self.progress.fail(error.to_string()));
        }
        if std::mem::take(&mut self.is_importing) {
            self.progress.restart_recording(|| self.encode());
        }
        self.progress.end_full_recording(|| self.encode());
        Ok(())
    }

    fn export(&self, header: Header) -> SnapshotWriter {
        let capture = self.capture();
        Box::new(move |out| capture.scan(|view| rows::write::<D>(view, header, out)))
    }

    fn import(&mut self, snapshot: &mut dyn Read) -> io::Result<Header> {
        self.is_importing = true;
        let progress = Arc::clone(&self.progress);
        self.write(|transaction| {
            let decode =
                |row: &[u8]| codec::decode_lossless(row).map_err(|error| progress.cannot_decode(&error));
            rows::read(snapshot, decode, |rows| D::import(transaction, rows).map_err(io::Error::other))
        })
    }

    fn check(snapshot: &mut dyn Read) -> io::Result<()> {
        let discard = |rows: &mut dyn Iterator<Item = D::Row>| {
            rows.for_each(drop);
            Ok(())
        };
        rows::read(snapshot, codec::decode_lossless, discard).map(drop)
    }

    fn digest(&self) -> Digester {
        let capture = self.capture();
        Box::new(|| capture.scan(rows::digest::<D>))
    }
}
