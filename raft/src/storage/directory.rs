//! A server's data directory: records which server owns it and locks out other processes.
//!
//! ```text
//! data/             0700
//!   identity        format version and owning server
//!   lock            locked as long as a process uses the directory
//!   promise         the longest promise to a leader (see `snapshot_file/promise.rs`)
//!   fence           the record of fences, absent without any (see `snapshot_file/fence.rs`)
//!   fence-copy      the same record
//!   log/            the log (see `wal.rs`)
//!   snapshots/      snapshots in hashicorp/raft's layout (see `snapshot_file.rs`)
//! ```
//!
//! `log` and `snapshots` may be mount points or symbolic links.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use raft_types::ServerId;

use super::fs::{FileSystem, LockGuard, StdFileSystem, also_lock_directory, is_store_entry};
use super::identity::{self, Identity};
use super::os::ignore_missing;
use super::{FileLog, FileSnapshots, LogOptions, Scrubber, SnapshotStore, StorageError};
use crate::core::SnapshotMeta;

/// Names allowed in a directory that counts as empty: our own initial files, and `lost+found` from mkfs.
const IGNORED: [&str; 4] = ["lock", "lock.unshared.tmp", "identity.tmp", "lost+found"];
/// The directories of the stores, in the order in which a repair replaces them.
const STORES: [&str; 2] = ["snapshots", "log"];
/// An empty file that passes for the last segment, so that every release finds the log damaged while it exists.
const REPLACING: &str = "09999999999999999999.log";

/// A server's data directory, locked.
///
/// The lock is held until this value and all stores made from it are dropped.
#[derive(Debug)]
pub struct DataDirectory {
    fs: Arc<dyn FileSystem>,
    path: PathBuf,
    identity: Identity,
    lock: Arc<dyn LockGuard>,
    /// The stores tell it what they have written.
    scrubber: Scrubber,
}

impl DataDirectory {
    /// Opens the directory, creating it with owner-only permissions if needed. From one that exists, it removes the access
    /// of all users but the owner and the group.
    ///
    /// # Errors
    /// [`StorageError::Locked`] if another process is using it, [`StorageError::Foreign`] if it contains
    /// files but no identity file in a supported format, [`StorageError::Io`] for any I/O error.
    pub fn open(path: impl Into<PathBuf>) -> Result<Self, StorageError> {
        let mut directory = Self::open_on(StdFileSystem::shared(), path)?;
        // A copy of the directory has its own lock file, but shares what its links point to.
        for link in STORES.map(|name| directory.path.join(name)).into_iter().filter(|it| it.is_symlink()) {
            let locked = || StorageError::Locked { path: link.display().to_string() };
            directory.lock = also_lock_directory(directory.lock, &link).ok_or_else(locked)?;
        }
        directory.make_private();
        Ok(directory)
    }

    /// Removes the access of other users again. If the directory belongs to another user, as the root of a volume may, only the
    /// files in it can be restricted. So call this after the program has created its own there.
    pub fn make_private(&self) {
        #[cfg(unix)]
        super::privacy::exclude_others(&self.path);
    }

