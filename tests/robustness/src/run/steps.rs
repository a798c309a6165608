//! Performs the steps of a plan.

use std::sync::Arc;

use anyhow::Result;
use live_tests::faults::network::Rule;
use rand::rngs::Xoshiro256PlusPlus;
use rand::{Rng, SeedableRng};

use super::executor::{Ended, Executor};
use super::targets;
use crate::checks::availability::{RECOVERY, latency_allowance, outage_limit};
use crate::checks::{history, tolerance};
use crate::cluster::{Fault, Integrity};
use crate::journal::Seconds;
use crate::label::label;
use crate::plan::{
    Action, ApplyFault, DiskFault, Load, MachineChange, ProcessFault, Program, Release, Step, Unit,
};
use crate::workload::bulk;

impl Executor {
    pub(super) fn perform(&mut self, step: &Step) -> Result<()> {
        self.wait(step.after_s.into())?;
        let random = &mut Xoshiro256PlusPlus::seed_from_u64(step.choice.into());
        let servers = targets::servers(&self.cluster, step.on, &self.last_targets, random);
        self.journal.count("run/steps");
        self.journal.note(format_args!("STEP {step}: {}", self.cluster.names(&servers)));
        if matches!(step.action, Action::Operator(..) | Action::Settle) {
            self.cluster.workload.intensify();
        }
        if self.act(step, &servers, random)? {
            self.journal.count(step.action.label());
        } else {
            self.journal.count("run/skipped-steps");
            self.journal.note("skipped, because it is not possible now or would leave nothing to check");
        }
        self.last_targets = servers;
        Ok(())
    }

    /// Returns whether the step had an effect.
    fn act(&mut self, step: &Step, servers: &[usize], random: &mut impl Rng) -> Result<bool> {
        let action = step.action;
        let duration = Seconds::from(step.for_s);
        if action == Action::Disk(DiskFault::PowerCut)
            && self.cluster.shape.has_database()
            && step.choice % 2 == 1
        {
            self.compact_during_view(servers)?;
        }
        if action.interrupts() {
            self.put_writes_in_flight(servers)?;
        }
        match action {
            Action::Routine(routine) => return self.perform_routine(routine, servers[0], random),
            Action::Fork(fork) => return self.perform_fork(fork, servers, random),
            Action::Network(effect, port, links) => {
                let pairs = targets::links(&self.cluster, servers, links, random);
                let names =
                    Vec::from_iter(pairs.iter().map(|(from, to)| format!("n{}>n{}", from + 1, to + 1)));
                self.journal.note(format_args!("links {}", names.join(" ")));
                let rules = pairs.into_iter().map(|(from, to)| Rule { from, to, port, effect }).collect();
                let until = self.journal.now() + duration;
                self.cluster.begin(Fault { action, servers: servers.to_vec(), rules, until })?;
            }
            Action::Apply(fault @ (ApplyFault::Diverge | ApplyFault::Reorder)) => {
                return self.diverge(fault, servers[0]);
            }
            Action::Process(_) | Action::Disk(_) | Action::Apply(_) => {
                self.inject(action, servers, duration)?;
            }
            // All servers share the destination.
            Action::Backup(_) => self.inject(action, &self.cluster.all(), duration)?,
            Action::File(damage, moment) => return self.damage(damage, moment, servers, step),
            Action::Operator(command, manner) => self.operate(command, manner, servers[0], random)?,
            Action::Machine(MachineChange::Replace) => return self.replace(servers, duration),
            Action::Machine(MachineChange::Add)
                if self.cluster.servers.len() > self.cluster.shape.servers() =>
            {
                return Ok(false);
            }
            Action::Machine(MachineChange::Add) => self.cluster.add()?,
            Action::Machine(MachineChange::Upgrade) => return self.install(Release::Current, servers),
            Action::Machine(MachineChange::Rollback) => return self.install(Release::Previous, servers),
            Action::Client(load) => self.start_client(load, servers[0], duration),
            Action::Tolerance(unit) => return self.test_tolerance(unit, step.choice),
            Action::Settle => {
                self.wait_for_steps()?;
                if let Err(why) = self.wait_until_whole()? {
                    self.journal.violation("healing/not-healthy", why);
                }
                history::check_set(&self.cluster);
                history::check_linearizable(&self.cluster)?;
            }
            Action::End => anyhow::bail!(Ended),
        }
        Ok(true)
    }

    /// Keeps the clients busy from just before a fault of these servers.
    pub(super) fn put_writes_in_flight(&mut self, servers: &[usize]) -> Result<()> {
        self.cluster.workload.intensify();
        self.wait(0.3)?;
        let hits_leader = self.cluster.roles.leader().is_some_and(|leader| servers.contains(&leader));
        if hits_leader && self.cluster.shape.program != Program::Agent {
            let until = self.journal.now() + 0.6;
            for server in self.cluster.all() {
                let workload = Arc::clone(&self.cluster.workload);
                self.clients.push(std::thread::spawn(move || bulk::count(&workload, server, until)));
            }
        }
        self.wait(0.2)
    }

