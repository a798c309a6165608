//! Snapshots in files, in the layout of hashicorp/raft, so that its tools and ours read each other's.
//!
//! ```text
//! snapshots/
//!   7-42-1795176681949/        <term>-<index>-<milliseconds since 1970>
//!     meta.json                one line: what it stands for, size and checksum of the state
//!     state.bin                the state machine's bytes
//!     applied                  empty; present if a state machine on disk holds this snapshot
//!   8-50-1795176690000.tmp/    being written, or left behind by a crash and removed at the next start
//!   8-50-....part.tmp/         a part of one that comes from elsewhere, see `incoming`
//! ```
//!
//! Written in this order, so that a crash leaves a whole snapshot or none: meta.json without checksum,
//! state.bin, sync, meta.json again, sync, sync of the names, rename, sync of `snapshots`, and only then the
//! removal of old ones.

mod incoming;
mod meta;

use std::collections::BTreeSet;
use std::io::{self, BufReader, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crc64fast::Digest;
use raft_types::EntryId;

use self::meta::StoredMeta;
use super::directory::sync_parents;
use super::fs::{File, FileSystem, LockGuard, StdFileSystem, read_file};
use super::{RETAINED_MIN, SnapshotSink, SnapshotStore, StorageError, is_full};
use crate::core::SnapshotMeta;

const BUFFER: usize = 256 << 10;
/// What is synced at a time while a state is written. A commit that comes meanwhile waits for that much, and
/// without these syncs for all of it: file systems write out what is new in other files too.
const PIECE: u64 = 1 << 20;
/// A sync of so much takes about as long as a few commits.
const CHECKPOINT: u64 = 16 << 20;
/// Made and removed at each start. Should a process be killed in between, it goes as what an interrupted
/// write left.
const PROBE: &str = "probe.tmp";
/// The file behind [`SnapshotStore::mark_applied`].
const APPLIED: &str = "applied";
/// Far above what any cluster's configuration takes; a larger meta.json is not read.
const META_BYTES_MAX: u64 = 16 << 20;

/// Snapshots in a directory. Cheap to clone; clones share it.
#[derive(Clone, Debug)]
pub struct FileSnapshots {
    fs: Arc<dyn FileSystem>,
    directory: PathBuf,
    retain: usize,
    /// Directories whose state turned out damaged; they are passed over from then on.
    damaged: Arc<Mutex<BTreeSet<String>>>,
    /// Directories that were stored since the start and are still there, in that order.
    order: Arc<Mutex<Vec<String>>>,
    milliseconds: fn() -> u64,
    /// A snapshot from elsewhere is being written.
    receiving: Arc<AtomicBool>,
    checkpoint: u64,
    _lock: Option<Arc<dyn LockGuard>>,
}

/// The wall clock, for the name of a snapshot's directory and nothing else: hashicorp/raft's layout has it
/// there.
#[allow(clippy::disallowed_methods, reason = "only part of a name; no decision depends on it")]
fn wall_clock() -> u64 {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    since.map_or(0, |since| u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}

/// A snapshot as found on disk.
struct Stored {
    name: String,
    meta: StoredMeta,
}

impl FileSnapshots {
    /// The snapshots in this directory, which is made if needed. The `retain` newest are kept, at least two.
    /// What an interrupted write left is removed, but for the one part with which a transfer from elsewhere
    /// can go on; and so would be what is being written by another server that uses the directory at the same
    /// time: a [`DataDirectory`](super::DataDirectory) keeps such a one out.
    ///
    /// # Errors
    /// What the operating system says.
    pub fn open(directory: impl Into<PathBuf>, retain: usize) -> Result<Self, StorageError> {
        Self::open_on(StdFileSystem::shared(), directory, retain)
    }

    /// The same on another file system.
    ///
    /// # Errors
    /// As [`FileSnapshots::open`].
    pub fn open_on(
        fs: Arc<dyn FileSystem>,
        directory: impl Into<PathBuf>,
        retain: usize,
    ) -> Result<Self, StorageError> {
        let store = Self {
            fs,
            directory: directory.into(),
            retain: retain.max(RETAINED_MIN),
            damaged: Arc::default(),
            order: Arc::default(),
            milliseconds: wall_clock,
            receiving: Arc::default(),
            checkpoint: CHECKPOINT,
            _lock: None,
        };
        store.fs.create_dir_all(&store.directory).map_err(|error| store.failed("create", error))?;
        let names = store.names()?;
        if names.is_empty() {
            sync_parents(&*store.fs, &store.directory).map_err(|error| store.failed("sync", error))?;
        }
        for name in names.iter().filter(|name| name.ends_with(".tmp") && !incoming::is_part(name)) {
            let path = store.directory.join(name);
            store
                .fs
                .remove_dir_all(&path)
                .map_err(|error| StorageError::io("remove", path.display(), error))?;
        }
        store.sift_parts(&names)?;
        // Whether snapshots can be written here shows now, and not when the log is full. A full disk may get
        // room again.
        let probe = store.directory.join(PROBE);
        let probed = store.fs.create_dir(&probe).and_then(|()| store.fs.remove_dir_all(&probe));
        if let Err(error) = probed
            && !is_full(&error)
        {
            return Err(store.failed("write to", error));
        }
        // A process that was killed may have left a name that only the cache knows; the log is compacted
        // behind it.
        store.fs.sync_dir(&store.directory).map_err(|error| store.failed("sync", error))?;
        Ok(store)
    }

    /// Takes the milliseconds in names from here instead of the wall clock, for tests that must repeat
    /// exactly.
    #[must_use]
    pub fn with_clock(mut self, milliseconds_since_1970: fn() -> u64) -> Self {
        self.milliseconds = milliseconds_since_1970;
        self
    }

    /// How many bytes of a snapshot that comes in a crash may take, so that they must come again. Default 16
    /// MiB. Fewer cost more syncs.
    #[must_use]
    pub fn with_checkpoint(mut self, bytes: u64) -> Self {
        self.checkpoint = bytes;
        self
    }

    pub(super) fn holding(mut self, lock: Arc<dyn LockGuard>) -> Self {
        self._lock = Some(lock);
        self
    }

    fn failed(&self, action: &'static str, error: io::Error) -> StorageError {
        StorageError::io(action, self.directory.display(), error)
    }

    fn names(&self) -> Result<Vec<String>, StorageError> {
        self.fs.list(&self.directory).map_err(|error| self.failed("list", error))
    }

    /// All snapshots that read well, newest first: by term, then index, then name.
    fn stored(&self) -> Result<Vec<Stored>, StorageError> {
        let mut stored = Vec::new();
        for name in self.names()? {
            if name.ends_with(".tmp") || self.is_damaged(&name) {
                continue;
            }
            match self.read_meta(&name) {
                Ok(meta) => stored.push(Stored { name, meta }),
                Err(error) => tracing::warn!(snapshot = name, %error, "passed over an unreadable snapshot"),
            }
        }
        stored.sort_by(|a, b| (b.meta.meta.last, &b.name).cmp(&(a.meta.meta.last, &a.name)));
        Ok(stored)
    }

    fn folder_of(&self, last: EntryId) -> Result<PathBuf, StorageError> {
        let found = self.stored()?.into_iter().find(|stored| stored.meta.meta.last == last);
        Ok(self.directory.join(found.ok_or(StorageError::NoSnapshot { last })?.name))
    }

    fn read_meta(&self, name: &str) -> io::Result<StoredMeta> {
        let path = self.directory.join(name);
        let file = path.join("meta.json");
        if self.fs.file_len(&file)? > META_BYTES_MAX {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "meta.json is too large"));
        }
        let meta = StoredMeta::decode(&read_file(self.fs.as_ref(), &file)?)
            .map_err(|detail| io::Error::new(io::ErrorKind::InvalidData, detail))?;
        let length = self.fs.file_len(&path.join("state.bin"))?;
        if length != meta.meta.size {
            let detail = format!("state.bin has {length} bytes instead of {}", meta.meta.size);
            return Err(io::Error::new(io::ErrorKind::InvalidData, detail));
        }
        Ok(meta)
    }

    fn is_damaged(&self, name: &str) -> bool {
        self.damaged.lock().unwrap_or_else(PoisonError::into_inner).contains(name)
    }

    fn set_damaged(&self, name: &str) {
        self.damaged.lock().unwrap_or_else(PoisonError::into_inner).insert(name.to_owned());
    }

    /// Reads all of the state once to compare the checksum.
    fn verify(&self, path: &Path, expected: u64) -> Result<(), StorageError> {
        let read = || -> io::Result<u64> {
            let mut reader = self.fs.reader(path)?;
            let mut crc = Digest::new();
            let mut buffer = vec![0; BUFFER];
            loop {
                match reader.read(&mut buffer) {
                    Ok(0) => return Ok(crc.sum64()),
                    Ok(count) => crc.write(&buffer[..count]),
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                    Err(error) => return Err(error),
                }
            }
        };
        let found = read().map_err(|error| StorageError::io("read", path.display(), error))?;
        if found == expected {
            return Ok(());
        }
        Err(StorageError::Corrupt {
            path: path.display().to_string(),
            offset: 0,
            detail: format!("the checksum is {found:016x} instead of {expected:016x}"),
        })
    }

    /// Writes a snapshot into a directory that is there, behind what is there of its state.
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
            meta_file,
            state_file,
            crc,
            written,
            synced: written,
            buffer: Vec::with_capacity(BUFFER),
            failed: false,
        })
    }

    fn take_away(&self, name: &str) -> io::Result<()> {
        // Under another name first: a half removed directory is then no snapshot, and goes at the next start.
        let doomed = self.directory.join(format!("{name}.tmp"));
        self.fs.rename(&self.directory.join(name), &doomed)?;
        self.order().retain(|stored| stored != name);
        self.fs.sync_dir(&self.directory)?;
        self.fs.remove_dir_all(&doomed)
    }

    fn order(&self) -> MutexGuard<'_, Vec<String>> {
        self.order.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Removes what is beyond the number to keep, but neither what was just stored nor what was stored before
    /// it: a server that leaves a restore behind takes a snapshot that is older than what it has, and stands
    /// on it until it has taken the next. Failure costs space only.
    fn reap(&self, just_stored: &str) -> Result<(), StorageError> {
        self.order().push(just_stored.to_owned());
        let needed: Vec<String> = self.order().iter().rev().take(2).cloned().collect();
        let stored = self.stored()?;
        if let Some(newest) = stored.first() {
            self.drop_older_part(newest.meta.meta.last)?;
        }
        for old in stored.iter().skip(self.retain).filter(|old| !needed.contains(&old.name)) {
            if let Err(error) = self.take_away(&old.name) {
                tracing::warn!(snapshot = old.name, %error, "could not remove an old snapshot");
            }
        }
        Ok(())
    }
}

