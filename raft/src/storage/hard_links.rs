//! Keeps writes away from files that have a second hard link, as after `cp -al`. The other name belongs to a backup or to
//! another server.
//!
//! Links are counted when a file is opened, so an append costs nothing extra. The standard library cannot count them on
//! Windows, where no file counts as shared.
//!
//! If the server was stopped for the copy, the copy and the original can each run without changing the other:
//!
//! | shared file | what the server does |
//! |---|---|
//! | the last log segment and `log/synced` | copies them at the start |
//! | a partly received snapshot | copies it when the transfer resumes |
//! | `lock` and temporary files | creates new ones |
//! | older segments, snapshots and the other files | nothing, because they are only replaced or deleted |
//!
//! A crash during such a copy loses nothing. Without space for the copy of a segment, the start fails and names the file.
//!
//! Links that are made while a server runs are not noticed for the files that it has open, so it keeps writing to the
//! current segment until that is full. The server is unharmed, but the copy changes. The copy also shares the lock, so it
//! cannot start until that server stops.

use std::fs::{self, File, Metadata};
use std::io;
use std::path::{Path, PathBuf};

use super::os::{ignore_missing, sync_dir, writable};

/// Whether `path` is a regular file with another name. If that cannot be told, opening it reports the error.
pub(super) fn is_shared(path: &Path) -> bool {
    fs::symlink_metadata(path).is_ok_and(|file| file.is_file() && platform::links(&file) > 1)
}

/// See `StdFileSystem::unshare`.
pub(super) fn unshare(path: &Path) -> io::Result<()> {
    // A crash may have left a part of a copy, and the other link may be gone by now.
    let temporary = temporary_of(path);
    let _ = fs::remove_file(&temporary);
    if !is_shared(path) {
        return Ok(());
    }
    let replace = || {
        let mut copy = create_like(path, &temporary)?;
        io::copy(&mut File::open(path)?, &mut copy)?;
        copy.sync_all()?;
        fs::rename(&temporary, path)?;
        // Otherwise a power failure could bring back the shared file, without the writes that follow.
        sync_dir(path.parent().unwrap_or(path))
    };
    replace().map_err(|error| {
        let _ = fs::remove_file(&temporary);
        let text = format!(
            "{} has another hard link, and cannot be copied before it is written: {error}; its content is unchanged. \
             Make room for the copy, or remove the other link",
            path.display()
        );
        io::Error::new(error.kind(), text)
    })
}

/// Locks the file at `path`, or returns `None` if it is locked already.
///
/// A shared file is then replaced, or the two directories would lock each other out. While it is locked, it must stay:
/// nothing tells under which of its names the holder runs.
pub(super) fn try_lock(path: &Path) -> io::Result<Option<File>> {
    let file = writable().create(true).open(path)?;
    match file.try_lock() {
        Ok(()) => {}
        Err(fs::TryLockError::WouldBlock) => return Ok(None),
        Err(fs::TryLockError::Error(error)) => return Err(error),
    }
    // Another process has replaced the file since it was opened here, and locked the new one.
    if !platform::is_same_file(&file.metadata()?, &fs::metadata(path)?) {
        return Ok(None);
    }
    if !is_shared(path) {
        return Ok(Some(file));
    }
    // The shared lock protects this directory just as well, so a full disk need not prevent the start.
    Ok(Some(replace_lock(path).unwrap_or(file)))
}

fn replace_lock(path: &Path) -> io::Result<File> {
    let temporary = temporary_of(path);
    ignore_missing(fs::remove_file(&temporary))?;
    let file = create_like(path, &temporary)?;
    file.try_lock()?;
    fs::rename(&temporary, path)?;
    Ok(file)
}

/// The log's recovery removes every `.tmp` file.
fn temporary_of(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".unshared.tmp");
    name.into()
}

/// Keeps the owner and the permissions, so that a tool that runs as root does not lock the server's user out.
fn create_like(original: &Path, path: &Path) -> io::Result<File> {
    let original = fs::metadata(original)?;
    let file = writable().create_new(true).open(path)?;
    platform::copy_owner(&original, &file);
    file.set_permissions(original.permissions())?;
    Ok(file)
}

#[cfg(unix)]
mod platform {
    use std::os::unix::fs::{MetadataExt as _, fchown};

    use super::{File, Metadata};

    pub(super) fn links(file: &Metadata) -> u64 {
        file.nlink()
    }

    pub(super) fn is_same_file(one: &Metadata, other: &Metadata) -> bool {
        one.ino() == other.ino()
    }

    pub(super) fn copy_owner(from: &Metadata, to: &File) {
        // Only root may give a file away.
        let _ = fchown(to, Some(from.uid()), Some(from.gid()));
    }
}

#[cfg(not(unix))]
mod platform {
    use super::{File, Metadata};

    pub(super) const fn links(_: &Metadata) -> u64 {
        1
    }

    pub(super) const fn is_same_file(_: &Metadata, _: &Metadata) -> bool {
        true
    }

    pub(super) const fn copy_owner(_: &Metadata, _: &File) {}
}
