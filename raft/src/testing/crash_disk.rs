//! A simulated disk that loses unsynced data in a crash, for crash tests and the simulator.
//!
//! ```text
//! write_at, set_len ──► content as read ──sync_data──► durable content ─┐
//! create, rename, .. ─► names as read ────sync_dir───► durable names  ──┴─ crash ─► what a restart finds
//! ```
//!
//! A name is a directory entry. A crash keeps all durable data, plus the unsynced changes that the caller selects.
//! Nothing is random: all choices are arguments.

mod names;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use self::names::{NameChange, Node, apply_name};
use crate::storage::{File, FileSystem, LockGuard};

const SECTOR: u64 = 512;

/// The contents of the rest of a sector whose write was torn by a crash. Existing durable bytes are
/// preserved.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Torn {
    /// The file ends after the kept bytes.
    #[default]
    Cut,
    /// Zeros, as when the length reached the disk before the bytes.
    Zeros,
    /// Bytes that differ from those written.
    Garbage,
}

/// The crash outcome for one file: which of its unsynced changes survive.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Kept {
    /// How many units of unsynced changes survive, in the order they were made. Each written byte is one
    /// unit, as is each [`File::set_len`]. A value above the total keeps everything.
    pub units: u64,
    /// The contents of the torn sector after the kept units.
    pub torn: Torn,
    /// Loses the first sector of the kept data, as if later sectors had reached the disk first.
    pub hole: bool,
}

impl Kept {
    /// Everything reached the disk, synced or not.
    pub const ALL: Self = Self { units: u64::MAX, torn: Torn::Cut, hole: false };
    /// Only synced data survives.
    pub const NOTHING: Self = Self { units: 0, torn: Torn::Cut, hole: false };
}

/// Decides which unsynced changes survive a crash.
pub trait CrashChoice {
    /// Selects how much survives of this file's unsynced changes, which total `units`.
    fn file(&mut self, path: &Path, units: u64) -> Kept;

    /// Returns whether this unsynced directory entry change survives. Called in the order of the changes.
    fn name(&mut self, path: &Path) -> bool;
}

/// A fixed crash outcome: the same choice for every file and directory entry.
#[derive(Clone, Copy, Debug)]
pub struct Always {
    /// The choice for file contents.
    pub kept: Kept,
    /// Whether unsynced directory entry changes survive.
    pub names: bool,
}

impl CrashChoice for Always {
    fn file(&mut self, _path: &Path, _units: u64) -> Kept {
        self.kept
    }

    fn name(&mut self, _path: &Path) -> bool {
        self.names
    }
}

/// The effect of a failed sync on dirty pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LostPages {
    /// The pages stay dirty, and the next sync writes them.
    Kept,
    /// The pages stay readable, but no later sync writes them, as on Linux.
    Lost,
}

/// A file system in memory. Clones share the disk.
#[derive(Clone, Debug, Default)]
pub struct MemoryFileSystem {
    disk: Arc<Mutex<Disk>>,
}

#[derive(Clone, Debug, Default)]
struct Inode {
    content: Vec<u8>,
    durable: Vec<u8>,
    pending: Vec<Change>,
}

#[derive(Clone, Debug)]
enum Change {
    Write { offset: u64, bytes: Vec<u8> },
    SetLen(u64),
}

impl Change {
    const fn units(&self) -> u64 {
        match self {
            Self::Write { bytes, .. } => bytes.len() as u64,
            Self::SetLen(_) => 1,
        }
    }
}

#[derive(Clone, Debug, Default)]
struct Disk {
    inodes: BTreeMap<u64, Inode>,
    names: BTreeMap<PathBuf, Node>,
    durable_names: BTreeMap<PathBuf, Node>,
    pending_names: Vec<NameChange>,
    name_changes: u64,
    locks: BTreeSet<PathBuf>,
    next_inode: u64,
    /// Incremented by a crash, which invalidates older handles.
    generation: u64,
    operations: u64,
    operations_max: Option<u64>,
    /// Syncs that succeed before some fail.
    syncs_to_pass: u64,
    syncs_to_fail: u64,
    lost_pages: Option<LostPages>,
    capacity: Option<u64>,
}

