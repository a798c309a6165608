//! The checkpoint file.
//!
//! It has two lines: metadata in the format of meta.json, with size zero, and its checksum in the format of meta.crc.
//!
//! Compaction drops configuration entries, so something must record the members. The records of a durable state machine
//! could, but one that ignores them would then fail only at its next start, on every server. So this is a file of its own.

use std::io;
use std::path::Path;

use super::super::StorageError;
use super::super::fs::{FileSystem, read_file, replace_file};
use super::check::checksum_line;
use super::meta::StoredMeta;
use crate::core::SnapshotMeta;

pub(in crate::storage) const NAME: &str = "checkpoint";

pub(super) fn store(fs: &dyn FileSystem, path: &Path, meta: &SnapshotMeta) -> Result<(), StorageError> {
    let store = || {
        let line =
            StoredMeta { meta: SnapshotMeta { size: 0, ..meta.clone() }, crc: Some(0) }.encode(NAME)?;
        replace_file(fs, path, &[&line, checksum_line(&line).as_bytes()].concat())
    };
    store().map_err(|error| StorageError::io("write", path.display(), error))
}

pub(in crate::storage) fn load(
    fs: &dyn FileSystem,
    path: &Path,
) -> Result<Option<SnapshotMeta>, StorageError> {
    let corrupt = |detail| StorageError::Corrupt { path: path.display().to_string(), offset: 0, detail };
    let bytes = match read_file(fs, path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        read => read.map_err(|error| StorageError::io("read", path.display(), error))?,
    };
    let (line, checksum) =
        bytes.split_at(bytes.iter().position(|byte| *byte == b'\n').map_or(0, |end| end + 1));
    if checksum != checksum_line(line).as_bytes() {
        return Err(corrupt("the checksum does not match".to_owned()));
    }
    StoredMeta::decode(line).map(|stored| Some(stored.meta)).map_err(corrupt)
}
