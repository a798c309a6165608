//! The directory of scheduled backups. Several servers and clusters may share it. All calls block.
//!
//! A backup is named `APPLICATION-CLUSTER-TIME-INDEX.snap`.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use raft::core::SnapshotMeta;
use raft::transport::SnapshotState;

use super::{archive, unpack};
use crate::config::BackupConfig;
use crate::files;
use crate::membership::Membership;

/// The space that a backup leaves free on the disk of the data directory, beyond that for the next snapshot.
const HEADROOM_BYTES: u64 = 64 << 20;

/// Writes a backup, reads it back, and only then deletes old ones. Returns its path and size.
pub(super) fn add(
    membership: &Membership,
    config: &BackupConfig,
    snapshot: (SnapshotMeta, SnapshotState),
    cluster: &str,
    unix_ms: u64,
) -> io::Result<(PathBuf, u64)> {
    let Membership { application, control, id, .. } = membership;
    DirBuilder::new().recursive(true).mode(0o700).create(&config.dir)?;
    // The next attempt overwrites what a crash has left.
    let temporary =
        config.dir.join(format!(".{}-{:08x}.tmp", application.name, crc32fast::hash(id.as_str().as_bytes())));
    check_space(&config.dir, &membership.config.data_dir, snapshot.0.size)?;
    let prefix = format!("{}-{cluster}-", application.name);
    let name = format!("{prefix}{}-{}.snap", archive::timestamp(unix_ms), snapshot.0.last.index);
    let path = std::path::absolute(config.dir.join(name))?;
    let size = archive::write(&temporary, snapshot, application)?;
    // Decode the snapshot as a restore would, and discard the output.
    if let Err(error) =
        unpack(File::open(&temporary)?, |_, state| control.store.stage_backup(state, &mut io::sink()))
    {
        fs::remove_file(&temporary)?;
        return Err(io::Error::other(format!("the new backup failed verification: {error}")));
    }
    files::rename(&temporary, &path)?;
    prune(&path, &prefix, config.retain)?;
    Ok((path, size))
}

/// Backups must not fill the disk that the cluster needs for its writes.
fn check_space(directory: &Path, data_dir: &Path, size: u64) -> io::Result<()> {
    let disk = rustix::fs::statvfs(directory)?;
    let free = disk.f_bavail * disk.f_frsize;
    if fs::metadata(directory)?.dev() == fs::metadata(data_dir)?.dev() && free < 2 * size + HEADROOM_BYTES {
        let text = format!(
            "only {} MiB are left on the disk of the data directory; use another disk or retain fewer",
            free >> 20
        );
        return Err(io::Error::new(io::ErrorKind::StorageFull, text));
    }
    Ok(())
}

/// Deletes the backups with this prefix beyond the newest `retain`, but never `added`. The log index orders them, because
/// clocks may be wrong. `added` has no priority in that order, or two servers could delete each other's backup.
fn prune(added: &Path, prefix: &str, retain: usize) -> io::Result<()> {
    let sort_key = |path: &Path| {
        let (time, index) =
            path.file_name()?.to_str()?.strip_prefix(prefix)?.strip_suffix(".snap")?.split_once('-')?;
        Some((index.parse::<u64>().ok()?, time.to_owned()))
    };
    let paths = fs::read_dir(added.parent().unwrap_or(added))?.flatten().map(|entry| entry.path());
    let mut backups: Vec<_> = paths.filter_map(|path| Some((sort_key(&path)?, path))).collect();
    backups.sort();
    for (_, path) in backups.iter().rev().skip(retain).filter(|(_, path)| path != added) {
        match fs::remove_file(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retention_is_per_cluster_and_by_index() {
        let directory = tempfile::tempdir().unwrap();
        let retained = [
            "app-aa-20200101T000000Z-100.snap",
            "app-aa-20200102T000000Z-101.snap",
            "app-aa-notes.txt",
            "app-bb-20190101T000000Z-1.snap",
        ];
        for name in
            retained.iter().chain(&["app-aa-20990101T000000Z-9.snap", "app-aa-20190101T000000Z-99.snap"])
        {
            fs::write(directory.path().join(name), "").unwrap();
        }
        prune(&directory.path().join(retained[1]), "app-aa-", 2).unwrap();
        let mut remaining: Vec<_> =
            fs::read_dir(directory.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        remaining.sort();
        assert_eq!(remaining, retained);
    }

    #[test]
    fn simultaneous_backups_keep_the_newest() {
        let directory = tempfile::tempdir().unwrap();
        let [older, newer] = ["app-aa-20200101T000000Z-9.snap", "app-aa-20200101T000000Z-10.snap"]
            .map(|name| directory.path().join(name));
        for path in [&older, &newer] {
            fs::write(path, "").unwrap();
        }
        // Two servers share the directory, and both have written their backup before either deletes old ones.
        for added in [&older, &newer] {
            prune(added, "app-aa-", 1).unwrap();
        }
        assert_eq!((older.exists(), newer.exists()), (false, true));
    }
}
