//! Replaces the state of a quarantined server, in the steps of the repair core's [`RebuildPlan`].

use std::time::Duration;

use raft::core::Input;
use raft::internals::repair::{RebuildPlan, RebuildStep};

use super::{Event, Repair, World};
use crate::check::liveness;
use crate::server::Rebuild;
use crate::state_machine::Snapshot;

const POLL_INTERVAL: Duration = Duration::from_millis(10);

impl World {
    pub(super) fn begin_rebuild(&mut self, node: usize, source: usize) {
        let deadline = self.now + self.rebuild_step_timeout();
        let plan = self.servers[node].is_blocked.then_some(RebuildPlan::WHEN_BLOCKED);
        self.servers[node].rebuild = Some(Rebuild { source, deadline, plan, barrier: None, snapshot: None });
        self.poll_rebuild_later(node);
    }

    fn rebuild_step_timeout(&self) -> Duration {
        self.options.config.election_timeout * 2
    }

    fn poll_rebuild_later(&mut self, node: usize) {
        let generation = self.servers[node].generation;
        self.schedule(POLL_INTERVAL, Event::Repair(Repair::Rebuild { node, generation }));
    }

    pub(super) fn poll_rebuild(&mut self, node: usize) {
        if self.servers[node].paused_until > self.now {
            return self.poll_rebuild_later(node);
        }
        let Some(mut rebuild) = self.servers[node].rebuild.take() else { return };
        let is_late = self.now > rebuild.deadline;
        match self.advance_rebuild(node, &mut rebuild) {
            Ok(true) => return self.end_rebuild(node, Ok(())),
            Err(obstacle) if is_late => return self.end_rebuild(node, Err(obstacle)),
            Ok(false) => rebuild.deadline = self.now + self.rebuild_step_timeout(),
            Err(_) => {}
        }
        self.servers[node].rebuild = Some(rebuild);
        self.poll_rebuild_later(node);
    }

    fn end_rebuild(&mut self, node: usize, result: Result<(), &'static str>) {
        self.trace(|| format!("the rebuild of {} ends: {result:?}", self.servers[node].id()));
        self.servers[node].is_apply_paused = false;
        self.schedule_apply(node);
        self.drive_repair(node, |repair, effects| repair.rebuilt(result.map_err(Into::into), effects));
        // Only a verdict between two attempts ends a quarantine. A real leader waits for the digest of a paused server,
        // so its verdict arrives then. Here the pause between attempts is shorter than a tick.
        if result.is_err()
            && !self.is_injecting_faults()
            && let Some(leader) = liveness::established_leader(&self.servers)
        {
            self.verify_as_operator(leader);
        }
    }

    /// Takes one step. Returns whether it was the last, or what it still waits for.
    fn advance_rebuild(&mut self, node: usize, rebuild: &mut Rebuild) -> Result<bool, &'static str> {
        let Some(plan) = rebuild.plan else {
            let barrier = self.poll_barrier(rebuild);
            if self.now <= rebuild.deadline {
                barrier?;
            }
            rebuild.plan = Some(RebuildPlan::new(self.servers[node].leads(), barrier)?);
            return Ok(false);
        };
        let Some((step, steps)) = plan.steps.split_first() else {
            let snapshot = match &rebuild.snapshot {
                Some(snapshot) => snapshot,
                None => rebuild.snapshot.insert(self.fetch_state(rebuild.source, plan.is_linearizable)?),
            };
            return self.replace_state(node, snapshot).map(|()| true);
        };
        let applied = |node: usize| self.servers[node].state_machine.last_applied.index;
        match step {
            RebuildStep::SaveOldState if self.servers[node].restoring > 0 => {}
            RebuildStep::SaveOldState => self.snapshot_after(node, 1),
            RebuildStep::Barrier => self.poll_barrier(rebuild)?,
            RebuildStep::Pause if self.servers[node].snapshotting => return Err("a snapshot is being taken"),
            RebuildStep::Pause => self.servers[node].is_apply_paused = true,
            RebuildStep::WaitForSource if applied(rebuild.source) < applied(node) => {
                return Err("the source lags");
            }
            RebuildStep::WaitForSource => {}
        }
        rebuild.plan = Some(RebuildPlan { steps, ..plan });
        Ok(false)
    }

    /// Succeeds once the leader has applied a new entry.
    fn poll_barrier(&mut self, rebuild: &mut Rebuild) -> Result<(), &'static str> {
        let leader = liveness::established_leader(&self.servers).ok_or("there is no leader")?;
        let before = *rebuild.barrier.get_or_insert(self.core(leader).last().index);
        if self.servers[leader].state_machine.last_applied.index > before {
            rebuild.barrier = None;
            return Ok(());
        }
        if self.core(leader).last().index <= before {
            self.barrier(leader);
        }
        Err("the barrier has not committed")
    }

    /// Returns a server's state. With `is_linearizable`, it includes everything that is committed.
    pub(super) fn fetch_state(&self, source: usize, is_linearizable: bool) -> Result<Snapshot, &'static str> {
        let server = &self.servers[source];
        let state = &server.state_machine;
        if !server.is_up() || server.is_quarantined || server.is_blocked || state.configuration.1.is_empty() {
            return Err("the source offers no state");
        }
        if !self.checks.committed_log.is_restore_committed(state.last_restore) {
            return Err("the source is restoring a backup");
        }
        let mut cores = self.servers.iter().filter_map(|server| server.core.as_ref());
        let is_current = liveness::established_leader(&self.servers).is_some()
            && cores.all(|core| core.commit_index() <= state.last_applied.index);
        if is_linearizable && !is_current {
            return Err("the state of the source is not current");
        }
        Ok(self.snapshot_of(source))
    }

    fn replace_state(&mut self, node: usize, snapshot: &Snapshot) -> Result<(), &'static str> {
        let server = &self.servers[node];
        let core = self.core(node);
        core.check_replacement(snapshot.meta.last, server.state_machine.last_applied.index)?;
        if server.restoring > 0 || server.pending_restore.is_some() || server.disk.is_failing() {
            return Err("the server is busy");
        }
        let snapshot = snapshot.state.snapshot(self.snapshot_meta(node, snapshot.meta.last.index));
        match self.servers[node].disk.store_snapshot(snapshot) {
            Ok(Some(meta)) => {
                let verdict = self.spec_checker.check_snapshot(node, &meta);
                self.check("specification", verdict);
                self.restore(node, &meta);
                self.step(node, Input::SnapshotTaken { meta: meta.clone() });
                self.servers[node].core.iter_mut().for_each(|core| core.state_replaced(&meta));
                self.step(node, Input::Tick);
                let was_blocked = std::mem::take(&mut self.servers[node].is_blocked);
                self.record_coverage(if was_blocked {
                    "blocked states replaced"
                } else {
                    "diverged states rebuilt"
                });
            }
            stored => self.check("repair", stored.map(drop)),
        }
        Ok(())
    }
}
