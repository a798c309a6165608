//! Verifies the size and checksums of a stored snapshot: its metadata, meta.json, and its state, state.bin.

use std::io;
use std::path::Path;

use crc64fast::Digest;

use super::super::StorageError;
use super::super::fs::{FileSystem, Throttle, read_chunks, read_file};
use super::meta::StoredMeta;

/// The size limit for meta.json, far above any real configuration.
const META_BYTES_MAX: u64 = 16 << 20;
const META_CHECKSUM: &str = "meta.crc";

pub(super) fn checksum_line(meta: &[u8]) -> String {
    format!("{:08x}\n", crc32fast::hash(meta))
}

pub(super) fn write_meta_checksum(fs: &dyn FileSystem, directory: &Path, meta: &[u8]) -> io::Result<()> {
    let mut file = fs.create(&directory.join(META_CHECKSUM))?;
    file.write_at(0, checksum_line(meta).as_bytes())?;
    file.sync_data()
}

pub(super) fn load_meta(fs: &dyn FileSystem, directory: &Path) -> Result<StoredMeta, StorageError> {
    read_meta(fs, directory).map_err(|error| match error.kind() {
        io::ErrorKind::InvalidData | io::ErrorKind::NotFound | io::ErrorKind::NotADirectory => {
            StorageError::Corrupt {
                path: directory.display().to_string(),
                offset: 0,
                detail: error.to_string(),
            }
        }
        _ => StorageError::io("read", directory.display(), error),
    })
}

fn read_meta(fs: &dyn FileSystem, directory: &Path) -> io::Result<StoredMeta> {
    let invalid = |detail: String| io::Error::new(io::ErrorKind::InvalidData, detail);
    let file = directory.join("meta.json");
    if fs.file_len(&file)? > META_BYTES_MAX {
        return Err(invalid("meta.json is too large".to_owned()));
    }
    let text = read_file(fs, &file)?;
    let meta = StoredMeta::decode(&text).map_err(invalid)?;
    match read_file(fs, &directory.join(META_CHECKSUM)) {
        Ok(line) if line != checksum_line(&text).as_bytes() => {
            return Err(invalid(format!("meta.json does not match {META_CHECKSUM}")));
        }
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let length = fs.file_len(&directory.join("state.bin"))?;
    if length != meta.meta.size {
        return Err(invalid(format!("state.bin has {length} bytes instead of {}", meta.meta.size)));
    }
    Ok(meta)
}

/// Reads all of the state once to compare the checksum.
pub(super) fn verify_state(
    fs: &dyn FileSystem,
    path: &Path,
    expected: u64,
    throttle: Throttle<'_>,
) -> Result<(), StorageError> {
    let mut crc = Digest::new();
    read_chunks(fs, path, throttle, |chunk| crc.write(chunk))
        .map_err(|error| StorageError::io("read", path.display(), error))?;
    let found = crc.sum64();
    if found == expected {
        return Ok(());
    }
    Err(StorageError::Corrupt {
        path: path.display().to_string(),
        offset: 0,
        detail: format!("the checksum is {found:016x} instead of {expected:016x}"),
    })
}

/// Checks the metadata and the state.
pub(in crate::storage) fn check_directory(
    fs: &dyn FileSystem,
    directory: &Path,
    throttle: Throttle<'_>,
) -> Result<(), StorageError> {
    let meta = load_meta(fs, directory)?;
    verify_state(fs, &directory.join("state.bin"), meta.crc.unwrap_or(0), throttle)
}
