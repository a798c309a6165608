//! Makes a log usable that has lost its end.

use raft_types::{Incarnation, Term};

use crate::core::{EntryKind, HardState, Write, WriteId};
use crate::storage::{DataDirectory, LogOptions, LogStore, SnapshotStore, StorageError};

/// The result of [`accept_short_log`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ShortLog {
    /// The log is intact, or has other damage.
    Unchanged,
    /// The server is the only member, so it has made no promise to another.
    KeepsVote,
    /// The server has a new incarnation. It votes again once a leader admits it, or after a recovery.
    LosesVote,
}

/// Lets a stopped server start with a [log that has lost its end](StorageError::ShortLog).
///
/// The lost part may have held votes and acknowledged entries, so a server that is not alone gives up its vote. It may
/// also have added members: set `knows_others` if anything besides the log names another server. All calls block.
///
/// # Errors
/// Any I/O error. After an error or a crash the log is either accepted or still short; a retry is safe.
pub fn accept_short_log(
    directory: &mut DataDirectory,
    knows_others: bool,
    random: u64,
) -> Result<ShortLog, StorageError> {
    match directory.log(LogOptions::default())?.recover_lazily(0) {
        Err(error) if error.is_short_log() => {}
        Err(error) if !error.is_damage() => return Err(error),
        _ => return Ok(ShortLog::Unchanged),
    }
    let snapshots = directory.snapshots(usize::MAX)?;
    let mut log = directory.log(LogOptions::default())?;
    let stored = log.recover_short()?;
    let logged = stored.entries.into_iter().filter_map(|entry| match entry.kind {
        EntryKind::Configuration(configuration) => Some((entry.id.index, configuration)),
        _ => None,
    });
    let compacted = snapshots.latest()?.into_iter().chain(snapshots.load_checkpoint()?);
    let latest =
        logged.chain(compacted.map(|meta| (meta.last.index, meta.configuration))).max_by_key(|it| it.0);
    let is_alone = !knows_others && latest.is_some_and(|(_, members)| members.all_servers().count() == 1);
    if !is_alone {
        let hard_state = HardState {
            // A server in term 0 could bootstrap.
            term: stored.hard_state.term.max(Term(1)),
            incarnation: Incarnation(random.clamp(1, Incarnation::PENDING.0 - 1)),
            ..stored.hard_state
        };
        log.write(&[Write { id: WriteId(1), hard_state: Some(hard_state), ..Write::default() }])?;
    }
    log.forget_lost_end()?;
    Ok(if is_alone { ShortLog::KeepsVote } else { ShortLog::LosesVote })
}
