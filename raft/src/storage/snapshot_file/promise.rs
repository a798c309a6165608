//! The server's longest promise: a line with its microseconds, and the checksum of that line.
//!
//! A damaged file counts as the longest possible promise, 5.6 s.

use std::io;
use std::path::Path;
use std::time::Duration;

use super::super::StorageError;
use super::super::fs::{FileSystem, read_file, replace_file};
use super::check::checksum_line;

pub(super) const NAME: &str = "promise";

fn encode(promise: Duration) -> String {
    let line = format!("{}\n", promise.as_micros());
    format!("{line}{}", checksum_line(line.as_bytes()))
}

fn decode(bytes: &[u8]) -> Option<Duration> {
    let text = str::from_utf8(bytes).ok()?;
    Some(Duration::from_micros(text.lines().next()?.parse().ok()?)).filter(|promise| encode(*promise) == text)
}

pub(super) fn store(fs: &dyn FileSystem, directory: &Path, promise: Duration) -> Result<(), StorageError> {
    let path = directory.join(NAME);
    replace_file(fs, &path, encode(promise).as_bytes())
        .map_err(|error| StorageError::io("write", path.display(), error))
}

pub(super) fn load(fs: &dyn FileSystem, directory: &Path) -> Result<Duration, StorageError> {
    let path = directory.join(NAME);
    // The last process may have been killed before its rename was durable.
    let read = read_file(fs, &path).and_then(|bytes| fs.sync_dir(directory).map(|()| bytes));
    match read.and_then(|bytes| decode(&bytes).ok_or_else(|| io::Error::other("it is damaged"))) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Duration::ZERO),
        result => result.map_err(|error| StorageError::io("load", path.display(), error)),
    }
}
