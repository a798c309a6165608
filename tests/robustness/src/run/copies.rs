//! Copies of a server's disk that run on another machine, beside the cluster.

use anyhow::Result;
use rand::{Rng, RngExt};

use super::executor::Executor;
use super::forks::KEEP;
use super::operator::RECOVER;
use crate::checks::availability::{RECOVERY, last_error};
use crate::checks::split_brain::DISCOVERY;
use crate::cluster::SPARE;
use crate::plan::{Action, ProcessFault, Purpose};

impl Executor {
    pub(super) fn run_copy(&mut self, purpose: Purpose, source: usize, random: &mut impl Rng) -> Result<()> {
        let copied = self.write_to_all(&self.cluster.all())?;
        let keeps_join = purpose != Purpose::Staging && random.random();
        let flags = match purpose {
            _ if keeps_join => self.cluster.join_flags(),
            Purpose::Staging | Purpose::Drill => vec!["--cluster-name=staging".to_owned()],
            Purpose::Clone | Purpose::CarelessDrill => Vec::new(),
        };
        let data = self.cluster.provision_spare(source, flags)?;
        self.cluster.servers[source].copy_data(&data)?;
        let started = Vec::from_iter(self.cluster.servers.iter().map(|server| server.started));
        match purpose {
            Purpose::Clone | Purpose::Staging => {}
            Purpose::Drill => {
                let script = format!("autopilot operator raft detach --yes --data-dir '{}'", data.display());
                self.require_command(SPARE, &script)?;
            }
            Purpose::CarelessDrill => self.recover_copy(random.random())?,
        }
        self.cluster.run_spare(true)?;
        match purpose {
            Purpose::CarelessDrill => self.unmonitored(|run| run.keep_original(source))?,
            _ => self.wait(DISCOVERY)?,
        }
        let restarted = self.cluster.servers.iter().zip(started).find(|(it, before)| it.started > *before);
        let result = restarted.map_or(Ok(()), |(it, _)| Err(format!("{} exited beside a copy", it.name)));
        self.record("original", "fork/original-stopped", result);
        // While its original is down, a clone is the same as a server that has moved.
        if purpose == Purpose::Clone {
            self.cluster.remove_spare()?;
        }
        self.during(Action::Process(ProcessFault::Kill), &[source], |run| {
            run.wait(DISCOVERY)?;
            run.expect_original_to_commit()?;
            if purpose != Purpose::Clone {
                run.expect_copy_to_stay_out();
            }
            Ok(())
        })?;
        self.require_whole("fork/original-stopped")?;
        if purpose == Purpose::Drill {
            self.expect_keys(SPARE, &copied)?;
        }
        self.cluster.remove_spare()
    }

    /// Recovers the copy while it is cut off, perhaps after the cluster has refused it as a clone.
    fn recover_copy(&mut self, starts_as_clone: bool) -> Result<()> {
        if starts_as_clone {
            self.cluster.run_spare(true)?;
            self.wait(8.0)?;
        }
        self.cluster.run_spare(false)?;
        self.require_command(SPARE, RECOVER)?;
        self.write_to_all(&[SPARE]).map(drop)
    }

    /// A client has written to the copy, so the original waits too until an operator chooses.
    fn keep_original(&mut self, source: usize) -> Result<()> {
        self.meet(source, SPARE)?;
        self.expect_wait(source, SPARE)?;
        self.require_command(source, KEEP)?;
        self.meet(source, SPARE)
    }

    fn expect_original_to_commit(&mut self) -> Result<()> {
        let start = self.journal.now();
        self.require("original", "fork/original-stopped", RECOVERY, |run| {
            let commits = run.cluster.workload.last_commit() > start;
            Ok(if commits { Ok(()) } else { Err(last_error(&run.cluster, run.cluster.serving())) })
        })
    }

    fn expect_copy_to_stay_out(&self) {
        let workload = &self.cluster.workload;
        let path = format!("kv/copy/{}", self.journal.micros());
        let _ = workload.request(SPARE, "PUT", &path, "x");
        let read = workload.request(self.cluster.serving(), "GET", &format!("{path}?consistent"), "");
        let result = match read.map(|response| response.status) {
            Ok(200) => Err("a write to the copy reached the original".to_owned()),
            Ok(404) => Ok(()),
            _ => return,
        };
        self.record("copy", "fork/copy-admitted", result);
    }
}
