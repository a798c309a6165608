//! The calls of the real file system that need more than the standard library's defaults.

use std::path::Path;
use std::{fs, io};

pub(super) fn writable() -> fs::OpenOptions {
    let mut options = fs::OpenOptions::new();
    options.write(true);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    options
}

pub(super) fn sync_dir(path: &Path) -> io::Result<()> {
    let mut options = fs::OpenOptions::new();
    options.read(true);
    // Windows opens a directory only with `FILE_FLAG_BACKUP_SEMANTICS`, and syncs only a writable handle.
    #[cfg(windows)]
    std::os::windows::fs::OpenOptionsExt::custom_flags(options.write(true), 0x0200_0000);
    let is_current_dir = path.as_os_str().is_empty();
    options.open(if is_current_dir { Path::new(".") } else { path })?.sync_all()
}

pub(super) fn ignore_missing(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}
