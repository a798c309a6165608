//! M4, M5: the configuration in force is the last one in snapshot and log, recomputed from scratch: from what the server holds in
//! memory, also right after a start, and from what is durable once all its writes are done. So is the log itself (S5, S12).

use super::{Step, Verdict};
use crate::server::SimServer;

/// Judges one step.
///
/// # Errors
/// The core acts on another configuration.
pub fn stepped(step: &Step<'_>) -> Verdict {
    let (core, server) = (step.core(), step.server());
    if core.last() == step.before.last && core.commit_index() == step.before.commit {
        return Ok(());
    }
    // The core's own snapshot: a newer one may be stored that it has not accepted yet.
    let (index, configuration) = server.log.configuration(core.checkpoint().or(core.snapshot()));
    if (index, &configuration) != (core.configuration_index(), core.configuration()) {
        return Err(format!(
            "{} acts on the configuration at {}, its log has {configuration:?} at {index}",
            core.me().id,
            core.configuration_index()
        ));
    }
    Ok(())
}

/// Judges what is durable when a write ends.
///
/// # Errors
/// No write is under way, and the core acts on another log or another configuration than its disk holds.
pub fn durable(server: &SimServer) -> Verdict {
    let (Some(core), disk) = (&server.core, &server.disk) else { return Ok(()) };
    if !disk.queue.is_empty() {
        return Ok(());
    }
    let id = &core.me().id;
    let kept = || disk.log.entries.iter().map(|entry| entry.id);
    if disk.log.base != server.log.base || !kept().eq(server.log.entries.iter().map(|entry| entry.id)) {
        return Err(format!(
            "{id} holds {}..{}, its disk {}..{}",
            server.log.base,
            core.last(),
            disk.log.base,
            disk.log.last()
        ));
    }
    let (index, configuration) = disk.log.configuration(core.checkpoint().or(core.snapshot()));
    if (index, &configuration) != (core.configuration_index(), core.configuration()) {
        return Err(format!(
            "{id} acts on the configuration at {}, its disk has {configuration:?} at {index}",
            core.configuration_index()
        ));
    }
    Ok(())
}
