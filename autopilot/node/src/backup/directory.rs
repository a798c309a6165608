//! One cluster's files in the directory of scheduled backups, which servers and clusters may share. All calls block.
//!
//! ```text
//! APPLICATION-CLUSTER-TIME-INDEX.snap           a backup; the command may give it other extensions
//! .APPLICATION-CLUSTER-TIME-INDEX.undelivered   empty; exists until the command has succeeded for that backup
//! .APPLICATION-SERVER-RANDOM.tmp                being written
//! ```

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use raft::{ClusterId, ServerId};

use super::archive;
use crate::config::BackupConfig;
use crate::disk::volume;
use crate::files;

const UNDELIVERED: &str = "undelivered";

pub(crate) struct Directory {
    pub(crate) config: BackupConfig,
    application: String,
    pub(super) cluster: String,
    is_on_data_disk: AtomicBool,
    /// The index of the backup that must not give way; 0 for none.
    pinned: AtomicU64,
}

#[derive(Default)]
struct StoredBackup {
    index: u64,
    files: Vec<PathBuf>,
    /// Present if it is undelivered.
    marker: Option<PathBuf>,
}

impl StoredBackup {
    /// The marker comes last, so that a partly deleted backup does not count as delivered.
    fn into_paths(self) -> impl Iterator<Item = PathBuf> {
        self.files.into_iter().chain(self.marker)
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
    backup.with_file_name(format!(".{}.{UNDELIVERED}", backup.file_stem().unwrap_or_default().display()))
}

impl Directory {
    pub(crate) fn new(config: BackupConfig, application: &str, cluster: Option<ClusterId>) -> Arc<Self> {
        let (application, cluster) = (application.to_owned(), cluster_name(cluster));
        Arc::new(Self {
            config,
            application,
            cluster,
            is_on_data_disk: AtomicBool::new(false),
            pinned: AtomicU64::new(0),
        })
    }

    /// Finds out whether it is on the data disk.
    pub(crate) fn locate(&self, data_dir: &Path) -> bool {
        let is_shared = volume::share_space(&self.config.dir, data_dir).unwrap_or(false);
        self.is_on_data_disk.store(is_shared, Ordering::Relaxed);
        is_shared
    }

    /// Returns the last result of [`Self::locate`], without blocking.
    pub(crate) fn is_on_data_disk(&self) -> bool {
        self.is_on_data_disk.load(Ordering::Relaxed)
    }

