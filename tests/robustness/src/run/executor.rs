//! The state of a run, and the waits during which it supervises and checks the cluster.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::Result;
use live_tests::faults::network::{Effect, Rule};
use nix::sys::signal::Signal;

use super::commands::Commands;
use crate::checks::availability::{RECOVERY, latency_allowance};
use crate::checks::{Monitors, healing};
use crate::cluster::{Cluster, Fault, Forfeit, Integrity};
use crate::journal::{Journal, Seconds};
use crate::launcher::STOP;
use crate::plan::{Action, Links, ProcessFault};

pub(super) struct Executor {
    pub(super) cluster: Cluster,
    pub(super) journal: Arc<Journal>,
    pub(super) commands: Commands,
    /// The heavy clients of the steps so far.
    pub(super) clients: Vec<JoinHandle<()>>,
    /// `None` until the cluster is set up.
    pub(super) monitors: Option<Monitors>,
    pub(super) last_targets: Vec<usize>,
    /// When the operator began to save the backup that a restore uses.
    pub(super) backup_time: Seconds,
    /// Keeps the current faults from ending.
    pub(super) holds_faults: bool,
    checked: Seconds,
    in_outage: bool,
    until: Option<String>,
}

/// Ends a run early, without a violation of its own.
#[derive(Debug)]
pub(super) struct Ended;

impl fmt::Display for Ended {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ended early")
    }
}

impl Executor {
    pub(super) fn new(cluster: Cluster, until: Option<String>) -> Self {
        Self {
            journal: Arc::clone(&cluster.journal),
            cluster,
            commands: Commands::default(),
            clients: Vec::new(),
            monitors: None,
            last_targets: Vec::new(),
            backup_time: 0.0,
            holds_faults: false,
            checked: 0.0,
            in_outage: false,
            until,
        }
    }

    fn tick(&mut self) -> Result<()> {
        if !self.holds_faults {
            self.cluster.expire_faults()?;
        }
        self.cluster.supervise()?;
        self.commands.reap(&mut self.cluster)?;
        let now = self.journal.now();
        let cluster = &mut self.cluster;
        let is_due = now >= self.checked + 1.0 && !cluster.workload.paused.load(Ordering::Relaxed);
        if let Some(monitors) = self.monitors.as_mut().filter(|_| is_due) {
            self.checked = now;
            let commit = cluster.workload.last_commit();
            let intact = cluster.voters_with(Integrity::StateDamaged);
            if self.in_outage != (now > commit + 6.0) {
                self.in_outage ^= true;
                self.journal.note(if self.in_outage {
                    "writes stopped 6 s ago"
                } else {
                    "writes commit again"
                });
                self.journal.count(if self.in_outage { "state/outage" } else { "state/end-of-outage" });
            }
            // Steps never damage a majority, but a later change of the voters can make the damaged ones a majority.
            if !cluster.is_majority(intact.len()) && intact != cluster.roles.voters() {
                cluster.truth.forfeits.push(Forfeit { from: 0.0, to: now, is_recovery: false });
            }
            monitors.check(cluster);
        }
        let is_found = self.until.as_ref().is_some_and(|code| self.journal.has_violation_starting_with(code));
        anyhow::ensure!(!is_found && !self.journal.dir().join(STOP).exists(), Ended);
        Ok(())
    }

