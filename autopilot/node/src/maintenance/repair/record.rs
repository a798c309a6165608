//! The file in the data directory that stores the repair state across restarts. All calls block.

use std::io;
use std::path::Path;

use raft::ClusterId;
use raft::repair::Record;

use crate::system::files;

const FILE: &str = "rebuilds";

pub(crate) fn load(data_dir: &Path) -> Record {
    files::read_record(&data_dir.join(FILE)).unwrap_or_default()
}

pub(super) fn store(data_dir: &Path, record: &Record) -> io::Result<()> {
    files::write_record(&data_dir.join(FILE), record)
}

/// Returns a fence as release 0.1.2 needs it after a rollback. That release yields to no earlier generation, so it gets a
/// placeholder instead.
pub(super) fn for_rollback((own, other): (ClusterId, ClusterId)) -> (ClusterId, ClusterId) {
    (own, if other.generations_after(own) < Some(0) { own.successor(0) } else { other })
}

/// Returns the fence that release 0.1.2 may have stored.
pub(crate) fn earlier_fence(data_dir: &Path) -> Option<(ClusterId, ClusterId)> {
    load(data_dir).superseded.filter(|(own, other)| *other != own.successor(0))
}