    /// Like [`DataDirectory::open`], on the given file system.
    ///
    /// # Errors
    /// As [`DataDirectory::open`].
    pub fn open_on(fs: Arc<dyn FileSystem>, path: impl Into<PathBuf>) -> Result<Self, StorageError> {
        let path = path.into();
        let names = match fs.list(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                fs.create_dir_all(&path)
                    .map_err(|error| StorageError::io("create", path.display(), error))?;
                Vec::new()
            }
            other => other.map_err(|error| StorageError::io("list", path.display(), error))?,
        };
        let has_identity = names.iter().any(|name| name == "identity");
        let is_empty_store = |name: &str| {
            STORES.contains(&name)
                && fs.list(&path.join(name)).is_ok_and(|names| names.iter().all(|name| name == "lost+found"))
        };
        if !has_identity
            && let Some(name) =
                names.iter().find(|name| !IGNORED.contains(&name.as_str()) && !is_empty_store(name))
        {
            return Err(StorageError::Foreign {
                path: path.display().to_string(),
                detail: format!("it has no identity file but holds {name:?}"),
            });
        }
        let lock_path = path.join("lock");
        let lock: Arc<dyn LockGuard> = fs
            .try_lock(&lock_path)
            .map_err(|error| StorageError::io("lock", lock_path.display(), error))?
            .ok_or_else(|| StorageError::Locked { path: lock_path.display().to_string() })?
            .into();
        // Read under the lock: another process may have just created the file.
        let identity = identity::read(fs.as_ref(), &path)?.unwrap_or_default();
        let scrubber = Scrubber::new(Arc::clone(&fs), path.clone());
        let mut directory = Self { fs, path, identity, lock, scrubber };
        // A killed process may have left unsynced directory entries.
        directory
            .fs
            .sync_dir(&directory.path)
            .map_err(|error| StorageError::io("sync", directory.path.display(), error))?;
        if !has_identity {
            sync_parents(directory.fs.as_ref(), &directory.path)
                .map_err(|error| StorageError::io("sync", directory.path.display(), error))?;
            directory.save(directory.identity.clone())?;
        }
        Ok(directory)
    }

    /// Returns the server that owns a directory, even while the directory is in use. Creates and locks
    /// nothing.
    ///
    /// # Errors
    /// As [`DataDirectory::open`], for an identity file that cannot be read.
    pub fn owner(path: impl AsRef<Path>) -> Result<Option<ServerId>, StorageError> {
        let identity = identity::read(StdFileSystem::shared().as_ref(), path.as_ref())?;
        Ok(identity.and_then(|identity| identity.server).as_deref().map(ServerId::from))
    }

    /// Returns the directory's path.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn file_system(&self) -> Arc<dyn FileSystem> {
        Arc::clone(&self.fs)
    }

    /// Returns the owning server, if the directory had one when it was opened or [bound](DataDirectory::bind_id).
    #[must_use]
    pub fn server_id(&self) -> Option<ServerId> {
        self.identity.server.as_deref().map(ServerId::from)
    }

    /// Binds the directory to a server ID. The first call is permanent; later calls must pass the same ID. A server
    /// does this by itself when it starts on the directory's log.
    ///
    /// # Errors
    /// [`StorageError::Foreign`] when it belongs to another server; nothing was changed. [`StorageError::Io`]
    /// when the id could not be stored.
    pub fn bind_id(&mut self, id: &ServerId) -> Result<(), StorageError> {
        self.identity = identity::bind(self.fs.as_ref(), &self.path, id)?;
        Ok(())
    }

    /// Opens the log, which must be recovered before use. The first call creates it; after that, a missing
    /// log is an error.
    ///
    /// # Errors
    /// Any I/O error.
    pub fn log(&mut self, options: LogOptions) -> Result<FileLog, StorageError> {
        let path = self.path.join("log");
        let log = FileLog::new(Arc::clone(&self.fs), &path, options);
        if !self.identity.log {
            self.create_subdirectory(&path)?;
            log.initialise()?;
            let mut identity = self.identity.clone();
            identity.log = true;
            self.save(identity)?;
        }
        Ok(log.existing(Arc::clone(&self.lock), self.scrubber.segments.clone()))
    }

    /// Opens the snapshot store, which keeps the `retain` newest snapshots, at least two.
    ///
    /// # Errors
    /// Any I/O error.
    pub fn snapshots(&self, retain: usize) -> Result<FileSnapshots, StorageError> {
        let path = self.path.join("snapshots");
        self.create_subdirectory(&path)?;
        Ok(FileSnapshots::open_on(Arc::clone(&self.fs), path, retain)?
            .in_directory(Arc::clone(&self.lock), self.scrubber.newest.clone()))
    }

    /// Returns a scrubber, which checks the log and the snapshots while they are in use.
    #[must_use]
    pub fn scrubber(&self) -> Scrubber {
        self.scrubber.clone()
    }

    /// Replaces a damaged log or snapshot with a snapshot from another server. The old directories stay, as
    /// `log.SUFFIX` and `snapshots.SUFFIX`. A mount point or a symbolic link stays in place, and gets a subdirectory of
    /// that name. No store may be open.
    ///
    /// The server then starts a new [incarnation](raft_types::Incarnation), and does not vote until a leader admits it.
    /// So take the snapshot after a leader has confirmed its quorum. The directory is never empty, so the server cannot
    /// bootstrap. After a crash, it holds intact data or reports damage again.
    ///
    /// # Errors
    /// Any I/O error, or the state does not have the size in `meta`. A retry with another suffix is safe.
    pub fn replace_damaged(
        &mut self,
        meta: &SnapshotMeta,
        state: &mut dyn io::Read,
        suffix: &str,
    ) -> Result<(), StorageError> {
        let failed = |error| StorageError::io("replace the data in", self.path.display(), error);
        let new = STORES.map(|name| self.on_volume_of(name, "new"));
        for path in &new {
            ignore_missing(self.fs.remove_dir_all(path)).map_err(failed)?;
            self.create_subdirectory(path)?;
        }
        let mut sink =
            FileSnapshots::open_on(Arc::clone(&self.fs), &new[0], 0)?.with_clock(|| 0).create(meta)?;
        if io::copy(state, &mut sink).map_err(failed)? != meta.size {
            return Err(failed(io::ErrorKind::UnexpectedEof.into()));
        }
        sink.finish()?;
        FileLog::new(Arc::clone(&self.fs), &new[1], LogOptions::default()).initialise()?;
        // A mixture of old and new files could look intact, and let the server vote without its entries.
        let log = self.path.join("log");
        self.create_subdirectory(&log)?;
        self.fs.create(&log.join(REPLACING)).and_then(|_| self.fs.sync_dir(&log)).map_err(failed)?;
        STORES.iter().try_for_each(|name| self.replace_store(name, suffix)).map_err(failed)?;
        for directory in [log, self.on_volume_of("log", suffix)] {
            ignore_missing(self.fs.remove_file(&directory.join(REPLACING)))
                .and_then(|()| self.fs.sync_dir(&directory))
                .map_err(failed)?;
        }
        Ok(())
    }

    /// Returns a path `STORE.SUFFIX` that a rename from that store can reach.
    fn on_volume_of(&self, store: &str, suffix: &str) -> PathBuf {
        let path = self.path.join(store);
        let parent = if self.fs.is_mount_or_link(&path) { &path } else { &self.path };
        parent.join(format!("{store}.{suffix}"))
    }

    /// Moves a store's files to `STORE.SUFFIX`, and those in `STORE.new` into their place.
    fn replace_store(&self, store: &str, suffix: &str) -> io::Result<()> {
        let path = self.path.join(store);
        let [old, new] = [suffix, "new"].map(|suffix| self.on_volume_of(store, suffix));
        if !self.fs.is_mount_or_link(&path) {
            ignore_missing(self.fs.rename(&path, &old))?;
            self.fs.sync_dir(&self.path)?;
            self.fs.rename(&new, &path)?;
            return self.fs.sync_dir(&self.path);
        }
        self.fs.create_dir(&old)?;
        self.fs.sync_dir(&path)?;
        for (from, to) in [(&path, &old), (&new, &path)] {
            for name in self.fs.list(from)?.iter().filter(|name| is_store_entry(name) && *name != REPLACING) {
                self.fs.rename(&from.join(name), &to.join(name))?;
            }
            self.fs.sync_dir(to)?;
            self.fs.sync_dir(from)?;
        }
        self.fs.remove_dir_all(&new)
    }

    fn create_subdirectory(&self, path: &Path) -> Result<(), StorageError> {
        self.fs
            .create_dir_all(path)
            .and_then(|()| self.fs.sync_dir(&self.path))
            .map_err(|error| StorageError::io("create", path.display(), error))
    }

    fn save(&mut self, identity: Identity) -> Result<(), StorageError> {
        identity::write(self.fs.as_ref(), &self.path, &identity)?;
        self.identity = identity;
        Ok(())
    }
}

