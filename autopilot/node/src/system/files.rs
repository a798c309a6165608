//! Small files in the data directory, and temporary ones. All calls block.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;

use autopilot_operator::internals::date_of_unix_ms;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::system::tasks::spawn_blocking;

/// Creates or truncates a file that only the owner can read.
pub(crate) fn create(path: &Path) -> io::Result<File> {
    remove_if_shared(path)?;
    File::options().read(true).write(true).create(true).truncate(true).mode(0o600).open(path)
}

/// Opens or creates a file that is changed in place. Another hard link keeps the old content.
pub(crate) fn open_in_place(path: &Path) -> io::Result<File> {
    if is_shared(path) {
        replace(path, &fs::read(path)?)?;
    }
    File::options().read(true).write(true).create(true).truncate(false).mode(0o600).open(path)
}

fn is_shared(path: &Path) -> bool {
    fs::symlink_metadata(path).is_ok_and(|file| file.is_file() && file.nlink() > 1)
}

/// Call it before a file is overwritten, so that another hard link, as in a copy by `cp -al`, keeps the old content.
pub(crate) fn remove_if_shared(path: &Path) -> io::Result<()> {
    if is_shared(path) { fs::remove_file(path) } else { Ok(()) }
}

/// Renames a synced file durably.
pub(crate) fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    to.parent().map_or(Ok(()), |directory| File::open(directory)?.sync_all())
}

/// Deletes a file or a directory, if it exists.
pub(crate) fn remove(path: &Path) -> io::Result<()> {
    match if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) } {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

/// Replaces a file atomically, even across a power failure.
pub(crate) fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let temporary = path.with_extension("new");
    let mut file = create(&temporary)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    rename(&temporary, path)
}

/// Encodes a line of JSON, and its CRC-32 on a second line.
pub(crate) fn encode_record(value: &impl Serialize) -> String {
    let json = serde_json::to_string(value).expect("serializable as JSON");
    format!("{json}\n{:08x}\n", crc32fast::hash(json.as_bytes()))
}

pub(crate) fn write_record(path: &Path, value: &impl Serialize) -> io::Result<()> {
    replace(path, encode_record(value).as_bytes())
}

/// Returns `None` if the file is missing or damaged.
pub(crate) fn read_record<T: DeserializeOwned>(path: &Path) -> Option<T> {
    let bytes = fs::read(path).ok()?;
    let intact = || {
        let (json, checksum) = str::from_utf8(&bytes).ok()?.trim_end().split_once('\n')?;
        serde_json::from_str(json)
            .ok()
            .filter(|_| checksum == format!("{:08x}", crc32fast::hash(json.as_bytes())))
    };
    intact().or_else(|| {
        tracing::warn!(path = %path.display(), "ignoring a damaged file");
        None
    })
}

/// Runs blocking work on another thread.
pub(crate) async fn unblock<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    spawn_blocking(work).await?
}

/// Formats a time for a file name, as in `20260131T120000Z`.
pub(crate) fn timestamp(unix_ms: u64) -> String {
    date_of_unix_ms(unix_ms).unwrap_or_default().replace(['-', ':'], "")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overwriting_a_file_spares_its_other_link() {
        let dir = tempfile::tempdir().unwrap();
        let [other, created, left_by_a_crash, replaced] =
            ["other", "created", "replaced.new", "replaced"].map(|name| dir.path().join(name));
        fs::write(&other, "old").unwrap();
        fs::hard_link(&other, &created).unwrap();
        fs::hard_link(&other, left_by_a_crash).unwrap();
        create(&created).unwrap();
        replace(&replaced, b"new").unwrap();
        assert_eq!(
            [other, created, replaced].map(|path| fs::read_to_string(path).unwrap()),
            ["old", "", "new"]
        );
    }
}
