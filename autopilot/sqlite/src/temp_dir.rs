//! Keeps SQLite's temporary files in the data directory, unless `SQLITE_TMPDIR` names another.
//!
//! The setting is one for the whole process, so it follows the database that has been open longest.

use std::path::Path;

use parking_lot::Mutex;
use rusqlite::Connection;

static OPEN: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// Offers a directory until it is dropped.
#[derive(Debug)]
pub(crate) struct TempDir(String);

impl TempDir {
    pub(crate) fn offer(directory: &Path) -> Option<Self> {
        let directory = directory.to_str().filter(|_| std::env::var_os("SQLITE_TMPDIR").is_none())?;
        update(|open| open.push(directory.to_owned()));
        Some(Self(directory.to_owned()))
    }
}

impl Drop for TempDir {
    fn drop(&mut self) {
        update(|open| drop(open.extract_if(.., |directory| *directory == self.0).next()));
    }
}

fn update(change: impl FnOnce(&mut Vec<String>)) {
    let mut open = OPEN.lock();
    change(&mut open);
    let directory = open.first().map_or("", String::as_str);
    // SQLite documents this as unsafe while other connections run, but its source takes a mutex.
    let set = |db: Connection| db.pragma_update(None, "temp_store_directory", directory);
    if let Err(error) = Connection::open_in_memory().and_then(set) {
        tracing::warn!(%error, directory, "cannot keep SQLite's temporary files here");
    }
}
