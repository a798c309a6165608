//! Replacements and maintenance, as docs/operations/maintenance.md describes them, with the checks of their outcomes.
//!
//! A routine may begin during the faults of earlier steps. Its deadlines then count from the end of those.

use anyhow::Result;
use rand::Rng;
use rand::seq::IndexedRandom;

use super::executor::Executor;
use crate::checks::availability::{RECOVERY, latency_allowance};
use crate::checks::healing;
use crate::cluster::{Cluster, Integrity};
use crate::journal::Seconds;
use crate::label::label;
use crate::plan::{Action, Address, Command, MachineChange, Policy, Program, Routine};

/// The stabilization time, a reconcile interval, and a few updates.
const PROMOTION: Seconds = 26.0;

impl Executor {
    /// Returns `false` if an operator's command or a damaged disk may stand in its way.
    pub(super) fn perform_routine(
        &mut self,
        routine: Routine,
        server: usize,
        random: &mut impl Rng,
    ) -> Result<bool> {
        let truth = &self.cluster.truth;
        if !truth.commands.is_empty() || truth.servers.iter().any(|it| it.integrity != Integrity::Intact) {
            return Ok(false);
        }
        match routine {
            Routine::Replace | Routine::ForceLeave | Routine::ReuseAddress => {
                self.replace_for_good(routine, server, random)?;
            }
            Routine::Leave if self.succeeds(Command::Leave, server, random)? => {
                self.replace_for_good(routine, server, random)?;
            }
            Routine::Leave => {}
            Routine::Drain => self.drain(server, random)?,
            Routine::SafeToStop => self.reboot_approved(random)?,
            Routine::RollingRestart => self.restart_in_turn(server, random)?,
            Routine::Refresh(address) => self.refresh(address, server, random)?,
            Routine::ScaleIn(departure) => self.scale_in(departure, server, random)?,
            Routine::Absence(absence) => self.absence(absence, server, random)?,
        }
        self.expect("healing", "healing/not-healthy", 2.0 * RECOVERY, |run| {
            Ok(healing::deficiency(&run.cluster).map_or(Ok(()), Err))
        })?;
        Ok(true)
    }

    /// Returns whether an attempt succeeded within `limit` after the current faults. Otherwise that is a violation.
    pub(super) fn expect(
        &mut self,
        check: &str,
        code: &str,
        limit: Seconds,
        attempt: impl FnMut(&mut Self) -> Result<Result<(), String>>,
    ) -> Result<bool> {
        let left = self.cluster.faults.iter().map(|fault| fault.until - self.journal.now());
        let result = self.retry(left.filter(|left| left.is_finite()).fold(0.0, f64::max) + limit, attempt)?;
        Ok(self.record(check, code, result).is_some())
    }

    pub(super) fn expect_command(
        &mut self,
        attempt: impl FnMut(&mut Self) -> Result<Result<(), String>>,
    ) -> Result<bool> {
        self.expect("maintenance", "maintenance/refused", 2.0 * RECOVERY, attempt)
    }

    fn run_command(&mut self, command: Command, via: usize, script: &str) -> Result<Result<(), String>> {
        let number = self.commands.spawn(&self.cluster, via, script, Some(label(&command)))?;
        Ok(self.join(number)?.map(drop).map_err(|error| format!("{script}: {error}")))
    }

    /// Repeats a command about a server until it succeeds.
    pub(super) fn succeeds(
        &mut self,
        command: Command,
        server: usize,
        random: &mut impl Rng,
    ) -> Result<bool> {
        let script = self.script(command, false, server, random);
        self.expect_command(|run| {
            let via = if command == Command::Leave { server } else { run.cluster.serving() };
            run.run_command(command, via, &script)
        })
    }

    /// A standby must take the vote before a server starts at a new address. Otherwise the new server may.
    fn replace_for_good(&mut self, routine: Routine, server: usize, random: &mut impl Rng) -> Result<()> {
        let force_leave = self.script(Command::ForceLeave, false, server, random);
        let delay = *[1.0, 5.0, 20.0].choose(random).expect("a delay");
        let has_standby =
            self.cluster.shape.nonvoters > 0 && self.cluster.shape.policy != Policy::ReadReplicas;
        if routine != Routine::Leave {
            self.put_writes_in_flight(&[server])?;
        }
        let address = if routine == Routine::ReuseAddress { Address::Same } else { Address::New };
        self.cluster.replace_at(address, server)?;
        self.during(Action::Machine(MachineChange::Replace), &[server], |run| {
            if routine == Routine::ForceLeave {
                run.expect_command(|run| {
                    run.run_command(Command::ForceLeave, run.cluster.serving(), &force_leave)
                })?;
            }
            if has_standby && address == Address::New { run.expect_replacement() } else { run.wait(delay) }
        })?;
        self.expect_replacement()?;
        self.expect_removal()
    }