impl MemoryFileSystem {
    /// An empty disk.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    fn disk(&self) -> MutexGuard<'_, Disk> {
        // The disk is only changed by code that does not panic half way.
        self.disk.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Simulates a power failure: unsynced changes are lost unless `choice` keeps them. Invalidates open
    /// files and locks, and clears injected faults and limits.
    pub fn crash(&self, choice: &mut dyn CrashChoice) {
        self.disk().crash(choice);
    }

    /// Returns an independent copy of the disk, without its handles and locks.
    #[must_use]
    pub fn image(&self) -> Self {
        let mut copy = self.disk().clone();
        copy.locks.clear();
        Self { disk: Arc::new(Mutex::new(copy)) }
    }

    /// Simulates killing the process: no data is lost. Like a crash, it invalidates open files and locks, and
    /// clears injected faults and limits.
    pub fn kill(&self) {
        self.disk().restart();
    }

    /// Returns the number of mutating operations so far (writes, syncs, creations, renames, removals).
    #[must_use]
    pub fn operations(&self) -> u64 {
        self.disk().operations
    }

    /// Lets this many more mutating operations succeed; later ones fail without effect. `None` lifts the
    /// limit.
    pub fn stop_after(&self, more: Option<u64>) {
        let mut disk = self.disk();
        disk.operations_max = more.map(|more| disk.operations + more);
    }

    /// Lets the next `count` syncs (of files or directories) fail; `u64::MAX` means all.
    pub fn fail_syncs(&self, count: u64, pages: LostPages) {
        self.fail_syncs_after(0, count, pages);
    }

    /// Like [`Self::fail_syncs`], but lets `skip` syncs succeed first. One call to a store may sync several
    /// times.
    pub fn fail_syncs_after(&self, skip: u64, count: u64, pages: LostPages) {
        let mut disk = self.disk();
        disk.syncs_to_pass = skip;
        disk.syncs_to_fail = count;
        disk.lost_pages = Some(pages);
    }

    /// Returns the total size of all files, including removed files that a crash would bring back.
    #[must_use]
    pub fn used(&self) -> u64 {
        self.disk().used()
    }

    /// Limits the total size of all files. A write past the limit writes as much as fits and fails with
    /// `StorageFull`.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.disk().capacity = bytes;
    }

    /// Simulates bit rot: XORs one byte of a file with `mask`, in both the cached and the durable copy.
    ///
    /// # Panics
    /// If the file or offset does not exist.
    pub fn flip(&self, path: &Path, offset: u64, mask: u8) {
        let mut disk = self.disk();
        let inode = disk.inode_at(path).expect("the file should exist");
        let at = usize::try_from(offset).expect("the offset fits in usize");
        inode.content[at] ^= mask;
        if let Some(byte) = inode.durable.get_mut(at) {
            *byte ^= mask;
        }
    }

    /// Returns the current contents of a file, including unsynced changes.
    ///
    /// # Errors
    /// No such file.
    pub fn content(&self, path: &Path) -> io::Result<Vec<u8>> {
        Ok(self.disk().inode_at(path)?.content.clone())
    }
}

fn not_found(path: &Path) -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, format!("{} does not exist", path.display()))
}

fn stopped() -> io::Error {
    io::Error::other("the simulated machine is off")
}

fn overwrite(target: &mut Vec<u8>, offset: u64, bytes: &[u8]) {
    let start = usize::try_from(offset).expect("the offset fits in usize");
    target.resize(target.len().max(start), 0);
    // Without optimization, `resize` fills byte by byte, which would hold the disk's lock for seconds in a large write.
    let (existing, appended) = bytes.split_at(bytes.len().min(target.len() - start));
    target[start..start + existing.len()].copy_from_slice(existing);
    target.extend_from_slice(appended);
}

impl Inode {
    fn sync(&mut self) {
        for change in self.pending.drain(..) {
            match change {
                Change::Write { offset, bytes } => overwrite(&mut self.durable, offset, &bytes),
                Change::SetLen(length) => self.durable.resize(length as usize, 0),
            }
        }
    }

