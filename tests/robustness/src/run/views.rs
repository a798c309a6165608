//! Prepares the worst moment for a database to lose power.

use std::sync::Arc;

use anyhow::Result;

use super::executor::Executor;
use crate::journal::Seconds;
use crate::workload::bulk;

/// Slow disks and other faults may keep the logs from growing enough.
const WRITE_LIMIT: Seconds = 20.0;

impl Executor {
    /// Opens a view on these servers until they lose power, and writes until their logs are compacted. The view keeps
    /// SQLite from syncing by itself, so only `Durable::sync` protects the commands that have left the log.
    pub(super) fn compact_during_view(&mut self, servers: &[usize]) -> Result<()> {
        let workload = Arc::clone(&self.cluster.workload);
        let servers = servers.to_vec();
        let client = std::thread::spawn(move || {
            let compacted = |server| {
                let own = workload.get(server, "agent/self").ok()?;
                own.pointer("/Stats/raft/last_checkpoint_index")?.as_str()?.parse::<u64>().ok()
            };
            let viewing = servers.into_iter().filter(|server| workload.get(*server, "kv/hold-view").is_ok());
            let before = Vec::from_iter(viewing.filter_map(|server| Some((server, compacted(server)?))));
            bulk::overwrite(&workload, bulk::COMPACTION_MB, WRITE_LIMIT);
            for (server, index) in before {
                if compacted(server) > Some(index) {
                    workload.journal.count("state/compacted-during-view");
                }
            }
        });
        self.journal.note("opening views, and writing until the logs are compacted");
        self.wait_until(Seconds::INFINITY, |_| client.is_finished()).map(drop)
    }
}