impl SnapshotStore for FileSnapshots {
    fn create(&self, meta: &SnapshotMeta) -> Result<Box<dyn SnapshotSink>, StorageError> {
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
        let (sink, held) = self.receive(meta, checksum)?;
        Ok((Box::new(sink), held))
    }

    fn checksum(&self, last: EntryId) -> Result<Option<u64>, StorageError> {
        let found = self.stored()?.into_iter().find(|stored| stored.meta.meta.last == last);
        Ok(found.and_then(|stored| stored.meta.crc))
    }

    fn latest(&self) -> Result<Option<SnapshotMeta>, StorageError> {
        Ok(self.stored()?.into_iter().next().map(|stored| stored.meta.meta))
    }

    /// A snapshot whose checksum does not fit is passed over from then on, so [`SnapshotStore::latest`] names
    /// the next older one.
    fn open(&self, last: EntryId) -> Result<(SnapshotMeta, Box<dyn Read + Send>), StorageError> {
        let found = self.stored()?.into_iter().find(|stored| stored.meta.meta.last == last);
        let Stored { name, meta } = found.ok_or(StorageError::NoSnapshot { last })?;
        let path = self.directory.join(&name).join("state.bin");
        self.verify(&path, meta.crc.unwrap_or(0)).inspect_err(|error| {
            if matches!(error, StorageError::Corrupt { .. }) {
                self.set_damaged(&name);
            }
        })?;
        let reader =
            self.fs.reader(&path).map_err(|error| StorageError::io("read", path.display(), error))?;
        Ok((meta.meta, Box::new(BufReader::with_capacity(BUFFER, reader))))
    }