    fn crash(&mut self, kept: Kept) {
        let mut remaining = kept.units;
        let mut hole = kept.hole;
        for change in std::mem::take(&mut self.pending) {
            let units = change.units();
            let is_complete = remaining >= units;
            match change {
                Change::SetLen(length) if is_complete => self.durable.resize(length as usize, 0),
                Change::SetLen(_) => {}
                Change::Write { offset, mut bytes } => {
                    let sector_end = |from: u64| ((from / SECTOR + 1) * SECTOR - offset) as usize;
                    if !is_complete {
                        let end = if kept.torn == Torn::Cut {
                            remaining as usize
                        } else {
                            sector_end(offset + remaining)
                        };
                        bytes.truncate(end);
                        self.tear(offset, &mut bytes, remaining as usize, |byte| match kept.torn {
                            Torn::Garbage => !byte,
                            Torn::Cut | Torn::Zeros => 0,
                        });
                    }
                    if std::mem::take(&mut hole) {
                        let tail = bytes.split_off(bytes.len().min(sector_end(offset)));
                        self.tear(offset, &mut bytes, 0, |_| 0);
                        bytes.extend(tail);
                    }
                    overwrite(&mut self.durable, offset, &bytes);
                }
            }
            if !is_complete {
                break;
            }
            remaining -= units;
        }
        self.content.clone_from(&self.durable);
    }

    /// Simulates a torn write from `from` on: keeps existing durable bytes and maps the others through `new`.
    fn tear(&self, offset: u64, bytes: &mut [u8], from: usize, new: impl Fn(u8) -> u8) {
        for (at, byte) in bytes.iter_mut().enumerate().skip(from) {
            *byte = self.durable.get(offset as usize + at).copied().unwrap_or_else(|| new(*byte));
        }
    }
}

impl Disk {
    fn inode_at(&mut self, path: &Path) -> io::Result<&mut Inode> {
        match self.names.get(path) {
            Some(Node::File(number)) => self.inodes.get_mut(number).ok_or_else(|| not_found(path)),
            Some(Node::Directory) => Err(io::Error::new(io::ErrorKind::IsADirectory, "a directory")),
            None => Err(not_found(path)),
        }
    }

    /// Counts a mutating operation, or fails it if the limit is reached.
    fn count_operation(&mut self) -> io::Result<()> {
        if self.operations_max.is_some_and(|max| self.operations >= max) {
            return Err(stopped());
        }
        self.operations += 1;
        Ok(())
    }

    /// Counts a sync against the injected faults. If it must fail, returns what happens to the dirty pages.
    fn count_sync(&mut self) -> Result<(), LostPages> {
        match self.lost_pages {
            Some(_) if self.syncs_to_pass > 0 => {
                self.syncs_to_pass -= 1;
                Ok(())
            }
            Some(pages) if self.syncs_to_fail > 0 => {
                if self.syncs_to_fail < u64::MAX {
                    self.syncs_to_fail -= 1;
                }
                Err(pages)
            }
            _ => Ok(()),
        }
    }

    fn used(&self) -> u64 {
        self.inodes.values().map(|inode| inode.content.len() as u64).sum()
    }

    fn parent_exists(&self, path: &Path) -> io::Result<()> {
        match path.parent() {
            None => Ok(()),
            Some(parent) if is_root(parent) => Ok(()),
            Some(parent) if self.names.get(parent) == Some(&Node::Directory) => Ok(()),
            Some(parent) => Err(not_found(parent)),
        }
    }

    fn change_name(&mut self, path: &Path, node: Option<Node>, renamed_from: Option<&Path>) {
        let renamed_from = renamed_from.map(Path::to_owned);
        let order = self.name_changes;
        let change = NameChange { path: path.to_owned(), node, renamed_from, order };
        self.name_changes += 1;
        apply_name(&mut self.names, &change);
        self.pending_names.push(change);
    }

