//! The directory of scheduled backups, which servers and clusters may share. All calls block.
//!
//! ```text
//! APPLICATION-CLUSTER-TIME-INDEX.snap           a backup; the command may give it other extensions
//! .APPLICATION-CLUSTER-TIME-INDEX.undelivered   empty; exists until the command has succeeded for that backup
//! .APPLICATION-CLUSTER-TIME-INDEX.lineage       a copy from meta.json, if a command may make the archive unreadable
//! .APPLICATION-SERVER-RANDOM.tmp                being written
//! ```
//!
//! A backup is *delivered* once the command has succeeded for it. The newest `retain` delivered backups are kept and, while
//! the command fails, up to `retain` + 1 undelivered ones. If there is a command, files with another extension, such as
//! `.snap.gz`, are deleted with their backup.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use raft::{ClusterId, EntryId, History, Relation, ServerId};

use super::lineage::{self, Branch, Lineage, Position};
use super::unpack::peek;
use crate::config::BackupConfig;
use crate::system::disk::budget::Backups;
use crate::system::disk::volume;
use crate::system::files;

const UNDELIVERED: &str = "undelivered";
const LINEAGE: &str = "lineage";

pub(crate) struct Directory {
    pub(crate) config: BackupConfig,
    application: String,
    pub(super) cluster: String,
    /// The configured `cluster_name`.
    pub(super) name: Option<String>,
    pub(super) position: Mutex<Position>,
    /// What the last listing has read, because a full disk is listed many times a second.
    lineages: Mutex<BTreeMap<Key, Option<Arc<Lineage>>>>,
    is_on_data_disk: AtomicBool,
    /// The index of the backup that must not give way; 0 for none.
    pinned: AtomicU64,
}

/// The parts of a file name. The log index orders backups, because clocks may be wrong.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    index: u64,
    time: String,
    cluster: Option<ClusterId>,
}

#[derive(Clone, Default)]
struct StoredBackup {
    key: Key,
    files: Vec<PathBuf>,
    /// Present if it is undelivered.
    marker: Option<PathBuf>,
    lineage_file: Option<PathBuf>,
    lineage: Option<Arc<Lineage>>,
}

/// The backups that this server may delete, oldest first.
#[derive(Default)]
struct Listing {
    own: Vec<StoredBackup>,
    forked: Vec<StoredBackup>,
}

impl Listing {
    /// Returns the own backups but the best one: undelivered before delivered, and old before new.
    fn own_but_best(&self) -> Vec<StoredBackup> {
        let mut backups: Vec<_> = self.own.iter().filter(|backup| backup.exists()).cloned().collect();
        backups.sort_by_key(StoredBackup::is_delivered);
        backups.pop();
        backups
    }

    /// Returns the forked backups but the newest, and the newest delivered one, of each branch.
    fn forked_but_newest(&self) -> impl Iterator<Item = StoredBackup> {
        self.forked.iter().enumerate().filter_map(|(position, backup)| {
            let later = &self.forked[position + 1..];
            later.iter().any(|later| later.supersedes(backup)).then(|| backup.clone())
        })
    }
}

impl StoredBackup {
    const fn exists(&self) -> bool {
        !self.files.is_empty()
    }

    const fn is_delivered(&self) -> bool {
        self.marker.is_none()
    }

    fn supersedes(&self, older: &Self) -> bool {
        let continues = match (&self.lineage, &older.lineage) {
            (Some(new), Some(old)) => {
                matches!(new.history.compare(&old.history), Relation::Same | Relation::Ahead)
            }
            (None, None) => self.key.cluster == older.key.cluster,
            _ => false,
        };
        continues && self.exists() && (self.is_delivered() || !older.is_delivered())
    }

    /// Fails if a lineage may exist, but cannot be read now.
    fn read_lineage(&self) -> io::Result<Option<Lineage>> {
        if let Some(path) = &self.lineage_file {
            File::open(path)?;
            if let Some(lineage) = files::read_record(path) {
                return Ok(Some(lineage));
            }
        }
        for path in self.files.iter().filter(|path| path.is_file()) {
            match File::open(path).and_then(peek) {
                Ok(meta) => return Ok(meta.lineage),
                Err(error) if error.raw_os_error().is_some() => return Err(error),
                Err(_) => {}
            }
        }
        Ok(None)
    }

    /// The hidden files come last, so that a partly deleted backup keeps its lineage and does not count as delivered.
    fn into_paths(self) -> impl Iterator<Item = PathBuf> {
        self.files.into_iter().chain(self.marker).chain(self.lineage_file)
    }

    fn remove(self) -> io::Result<()> {
        self.into_paths().try_for_each(|path| files::remove(&path))
    }
}

