//! Turns a copy of a data directory into a cluster of its own.
//!
//! Only the application can replay its log, so the operator's command merely leaves a file, and the next start does the
//! work. The file is removed last, before the server serves or gossips, so a crash repeats all steps.
//!
//! The copy keeps the application's data with its sessions, the server id, and autopilot's configuration and policy. It
//! drops the other members and their addresses, any fence or quarantine, the record of its security, and the ledger: missing servers, overrides,
//! tombstones and the audit log.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use raft::recovery::{self, PEERS_FILE, RecoverError};
use raft::storage::{DataDirectory, LogOptions, StorageError};
use raft::{Checkpoint, Role, Server, ServerId, StateMachine};
use thiserror::Error;

use crate::machine::control::{Control, ControlCommand, KeptLedger, LedgerVersion};
use crate::network::gossip::peer_file;
use crate::network::security::posture;
use crate::system::disk::volume;
use crate::system::files;

pub(crate) const FILE: &str = "detach";
/// The files that describe the original cluster.
const FORGOTTEN: [&str; 7] =
    [peer_file::FILE, posture::FILE, "identity-copy", "rebuilds", "last-backup", "fence", "fence-copy"];

/// A request that the next start turns a stopped server's data into a single-server cluster, which is unrelated to the
/// original. This is `autopilot operator raft detach`. All calls block.
#[derive(Debug)]
pub struct DetachRequest {
    path: PathBuf,
    server: ServerId,
    _lock: Option<DataDirectory>,
}

/// Why a data directory is not detached. A retry is safe.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum DetachError {
    /// A server is running on it. Nothing was changed.
    #[error("a running server uses it; detach a copy that is not running")]
    InUse,
    /// It is not the data directory of a cluster member. Nothing was changed.
    #[error("it holds no data of a cluster; detach a copy of a member's data directory")]
    NoData,
    /// A recovery is pending. Nothing was changed.
    #[error("it holds {PEERS_FILE}, which requests a recovery; to detach it instead, remove that file")]
    PeersFile,
    /// A symbolic link leads out of it, perhaps to the original's files. Nothing was changed.
    #[error(
        "{} is a symbolic link, so the original may use the same files; make a copy that follows links, as `cp -aL` does",
        .path.display()
    )]
    #[non_exhaustive]
    Link {
        /// The link.
        path: PathBuf,
    },
    /// A file has a hard link outside it, perhaps in the original. Nothing was changed.
    #[error(
        "{} has a hard link outside the directory, so the original may use the same file; make a copy with files of its \
         own, as `cp -aL` does and `cp -al` does not",
        .path.display()
    )]
    #[non_exhaustive]
    HardLink {
        /// The file.
        path: PathBuf,
    },
    /// At startup, the server turns out to be a member and not a copy. Nothing was changed.
    #[error("this is not a copy: it has a member's address, and {peer} of its cluster responds")]
    #[non_exhaustive]
    Member {
        /// The name of the server that responded.
        peer: String,
    },
    /// The data cannot be read or rewritten.
    #[error(transparent)]
    Data(#[from] RecoverError),
    /// Another operation on the directory failed.
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl From<StorageError> for DetachError {
    fn from(error: StorageError) -> Self {
        match error {
            StorageError::Locked { .. } => Self::InUse,
            other => Self::Data(other.into()),
        }
    }
}

impl DetachRequest {
    /// Checks and locks a data directory, and changes nothing.
    ///
    /// # Errors
    /// The directory is in use, unreadable or without data, or holds `peers.json` or a link to elsewhere.
    pub fn new(data_dir: impl Into<PathBuf>) -> Result<Self, DetachError> {
        let path = data_dir.into();
        let server =
            DataDirectory::owner(&path)?.filter(|_| path.join("log").is_dir()).ok_or(DetachError::NoData)?;
        refuse_links(&path)?;
        refuse_hard_links(&path)?;
        // Opening would create a missing lock file, which the server's user might then be unable to open.
        let lock = path.join("lock").exists().then(|| DataDirectory::open(&path)).transpose()?;
        if path.join(PEERS_FILE).exists() {
            return Err(DetachError::PeersFile);
        }
        Ok(Self { path, server, _lock: lock })
    }

    /// Returns the id of the server whose data this is. The copy keeps it.
    #[must_use]
    pub const fn server_id(&self) -> &ServerId {
        &self.server
    }

    /// Stores the request, and returns the file that holds it. Removing that before the next start withdraws it.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn submit(self) -> Result<PathBuf, DetachError> {
        let path = self.path.join(FILE);
        let owner = fs::metadata(&self.path)?;
        if !is_requested(&self.path) {
            let file = File::create_new(&path)?;
            // Only root may do this. The server never opens the file, so it works with any owner.
            let _ = fchown(&file, Some(owner.uid()), Some(owner.gid()));
            file.sync_all()?;
        }
        File::open(&self.path)?.sync_all()?;
        Ok(path)
    }
}

fn refuse_links(data_dir: &Path) -> Result<(), DetachError> {
    let root = fs::canonicalize(data_dir)?;
    let leads_out = |path: &PathBuf| fs::canonicalize(path).is_ok_and(|target| !target.starts_with(&root));
    volume::children(data_dir).find(leads_out).map_or(Ok(()), |path| Err(DetachError::Link { path }))
}

