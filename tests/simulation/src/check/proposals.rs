//! L01: a leader takes no command while it hands leadership over. R20: nor one on top of more uncommitted bytes than the limit
//! allows, over all terms.

use raft::EntryId;
use raft::core::{Entry, RaftCore};

use super::Verdict;

/// Judges commands that a leader has just put into its log, `count` of them from `first` on.
///
/// # Errors
/// It had to refuse them.
pub fn taken(
    core: &RaftCore,
    (first, count): (EntryId, u64),
    hands_over: bool,
    uncommitted_bytes_max: usize,
) -> Verdict {
    let id = &core.me().id;
    if hands_over {
        return Err(format!("{id} takes a command while it hands leadership over"));
    }
    let others = core.entries(core.commit_index().next(), core.last().index, usize::MAX);
    let own = first.index.0..first.index.0 + count;
    let before = others.iter().filter(|entry| !own.contains(&entry.id.index.0));
    let bytes: usize = before.map(Entry::size).sum();
    if bytes >= uncommitted_bytes_max {
        return Err(format!("{id} takes a command on top of {bytes} bytes that are not committed"));
    }
    Ok(())
}
