//! Damage to files. It is done in place, so that a server that has the file open is affected too.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// Lists the files and directories below `dir`, leaving out those that disappear meanwhile.
#[must_use]
pub fn walk(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    entries.flat_map(|path| walk(&path).into_iter().chain([path])).collect()
}

/// Returns the length of a file without the trailing zeros of its preallocated space.
///
/// # Errors
/// If it is not readable.
pub fn used_length(path: &Path) -> io::Result<u64> {
    Ok(fs::read(path)?.iter().rposition(|byte| *byte != 0).map_or(0, |last| last as u64 + 1))
}

/// Flips one bit.
///
/// # Errors
/// If the file is not writable, or ends before `offset`.
pub fn flip_bit(path: &Path, offset: u64) -> io::Result<()> {
    let (file, mut byte) = (File::options().read(true).write(true).open(path)?, [0]);
    file.read_exact_at(&mut byte, offset)?;
    file.write_all_at(&[byte[0] ^ 1], offset)
}

/// Cuts a file off at `offset`.
///
/// # Errors
/// If it is not writable.
pub fn truncate(path: &Path, offset: u64) -> io::Result<()> {
    File::options().write(true).open(path)?.set_len(offset)
}

/// Replaces everything from `offset` on by zeros.
///
/// # Errors
/// If the file is not writable.
pub fn zero_from(path: &Path, offset: u64) -> io::Result<()> {
    let length = fs::metadata(path)?.len();
    truncate(path, offset)?;
    truncate(path, length)
}

/// Deletes a file, or a directory with its contents.
///
/// # Errors
/// If it does not exist.
pub fn delete(path: &Path) -> io::Result<()> {
    if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }
}
