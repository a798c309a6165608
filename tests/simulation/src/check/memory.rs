//! R1: the entries in a server's memory hold no more bytes than the limits allow together: those on the log and on what is not
//! committed, and one request more, for what is taken while there is room may go beyond it.

use raft::Config;

use super::{Step, Verdict};

/// The largest command of the clients, several of which come at once, and entries of the core's own.
const BATCH: usize = 4096;

/// Judges one step.
///
/// # Errors
/// The log is larger.
pub fn stepped(step: &Step<'_>, config: &Config) -> Verdict {
    let core = step.core();
    let most = config.log_bytes_max + config.uncommitted_bytes_max + config.append_bytes_max + BATCH;
    if core.log_bytes() > most {
        let bytes = core.log_bytes();
        return Err(format!("{} holds {bytes} bytes of entries, where {most} are the most", core.me().id));
    }
    Ok(())
}