    pub(super) fn expect_removal(&mut self) -> Result<()> {
        self.expect("removal", "healing/dead-server-kept", RECOVERY, |run| {
            let roles = &run.cluster.roles;
            let message = format!("a destroyed server is still a member; {}", roles.describe());
            Ok(if roles.has_destroyed_member() { Err(message) } else { Ok(()) })
        })?;
        Ok(())
    }

    /// A new server must first receive the state.
    pub(super) fn join_limit(&self) -> Seconds {
        RECOVERY + self.cluster.shape.state_mb as f64 / 4.0
    }

    fn expect_replacement(&mut self) -> Result<()> {
        self.expect("replacement", "healing/voter-not-replaced", self.join_limit(), |run| {
            let Cluster { roles, shape, .. } = &run.cluster;
            let message = format!("no server has taken the vote of a destroyed one; {}", roles.describe());
            Ok(if roles.voters().len() < shape.voters { Err(message) } else { Ok(()) })
        })?;
        Ok(())
    }

    fn drain(&mut self, server: usize, random: &mut impl Rng) -> Result<()> {
        if self.succeeds(Command::Drain, server, random)? && self.stays_without_vote(server, 0.0)? {
            self.expect_to_survive(&[server], "drain")?;
            // The next leader must know of the drain too.
            let transfer = match self.cluster.shape.program {
                Program::Library => "library request transfer-leader",
                _ => "autopilot operator raft transfer-leader",
            };
            self.expect_command(|run| {
                run.run_command(Command::TransferLeader, run.cluster.serving(), transfer)
            })?;
            self.expect_drain_to_last(server)?;
        }
        self.succeeds(Command::Uncordon, server, random).map(drop)
    }

    pub(super) fn expect_drain_to_last(&mut self, server: usize) -> Result<()> {
        // Autopilot has no reason to promote it once a standby has its vote.
        let is_needed = self.cluster.roles.voters().len() < self.cluster.shape.voters;
        self.stays_without_vote(server, if is_needed { PROMOTION } else { 0.0 }).map(drop)
    }

    fn stays_without_vote(&mut self, server: usize, time: Seconds) -> Result<bool> {
        let start = self.journal.now();
        self.wait_until(RECOVERY, |run| run.cluster.roles.latest.at > start)?;
        let votes = self.wait_until(time, |run| run.cluster.roles.voters().contains(&server))?;
        let message =
            format!("{} is drained; {}", self.cluster.names(&[server]), self.cluster.roles.describe());
        let result = if votes { Err(message) } else { Ok(()) };
        Ok(self.record("drain", "maintenance/drained-server-votes", result).is_some())
    }

    /// Asks for every voter before it stops any, as independent tools would.
    fn reboot_approved(&mut self, random: &mut impl Rng) -> Result<()> {
        let mut approved = Vec::new();
        self.expect_command(|run| {
            let mut refusal = String::new();
            for voter in run.cluster.roles.voters() {
                let script = run.script(Command::SafeToStop, false, voter, random);
                match run.run_command(Command::SafeToStop, run.cluster.serving(), &script)? {
                    Ok(()) => approved.push(voter),
                    Err(error) => refusal = error,
                }
            }
            Ok(if approved.is_empty() { Err(refusal) } else { Ok(()) })
        })?;
        self.expect_to_survive(&approved, "safe-to-stop")
    }

    /// The outage of a restart is too short for the check of availability, so this counts the running voters.
    fn restart_in_turn(&mut self, server: usize, random: &mut impl Rng) -> Result<()> {
        // A server that is down for another reason cannot be restarted.
        self.wait_for_steps()?;
        let _ = self.wait_until_whole()?;
        let start = self.journal.now();
        let script = self.script(Command::RollingRestart, false, server, random);
        let name = Some(label(&Command::RollingRestart));
        let command = self.commands.spawn(&self.cluster, self.cluster.serving(), &script, name)?;
        let has_majority = |cluster: &Cluster| {
            let voters = cluster.roles.voters();
            cluster.is_majority(voters.iter().filter(|it| cluster.servers[**it].pid().is_some()).count())
        };
        let limit = self.cluster.servers.len() as f64 * (RECOVERY + 2.0 * latency_allowance(&self.cluster));
        self.wait_until(limit, |run| run.commands.result(command).is_some() || !has_majority(&run.cluster))?;
        if !has_majority(&self.cluster) {
            let message = format!("a rolling restart stopped a majority; {}", self.cluster.roles.describe());
            self.journal.violation("maintenance/majority-down", message);
        }
        let result = self.join(command)?;
        if self.record("maintenance", "maintenance/refused", result).is_some()
            && let Some(server) = self.cluster.servers.iter().find(|server| server.started < start)
        {
            let message = format!("a rolling restart succeeded without restarting {}", server.name);
            self.journal.violation("maintenance/not-restarted", message);
        }
        Ok(())
    }
}