    fn mark_applied(&self, last: EntryId) -> Result<(), StorageError> {
        let folder = self.folder_of(last)?;
        let marked = self.fs.create(&folder.join(APPLIED)).and_then(|_| self.fs.sync_dir(&folder));
        marked.map_err(|error| StorageError::io("write to", folder.display(), error))
    }

    fn clear_applied(&self) -> Result<(), StorageError> {
        for name in self.names()? {
            let folder = self.directory.join(name);
            let mark = folder.join(APPLIED);
            match self.fs.remove_file(&mark).and_then(|()| self.fs.sync_dir(&folder)) {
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
        self.folder_of(last).is_ok_and(|folder| self.fs.file_len(&folder.join(APPLIED)).is_ok())
    }

    fn remove(&self, last: EntryId) -> Result<(), StorageError> {
        for stored in self.stored()?.iter().filter(|stored| stored.meta.meta.last == last) {
            let path = self.directory.join(&stored.name);
            self.take_away(&stored.name)
                .map_err(|error| StorageError::io("remove", path.display(), error))?;
        }
        // Also where nothing is found: a write that failed may have removed it without making that durable.
        self.fs.sync_dir(&self.directory).map_err(|error| self.failed("sync", error))
    }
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
    /// The directory to discard, under the name that it has now; `None` once the snapshot counts.
    unfinished: Option<PathBuf>,
    meta_file: Box<dyn File>,
    state_file: Box<dyn File>,
    crc: Digest,
    /// Bytes handed to the file.
    written: u64,
    /// How many of them are durable.
    synced: u64,
    buffer: Vec<u8>,
    /// A write failed: the file may lack bytes in the middle, so it must never count.
    failed: bool,
}

impl FileSink {
    fn write_through(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.failed {
            return Err(io::Error::other("an earlier write of this snapshot failed"));
        }
        self.failed = true;
        self.state_file.write_at(self.written, bytes)?;
        self.crc.write(bytes);
        self.written += bytes.len() as u64;
        if self.written - self.synced >= PIECE {
            self.state_file.sync_data()?;
            self.synced = self.written;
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
        self.state_file.sync_data()?;
        let meta = SnapshotMeta { size: self.written, ..self.meta.clone() };
        let stored = StoredMeta { meta: meta.clone(), crc: Some(self.crc.sum64()) };
        let text = stored.encode(&self.name)?;
        self.meta_file.set_len(0)?;
        self.meta_file.write_at(0, &text)?;
        self.meta_file.sync_data()?;
        let store = &self.store;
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

    /// Hands everything to the file system; durable only after [`SnapshotSink::finish`].
    fn flush(&mut self) -> io::Result<()> {
        self.flush_buffer()
    }
}

impl SnapshotSink for FileSink {
    fn finish(mut self: Box<Self>) -> Result<SnapshotMeta, StorageError> {
        let unfinished = self.unfinished.clone().unwrap_or_default();
        let meta = self
            .try_finish(&unfinished)
            .map_err(|error| StorageError::io("write snapshot", unfinished.display(), error))?;
        self.unfinished = None;
        // The new one is durable whatever becomes of the old ones.
        if let Err(error) = self.store.reap(&self.name) {
            tracing::warn!(%error, "could not look for old snapshots");
        }
        Ok(meta)
    }
}

impl Drop for FileSink {
    fn drop(&mut self) {
        if let Some(unfinished) = &self.unfinished {
            discard(self.store.fs.as_ref(), unfinished);
        }
    }
}
