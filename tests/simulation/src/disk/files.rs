//! Runs a server's production log and snapshot stores on a simulated file system, with fault injection.
//!
//! ```text
//! writes ──► FileLog ────────┐
//! snapshots ► FileSnapshots ─┴─► MemoryFileSystem ── crash ──► DataDirectory::open, recover, latest, open
//! ```
//!
//! A crash interrupts the stores at a random operation, then keeps a random part of the unsynced data. The next start
//! recovers through the stores' own code.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use raft::core::{SnapshotMeta, Write};
use raft::internals::repair::Remains;
use raft::internals::{Scrubber, StoredFile, StoredKind};
use raft::storage::{
    DataDirectory, FileLog, FileSnapshots, FileSystem, LogOptions, LogReader, LogStore, Recovered,
    SnapshotStore, StorageError,
};
use raft::testing::{Always, CrashChoice, Kept, LostPages, MemoryFileSystem, Torn};
use raft::{EntryId, ServerId};
use rand::RngExt;

use crate::random::{Random, chance_per_mille};
use crate::state_machine::{Snapshot, StateMachine};

/// How many snapshots are retained.
pub(super) const RETAIN: usize = 3;
const DATA_DIR: &str = "data";
/// The marker at the start of each log record (`raft/src/storage/wal/frame.rs`).
const RECORD_MARKER: &[u8] = b"LGFR";
/// The offset of the length field from the marker.
const LENGTH_OFFSET: usize = 32;

/// The stores of one server and their file system.
#[derive(Debug)]
pub struct Files {
    fs: MemoryFileSystem,
    segment_bytes: u64,
    open: Option<OpenStores>,
    /// Whether a fault is injected, so that calls may fail until the next crash.
    fault_injected: bool,
    /// Whether stored data was corrupted, so that the next start may fail.
    corrupted: bool,
}

#[derive(Debug)]
struct OpenStores {
    log: FileLog,
    reader: Option<Arc<dyn LogReader>>,
    snapshots: FileSnapshots,
    scrubber: Scrubber,
}

/// The state recovered at a start.
#[derive(Debug)]
pub struct RecoveredState {
    /// Term, vote and log.
    pub recovered: Recovered,
    /// The newest snapshot.
    pub snapshot: Option<Snapshot>,
}

/// An injected corruption of stored data.
#[derive(Debug)]
pub struct Damage {
    /// The file and offset.
    pub location: String,
    /// Whether it hit the length field of a record.
    pub in_length_field: bool,
}

/// Keeps a random part of the unsynced data in a crash.
struct RandomCrash<'a>(&'a mut Random);

impl CrashChoice for RandomCrash<'_> {
    fn file(&mut self, _path: &Path, unsynced_bytes: u64) -> Kept {
        let kept = match self.0.random_range(0..10) {
            0..=2 => 0,
            3..=4 => u64::MAX,
            _ => self.0.random_range(0..=unsynced_bytes),
        };
        let torn = [Torn::Cut, Torn::Zeros, Torn::Garbage][self.0.random_range(0..3)];
        Kept { units: kept, torn, hole: chance_per_mille(self.0, 200) }
    }

    fn name(&mut self, _path: &Path) -> bool {
        chance_per_mille(self.0, 500)
    }
}

impl Files {
    /// An empty disk.
    #[must_use]
    pub fn new(segment_bytes: u64) -> Self {
        Self {
            fs: MemoryFileSystem::new(),
            segment_bytes,
            open: None,
            fault_injected: false,
            corrupted: false,
        }
    }

    /// An image of the disk, with the stores closed.
    #[must_use]
    pub fn image(&self) -> Self {
        Self { fs: self.fs.image(), open: None, ..*self }
    }

    /// The reader of the open log.
    #[must_use]
    pub fn log_reader(&self) -> Option<&dyn LogReader> {
        self.open.as_ref()?.reader.as_deref()
    }

    /// Whether a fault is injected.
    #[must_use]
    pub const fn has_fault(&self) -> bool {
        self.fault_injected
    }

    /// Whether stored data was corrupted since the last successful start.
    #[must_use]
    pub const fn is_corrupted(&self) -> bool {
        self.corrupted
    }

    /// Makes the next sync, or one soon after, fail once or permanently. The data of a failed sync may be lost.
    pub fn fail_syncs(&mut self, random: &mut Random) {
        let pages = if chance_per_mille(random, 500) { LostPages::Lost } else { LostPages::Kept };
        let skip = if chance_per_mille(random, 500) { 0 } else { random.random_range(1..8) };
        self.fs.fail_syncs_after(skip, if chance_per_mille(random, 500) { 1 } else { u64::MAX }, pages);
        self.fault_injected = true;
    }