/// The application's database may be any file, and would be written in place. Links within the directory are harmless,
/// and repairs leave some.
fn refuse_hard_links(data_dir: &Path) -> Result<(), DetachError> {
    // For each file with several names: one of them, and how many were not found.
    let mut linked = BTreeMap::new();
    let mut pending: Vec<PathBuf> = volume::children(data_dir).collect();
    while let Some(path) = pending.pop() {
        // A running server deletes files meanwhile, and its lock refuses the request.
        let Ok(file) = fs::symlink_metadata(&path) else { continue };
        if file.is_dir() {
            pending.extend(volume::children(&path));
        } else if file.is_file() && file.nlink() > 1 && !is_snapshot_state(&path) {
            let (_, elsewhere) = linked.entry((file.dev(), file.ino())).or_insert((path, file.nlink()));
            *elsewhere = elsewhere.saturating_sub(1);
        }
    }
    let shared = linked.into_values().filter(|(_, elsewhere)| *elsewhere > 0).min();
    shared.map_or(Ok(()), |(path, _)| Err(DetachError::HardLink { path }))
}

/// It never changes, and data that was set aside shares it with its server. Its directory may be a repair's evidence.
fn is_snapshot_state(path: &Path) -> bool {
    path.ends_with("state.bin") && path.with_file_name("meta.json").exists()
}

pub(crate) fn is_requested(data_dir: &Path) -> bool {
    data_dir.join(FILE).is_file()
}

/// Rewrites the data before Raft starts. Blocks.
pub(crate) fn apply(
    directory: &mut DataDirectory,
    snapshots_retained: usize,
    machine: &mut dyn StateMachine,
    server: Server,
) -> Result<(), DetachError> {
    let mut log = directory.log(LogOptions::default())?;
    let snapshots = directory.snapshots(snapshots_retained)?;
    let has_database = machine.load_checkpoint()?.is_some();
    let detached = recovery::detach_cluster(&mut log, &snapshots, machine, server, rand::random())?;
    remove_durably(directory.path(), &FORGOTTEN)?;
    // A database records its cluster with a commit. A start compares that with `identity-copy`, which must go first.
    if has_database {
        machine.commit_checkpoint(&Checkpoint::new(detached.snapshot.last))?;
    }
    Ok(())
}

/// Discards autopilot's ledger, which lists the original's servers, size and overrides, and then the request. Call it
/// once Raft has started, and before autopilot does.
pub(crate) async fn finish(control: &Control, data_dir: PathBuf) -> io::Result<()> {
    // If Raft has failed, so does the proposal.
    let _ = control.raft.metrics().wait_for(|it| it.role == Role::Leader || it.storage_failed).await;
    let empty = KeptLedger { ledger: Bytes::new(), unix_ms: 0, made: LedgerVersion::default() };
    control.propose(&ControlCommand::KeepLedger(empty)).await.map_err(io::Error::other)?;
    files::unblock(move || remove_durably(&data_dir, &[FILE])).await?;
    tracing::info!("detached this copy; it is now the only server of a new cluster");
    Ok(())
}

fn remove_durably(data_dir: &Path, names: &[&str]) -> io::Result<()> {
    names.iter().try_for_each(|name| files::remove(&data_dir.join(name)))?;
    File::open(data_dir)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_stopped_data_without_a_pending_recovery_is_accepted() {
        let parent = tempfile::tempdir().unwrap();
        let path = parent.path().join("data");
        assert!(matches!(DetachRequest::new(&path), Err(DetachError::NoData)) && !path.exists());
        let mut directory = DataDirectory::open(&path).unwrap();
        directory.bind_id(&"n1".into()).unwrap();
        directory.log(LogOptions::default()).unwrap();
        assert!(matches!(DetachRequest::new(&path), Err(DetachError::InUse)));
        drop(directory);
        fs::rename(path.join("lock"), path.join(PEERS_FILE)).unwrap();
        assert!(matches!(DetachRequest::new(&path), Err(DetachError::PeersFile)));
        fs::remove_file(path.join(PEERS_FILE)).unwrap();
        std::os::unix::fs::symlink(parent.path(), path.join("snapshots")).unwrap();
        assert!(matches!(DetachRequest::new(&path), Err(DetachError::Link { .. })));
        fs::remove_file(path.join("snapshots")).unwrap();
        for was_requested in [false, true] {
            let request = DetachRequest::new(&path).unwrap();
            assert_eq!(is_requested(&path), was_requested);
            request.submit().unwrap();
        }
        assert!(!path.join("lock").exists());
    }

    #[test]
    fn file_with_a_hard_link_elsewhere_is_refused() {
        let parent = tempfile::tempdir().unwrap();
        let path = parent.path().join("data");
        let mut directory = DataDirectory::open(&path).unwrap();
        directory.bind_id(&"n1".into()).unwrap();
        directory.log(LogOptions::default()).unwrap();
        drop(directory);
        fs::create_dir_all(path.join("snapshots/1-1-1")).unwrap();
        fs::write(path.join("snapshots/1-1-1/meta.json"), "").unwrap();
        fs::create_dir(path.join("shop")).unwrap();
        for (name, link, is_refused) in [
            ("snapshots/1-1-1/state.bin", "set-aside", false),
            ("shop/index", "data/index", false),
            ("shop/state.bin", "original", true),
        ] {
            fs::write(path.join(name), "").unwrap();
            fs::hard_link(path.join(name), parent.path().join(link)).unwrap();
            match DetachRequest::new(&path) {
                Err(DetachError::HardLink { path }) => assert!(is_refused && path.ends_with(name), "{name}"),
                other => assert!(!is_refused && other.is_ok(), "{name}: {other:?}"),
            }
        }
    }
}
