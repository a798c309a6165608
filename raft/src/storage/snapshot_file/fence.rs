//! The record of fences: a line of JSON and its checksum. It is stored twice, because no other file could replace it.
//!
//! It also has the undecided sides, the waits, an operator's choice of side, a conflict, an unfinished rejoin, and the cluster that a
//! rejoin has left. The checksum is a CRC-32.

use std::io;
use std::path::Path;

use super::super::StorageError;
use super::super::fs::{FileSystem, read_file, replace_file};
use super::check::checksum_line;
use crate::fence::Record;

/// In the order in which they are written and read.
pub(super) const NAMES: [&str; 2] = ["fence", "fence-copy"];

/// Writes the files that differ from the record.
pub(super) fn store(fs: &dyn FileSystem, directory: &Path, record: &Record) -> Result<(), StorageError> {
    let write = |path: &Path| {
        let line = serde_json::to_string(record)? + "\n";
        let text = format!("{line}{}", checksum_line(line.as_bytes()));
        if read_file(fs, path).is_ok_and(|stored| stored == text.as_bytes()) {
            // An earlier attempt may have failed just before this.
            return fs.sync_dir(directory);
        }
        replace_file(fs, path, text.as_bytes())
    };
    NAMES
        .into_iter()
        .map(|name| directory.join(name))
        .try_for_each(|path| write(&path).map_err(|error| StorageError::io("write", path.display(), error)))
}

pub(super) fn load(fs: &dyn FileSystem, directory: &Path) -> Result<Record, StorageError> {
    let mut result = Ok(Record::default());
    for path in NAMES.map(|name| directory.join(name)) {
        match read_file(fs, &path).and_then(|bytes| decode(&bytes)) {
            Ok(record) => return Ok(record),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            // This does not count as damage, because a repair with another server's snapshot would not help.
            Err(error) => result = result.and(Err(StorageError::io("load", path.display(), error))),
        }
    }
    result
}

fn decode(bytes: &[u8]) -> io::Result<Record> {
    let (line, checksum) =
        bytes.split_at(bytes.iter().position(|byte| *byte == b'\n').map_or(0, |end| end + 1));
    if checksum != checksum_line(line).as_bytes() {
        return Err(io::Error::other(
            "it is damaged and has no intact copy, so it is unknown whether this server is fenced; copy the file `fence` from \
             any other server, of either side; only if none has one, move `fence` and `fence-copy` aside",
        ));
    }
    Ok(serde_json::from_slice(line)?)
}
