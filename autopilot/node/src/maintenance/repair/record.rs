//! The file in the data directory that stores the repair state across restarts. All calls block.

use std::io;
use std::path::Path;

use raft::ClusterId;
use raft::internals::repair::Record;

use crate::system::files;

const FILE: &str = "rebuilds";

pub(crate) fn load(data_dir: &Path) -> Record {
    files::read_record(&data_dir.join(FILE)).unwrap_or_default()
}

pub(super) fn store(data_dir: &Path, record: &Record) -> io::Result<()> {
    files::write_record(&data_dir.join(FILE), record)
}

/// Returns the fence that release 0.1.2 has stored only here. Releases up to 0.1.6 also store a placeholder.
pub(crate) fn stored_fence(data_dir: &Path) -> Option<(ClusterId, ClusterId)> {
    load(data_dir).superseded.filter(|(own, other)| *other != own.successor(0))
}
