//! Checks that the entries in a server's memory stay within the limits on the log and on uncommitted data (invariant R1
//! in `tests/simulation/README.md`), plus one request, because a request accepted just below a limit may exceed it.

use raft::Config;
use raft::core::Entry;

use super::{Step, Verdict};

/// An allowance for a batch of the largest client commands, and for the core's own entries.
const BATCH_BYTES: usize = 4096;

/// Checks one step.
///
/// # Errors
/// The log in memory exceeds the limit.
pub fn check_step(step: &Step<'_>, config: &Config, cache_bytes: Option<usize>) -> Verdict {
    let core = step.core();
    if let Some(limit) = cache_bytes.filter(|_| !core.storage_failed()) {
        let through = core.commit_index().min(core.durable_index());
        let bytes: usize =
            core.entries(core.first_cached_index(), through, usize::MAX).iter().map(Entry::size).sum();
        if bytes > limit {
            return Err(format!(
                "{} caches {bytes} bytes of entries, above the limit of {limit}",
                core.me().id
            ));
        }
    }
    let limit = config.log_bytes_max + config.uncommitted_bytes_max + config.append_bytes_max + BATCH_BYTES;
    if core.log_bytes() > limit {
        let bytes = core.log_bytes();
        return Err(format!("{} holds {bytes} bytes of entries, above the limit of {limit}", core.me().id));
    }
    Ok(())
}