    /// Only one server of a run diverges, so that the sound ones are always a majority.
    fn diverge(&mut self, fault: ApplyFault, server: usize) -> Result<bool> {
        if self.cluster.truth.servers.iter().any(|server| server.diverged) {
            return Ok(false);
        }
        self.cluster.truth.servers[server].diverged = true;
        std::fs::write(self.cluster.servers[server].control.join(label(&fault)), "")?;
        Ok(true)
    }

    /// Spares the last sound voter, from which the cluster can be recovered.
    fn replace(&mut self, servers: &[usize], duration: Seconds) -> Result<bool> {
        let mut replaced = Vec::new();
        for server in servers {
            let survives = |voter: &usize| voter != server && !self.cluster.truth.servers[*voter].diverged;
            if self.cluster.voters_with(Integrity::Intact).iter().any(survives) {
                self.cluster.replace(*server)?;
                replaced.push(*server);
            }
        }
        if !replaced.is_empty() {
            self.inject(Action::Machine(MachineChange::Replace), &replaced, duration)?;
        }
        Ok(!replaced.is_empty())
    }

    /// Restarts servers with another release, one at a time.
    pub(super) fn install(&mut self, release: Release, servers: &[usize]) -> Result<bool> {
        let servers =
            Vec::from_iter(servers.iter().copied().filter(|it| self.cluster.servers[*it].release != release));
        for &server in &servers {
            self.journal.note(format_args!(
                "{} gets the {} release",
                self.cluster.servers[server].name,
                label(&release)
            ));
            self.cluster.servers[server].release = release;
            self.restart(&[server], |_| Ok(()))?;
            let settled = self.journal.now() + 3.0;
            self.wait_until(15.0, |run| run.cluster.served(server) > settled)?;
        }
        Ok(!servers.is_empty())
    }

    fn start_client(&mut self, load: Load, server: usize, duration: Seconds) {
        let workload = Arc::clone(&self.cluster.workload);
        let until = self.journal.now() + duration;
        self.clients.push(std::thread::spawn(move || match load {
            Load::Overwrite => {
                bulk::overwrite(&workload, bulk::COMPACTION_MB + 2 * workload.shape.state_mb, RECOVERY);
            }
            Load::Connections => bulk::hold_connections(&workload, server, until),
            Load::MissingKey(length) => bulk::use_missing_key(&workload, server, length),
        }));
    }

    /// Holds the current faults until the cluster has had time to detect them, unless it claims no tolerance.
    fn test_tolerance(&mut self, unit: Unit, choice: u16) -> Result<bool> {
        let detection = tolerance::DETECTION + latency_allowance(&self.cluster);
        self.holds_faults = true;
        let deadline = self.journal.now() + 2.0 * detection;
        let victims = loop {
            match tolerance::victims(
                &self.cluster,
                unit,
                &mut Xoshiro256PlusPlus::seed_from_u64(choice.into()),
            ) {
                Some(_) if self.journal.now() > deadline => break None,
                Some(_) if self.journal.now() < self.cluster.truth.changed + detection => self.wait(3.0)?,
                victims => break victims,
            }
        };
        self.holds_faults = false;
        let Some(victims) = victims else { return Ok(false) };
        self.expect_to_survive(&victims, "the reported tolerance")?;
        Ok(true)
    }

    /// Kills servers that the cluster claims to do without, while all other faults go on.
    pub(super) fn expect_to_survive(&mut self, victims: &[usize], claim: &str) -> Result<()> {
        let names = self.cluster.names(victims);
        let mut survivors = self.cluster.roles.voters();
        survivors.retain(|voter| !victims.contains(voter));
        if self.cluster.are_too_distant(&survivors) {
            self.journal
                .note(format_args!("sparing {names}: the guarantee does not cover the others' round trip"));
            return Ok(());
        }
        let limit = outage_limit(&self.cluster);
        self.journal.note(format_args!("killing {names}, as {claim} allows"));
        self.holds_faults = true;
        if !self.during(Action::Process(ProcessFault::Kill), victims, |run| run.commits_within(limit))? {
            let message =
                format!("{claim} allowed the loss of {names}, after which no write committed for {limit} s");
            self.journal.violation("tolerance/overstated", message);
        }
        self.holds_faults = false;
        Ok(())
    }

    /// Waits until the faults, clients and commands of the steps so far have ended.
    pub(super) fn wait_for_steps(&mut self) -> Result<()> {
        let has_ended = |run: &Self| {
            run.cluster.faults.is_empty()
                && !run.cluster.servers.iter().any(|it| it.is_stopping())
                && run.clients.iter().all(|it| it.is_finished())
        };
        self.wait_until(Seconds::INFINITY, has_ended)?;
        // Every command has a timeout of its own.
        if !self.wait_until(15.0 * RECOVERY, |run| run.commands.running().is_empty())? {
            anyhow::bail!("the commands {:?} do not exit", self.commands.running());
        }
        Ok(())
    }
}