    /// Leaves only a few bytes of free space.
    pub fn fill(&mut self, random: &mut Random) {
        self.fs.set_capacity(Some(self.fs.used() + random.random_range(0..2000)));
        self.fault_injected = true;
    }

    /// Hashes every file name and byte of the disk into `hash`.
    #[must_use]
    pub fn hash_contents(&self, hash: u64) -> u64 {
        self.hash_tree(hash, Path::new(DATA_DIR))
    }

    fn hash_tree(&self, hash: u64, path: &Path) -> u64 {
        let hash = crate::random::hash_bytes(hash, path.as_os_str().as_encoded_bytes());
        match self.fs.list(path) {
            Ok(names) => names.iter().fold(hash, |hash, name| self.hash_tree(hash, &path.join(name))),
            Err(_) => crate::random::hash_bytes(hash, &self.fs.content(path).unwrap_or_default()),
        }
    }

    /// Writes a batch. Returns false if the disk failed, which leaves the durable state unknown.
    ///
    /// # Errors
    /// If the store fails on a healthy disk.
    pub fn write(&mut self, batch: &[Write]) -> Result<bool, String> {
        let Some(open) = &mut self.open else { return Err("a write to a closed store".to_owned()) };
        match open.log.write(batch) {
            Ok(()) => Ok(true),
            Err(_) if self.fault_injected => Ok(false),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Stores a snapshot. Returns `None` if the disk failed.
    ///
    /// # Errors
    /// If the store fails on a healthy disk.
    pub fn store(&mut self, snapshot: &Snapshot) -> Result<Option<SnapshotMeta>, String> {
        let Some(open) = &self.open else { return Err("a snapshot for a closed store".to_owned()) };
        match write_snapshot(&open.snapshots, snapshot) {
            Ok(meta) => Ok(Some(meta)),
            Err(_) if self.fault_injected => Ok(None),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Removes a snapshot. Returns false if the disk failed.
    pub fn remove(&mut self, last: EntryId) -> bool {
        self.open.as_ref().is_some_and(|open| open.snapshots.remove(last).is_ok())
    }

    /// Reads a snapshot back; `None` if there is none at this entry.
    ///
    /// # Errors
    /// If the snapshot exists but cannot be read.
    pub fn read(&self, last: EntryId) -> Result<Option<Snapshot>, String> {
        let Some(open) = &self.open else { return Err("a read from a closed store".to_owned()) };
        match read_snapshot(&open.snapshots, last) {
            Ok(snapshot) => Ok(Some(snapshot)),
            Err(StorageError::NoSnapshot { .. }) => Ok(None),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Interrupts a batch of writes or a snapshot at a random file operation. Returns true if the batch still became
    /// durable.
    pub fn interrupt(&mut self, random: &mut Random, batch: &[Write], snapshot: Option<&Snapshot>) -> bool {
        if let Some(snapshot) = snapshot {
            self.fs.stop_after(Some(random.random_range(0..14)));
            self.fault_injected = true;
            // The next start shows whether the snapshot survived.
            let _ = self.store(snapshot);
        }
        self.fs.stop_after(Some(random.random_range(0..9)));
        self.fault_injected = true;
        self.write(batch).is_ok_and(|durable| durable)
    }

    /// Kills the process. With `power_loss`, part of the unsynced data is lost too.
    pub fn crash(&mut self, random: &mut Random, power_loss: bool) {
        self.open = None;
        if power_loss {
            self.fs.crash(&mut RandomCrash(random));
        } else {
            self.fs.kill();
        }
        self.fault_injected = false;
    }

    /// Opens and recovers the stores. Some starts are themselves interrupted and repeated.
    ///
    /// # Errors
    /// If recovery fails, in which case a real server would refuse to start.
    pub fn start(&mut self, random: &mut Random, id: &ServerId) -> Result<RecoveredState, StorageError> {
        if chance_per_mille(random, 100) {
            self.fs.stop_after(Some(random.random_range(0..12)));
            let interrupted = self.recover(id).is_err();
            let power_loss = chance_per_mille(random, 700);
            self.crash(random, power_loss);
            if interrupted {
                // Interrupt again, to cover recovery from an interrupted recovery.
                self.fs.stop_after(Some(random.random_range(0..12)));
                let _ = self.recover(id);
                self.crash(random, true);
            }
        }
        let state = self.recover(id);
        self.corrupted &= state.is_err();
        state
    }

    /// Recovers the stores after a power failure that loses all unsynced data.
    ///
    /// # Errors
    /// As [`Files::start`].
    pub fn after_power_failure(&mut self, id: &ServerId) -> Result<RecoveredState, StorageError> {
        self.open = None;
        self.fs.crash(&mut Always { kept: Kept::NOTHING, names: false });
        self.recover(id)
    }

    fn recover(&mut self, id: &ServerId) -> Result<RecoveredState, StorageError> {
        self.open = None;
        let mut directory = DataDirectory::open_on(Arc::new(self.fs.clone()), DATA_DIR)?;
        directory.bind_id(id)?;
        let mut options = LogOptions::default();
        options.segment_bytes = self.segment_bytes;
        // Low enough that every run preallocates a segment.
        options.spare_after_writes = u32::try_from(self.segment_bytes / 10_000).unwrap_or(u32::MAX);
        let mut log = directory.log(options)?;
        let snapshots = directory.snapshots(RETAIN)?.with_clock(|| 1000);
        // With this small memory budget, most entries are read a second time by `load`, as when a log is replayed.
        let lazy = log.recover_lazily(500)?;
        let reader = lazy.reader();
        let recovered = lazy.load()?;
        let newest = recovered.newest_snapshot(&snapshots)?;
        let snapshot = newest.map(|meta| read_snapshot(&snapshots, meta.last)).transpose()?;
        self.open = Some(OpenStores { log, reader, snapshots, scrubber: directory.scrubber() });
        Ok(RecoveredState { recovered, snapshot })
    }

    /// Corrupts data that is known to be durable: a record's length field, a flipped bit, or a misdirected write.
    pub fn corrupt(&mut self, random: &mut Random) -> Option<Damage> {
        if chance_per_mille(random, 400)
            && let Some((path, offset)) = self.random_length_field(random)
        {
            let wrong_length: u32 = [0, 1 << 31, u32::MAX][random.random_range(0..3)];
            if self.overwrite(&path, offset, &wrong_length.to_le_bytes()) {
                return Some(self.record_damage(&path, offset, true));
            }
        }
        let (path, range) = if chance_per_mille(random, 300) { self.snapshot_state_range() } else { None }
            .or_else(|| self.random_sealed_range(random))?;
        let offset = random.random_range(0..range);
        if chance_per_mille(random, 500) {
            self.fs.flip(&path, offset, 1 << random.random_range(0..8));
        } else {
            let content = self.fs.content(&path).ok()?;
            let from = random.random_range(0..content.len());
            let to = content.len().min(from + 64).min(from + usize::try_from(range - offset).unwrap_or(0));
            if !self.overwrite(&path, offset, &content[from..to]) {
                self.fs.flip(&path, offset, 0xff);
            }
        }
        Some(self.record_damage(&path, offset, false))
    }

    /// Flips a bit in the log of a running server, and repairs it from `state`.
    ///
    /// # Errors
    /// If scrubbing reports intact files or misses the corruption, or if the repair fails.
    pub fn damage_and_rewrite(&mut self, random: &mut Random, state: &Recovered) -> Result<(), String> {
        let Some((path, range)) = self.random_sealed_range(random) else { return Ok(()) };
        let Some(OpenStores { log, scrubber, .. }) = &mut self.open else { return Ok(()) };
        // An old snapshot may keep earlier damage.
        let is_log = |file: &&StoredFile| file.kind != StoredKind::Snapshot;
        let scrub =
            || scrubber.files()?.iter().filter(is_log).try_for_each(|file| scrubber.check(file, |_| Ok(())));
        scrub().map_err(|error| format!("scrubbing reports intact files as damaged: {error}"))?;
        self.fs.flip(&path, random.random_range(0..range), 1 << random.random_range(0..8));
        if scrub().is_ok() {
            return Err(format!("scrubbing misses the damage in {}", path.display()));
        }
        log.rewrite(state)
            .and_then(|()| scrub())
            .map_err(|error| format!("the repair of the log fails: {error}"))
    }

    /// Cuts off the end of the log, which leaves it looking intact. The server must crash before it writes again.
    ///
    /// # Errors
    /// If nothing records how far the log is synced.
    pub fn shorten_log(&mut self, random: &mut Random) -> std::io::Result<()> {
        let directory = Path::new(DATA_DIR).join("log");
        // Only this file reveals the loss, so it must survive the crash.
        self.fs.open(&directory.join("synced"))?.sync_data()?;
        self.fs.sync_dir(&directory)?;
        let last = self.fs.list(&directory)?.into_iter().rfind(|name| name.ends_with(".log"));
        let path = directory.join(last.ok_or(std::io::ErrorKind::NotFound)?);
        let mut file = self.fs.open(&path)?;
        file.set_len(random.random_range(0..=self.fs.file_len(&path)?))?;
        self.corrupted = true;
        file.sync_data()
    }

    /// Describes what is readable on a stopped server.
    #[must_use]
    pub fn remains(&self) -> Option<Remains> {
        let mut directory = DataDirectory::open_on(Arc::new(self.fs.image()), DATA_DIR).ok()?;
        let mut log = directory.log(LogOptions::default()).ok()?;
        Remains::read(&mut log, &directory.snapshots(RETAIN).ok()?).ok()
    }

    /// Stores another server's snapshot beside the intact log of a stopped server.
    ///
    /// # Errors
    /// The snapshot cannot be stored.
    pub fn add_snapshot(&self, snapshot: &Snapshot) -> Result<SnapshotMeta, StorageError> {
        let directory = DataDirectory::open_on(Arc::new(self.fs.clone()), DATA_DIR)?;
        write_snapshot(&directory.snapshots(RETAIN)?.with_clock(|| 1000), snapshot)
    }

    /// Replaces damaged data with another server's snapshot.
    ///
    /// # Errors
    /// The replacement fails.
    pub fn replace_damaged(&mut self, snapshot: &Snapshot, suffix: &str) -> Result<(), StorageError> {
        let mut directory = DataDirectory::open_on(Arc::new(self.fs.clone()), DATA_DIR)?;
        self.corrupted = false;
        directory.replace_damaged(&snapshot.meta, &mut snapshot.state.encode().as_slice(), suffix)
    }

    fn record_damage(&mut self, path: &Path, offset: u64, in_length_field: bool) -> Damage {
        self.corrupted = true;
        Damage { location: format!("{} at offset {offset}", path.display()), in_length_field }
    }

    /// Overwrites bytes in a file. Returns false if that changed nothing.
    fn overwrite(&self, path: &Path, offset: u64, bytes: &[u8]) -> bool {
        let Ok(content) = self.fs.content(path) else { return false };
        let mut changed = false;
        for (at, byte) in (offset..).zip(bytes) {
            let old = usize::try_from(at).ok().and_then(|at| content.get(at));
            if let Some(old) = old.filter(|old| *old != byte) {
                self.fs.flip(path, at, old ^ byte);
                changed = true;
            }
        }
        changed
    }

    /// The location of a random record's length field in a fully durable segment.
    fn random_length_field(&self, random: &mut Random) -> Option<(PathBuf, u64)> {
        let (path, range) = self.random_sealed_range(random)?;
        let content = self.fs.content(&path).ok()?;
        let sealed = content.get(..usize::try_from(range).ok()?)?;
        let headers = (0..sealed.len()).filter(|at| sealed[*at..].starts_with(RECORD_MARKER));
        let lengths: Vec<usize> =
            headers.map(|at| at + LENGTH_OFFSET).filter(|at| at + 4 <= sealed.len()).collect();
        let at = lengths.get(random.random_range(0..lengths.len().max(1)))?;
        Some((path, *at as u64))
    }

    /// The path and length of the newest snapshot's state file.
    fn snapshot_state_range(&self) -> Option<(PathBuf, u64)> {
        let directory = Path::new(DATA_DIR).join("snapshots");
        let name = self.fs.list(&directory).ok()?.pop()?;
        let path = directory.join(name).join("state.bin");
        let length = self.fs.file_len(&path).ok()?;
        (length > 0).then_some((path, length))
    }

    /// A random log segment, and the length of its sealed prefix: the part that a later write proves durable.
    fn random_sealed_range(&self, random: &mut Random) -> Option<(PathBuf, u64)> {
        let directory = Path::new(DATA_DIR).join("log");
        let mut names = self.fs.list(&directory).ok()?;
        names.retain(|name| name.ends_with(".log"));
        let last = names.pop()?;
        if names.is_empty() {
            // The last segment only gets its name once its header is durable.
            return Some((directory.join(last), 16));
        }
        let path = directory.join(names.swap_remove(random.random_range(0..names.len())));
        let length = self.fs.file_len(&path).ok()?;
        (length > 0).then_some((path, length))
    }
}

fn write_snapshot(snapshots: &FileSnapshots, snapshot: &Snapshot) -> Result<SnapshotMeta, StorageError> {
    let mut sink = snapshots.create(&snapshot.meta)?;
    std::io::Write::write_all(&mut sink, &snapshot.state.encode())
        .map_err(|error| StorageError::io("write", "a snapshot", error))?;
    sink.finish()
}

fn read_snapshot(snapshots: &FileSnapshots, last: EntryId) -> Result<Snapshot, StorageError> {
    let (meta, mut reader) = snapshots.open(last)?;
    let mut bytes = Vec::new();
    std::io::Read::read_to_end(&mut reader, &mut bytes)
        .map_err(|error| StorageError::io("read", "a snapshot", error))?;
    let state = StateMachine::decode(&meta, &bytes).ok_or_else(|| StorageError::Corrupt {
        path: format!("the snapshot at {last}"),
        offset: 0,
        detail: "not a valid state machine encoding".to_owned(),
    })?;
    Ok(Snapshot { meta, state: Arc::new(state) })
}