pub(super) fn cluster_name(cluster: Option<ClusterId>) -> String {
    cluster.map_or_else(|| "none".to_owned(), |cluster| cluster.to_string())
}

/// Returns the file that marks a backup as undelivered.
pub(super) fn marker_of(backup: &Path) -> PathBuf {
    hidden_file(backup, UNDELIVERED)
}

pub(super) fn lineage_file_of(backup: &Path) -> PathBuf {
    hidden_file(backup, LINEAGE)
}

fn hidden_file(backup: &Path, extension: &str) -> PathBuf {
    backup.with_file_name(format!(".{}.{extension}", backup.file_stem().unwrap_or_default().display()))
}

impl Directory {
    pub(crate) fn new(
        config: BackupConfig,
        application: &str,
        cluster: Option<ClusterId>,
        name: Option<String>,
    ) -> Arc<Self> {
        let application = application.to_owned();
        let cluster = cluster_name(cluster);
        Arc::new(Self {
            config,
            application,
            cluster,
            name,
            position: Mutex::new(Position::Starting),
            lineages: Mutex::default(),
            is_on_data_disk: AtomicBool::new(false),
            pinned: AtomicU64::new(0),
        })
    }

    pub(super) fn path_of(&self, unix_ms: u64, index: u64) -> io::Result<PathBuf> {
        let name =
            format!("{}-{}-{}-{index}.snap", self.application, self.cluster, files::timestamp(unix_ms));
        std::path::absolute(self.config.dir.join(name))
    }

    fn temporaries(&self, server: &str) -> impl Iterator<Item = PathBuf> {
        let prefix = format!(".{}-{server}", self.application);
        volume::children(&self.config.dir).filter(move |path| {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            name.starts_with(&prefix) && name.ends_with(".tmp")
        })
    }

    /// Deletes what this server's earlier attempts have left. The name is new, because one of them may still run.
    pub(super) fn new_temporary(&self, server: &ServerId) -> io::Result<PathBuf> {
        let server = format!("{:08x}", crc32fast::hash(server.as_str().as_bytes()));
        self.temporaries(&server).try_for_each(|path| files::remove(&path))?;
        Ok(self.config.dir.join(format!(".{}-{server}-{:08x}.tmp", self.application, rand::random::<u32>())))
    }

