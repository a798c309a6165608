//! Lets an operator start a server whose log has lost its end, as in a copy of a running server's files.

use std::path::Path;

use raft::recovery;
use raft::storage::{DataDirectory, StorageError};

use crate::network::gossip::peer_file;
use crate::system::files;
use crate::system::tasks::spawn_blocking;

/// An empty file in the data directory that gives the operator's consent. It applies to one start.
const FORCE_FILE: &str = "log.force";

pub(super) fn advice(data_dir: &Path) -> String {
    format!(
        "to start without the end of the log, as from a copy of a running server, create the file {}",
        data_dir.join(FORCE_FILE).display()
    )
}

/// Adds the advice to an error about a short log.
pub(crate) fn advise(error: &mut StorageError, data_dir: &Path) {
    if let StorageError::ShortLog { detail, .. } = error {
        *detail = format!("{detail} ({})", advice(data_dir));
    }
}

/// Accepts a short log if the operator has asked for that.
pub(crate) async fn accept_if_forced(mut directory: DataDirectory) -> Result<DataDirectory, StorageError> {
    let path = directory.path().join(FORCE_FILE);
    if !path.exists() {
        return Ok(directory);
    }
    let accept = move || {
        let knows_others = !peer_file::load(&directory.path().join(peer_file::FILE)).is_empty();
        match recovery::accept_short_log(&mut directory, knows_others, rand::random())? {
            recovery::ShortLog::KeepsVote => {
                tracing::warn!("{FORCE_FILE}: starting without the end of the log");
            }
            recovery::ShortLog::LosesVote => tracing::warn!(
                "{FORCE_FILE}: starting without the end of the log; this server votes again once its cluster has a \
                 leader; if the other voters are permanently lost, run `autopilot operator raft recover`"
            ),
            _ => tracing::info!("{FORCE_FILE} has no effect: the log is intact, or has other damage"),
        }
        files::remove(&path).map_err(|error| StorageError::io("remove", path.display(), error))?;
        Ok(directory)
    };
    spawn_blocking(accept).await.expect("reading the disk does not panic")
}