    pub(super) fn path_of(&self, unix_ms: u64, index: u64) -> io::Result<PathBuf> {
        let name =
            format!("{}-{}-{}-{index}.snap", self.application, self.cluster, archive::timestamp(unix_ms));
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

    /// Returns the backups, oldest first. The log index orders them, because clocks may be wrong.
    fn list(&self) -> Vec<StoredBackup> {
        let prefix = format!("{}-{}-", self.application, self.cluster);
        let mut backups = BTreeMap::<(u64, String), StoredBackup>::new();
        let parse = |path: &Path| {
            let name = path.file_name()?.to_str()?;
            let hidden = name.strip_prefix('.').and_then(|name| name.strip_prefix(&prefix));
            let (time, rest) = hidden.or_else(|| name.strip_prefix(&prefix))?.split_once('-')?;
            let (index, extension) = rest.split_once('.').unwrap_or((rest, ""));
            // Without a command, it was the operator who renamed a file.
            let is_ours = match hidden {
                Some(_) => extension == UNDELIVERED,
                None => (extension == "snap" || self.config.command.is_some()) && !path.is_dir(),
            };
            is_ours.then_some(((index.parse().ok()?, time.to_owned()), hidden.is_some()))
        };
        for path in volume::children(&self.config.dir) {
            match parse(&path) {
                Some((key, true)) => backups.entry(key).or_default().marker = Some(path),
                Some((key, false)) => backups.entry(key).or_default().files.push(path),
                None => {}
            }
        }
        backups.into_iter().map(|((index, _), backup)| StoredBackup { index, ..backup }).collect()
    }

    /// Deletes each backup that has `retain` newer ones. Against a delivered backup, only delivered ones count.
    ///
    /// `added` is kept, but has no priority in the order, or two servers could delete each other's backup.
    pub(super) fn prune(&self, added: Option<&Path>) -> io::Result<()> {
        let (mut newer, mut newer_delivered, mut result) = (0, 0, Ok(()));
        for (position, backup) in self.list().into_iter().rev().enumerate() {
            let (exists, is_delivered) = (!backup.files.is_empty(), backup.marker.is_none());
            let is_added =
                backup.files.iter().any(|path| path.file_name() == added.and_then(Path::file_name));
            let rank = match (is_delivered, exists) {
                (true, _) => newer_delivered,
                (false, true) => newer,
                (false, false) => position,
            };
            if rank >= self.config.retain && !is_added {
                result = result.and(backup.remove());
            }
            newer += usize::from(exists);
            newer_delivered += usize::from(is_delivered);
        }
        result
    }

    /// Returns the backups but the best one: undelivered before delivered, and old before new.
    fn all_but_best(&self) -> Vec<StoredBackup> {
        let mut backups = self.list();
        backups.retain(|backup| !backup.files.is_empty());
        backups.sort_by_key(|backup| backup.marker.is_none());
        backups.pop();
        backups
    }

    /// Deletes the oldest undelivered backup, unless it is the only backup. Returns whether there was one.
    pub(super) fn remove_undelivered(&self) -> io::Result<bool> {
        let oldest = self.all_but_best().into_iter().find(|backup| backup.marker.is_some());
        Ok(oldest.map(StoredBackup::remove).transpose()?.is_some())
    }

    /// Returns the files of the backup that is being written or delivered.
    pub(crate) fn in_progress(&self) -> Vec<PathBuf> {
        let mut paths: Vec<_> = self.temporaries("").collect();
        let newest = self.list().pop().filter(|backup| backup.marker.is_some());
        paths.extend(newest.into_iter().flat_map(StoredBackup::into_paths));
        paths
    }

    /// Keeps the backup at this index from giving way, until the next call.
    pub(super) fn pin(&self, index: Option<u64>) {
        self.pinned.store(index.unwrap_or(0), Ordering::Relaxed);
    }

    /// Returns the files that may give way to the server's data, in that order.
    pub(crate) fn expendable(&self) -> Vec<PathBuf> {
        let mut backups = self.all_but_best();
        backups.retain(|backup| backup.index != self.pinned.load(Ordering::Relaxed));
        // The newest may be on its way, or may have been delivered just now.
        let newest = self.list().pop().unwrap_or_default().files;
        backups.retain(|backup| !backup.files.iter().any(|path| newest.contains(path)));
        backups.into_iter().flat_map(StoredBackup::into_paths).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// Creates the files `app-none-NAME`. A name that ends in `?` is undelivered.
    fn directory(retain: usize, command: Option<&str>, names: &str) -> (tempfile::TempDir, Arc<Directory>) {
        let dir = tempfile::tempdir().unwrap();
        for name in names.split(' ') {
            let path = dir.path().join(format!("app-none-{}", name.trim_end_matches('?')));
            files::create(&path).unwrap();
            if name.ends_with('?') {
                files::create(&marker_of(&path)).unwrap();
            }
        }
        let command = command.map(str::to_owned);
        let config = BackupConfig { interval: Duration::ZERO, dir: dir.path().to_owned(), retain, command };
        (dir, Directory::new(config, "app", None))
    }

    fn names(paths: Vec<PathBuf>) -> String {
        let name = |path: PathBuf| Some(path.file_name()?.to_str()?.strip_prefix("app-none-")?.to_owned());
        Vec::from_iter(paths.into_iter().filter_map(name)).join(" ")
    }

    fn remaining(directory: &Directory) -> String {
        let mut paths: Vec<_> = volume::children(&directory.config.dir).collect();
        paths.sort();
        names(paths)
    }

    fn pruned(retain: usize, command: Option<&str>, names: &str) -> String {
        let (dir, directory) = directory(retain, command, names);
        let foreign = dir.path().join("app-other-T-0.snap");
        files::create(&foreign).unwrap();
        directory.prune(None).unwrap();
        assert!(foreign.exists());
        remaining(&directory)
    }

    #[test]
    fn retention_is_per_cluster_and_by_index() {
        assert_eq!(
            pruned(2, None, "B-100.snap C-101.snap Z-9.snap A-99.snap notes.txt"),
            "B-100.snap C-101.snap notes.txt"
        );
    }

    #[test]
    fn undelivered_backups_displace_only_each_other() {
        let after = pruned(2, Some("upload"), "T-1.snap T-2.snap T-3.snap? T-4.snap? T-5.snap?");
        assert_eq!(after, "T-1.snap T-2.snap T-4.snap T-5.snap");
        assert_eq!(pruned(1, Some("upload"), "T-1.snap T-2.snap? T-3.snap"), "T-3.snap");
    }

    #[test]
    fn retention_covers_files_that_the_command_renames() {
        let files = "T-1.enc T-2.snap.gz T-2.snap.sha256 T-3.snap.gz T-3.snap.sha256";
        assert_eq!(pruned(1, Some("encrypt"), files), "T-3.snap.gz T-3.snap.sha256");
        assert_eq!(pruned(1, None, files), files);
    }

    #[test]
    fn backup_that_is_restored_does_not_give_way() {
        let (_dir, directory) = directory(3, None, "T-1.snap T-2.snap T-3.snap");
        directory.pin(Some(1));
        assert_eq!(names(directory.expendable()), "T-2.snap");
    }

    #[test]
    fn simultaneous_backups_keep_the_newest() {
        let (dir, directory) = directory(1, None, "T-9.snap T-10.snap");
        for added in ["app-none-T-9.snap", "app-none-T-10.snap"] {
            directory.prune(Some(&dir.path().join(added))).unwrap();
        }
        assert_eq!(remaining(&directory), "T-10.snap");
    }

    #[test]
    fn newest_delivered_backup_never_gives_way() {
        let (_dir, directory) = directory(9, Some("upload"), "T-1.snap T-2.snap T-3.snap? T-4.snap?");
        assert_eq!(names(directory.expendable()), "T-3.snap T-1.snap");
        while directory.remove_undelivered().unwrap() {}
        assert_eq!(remaining(&directory), "T-1.snap T-2.snap");
    }

    #[test]
    fn only_backup_is_kept_even_if_undelivered() {
        let (_dir, directory) = directory(9, Some("upload"), "T-1.snap?");
        assert!(directory.expendable().is_empty() && !directory.remove_undelivered().unwrap());
    }
}