    /// Splits the name of one of this application's backups into its key and its extension.
    fn parse<'a>(&self, name: &'a str) -> Option<(Key, &'a str)> {
        let (cluster, rest) = name.strip_prefix(&self.application)?.strip_prefix('-')?.split_once('-')?;
        let cluster = if cluster == cluster_name(None) { None } else { Some(ClusterId::parse(cluster)?) };
        let (time, rest) = rest.split_once('-')?;
        let (index, extension) = rest.split_once('.').unwrap_or((rest, ""));
        Some((Key { index: index.parse().ok()?, time: time.to_owned(), cluster }, extension))
    }

    /// Returns the backups of all clusters, without those that cannot be read.
    fn scan(&self) -> Vec<StoredBackup> {
        let mut backups = BTreeMap::<Key, StoredBackup>::new();
        for path in volume::children(&self.config.dir) {
            let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
            let hidden = name.strip_prefix('.');
            let Some((key, extension)) = self.parse(hidden.unwrap_or(&name)) else { continue };
            // Without a command, it was the operator who renamed a file.
            let is_archive = extension == "snap" || self.config.command.is_some();
            match (hidden, extension) {
                (Some(_), UNDELIVERED) => backups.entry(key).or_default().marker = Some(path),
                (Some(_), LINEAGE) => backups.entry(key).or_default().lineage_file = Some(path),
                (None, _) if is_archive && !path.is_dir() => backups.entry(key).or_default().files.push(path),
                _ => {}
            }
        }
        let mut known = self.lineages.lock().clone();
        let with_lineage = |(key, backup): (Key, StoredBackup)| {
            let lineage = known.remove(&key).or_else(|| Some(backup.read_lineage().ok()?.map(Arc::new)))?;
            Some(StoredBackup { key, lineage, ..backup })
        };
        let backups: Vec<_> = backups.into_iter().filter_map(with_lineage).collect();
        let complete = backups.iter().filter(|it| it.exists() && it.is_delivered());
        *self.lineages.lock() = complete.map(|it| (it.key.clone(), it.lineage.clone())).collect();
        backups
    }

    fn list(&self) -> Listing {
        let backups = self.scan();
        let position = self.position.lock().clone();
        let mut listing = Listing::default();
        for backup in backups {
            let Key { index, cluster, .. } = backup.key;
            let branch = match (&position, &backup.lineage) {
                (Position::Disputed, _) => None,
                // A repair at startup may need the space, and cannot tell which branch is its own.
                (Position::Starting, _) => (cluster_name(cluster) == self.cluster).then_some(Branch::Forked),
                (Position::At(own), Some(lineage)) => lineage::branch(&lineage.history, true, own),
                (Position::At(own), None) => {
                    lineage::branch(&History::new(cluster, EntryId::new(0, index)), false, own)
                }
            };
            match branch {
                Some(Branch::Own) => listing.own.push(backup),
                Some(Branch::Forked) => listing.forked.push(backup),
                None => {}
            }
        }
        listing
    }

    /// Deletes each own backup that has `retain` newer ones. Against a delivered backup, only delivered ones count.
    ///
    /// `added` is kept, but has no priority in the order, or two servers could delete each other's backup.
    pub(super) fn prune(&self, added: Option<&Path>) -> io::Result<()> {
        let mut newer = 0;
        let mut newer_delivered = 0;
        let mut result = Ok(());
        for (position, backup) in self.list().own.into_iter().rev().enumerate() {
            let (exists, is_delivered) = (backup.exists(), backup.is_delivered());
            let is_added =
                backup.files.iter().any(|path| path.file_name() == added.and_then(Path::file_name));
            let rank = match (is_delivered, exists) {
                (true, true) => newer_delivered,
                (false, true) => newer,
                (_, false) => position,
            };
            if rank >= self.config.retain && !is_added {
                result = result.and(backup.remove());
            }
            newer += usize::from(exists);
            newer_delivered += usize::from(is_delivered && exists);
        }
        result
    }

    /// Deletes the oldest undelivered backup, unless it is the only backup. Returns whether there was one.
    pub(super) fn remove_undelivered(&self) -> io::Result<bool> {
        let oldest = self.list().own_but_best().into_iter().find(|backup| backup.marker.is_some());
        Ok(oldest.map(StoredBackup::remove).transpose()?.is_some())
    }

    /// Deletes one backup from a full volume, and returns whether it could. Own backups give way only to make up for
    /// the forked ones that must stay.
    pub(super) fn give_way(&self) -> io::Result<bool> {
        let listing = self.list();
        let own =
            if listing.forked.iter().any(StoredBackup::exists) { listing.own_but_best() } else { Vec::new() };
        let first = listing.forked_but_newest().chain(own).next();
        Ok(first.map(StoredBackup::remove).transpose()?.is_some())
    }

    /// Describes the shortage if forked backups leave room for fewer than `retain`, given the number that still fit.
    pub(super) fn shortage(&self, fitting: u64) -> Option<String> {
        let listing = self.list();
        let kept = listing.forked.iter().rev().find_map(|backup| backup.files.first())?;
        let reusable =
            listing.own.iter().cloned().chain(listing.forked_but_newest()).filter(StoredBackup::exists);
        let room = fitting.saturating_add(reusable.count() as u64);
        let retain = self.config.retain;
        (room < retain as u64).then(|| {
            format!(
                "has room for only {room} of {retain} backups, because it keeps the newest backup of each forked \
                 history, such as {}; make room for {} backups, by adding space or moving that to another disk",
                kept.display(),
                retain.saturating_add(1)
            )
        })
    }
}

impl Backups for Directory {
    fn path(&self) -> &Path {
        &self.config.dir
    }

    fn locate(&self, data_dir: &Path) -> bool {
        let is_shared = volume::share_space(&self.config.dir, data_dir).unwrap_or(false);
        self.is_on_data_disk.store(is_shared, Ordering::Relaxed);
        is_shared
    }

    fn is_on_data_disk(&self) -> bool {
        self.is_on_data_disk.load(Ordering::Relaxed)
    }

    fn in_progress(&self) -> Vec<PathBuf> {
        let mut paths: Vec<_> = self.temporaries("").collect();
        let newest = self.list().own.pop().filter(|backup| backup.marker.is_some());
        paths.extend(newest.into_iter().flat_map(StoredBackup::into_paths));
        paths
    }

    fn pin(&self, index: Option<u64>) {
        self.pinned.store(index.unwrap_or(0), Ordering::Relaxed);
    }

    fn expendable(&self) -> Vec<PathBuf> {
        let listing = self.list();
        let mut backups: Vec<_> = listing.forked_but_newest().chain(listing.own_but_best()).collect();
        backups.retain(|backup| backup.key.index != self.pinned.load(Ordering::Relaxed));
        // The newest may be on its way, or may have been delivered just now.
        let newest = listing.own.iter().rfind(|backup| backup.exists() || !backup.is_delivered());
        backups.retain(|backup| newest.is_none_or(|newest| newest.key != backup.key));
        backups.into_iter().flat_map(StoredBackup::into_paths).collect()
    }
}

#[cfg(test)]
mod tests;