/// Makes the entries of a new directory and its parents durable. All ancestors are synced, because a killed
/// process may have created any of them. An ancestor that is unreadable, or on a read-only file system
/// without sync support, must have existed before and is skipped.
pub(super) fn sync_parents(fs: &dyn FileSystem, path: &Path) -> io::Result<()> {
    let is_preexisting = |error: &io::Error| {
        matches!(
            error.kind(),
            io::ErrorKind::PermissionDenied
                | io::ErrorKind::InvalidInput
                | io::ErrorKind::Unsupported
                | io::ErrorKind::ReadOnlyFilesystem
        )
    };
    for parent in path.ancestors().filter_map(Path::parent) {
        match fs.sync_dir(parent) {
            Err(error) if is_preexisting(&error) => {}
            synced => synced?,
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::LogStore as _;
    use super::*;
    use crate::testing::MemoryFileSystem;

    fn open_error(result: Result<DataDirectory, StorageError>) -> StorageError {
        result.expect_err("opening should fail")
    }

    #[test]
    fn second_open_fails_while_locked() {
        let temporary = tempfile::tempdir().expect("create temp dir");
        let path = temporary.path().join("deep").join("data");
        let mut first = DataDirectory::open(&path).expect("open new directory");
        assert!(matches!(open_error(DataDirectory::open(&path)), StorageError::Locked { .. }));
        let log = first.log(LogOptions::default()).expect("open log");
        drop(first);
        assert!(
            matches!(open_error(DataDirectory::open(&path)), StorageError::Locked { .. }),
            "the open log should keep the lock"
        );
        drop(log);
        DataDirectory::open(&path).expect("the lock should be released");
    }

    #[cfg(unix)]
    #[test]
    fn permissions_are_owner_only() {
        use std::os::unix::fs::PermissionsExt as _;
        let temporary = tempfile::tempdir().expect("create temp dir");
        let path = temporary.path().join("data");
        let mut directory = DataDirectory::open(&path).expect("open new directory");
        directory.log(LogOptions::default()).expect("open log");
        let mode = |p: PathBuf| std::fs::metadata(p).expect("read metadata").permissions().mode() & 0o777;
        assert_eq!(mode(path.clone()), 0o700);
        assert_eq!(mode(path.join("log")), 0o700);
        assert_eq!(mode(path.join("identity")), 0o600);
        assert_eq!(mode(path.join("log").join("00000000000000000001.log")), 0o600);
    }

    #[test]
    fn foreign_and_newer_directories_are_rejected_unchanged() {
        let temporary = tempfile::tempdir().expect("create temp dir");
        let path = temporary.path();
        std::fs::write(path.join("notes.txt"), "mine").expect("write foreign file");
        assert!(matches!(open_error(DataDirectory::open(path)), StorageError::Foreign { .. }));
        assert_eq!(std::fs::read_dir(path).expect("list directory").count(), 1, "no file should be added");

        std::fs::remove_file(path.join("notes.txt")).expect("remove foreign file");
        drop(DataDirectory::open(path).expect("open empty directory"));
        let identity = std::fs::read_to_string(path.join("identity")).expect("read identity");
        std::fs::write(path.join("identity"), identity.replace("\"format\":1", "\"format\":2"))
            .expect("write identity");
        assert!(matches!(open_error(DataDirectory::open(path)), StorageError::Foreign { .. }));
        std::fs::write(path.join("identity"), "{}").expect("write identity");
        assert!(matches!(open_error(DataDirectory::open(path)), StorageError::Foreign { .. }));
    }

    #[test]
    fn first_server_id_is_permanent() {
        let fs = MemoryFileSystem::new();
        let open = || DataDirectory::open_on(Arc::new(fs.clone()), "data").expect("open directory");
        let mut directory = open();
        assert_eq!(directory.server_id(), None);
        directory.bind_id(&"a\n\"<".into()).expect("bind first id");
        drop(directory);
        let mut directory = open();
        directory.bind_id(&"a\n\"<".into()).expect("bind same id");
        let error = directory.bind_id(&"b".into()).expect_err("another id should be rejected");
        assert!(matches!(error, StorageError::Foreign { .. }), "{error}");
        assert_eq!(directory.server_id(), Some("a\n\"<".into()));
    }

    #[test]
    fn owner_is_readable_while_locked() {
        let temporary = tempfile::tempdir().expect("create temp dir");
        let path = temporary.path().join("data");
        assert_eq!(DataDirectory::owner(&path).expect("read owner of missing directory"), None);
        assert!(!path.exists());
        let mut directory = DataDirectory::open(&path).expect("open new directory");
        assert_eq!(DataDirectory::owner(&path).expect("read owner"), None);
        directory.bind_id(&"n1".into()).expect("bind first id");
        assert_eq!(DataDirectory::owner(&path).expect("read owner"), Some("n1".into()));
    }

    #[test]
    fn missing_log_is_reported_as_corrupt() {
        let fs = MemoryFileSystem::new();
        let open = || DataDirectory::open_on(Arc::new(fs.clone()), "data").expect("open directory");
        open().log(LogOptions::default()).expect("create log").recover().expect("recover empty log");
        fs.remove_file(Path::new("data/log/00000000000000000001.log")).expect("remove segment");
        let error =
            open().log(LogOptions::default()).expect("open log").recover().expect_err("recovery should fail");
        assert!(matches!(error, StorageError::Corrupt { .. }), "{error}");
    }
}
