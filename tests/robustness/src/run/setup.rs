//! Brings a cluster into the shape of its plan.

use std::sync::Arc;

use anyhow::{Context, Error, Result, ensure};

use super::executor::Executor;
use super::operator::{RESTORE, SAVE, SAVE_LOCAL, set_policy};
use crate::checks::Monitors;
use crate::cluster::Forfeit;
use crate::plan::{Action, Age, Command, Damage, Plan, Policy, Program};
use crate::workload::{self, bulk};

impl Executor {
    pub(super) fn set_up(&mut self, plan: &Plan) -> Result<()> {
        let shape = &plan.cluster;
        self.journal.note(shape.labels().join(" ").replace("cluster/", ""));
        shape.labels().into_iter().for_each(|label| self.journal.count(label));
        self.wait_until_whole()?.map_err(Error::msg).context("the bootstrap failed")?;
        if shape.program != Program::Library && (shape.policy != Policy::AllVote || shape.min_quorum > 0) {
            self.insist(None, &set_policy(shape))?.map_err(Error::msg)?;
        }
        (0..shape.nonvoters).try_for_each(|_| self.cluster.add())?;
        self.wait_until_whole()?.map_err(Error::msg).context("the non-voters did not join")?;

        let megabytes = shape.state_mb + if shape.age == Age::Compacted { bulk::COMPACTION_MB } else { 0 };
        let workload = Arc::clone(&self.cluster.workload);
        let writer = std::thread::spawn(move || bulk::overwrite(&workload, megabytes, 600.0));
        self.wait_until(f64::INFINITY, |_| writer.is_finished())?;
        ensure!(writer.join().is_ok_and(|complete| complete), "the initial state could not be written");

        let has = |test: fn(Action) -> bool| plan.steps.iter().any(|step| test(step.action));
        if shape.age == Age::Restored || has(|it| matches!(it, Action::Operator(Command::Restore, _))) {
            self.backup_time = self.journal.now();
            self.insist(None, SAVE)?.map_err(Error::msg)?;
        }
        if shape.age == Age::Restored {
            self.insist(None, RESTORE)?.map_err(Error::msg)?;
            self.cluster.truth.forfeits.push(Forfeit {
                from: self.backup_time,
                to: self.journal.now(),
                is_recovery: false,
            });
        }
        for server in self.cluster.all().into_iter().filter(|_| shape.age == Age::Snapshotted) {
            self.insist(Some(server), SAVE_LOCAL)?.map_err(Error::msg)?;
        }
        if has(|it| matches!(it, Action::File(Damage::OlderCopy, _))) {
            self.copy_data()?;
        }
        if shape.locks {
            workload::start_locks(&self.cluster.workload);
            self.cluster.workload.intensify();
        }
        // Non-voters become standbys after the stabilization time.
        self.wait(if shape.nonvoters > 0 { 12.0 } else { 3.0 })?;
        self.wait_until_whole()?
            .map_err(Error::msg)
            .context("the initial state left the cluster unhealthy")?;
        self.monitors = Some(Monitors::default());
        Ok(())
    }
}
