//! Checks that the configuration in force is the last one in the snapshot and log (invariants M4, M5 in
//! `tests/simulation/README.md`). The checker recomputes it from the server's memory (also right after a start), and
//! from its disk once all writes are complete. The log on disk must then match the one in memory too (S5, S12).

use super::{Step, Verdict};
use crate::server::SimServer;

/// Checks one step.
///
/// # Errors
/// The core uses a different configuration.
pub fn check_step(step: &Step<'_>) -> Verdict {
    let (core, server) = (step.core(), step.server());
    if core.last() == step.before.last && core.commit_index() == step.before.commit {
        return Ok(());
    }
    // Use the core's own snapshot, or its checkpoint if that is later. A newer snapshot may be stored that the core has
    // not accepted yet.
    let (index, configuration) = server.log.configuration(core.checkpoint().or(core.snapshot()));
    if (index, &configuration) != (core.configuration_index(), core.configuration()) {
        return Err(format!(
            "{} uses the configuration at {}, but its log has {configuration:?} at {index}",
            core.me().id,
            core.configuration_index()
        ));
    }
    Ok(())
}

/// Checks the disk after a write completes.
///
/// # Errors
/// No write is pending, and the core's log or configuration differs from the disk's.
pub fn check_disk(server: &SimServer) -> Verdict {
    let (Some(core), disk) = (&server.core, &server.disk) else { return Ok(()) };
    if !disk.queue.is_empty() {
        return Ok(());
    }
    let id = &core.me().id;
    let durable_ids = || disk.log.entries.iter().map(|entry| entry.id);
    if disk.log.last_compacted != server.log.last_compacted
        || !durable_ids().eq(server.log.entries.iter().map(|entry| entry.id))
    {
        return Err(format!(
            "{id} has the log {}..{}, but its disk has {}..{}",
            server.log.last_compacted,
            core.last(),
            disk.log.last_compacted,
            disk.log.last()
        ));
    }
    let (index, configuration) = disk.log.configuration(core.checkpoint().or(core.snapshot()));
    if (index, &configuration) != (core.configuration_index(), core.configuration()) {
        return Err(format!(
            "{id} uses the configuration at {}, but its disk has {configuration:?} at {index}",
            core.configuration_index()
        ));
    }
    Ok(())
}
