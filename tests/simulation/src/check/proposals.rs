//! Checks that a leader accepts no command during a leadership transfer (known failure mode L01 in
//! `tests/simulation/catalogue.md`), nor while its uncommitted entries, from any term, are at the size limit (R20).

use raft::EntryId;
use raft::core::{Entry, RaftCore};

use super::Verdict;

/// Checks `count` commands that a leader has just appended, starting at `first`.
///
/// # Errors
/// It should have refused them.
pub fn check_accepted(
    core: &RaftCore,
    (first, count): (EntryId, u64),
    transferring: bool,
    uncommitted_bytes_max: usize,
) -> Verdict {
    let id = &core.me().id;
    if transferring {
        return Err(format!("{id} accepts a command during a leadership transfer"));
    }
    let uncommitted = core.entries(core.commit_index().next(), core.last().index, usize::MAX);
    let accepted = first.index.0..first.index.0 + count;
    let earlier = uncommitted.iter().filter(|entry| !accepted.contains(&entry.id.index.0));
    let bytes: usize = earlier.map(Entry::size).sum();
    if bytes >= uncommitted_bytes_max {
        return Err(format!("{id} accepts a command on top of {bytes} uncommitted bytes"));
    }
    Ok(())
}