    fn write(&mut self, number: u64, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.count_operation()?;
        let used = self.capacity.map_or(0, |_| self.used());
        let inode = self.inodes.get_mut(&number).ok_or_else(stopped)?;
        let length = inode.content.len() as u64;
        if offset > length {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "write past the end of the file"));
        }
        let available = self.capacity.map_or(u64::MAX, |c| c.saturating_sub(used) + (length - offset));
        let written = bytes.len().min(usize::try_from(available).unwrap_or(usize::MAX));
        overwrite(&mut inode.content, offset, &bytes[..written]);
        inode.pending.push(Change::Write { offset, bytes: bytes[..written].to_vec() });
        if written < bytes.len() {
            return Err(io::Error::new(io::ErrorKind::StorageFull, "the simulated disk is full"));
        }
        Ok(())
    }

    fn sync(&mut self, number: u64) -> io::Result<()> {
        self.count_operation()?;
        let allowed = self.count_sync();
        let inode = self.inodes.get_mut(&number).ok_or_else(stopped)?;
        match allowed {
            Ok(()) => {
                inode.sync();
                Ok(())
            }
            Err(pages) => {
                if pages == LostPages::Lost {
                    inode.pending.clear();
                }
                Err(io::Error::other("the simulated disk failed to sync"))
            }
        }
    }

    fn sync_dir(&mut self, path: &Path) -> io::Result<()> {
        self.count_operation()?;
        if self.count_sync().is_err() {
            return Err(io::Error::other("the simulated disk failed to sync"));
        }
        if !is_root(path) && self.names.get(path) != Some(&Node::Directory) {
            return Err(not_found(path));
        }
        let (done, waiting) = std::mem::take(&mut self.pending_names)
            .into_iter()
            .partition(|change: &NameChange| change.path.parent() == Some(path));
        self.pending_names = waiting;
        for change in &done {
            apply_name(&mut self.durable_names, change);
            self.pending_names.retain(|other| !other.is_obsolete_after(change));
            self.pending_names.iter_mut().for_each(|other| other.move_with(change));
        }
        self.free_unnamed();
        Ok(())
    }

    /// Frees inodes that are unreachable both now and after a crash.
    fn free_unnamed(&mut self) {
        let pending = self.pending_names.iter().filter_map(|change| change.node);
        let nodes = self.names.values().chain(self.durable_names.values()).copied().chain(pending);
        let named: BTreeSet<u64> = nodes
            .filter_map(|node| match node {
                Node::File(number) => Some(number),
                Node::Directory => None,
            })
            .collect();
        self.inodes.retain(|number, _| named.contains(number));
    }

    fn crash(&mut self, choice: &mut dyn CrashChoice) {
        for change in std::mem::take(&mut self.pending_names) {
            if choice.name(&change.path) {
                apply_name(&mut self.durable_names, &change);
            }
        }
        let mut reachable = BTreeMap::new();
        // Parents sort before their children.
        for (path, node) in std::mem::take(&mut self.durable_names) {
            let parent = path.parent().unwrap_or(Path::new(""));
            if is_root(parent) || reachable.get(parent) == Some(&Node::Directory) {
                reachable.insert(path, node);
            }
        }
        let mut inodes = std::mem::take(&mut self.inodes);
        for (path, node) in &reachable {
            if let Node::File(number) = node
                && let Some(mut inode) = inodes.remove(number)
            {
                let units: u64 = inode.pending.iter().map(Change::units).sum();
                let kept = if units == 0 { Kept::NOTHING } else { choice.file(path, units) };
                inode.crash(kept);
                self.inodes.insert(*number, inode);
            }
        }
        self.names.clone_from(&reachable);
        self.durable_names = reachable;
        self.restart();
    }

    fn restart(&mut self) {
        self.generation += 1;
        self.locks.clear();
        self.operations_max = None;
        self.syncs_to_pass = 0;
        self.syncs_to_fail = 0;
        self.capacity = None;
    }
}

/// `/` or the current directory, which always exist.
fn is_root(path: &Path) -> bool {
    path.parent().is_none()
}

