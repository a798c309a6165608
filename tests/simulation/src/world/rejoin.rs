//! Repairs a server that cannot start from its own data, as the repair core's [`RejoinAttempts`] directs.

use std::time::Duration;

use raft::ServerId;
use raft::internals::repair::{Rejoin, RejoinAttempts, RejoinStep};
use raft::storage::StorageError;

use super::{Event, Repair, World};
use crate::disk::files::Files;
use crate::state_machine::Snapshot;

impl World {
    pub(super) fn begin_rejoin(&mut self, node: usize) {
        if self.servers[node].rejoin.replace(RejoinAttempts::new(self.now)).is_none() {
            self.schedule(Duration::from_millis(20), Event::Repair(Repair::Rejoin { node }));
        }
    }

    pub(super) fn rejoin(&mut self, node: usize) {
        let server = &mut self.servers[node];
        let is_damaged = !server.is_up() && server.disk.files.as_ref().is_some_and(Files::is_corrupted);
        let Some(mut attempts) = server.rejoin.take().filter(|_| is_damaged) else { return };
        let mut candidates: Vec<ServerId> = self.servers.iter().map(|server| server.id().clone()).collect();
        candidates.remove(node);
        loop {
            match attempts.next(self.now, &candidates, false) {
                RejoinStep::Fetch { source, .. } => match self.rejoin_from(node, source) {
                    Ok(()) => return self.start(node),
                    Err(error) => attempts.failed(self.now, source, error.into()),
                },
                RejoinStep::Wait(pause) => {
                    self.servers[node].rejoin = Some(attempts);
                    return self.schedule(pause, Event::Repair(Repair::Rejoin { node }));
                }
                // The start fails, and a process supervisor repeats it.
                RejoinStep::Alone | RejoinStep::GiveUp { .. } => return self.start(node),
            }
        }
    }

    fn rejoin_from(&mut self, node: usize, source: &ServerId) -> Result<(), &'static str> {
        let disk = &self.servers[node].disk;
        let (_, configuration) = disk.log.configuration(disk.newest_snapshot().map(|it| &it.meta));
        let rejoin = Rejoin {
            remains: disk.files.as_ref().and_then(Files::remains).unwrap_or_default(),
            // A separately bootstrapped server has its own id until a leader replaces its first entry.
            cluster: configuration.cluster().filter(|_| !self.options.distinct_cluster_ids),
            known: self.servers.iter().map(|server| server.id().clone()).collect(),
        };
        let source = self.node_of(source).expect("a source is a simulated server");
        let snapshot = self.fetch_state(source, !rejoin.keeps_log())?;
        rejoin.check(&snapshot.meta)?;
        self.servers[node].repair_record.forget_origin();
        let stored = if rejoin.keeps_log() {
            self.add_snapshot(node, snapshot)
        } else {
            self.replace_data(node, snapshot)
        };
        self.check("repair", stored.map_err(|error| error.to_string()));
        Ok(())
    }

    fn add_snapshot(&mut self, node: usize, mut snapshot: Snapshot) -> Result<(), StorageError> {
        let disk = &mut self.servers[node].disk;
        snapshot.meta = disk.files.as_ref().expect("only files are damaged").add_snapshot(&snapshot)?;
        let verdict = self.spec_checker.check_snapshot(node, &snapshot.meta);
        disk.retain_snapshot(snapshot);
        self.check("specification", verdict);
        self.record_coverage("damaged servers that kept their log");
        Ok(())
    }

    fn replace_data(&mut self, node: usize, snapshot: Snapshot) -> Result<(), StorageError> {
        let mut files = self.servers[node].disk.files.take().expect("only files are damaged");
        files.replace_damaged(&snapshot, &format!("damaged-{}", self.servers[node].lost_disks.len()))?;
        self.wipe_disk(node);
        self.servers[node].disk.files = Some(files);
        self.servers[node].disk.snapshots = vec![snapshot];
        self.record_coverage("damaged servers rejoined");
        Ok(())
    }
}
