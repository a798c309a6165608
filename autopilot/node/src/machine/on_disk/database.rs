//! Opens a server's database and scratch copies of it, and sets damaged files aside. All calls block.

use std::ffi::OsString;
use std::os::unix::fs::DirBuilderExt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};
use std::{fs, io};

use parking_lot::{Mutex, RwLock};
use tokio::runtime::Handle;

use crate::machine::durable::{DatabaseResult, Durable, Failure, FailureKind, catch_panic};
use crate::machine::progress::Progress;
use crate::system::disk::{evidence, volume};
use crate::system::files;

/// The subdirectory of the data directory that holds a scratch database.
const SCRATCH: &str = "autopilot-scratch.tmp";
/// What databases append to the name of their main file, which is moved last.
const SUFFIXES: [&str; 6] = ["-wal", "-shm", "-journal", "-lock", ".wal", ""];
/// How long closing waits for the open views.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) type OpenDatabase<D> = Box<dyn Fn(&Path) -> DatabaseResult<D> + Send + Sync>;

/// Drops a transaction or an instance that has failed, and may panic again.
pub(super) fn discard<T>(failed: T) {
    let _ = catch_unwind(AssertUnwindSafe(|| drop(failed)));
}

/// A server's database, which may be closed and opened again. An *instance* is one result of `open`.
pub(crate) struct Database<D> {
    open: OpenDatabase<D>,
    /// The application's, which `open` may use.
    runtime: Handle,
    pub(super) data_dir: PathBuf,
    pub(super) progress: Arc<Progress>,
    /// The instance that may be read. Weak, so that the handles of a stopped server do not keep it locked.
    published: RwLock<Weak<D>>,
    scratch_in_use: Mutex<()>,
}

impl<D: Durable> Database<D> {
    pub(crate) fn new(open: OpenDatabase<D>, data_dir: &Path, progress: Arc<Progress>) -> Self {
        Self {
            open,
            runtime: Handle::current(),
            data_dir: data_dir.to_owned(),
            progress,
            published: RwLock::default(),
            scratch_in_use: Mutex::default(),
        }
    }

    /// Returns an instance, and whether its checkpoint is empty.
    pub(crate) fn open_in(&self, directory: &Path) -> io::Result<(D, bool)> {
        let _entered = self.runtime.enter();
        let instance = (self.open)(directory).map_err(Failure::of::<D>)?;
        let records = instance.view().and_then(|view| D::checkpoint(&view)).map_err(Failure::of::<D>)?;
        Ok((instance, records.is_empty()))
    }

    /// Opens the server's database, or an empty one in place of one that is damaged.
    pub(super) fn open(&self) -> io::Result<Arc<D>> {
        if let Some(_unused) = self.scratch_in_use.try_lock() {
            files::remove(&self.data_dir.join(SCRATCH))?;
        }
        let (instance, _) = match self.open_in(&self.data_dir) {
            Err(error)
                if Failure::kind_of(&error) == Some(FailureKind::Damaged) && self.set_aside(&error) =>
            {
                self.open_in(&self.data_dir)
            }
            opened => opened,
        }?;
        Ok(Arc::new(instance))
    }

    pub(super) fn publish(&self, instance: Option<&Arc<D>>) {
        *self.published.write() = instance.map_or_else(Weak::new, Arc::downgrade);
    }

    pub(super) fn published(&self) -> io::Result<Arc<D>> {
        let instance = self.published.read().upgrade();
        instance.ok_or_else(|| io::Error::other("this server has stopped, or is replacing its database"))
    }

    /// Cancels the scans, and closes the instance once the reads have ended.
    pub(super) fn close(&self, mut instance: Arc<D>) -> io::Result<()> {
        self.publish(None);
        let deadline = Instant::now() + CLOSE_TIMEOUT;
        while let Err(shared) = Arc::try_unwrap(instance).map(discard) {
            if Instant::now() > deadline {
                return Err(io::Error::other("a read keeps the database open"));
            }
            instance = shared;
            std::thread::sleep(Duration::from_millis(10));
        }
        Ok(())
    }

    /// Runs `work` on an empty database and its directory. Returns `None` if `open` ignores its directory.
    pub(super) fn with_scratch<T>(
        &self,
        work: impl FnOnce(&D, &Path) -> io::Result<T>,
    ) -> io::Result<Option<T>> {
        let _in_use = self.scratch_in_use.lock();
        let root = self.data_dir.join(SCRATCH);
        // One level down, in case `open` uses a sibling of its directory.
        let directory = root.join("data");
        files::remove(&root)?;
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&directory)?;
        let is_unused = || fs::read_dir(&directory).is_ok_and(|mut files| files.next().is_none());
        let result = match catch_panic::<D, _>(|| self.open_in(&directory)) {
            Ok((instance, true)) => catch_panic::<D, _>(|| work(&instance, &directory)).map(Some),
            Ok((_, false)) => Ok(None),
            // It may have failed on the lock of the server's own database.
            Err(error) if error.kind() != io::ErrorKind::StorageFull && is_unused() => Ok(None),
            Err(error) => Err(error),
        };
        files::remove(&root).and(result)
    }

    /// Keeps the files of the closed database as evidence. Returns whether they were moved.
    pub(super) fn set_aside(&self, damage: &dyn std::fmt::Display) -> bool {
        let target = self.data_dir.join(format!("database.{}", evidence::damaged_suffix()));
        let moved = self.move_files(&target);
        match &moved {
            Ok(()) => tracing::warn!(%damage, to = %target.display(), "set the damaged database aside"),
            Err(error) => tracing::error!(%damage, %error, "cannot set the damaged database aside"),
        }
        evidence::prune(&self.data_dir);
        moved.is_ok()
    }

    /// A scratch database shows which files belong to the database.
    fn move_files(&self, target: &Path) -> io::Result<()> {
        let names = self.with_scratch(|_, directory| {
            let names = volume::children(directory).filter_map(|path| path.file_name().map(OsString::from));
            Ok(names.collect::<Vec<_>>())
        })?;
        let names = names.filter(|names| !names.is_empty());
        let names = names.ok_or_else(|| io::Error::other("it is not in the data directory"))?;
        fs::create_dir(target)?;
        for suffix in SUFFIXES {
            for mut name in names.iter().cloned() {
                name.push(suffix);
                if self.data_dir.join(&name).exists() {
                    files::rename(&self.data_dir.join(&name), &target.join(&name))?;
                }
            }
        }
        fs::File::open(&self.data_dir)?.sync_all()
    }
}