impl FileSystem for MemoryFileSystem {
    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        let missing: Vec<&Path> = {
            let disk = self.disk();
            path.ancestors().filter(|a| !is_root(a) && !disk.names.contains_key(*a)).collect()
        };
        missing.into_iter().rev().try_for_each(|directory| self.create_dir(directory))
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        let mut disk = self.disk();
        disk.count_operation()?;
        if disk.names.contains_key(path) {
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, "the directory exists"));
        }
        disk.parent_exists(path)?;
        disk.change_name(path, Some(Node::Directory), None);
        Ok(())
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        let disk = self.disk();
        if disk.names.get(path) != Some(&Node::Directory) {
            return Err(not_found(path));
        }
        let children = disk.names.keys().filter(|child| child.parent() == Some(path));
        Ok(children.filter_map(|child| Some(child.file_name()?.to_string_lossy().into_owned())).collect())
    }

    fn create(&self, path: &Path) -> io::Result<Box<dyn File>> {
        let mut disk = self.disk();
        disk.count_operation()?;
        disk.parent_exists(path)?;
        let number = if let Some(Node::File(number)) = disk.names.get(path).copied() {
            let inode = disk.inode_at(path)?;
            inode.content.clear();
            inode.pending.push(Change::SetLen(0));
            number
        } else {
            let number = disk.next_inode;
            disk.next_inode += 1;
            disk.inodes.insert(number, Inode::default());
            disk.change_name(path, Some(Node::File(number)), None);
            number
        };
        let generation = disk.generation;
        drop(disk);
        Ok(Box::new(MemoryFile { disk: Arc::clone(&self.disk), number, generation }))
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn File>> {
        let mut disk = self.disk();
        disk.inode_at(path)?;
        let Some(Node::File(number)) = disk.names.get(path).copied() else { return Err(not_found(path)) };
        let generation = disk.generation;
        drop(disk);
        Ok(Box::new(MemoryFile { disk: Arc::clone(&self.disk), number, generation }))
    }

    fn reader(&self, path: &Path) -> io::Result<Box<dyn Read + Send>> {
        Ok(Box::new(io::Cursor::new(self.content(path)?)))
    }

    fn file_len(&self, path: &Path) -> io::Result<u64> {
        Ok(self.disk().inode_at(path)?.content.len() as u64)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut disk = self.disk();
        disk.count_operation()?;
        if from.parent() != to.parent() {
            return Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                "cannot rename across simulated directories",
            ));
        }
        let node = disk.names.get(from).copied().ok_or_else(|| not_found(from))?;
        disk.change_name(to, Some(node), Some(from));
        Ok(())
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        let mut disk = self.disk();
        disk.count_operation()?;
        disk.inode_at(path)?;
        disk.change_name(path, None, None);
        Ok(())
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        let mut disk = self.disk();
        if disk.names.get(path) != Some(&Node::Directory) {
            return Err(not_found(path));
        }
        let inside: Vec<PathBuf> = disk.names.keys().filter(|p| p.starts_with(path)).cloned().collect();
        // Children sort after their parents, so the directory itself is removed last.
        for path in inside.iter().rev() {
            disk.count_operation()?;
            disk.change_name(path, None, None);
        }
        Ok(())
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.disk().sync_dir(path)
    }

    /// Runs the work inline, to stay deterministic.
    fn spawn_background(&self, work: Box<dyn FnOnce() + Send>) {
        work();
    }

    fn try_lock(&self, path: &Path) -> io::Result<Option<Box<dyn LockGuard>>> {
        if self.disk().inode_at(path).is_err() {
            self.create(path)?;
        }
        let mut disk = self.disk();
        if !disk.locks.insert(path.to_owned()) {
            return Ok(None);
        }
        let generation = disk.generation;
        drop(disk);
        Ok(Some(Box::new(MemoryLock { disk: Arc::clone(&self.disk), path: path.to_owned(), generation })))
    }
}

struct MemoryFile {
    disk: Arc<Mutex<Disk>>,
    /// The inode number.
    number: u64,
    generation: u64,
}

impl MemoryFile {
    fn with<R>(&self, run: impl FnOnce(&mut Disk) -> io::Result<R>) -> io::Result<R> {
        let mut disk = self.disk.lock().unwrap_or_else(PoisonError::into_inner);
        if disk.generation == self.generation { run(&mut disk) } else { Err(stopped()) }
    }
}

impl File for MemoryFile {
    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.with(|disk| disk.write(self.number, offset, bytes))
    }

    fn set_len(&mut self, length: u64) -> io::Result<()> {
        self.with(|disk| {
            disk.count_operation()?;
            let inode = disk.inodes.get_mut(&self.number).ok_or_else(stopped)?;
            inode.content.resize(usize::try_from(length).map_err(io::Error::other)?, 0);
            inode.pending.push(Change::SetLen(length));
            Ok(())
        })
    }

    fn sync_data(&mut self) -> io::Result<()> {
        self.with(|disk| disk.sync(self.number))
    }
}

#[derive(Debug)]
struct MemoryLock {
    disk: Arc<Mutex<Disk>>,
    path: PathBuf,
    generation: u64,
}

impl Drop for MemoryLock {
    fn drop(&mut self) {
        let mut disk = self.disk.lock().unwrap_or_else(PoisonError::into_inner);
        if disk.generation == self.generation {
            disk.locks.remove(&self.path);
        }
    }
}

impl LockGuard for MemoryLock {}

#[cfg(test)]
mod tests;
