//! File-based snapshots in hashicorp/raft's layout, so that each implementation can read the other's.
//!
//! ```text
//! snapshots/
//!   7-42-1795176681949/        <term>-<index>-<milliseconds since 1970>
//!     meta.json                one line: metadata, size and checksum of the state
//!     meta.crc                 the CRC-32 of meta.json in hex; absent if another implementation or version wrote it
//!     state.bin                the state machine's bytes
//!     applied                  empty; present if a state machine on disk holds this snapshot
//!   8-50-1795176690000.tmp/    being written, or left behind by a crash and removed at the next start
//!   8-50-....part.tmp/         a partly received snapshot, see `incoming`
//!   checkpoint                 the log position of an on-disk state machine, recorded instead of a snapshot
//! ```
//!
//! The write order ensures that a crash leaves a complete snapshot or none: write meta.json without the
//! checksum, write and sync state.bin, rewrite and sync meta.json and meta.crc, sync the directory, rename
//! it, sync `snapshots`, and only then remove old snapshots.

mod check;
pub(super) mod checkpoint;
mod fence;
mod incoming;
mod meta;
mod promise;

use std::collections::BTreeSet;
use std::io::{self, BufReader, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crc64fast::Digest;
use raft_types::EntryId;

pub(super) use self::check::check_directory;
use self::meta::StoredMeta;
use super::directory::sync_parents;
use super::fs::{File, FileSystem, LockGuard, StdFileSystem, is_store_entry};
use super::pacer::Pacer;
use super::{RETAINED_MIN, SnapshotSink, SnapshotStore, StorageError, is_full};
use crate::core::SnapshotMeta;
use crate::fence::Record;

const BUFFER: usize = 256 << 10;
/// The default number of received bytes between saves of a transfer's progress. Syncing this much takes about as
/// long as a few commits.
const PROGRESS_INTERVAL: u64 = 16 << 20;
/// Created and removed at startup to check write access. If the process is killed in between, the next start
/// removes it like any other `.tmp` directory.
const WRITE_TEST_DIR: &str = "probe.tmp";
/// The marker file that [`SnapshotStore::mark_applied`] creates.
const APPLIED: &str = "applied";

/// Snapshots in a directory. Cheap to clone; clones share it.
#[derive(Clone, Debug)]
pub struct FileSnapshots {
    fs: Arc<dyn FileSystem>,
    directory: PathBuf,
    /// Where the fences and the promise are recorded: in the data directory if there is one, because a repair replaces `directory`.
    fence_directory: PathBuf,
    retain: usize,
    /// Directories whose state was found to be corrupt. They are skipped from then on.
    damaged: Arc<Mutex<BTreeSet<String>>>,
    /// Directories stored since startup that still exist, oldest first.
    recently_stored: Arc<Mutex<Vec<String>>>,
    /// The clock for directory names: returns the milliseconds since 1970.
    milliseconds: fn() -> u64,
    /// Set while a snapshot is being received.
    receiving: Arc<AtomicBool>,
    /// The number of received bytes between saves of a transfer's progress.
    progress_interval: u64,
    newest: Newest,
    _lock: Option<Arc<dyn LockGuard>>,
}

/// The name of the snapshot or checkpoint from which a restart would continue. The scrubber expects it to exist.
#[derive(Clone, Debug, Default)]
pub(super) struct Newest(Arc<Mutex<Option<String>>>);

impl Newest {
    pub(super) fn lock(&self) -> MutexGuard<'_, Option<String>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The wall clock. Used only in snapshot directory names, as hashicorp/raft's layout requires.
#[allow(clippy::disallowed_methods, reason = "only part of a name; no decision depends on it")]
fn wall_clock() -> u64 {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    since.map_or(0, |since| u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}

/// A snapshot as found on disk.
struct StoredSnapshot {
    name: String,
    meta: StoredMeta,
}

impl FileSnapshots {
    /// Opens the snapshot store in a directory, creating it if needed. Keeps the `retain` newest snapshots,
    /// at least two.
    ///
    /// Removes unfinished snapshots, except one partly received snapshot whose transfer can be resumed. This
    /// would also remove a snapshot that another server is writing to the same directory; use a
    /// [`DataDirectory`](super::DataDirectory) to prevent concurrent use.
    ///
    /// # Errors
    /// Any I/O error.
    pub fn open(directory: impl Into<PathBuf>, retain: usize) -> Result<Self, StorageError> {
        Self::open_on(StdFileSystem::shared(), directory, retain)
    }

    /// Like [`FileSnapshots::open`], on the given file system.
    ///
    /// # Errors
    /// As [`FileSnapshots::open`].
    pub fn open_on(
        fs: Arc<dyn FileSystem>,
        directory: impl Into<PathBuf>,
        retain: usize,
    ) -> Result<Self, StorageError> {
        let directory: PathBuf = directory.into();
        let store = Self {
            fs,
            fence_directory: directory.clone(),
            directory,
            retain: retain.max(RETAINED_MIN),
            damaged: Arc::default(),
            recently_stored: Arc::default(),
            milliseconds: wall_clock,
            receiving: Arc::default(),
            progress_interval: PROGRESS_INTERVAL,
            newest: Newest::default(),
            _lock: None,
        };
        store.fs.create_dir_all(&store.directory).map_err(|error| store.failed("create", error))?;
        let names = store.names()?;
        if names.is_empty() {
            sync_parents(&*store.fs, &store.directory).map_err(|error| store.failed("sync", error))?;
        }
        for name in names.iter().filter(|name| name.ends_with(".tmp") && !incoming::is_partial(name)) {
            let path = store.directory.join(name);
            let is_file = is_file(name);
            let removed = if is_file { store.fs.remove_file(&path) } else { store.fs.remove_dir_all(&path) };
            removed.map_err(|error| StorageError::io("remove", path.display(), error))?;
        }
        store.remove_stale_partials(&names)?;
        // Detect an unwritable directory now, not when the log needs compacting. A full disk is tolerated
        // because space may be freed.
        let test_dir = store.directory.join(WRITE_TEST_DIR);
        let write_test = store.fs.create_dir(&test_dir).and_then(|()| store.fs.remove_dir_all(&test_dir));
        if let Err(error) = write_test
            && !is_full(&error)
        {
            return Err(store.failed("write to", error));
        }
        // A killed process may have left a snapshot whose directory entry is unsynced, and the log will be
        // compacted up to that snapshot.
        store.fs.sync_dir(&store.directory).map_err(|error| store.failed("sync", error))?;
        Ok(store)
    }

    /// Replaces the wall clock used in snapshot names, for deterministic tests.
    #[must_use]
    pub fn with_clock(mut self, milliseconds_since_1970: fn() -> u64) -> Self {
        self.milliseconds = milliseconds_since_1970;
        self
    }

    /// Sets how often the progress of an incoming snapshot is saved: the number of bytes that may have to be resent
    /// after a crash. Default 16 MiB. A smaller value costs more syncs. Unrelated to state machine checkpoints.
    #[must_use]
    pub fn with_checkpoint(mut self, bytes: u64) -> Self {
        self.progress_interval = bytes;
        self
    }

    pub(super) fn in_directory(self, lock: Arc<dyn LockGuard>, newest: Newest) -> Self {
        let fence_directory = self.directory.parent().unwrap_or(&self.directory).to_owned();
        let store = Self { _lock: Some(lock), newest, fence_directory, ..self };
        store.find_newest();
        store
    }

    fn find_newest(&self) {
        // The lock keeps a concurrent removal from being overlooked.
        let mut newest = self.newest.lock();
        let snapshots = self.stored().into_iter().flatten().take(1).map(|it| (it.meta.meta.last, it.name));
        let checkpoint =
            self.load_checkpoint().ok().flatten().map(|it| (it.last, checkpoint::NAME.to_owned()));
        *newest = snapshots.chain(checkpoint).max().map(|(_, name)| name);
    }

    /// Creates the directory again if it was deleted while the server runs.
    fn ensure_directory(&self) -> Result<(), StorageError> {
        if self.fs.list(&self.directory).is_err_and(|error| error.kind() == io::ErrorKind::NotFound) {
            let created = self
                .fs
                .create_dir_all(&self.directory)
                .and_then(|()| sync_parents(&*self.fs, &self.directory));
            created.map_err(|error| self.failed("create", error))?;
        }
        Ok(())
    }

    fn failed(&self, action: &'static str, error: io::Error) -> StorageError {
        StorageError::io(action, self.directory.display(), error)
    }

    fn names(&self) -> Result<Vec<String>, StorageError> {
        let names = self.fs.list(&self.directory).map_err(|error| self.failed("list", error))?;
        Ok(names.into_iter().filter(|name| is_store_entry(name)).collect())
    }

    /// All readable snapshots, newest first: by term, then index, then name. It fails if a newer one may be intact but
    /// cannot be read, for example because it has another owner.
    fn stored(&self) -> Result<Vec<StoredSnapshot>, StorageError> {
        let (mut stored, mut inaccessible) = (Vec::new(), Vec::new());
        for name in self.names()? {
            if name.ends_with(".tmp") || is_file(&name) || self.is_damaged(&name) {
                continue;
            }
            match check::load_meta(&*self.fs, &self.directory.join(&name)) {
                Ok(meta) => stored.push(StoredSnapshot { name, meta }),
                Err(error) if !error.is_damage() => inaccessible.push((entry_in_name(&name), error)),
                // The full text advises to give up the server, which may not need this snapshot.
                Err(StorageError::Corrupt { detail, .. }) => {
                    tracing::warn!(snapshot = name, error = %detail, "skipping a damaged snapshot");
                }
                Err(error) => tracing::warn!(snapshot = name, %error, "skipping a damaged snapshot"),
            }
        }
        stored.sort_by(|a, b| (b.meta.meta.last, &b.name).cmp(&(a.meta.meta.last, &a.name)));
        let newest = stored.first().map(|it| it.meta.meta.last);
        inaccessible.into_iter().find(|(last, _)| *last > newest).map_or(Ok(stored), |(_, error)| Err(error))
    }

    fn directory_of(&self, last: EntryId) -> Result<PathBuf, StorageError> {
        let found = self.stored()?.into_iter().find(|stored| stored.meta.meta.last == last);
        Ok(self.directory.join(found.ok_or(StorageError::NoSnapshot { last })?.name))
    }

    fn is_damaged(&self, name: &str) -> bool {
        self.damaged.lock().unwrap_or_else(PoisonError::into_inner).contains(name)
    }

    fn set_damaged(&self, name: &str) {
        self.damaged.lock().unwrap_or_else(PoisonError::into_inner).insert(name.to_owned());
    }

    /// Opens a sink in an existing directory, appending after the first `written` bytes of state.
    fn sink(
        &self,
        meta: &SnapshotMeta,
        name: String,
        unfinished: &Path,
        (written, crc): (u64, Digest),
    ) -> io::Result<FileSink> {
        let empty = StoredMeta { meta: SnapshotMeta { size: 0, ..meta.clone() }, crc: None };
        let mut meta_file = self.fs.create(&unfinished.join("meta.json"))?;
        meta_file.write_at(0, &empty.encode(&name)?)?;
        let state = unfinished.join("state.bin");
        let state_file = if written == 0 {
            self.fs.create(&state)?
        } else {
            let mut state_file = self.fs.open(&state)?;
            state_file.set_len(written)?;
            state_file
        };
        Ok(FileSink {
            store: self.clone(),
            meta: meta.clone(),
            name,
            unfinished: Some(unfinished.to_owned()),
            files: Some(SinkFiles { meta: meta_file, state: state_file }),
            crc,
            written,
            pacer: Pacer::default(),
            buffer: Vec::with_capacity(BUFFER),
            failed: false,
        })
    }

    fn remove_snapshot(&self, name: &str) -> io::Result<()> {
        // Rename first, so that a partly removed directory is not taken for a snapshot and is cleaned up at
        // the next start.
        let temporary = self.directory.join(format!("{name}.tmp"));
        let mut newest = self.newest.lock();
        let path = self.directory.join(name);
        let is_renamed = match self.fs.rename(&path, &temporary) {
            // Windows can delete a snapshot that is being read, but not rename it.
            Err(error) if cfg!(windows) && error.kind() == io::ErrorKind::PermissionDenied => {
                self.fs.remove_dir_all(&path).map(|()| false)?
            }
            renamed => renamed.map(|()| true)?,
        };
        let was_newest = newest.take_if(|newest| newest == name).is_some();
        drop(newest);
        if was_newest {
            self.find_newest();
        }
        self.recently_stored().retain(|stored| stored != name);
        self.fs.sync_dir(&self.directory)?;
        if is_renamed { self.fs.remove_dir_all(&temporary) } else { Ok(()) }
    }

    fn recently_stored(&self) -> MutexGuard<'_, Vec<String>> {
        self.recently_stored.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Removes snapshots beyond the retention count, but never the two most recently stored. If a snapshot that a user
    /// restored fails to commit, the server installs an older one from the leader, and depends on it until the next
    /// one. A failure to remove only wastes disk space.
    fn prune(&self, just_stored: &str) -> Result<(), StorageError> {
        *self.newest.lock() = Some(just_stored.to_owned());
        self.recently_stored().push(just_stored.to_owned());
        let needed: Vec<String> = self.recently_stored().iter().rev().take(2).cloned().collect();
        let stored = self.stored()?;
        if let Some(newest) = stored.first() {
            self.remove_older_partials(newest.meta.meta.last)?;
        }
        for old in stored.iter().skip(self.retain).filter(|old| !needed.contains(&old.name)) {
            if let Err(error) = self.remove_snapshot(&old.name) {
                tracing::warn!(snapshot = old.name, %error, "could not remove an old snapshot");
            }
        }
        Ok(())
    }
}

impl SnapshotStore for FileSnapshots {
    fn create(&self, meta: &SnapshotMeta) -> Result<Box<dyn SnapshotSink>, StorageError> {
        self.ensure_directory()?;
        let mut milliseconds = (self.milliseconds)();
        let (name, unfinished) = loop {
            let name = format!("{}-{}-{milliseconds}", meta.last.term, meta.last.index);
            let unfinished = self.directory.join(format!("{name}.tmp"));
            let finished = self.directory.join(&name);
            if self.fs.list(&finished).is_err() {
                match self.fs.create_dir(&unfinished) {
                    Ok(()) => break (name, unfinished),
                    Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                    Err(error) => return Err(StorageError::io("create", unfinished.display(), error)),
                }
            }
            milliseconds += 1;
        };
        match self.sink(meta, name, &unfinished, (0, Digest::new())) {
            Ok(sink) => Ok(Box::new(sink)),
            Err(error) => {
                let failed = StorageError::io("create", unfinished.display(), error);
                discard(self.fs.as_ref(), &unfinished);
                Err(failed)
            }
        }
    }

    fn resume(
        &self,
        meta: &SnapshotMeta,
        checksum: u64,
    ) -> Result<(Box<dyn SnapshotSink>, u64), StorageError> {
        let (sink, offset) = self.receive(meta, checksum)?;
        Ok((Box::new(sink), offset))
    }

    fn checksum(&self, last: EntryId) -> Result<Option<u64>, StorageError> {
        let found = self.stored()?.into_iter().find(|stored| stored.meta.meta.last == last);
        Ok(found.and_then(|stored| stored.meta.crc))
    }

    fn latest(&self) -> Result<Option<SnapshotMeta>, StorageError> {
        Ok(self.stored()?.into_iter().next().map(|stored| stored.meta.meta))
    }

    /// A snapshot with a checksum mismatch is skipped from then on, so [`SnapshotStore::latest`] returns the
    /// next older one.
    fn open(&self, last: EntryId) -> Result<(SnapshotMeta, Box<dyn Read + Send>), StorageError> {
        let found = self.stored()?.into_iter().find(|stored| stored.meta.meta.last == last);
        let StoredSnapshot { name, meta } = found.ok_or(StorageError::NoSnapshot { last })?;
        let path = self.directory.join(&name).join("state.bin");
        check::verify_state(&*self.fs, &path, meta.crc.unwrap_or(0), &mut |_| Ok(())).inspect_err(
            |error| {
                if error.is_damage() {
                    self.set_damaged(&name);
                }
            },
        )?;
        let reader =
            self.fs.reader(&path).map_err(|error| StorageError::io("read", path.display(), error))?;
        Ok((meta.meta, Box::new(BufReader::with_capacity(BUFFER, reader))))
    }

    fn mark_applied(&self, last: EntryId) -> Result<(), StorageError> {
        let directory = self.directory_of(last)?;
        let marked = self.fs.create(&directory.join(APPLIED)).and_then(|_| self.fs.sync_dir(&directory));
        marked.map_err(|error| StorageError::io("write to", directory.display(), error))
    }

    fn clear_applied(&self) -> Result<(), StorageError> {
        for name in self.names()? {
            let directory = self.directory.join(name);
            let mark = directory.join(APPLIED);
            match self.fs.remove_file(&mark).and_then(|()| self.fs.sync_dir(&directory)) {
                Err(error)
                    if !matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) =>
                {
                    return Err(StorageError::io("remove", mark.display(), error));
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn is_applied(&self, last: EntryId) -> bool {
        self.directory_of(last).is_ok_and(|directory| self.fs.file_len(&directory.join(APPLIED)).is_ok())
    }

    fn store_checkpoint(&self, meta: &SnapshotMeta) -> Result<bool, StorageError> {
        self.ensure_directory()?;
        checkpoint::store(&*self.fs, &self.directory.join(checkpoint::NAME), meta)?;
        *self.newest.lock() = Some(checkpoint::NAME.to_owned());
        self.remove_older_partials(meta.last).map(|()| true)
    }

    fn load_checkpoint(&self) -> Result<Option<SnapshotMeta>, StorageError> {
        checkpoint::load(&*self.fs, &self.directory.join(checkpoint::NAME))
    }

    fn store_fence(&self, record: &Record) -> Result<bool, StorageError> {
        fence::store(&*self.fs, &self.fence_directory, record).map(|()| true)
    }

    fn store_promise(&self, promise: Duration) -> Result<bool, StorageError> {
        promise::store(&*self.fs, &self.fence_directory, promise).map(|()| true)
    }

    fn load_promise(&self) -> Result<Duration, StorageError> {
        promise::load(&*self.fs, &self.fence_directory)
    }

    fn load_fence(&self) -> Result<Record, StorageError> {
        fence::load(&*self.fs, &self.fence_directory)
    }

    fn remove(&self, last: EntryId) -> Result<(), StorageError> {
        for stored in self.stored()?.iter().filter(|stored| stored.meta.meta.last == last) {
            let path = self.directory.join(&stored.name);
            self.remove_snapshot(&stored.name)
                .map_err(|error| StorageError::io("remove", path.display(), error))?;
        }
        // Sync even if nothing was found: an earlier failed write may have removed the snapshot without
        // syncing.
        self.fs.sync_dir(&self.directory).map_err(|error| self.failed("sync", error))
    }
}

/// Whether this is the name of one of the store's files, or of its temporary file. Snapshots are directories.
fn is_file(name: &str) -> bool {
    [checkpoint::NAME, fence::NAMES[0], promise::NAME].iter().any(|own| name.starts_with(own))
}

fn entry_in_name(name: &str) -> Option<EntryId> {
    let mut numbers = name.split('-').map(|number| number.parse().ok());
    Some(EntryId::new(numbers.next()??, numbers.next()??))
}

fn discard(fs: &dyn FileSystem, path: &Path) {
    if let Err(error) = fs.remove_dir_all(path) {
        tracing::warn!(path = %path.display(), %error, "could not remove an unfinished snapshot");
    }
}

struct FileSink {
    store: FileSnapshots,
    meta: SnapshotMeta,
    name: String,
    /// The current path of the directory to discard on drop; `None` once the snapshot is finished.
    unfinished: Option<PathBuf>,
    /// Closed before their directory is renamed or removed, as Windows requires.
    files: Option<SinkFiles>,
    crc: Digest,
    /// Bytes written to the file.
    written: u64,
    pacer: Pacer,
    buffer: Vec<u8>,
    /// A write failed. The file may have a gap, so the snapshot must never be finished.
    failed: bool,
}

struct SinkFiles {
    meta: Box<dyn File>,
    state: Box<dyn File>,
}

impl FileSink {
    fn files(&mut self) -> &mut SinkFiles {
        self.files.as_mut().expect("only finishing or dropping the sink closes its files")
    }

    fn write_through(&mut self, bytes: &[u8]) -> io::Result<()> {
        let Some(SinkFiles { state, .. }) = self.files.as_mut().filter(|_| !self.failed) else {
            return Err(io::Error::other("an earlier write of this snapshot failed"));
        };
        self.failed = true;
        for chunk in bytes.chunks(Pacer::STEP_BYTES) {
            state.write_at(self.written, chunk)?;
            self.crc.write(chunk);
            self.written += chunk.len() as u64;
            self.pacer.wrote(chunk.len(), || state.sync_data())?;
        }
        self.failed = false;
        Ok(())
    }

    fn flush_buffer(&mut self) -> io::Result<()> {
        let mut buffer = std::mem::take(&mut self.buffer);
        let result = if buffer.is_empty() { Ok(()) } else { self.write_through(&buffer) };
        buffer.clear();
        self.buffer = buffer;
        result
    }

    fn try_finish(&mut self, unfinished: &Path) -> io::Result<SnapshotMeta> {
        self.flush_buffer()?;
        if self.failed {
            return Err(io::Error::other("an earlier write of this snapshot failed"));
        }
        self.files().state.sync_data()?;
        let meta = SnapshotMeta { size: self.written, ..self.meta.clone() };
        let stored = StoredMeta { meta: meta.clone(), crc: Some(self.crc.sum64()) };
        let text = stored.encode(&self.name)?;
        self.files().meta.set_len(0)?;
        self.files().meta.write_at(0, &text)?;
        self.files().meta.sync_data()?;
        self.files = None;
        let store = &self.store;
        check::write_meta_checksum(&*store.fs, unfinished, &text)?;
        store.fs.sync_dir(unfinished)?;
        let finished = store.directory.join(&self.name);
        store.fs.rename(unfinished, &finished)?;
        self.unfinished = Some(finished);
        store.fs.sync_dir(&store.directory)?;
        Ok(meta)
    }
}

impl Write for FileSink {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.buffer.len() + bytes.len() > BUFFER {
            self.flush_buffer()?;
        }
        if bytes.len() >= BUFFER {
            self.write_through(bytes)?;
        } else {
            self.buffer.extend_from_slice(bytes);
        }
        Ok(bytes.len())
    }

    /// Writes out buffered data. It is durable only after [`SnapshotSink::finish`].
    fn flush(&mut self) -> io::Result<()> {
        self.flush_buffer()
    }
}

impl SnapshotSink for FileSink {
    fn read_back(&mut self) -> io::Result<Option<Box<dyn Read + Send>>> {
        self.flush_buffer()?;
        let path = self.unfinished.clone().unwrap_or_default().join("state.bin");
        Ok(Some(Box::new(BufReader::with_capacity(BUFFER, self.store.fs.reader(&path)?))))
    }

    fn finish(mut self: Box<Self>) -> Result<SnapshotMeta, StorageError> {
        let unfinished = self.unfinished.clone().unwrap_or_default();
        let meta = self
            .try_finish(&unfinished)
            .map_err(|error| StorageError::io("write snapshot", unfinished.display(), error))?;
        self.unfinished = None;
        // The new snapshot is durable even if removing old ones fails.
        if let Err(error) = self.store.prune(&self.name) {
            tracing::warn!(%error, "could not list old snapshots");
        }
        Ok(meta)
    }
}

impl Drop for FileSink {
    fn drop(&mut self) {
        self.files = None;
        if let Some(unfinished) = &self.unfinished {
            discard(self.store.fs.as_ref(), unfinished);
        }
    }
}