    /// Returns whether the condition held within `limit`.
    pub(super) fn wait_until(&mut self, limit: Seconds, condition: impl Fn(&Self) -> bool) -> Result<bool> {
        let deadline = self.journal.now() + limit;
        loop {
            self.tick()?;
            let holds = condition(self);
            if holds || self.journal.now() >= deadline {
                return Ok(holds);
            }
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    pub(super) fn wait(&mut self, time: Seconds) -> Result<()> {
        self.wait_until(time, |_| false).map(drop)
    }

    /// Makes an attempt every second. Returns the first success, or the failure at `limit`.
    pub(super) fn retry<T>(
        &mut self,
        limit: Seconds,
        mut attempt: impl FnMut(&mut Self) -> Result<Result<T, String>>,
    ) -> Result<Result<T, String>> {
        let deadline = self.journal.now() + limit + latency_allowance(&self.cluster);
        loop {
            match attempt(self)? {
                Err(_) if self.journal.now() < deadline => self.wait(1.0)?,
                result => return Ok(result),
            }
        }
    }

    /// Allows for two recoveries, because servers that were removed must first rejoin, and then regain their votes.
    pub(super) fn wait_until_whole(&mut self) -> Result<Result<(), String>> {
        self.retry(2.0 * RECOVERY, |run| Ok(healing::deficiency(&run.cluster).map_or(Ok(()), Err)))
    }

    /// Returns whether a new write committed within `limit`.
    pub(super) fn commits_within(&mut self, limit: Seconds) -> Result<bool> {
        let start = self.journal.now();
        self.wait_until(limit, |run| run.cluster.workload.last_commit() > start)
    }

    /// Waits for a command, and kills it after a minute.
    pub(super) fn join(&mut self, command: usize) -> Result<Result<String, String>> {
        self.wait_until(RECOVERY + latency_allowance(&self.cluster), |run| {
            run.commands.result(command).is_some()
        })?;
        self.commands.signal(command, Signal::SIGKILL);
        Ok(self.commands.result(command).unwrap_or_else(|| Err("it did not exit".to_owned())))
    }

    /// Repeats a command that is not a step until it succeeds: through this server, or through any that serves.
    pub(super) fn insist(&mut self, via: Option<usize>, script: &str) -> Result<Result<String, String>> {
        self.retry(30.0, |run| {
            let via = via.unwrap_or_else(|| run.cluster.serving());
            let command = run.commands.spawn(&run.cluster, via, script, None)?;
            Ok(run.join(command)?.map_err(|error| format!("{script}: {error}")))
        })
    }

    pub(super) fn inject(&mut self, action: Action, servers: &[usize], duration: Seconds) -> Result<()> {
        let until = self.journal.now() + duration;
        self.cluster.begin(Fault { action, servers: servers.to_vec(), rules: Vec::new(), until })
    }

    /// Runs `body` while a fault holds.
    pub(super) fn during<T>(
        &mut self,
        action: Action,
        servers: &[usize],
        body: impl FnOnce(&mut Self) -> Result<T>,
    ) -> Result<T> {
        self.inject(action, servers, Seconds::INFINITY)?;
        let result = body(self)?;
        self.end_endless_fault()?;
        Ok(result)
    }

    /// Runs `body` while these servers are cut off from the others.
    pub(super) fn partitioned<T>(
        &mut self,
        servers: &[usize],
        body: impl FnOnce(&mut Self) -> Result<T>,
    ) -> Result<T> {
        let effect = Effect::DropAll;
        let others = self.cluster.others(servers);
        let links = servers.iter().flat_map(|a| others.iter().flat_map(|b| [(*a, *b), (*b, *a)]));
        self.journal.note(format_args!("cutting off {}", self.cluster.names(servers)));
        self.cluster.begin(Fault {
            action: Action::Network(effect, None, Links::Both),
            servers: servers.to_vec(),
            rules: links.map(|(from, to)| Rule { from, to, port: None, effect }).collect(),
            until: Seconds::INFINITY,
        })?;
        let result = body(self)?;
        self.end_endless_fault()?;
        Ok(result)
    }

    /// Ends the latest fault that has no duration.
    fn end_endless_fault(&mut self) -> Result<()> {
        let position = self.cluster.faults.iter().rposition(|fault| fault.until.is_infinite());
        self.cluster.end(position.expect("an endless fault has not ended"))
    }

    /// Stops servers gracefully, and runs `body` before they start again.
    pub(super) fn restart<T>(
        &mut self,
        servers: &[usize],
        body: impl FnOnce(&mut Self) -> Result<T>,
    ) -> Result<T> {
        self.journal.note(format_args!("stopping {}", self.cluster.names(servers)));
        self.during(Action::Process(ProcessFault::Stop), servers, |run| {
            // The supervisor kills a server that does not stop.
            run.wait_until(Seconds::INFINITY, |run| {
                servers.iter().all(|it| run.cluster.servers[*it].pid().is_none())
            })?;
            body(run)
        })
    }
}
