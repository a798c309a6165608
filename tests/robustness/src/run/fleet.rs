//! The routines in which servers come and go without an operator: refreshes, scale-ins and long absences.

use anyhow::{Result, ensure};
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{Rng, RngExt};

use super::executor::{Ended, Executor};
use crate::checks::availability::{RECOVERY, latency_allowance};
use crate::cluster::ZONES;
use crate::journal::Seconds;
use crate::label::label;
use crate::plan::{
    Absence, Action, Address, Command, Departure, DiskFault, MachineChange, Policy, ProcessFault,
};

/// Keeps servers from starting once they have exited.
const TERMINATED: Action = Action::Machine(MachineChange::Replace);
/// The longest grace period, the detection before it, and two reconcile intervals.
const REMOVAL: Seconds = 55.0;
/// How long an approval by `safe-to-stop` holds.
const HOLD: Seconds = 60.0;

impl Executor {
    /// Like an auto-scaling group, it waits only for `/readyz`, not for the new server's vote.
    pub(super) fn refresh(&mut self, address: Address, first: usize, random: &mut impl Rng) -> Result<()> {
        let mut servers = self.cluster.all();
        servers.shuffle(random);
        servers.sort_by_key(|server| *server != first);
        for server in servers {
            let boot = *[0.0, 5.0].choose(random).expect("a delay");
            self.restart(&[server], |run| {
                run.expect_quorum_without(&[server])?;
                run.wait(boot)?;
                run.cluster.replace_at(address, server)
            })?;
            let is_ready =
                self.expect("refresh", "healing/new-server-not-ready", self.join_limit(), |run| {
                    let name = run.cluster.names(&[server]);
                    Ok(run.cluster.workload.readiness(server).map_err(|why| format!("{name}: {why}")))
                })?;
            if !is_ready {
                return Ok(());
            }
        }
        // The last server's stop was approved, so its hold may protect it.
        self.wait_until(HOLD, |run| !run.cluster.roles.has_destroyed_member())?;
        self.expect_removal()
    }

    /// Keeps one server per zone that may vote, if possible not `target`. New servers then take the vacated addresses.
    pub(super) fn scale_in(
        &mut self,
        departure: Departure,
        target: usize,
        random: &mut impl Rng,
    ) -> Result<()> {
        // A server that is down can neither wait nor leave.
        self.wait_for_steps()?;
        let _ = self.wait_until_whole()?;
        let shape = &self.cluster.shape;
        let mut servers = self.cluster.all();
        servers.shuffle(random);
        servers
            .sort_by_key(|it| (shape.policy == Policy::ReadReplicas && *it >= shape.voters, *it == target));
        for zone in 0..ZONES {
            servers.remove(servers.iter().position(|it| it % ZONES == zone).expect("a server in each zone"));
        }
        let scale_out = |run: &mut Self| {
            run.expect_quorum_without(&servers)?;
            servers.iter().try_for_each(|server| run.cluster.replace(*server))
        };
        match departure {
            Departure::Stop => self.restart(&servers, scale_out),
            Departure::Leave => self.during(TERMINATED, &servers, |run| {
                if run.leave_together(servers.clone(), random)? { scale_out(run) } else { Ok(()) }
            }),
        }
    }

    /// Powers off each server whose command has succeeded, and repeats the refused ones.
    fn leave_together(&mut self, mut servers: Vec<usize>, random: &mut impl Rng) -> Result<bool> {
        self.expect_command(|run| {
            let mut commands = Vec::new();
            let mut result = Ok(());
            for server in std::mem::take(&mut servers) {
                let script = run.script(Command::Leave, false, server, random);
                commands.push((
                    server,
                    run.commands.spawn(&run.cluster, server, &script, Some(label(&Command::Leave)))?,
                ));
            }
            for (server, command) in commands {
                if let Err(error) = run.join(command)? {
                    servers.push(server);
                    result = Err(format!("{} cannot leave: {error}", run.cluster.names(&servers)));
                } else {
                    run.cluster.servers[server].kill();
                }
            }
            Ok(result)
        })
    }

    /// Ends the run if the quorum is lost, because every later check would fail for the same reason.
    fn expect_quorum_without(&mut self, gone: &[usize]) -> Result<()> {
        let start = self.journal.now();
        let names = self.cluster.names(gone);
        let commits = self.expect("quorum", "maintenance/quorum-lost", RECOVERY, |run| {
            let message = format!("no write commits without {names}; {}", run.cluster.roles.describe());
            Ok(if run.cluster.workload.last_commit() > start { Ok(()) } else { Err(message) })
        })?;
        ensure!(commits, Ended);
        Ok(())
    }

    pub(super) fn absence(&mut self, absence: Absence, server: usize, random: &mut impl Rng) -> Result<()> {
        let mut servers = if random.random() { self.cluster.roles.nonvoters() } else { Vec::new() };
        if !servers.contains(&server) {
            servers.push(server);
        }
        let removed = match absence {
            Absence::Drained => return self.reboot_drained(server, random),
            Absence::Reboot => self.during(Action::Disk(DiskFault::PowerCut), &servers, |run| {
                run.wait_for_removal(&servers, random)
            })?,
            Absence::Partition => self.partitioned(&servers, |run| run.wait_for_removal(&servers, random))?,
        };
        self.expect_readmission(&removed)
    }

    /// Half of the reboots end within the hold, and the others outlast it.
    fn reboot_drained(&mut self, server: usize, random: &mut impl Rng) -> Result<()> {
        // The restart after an earlier crash would end the hold.
        self.wait_for_steps()?;
        let _ = self.wait_until_whole()?;
        // The hold begins later than this, and counts real time.
        let held_until = self.journal.micros() + HOLD as u64 * 1_000_000;
        if self.succeeds(Command::Drain, server, random)? {
            let removed = self.during(Action::Process(ProcessFault::Kill), &[server], |run| {
                run.expect_quorum_without(&[server])?;
                let is_early = run.wait_until(40.0, |run| !run.cluster.roles.is_member(server))?
                    && run.journal.micros() < held_until;
                let message = format!("{} was removed during its hold", run.cluster.names(&[server]));
                run.record(
                    "hold",
                    "maintenance/held-server-removed",
                    if is_early { Err(message) } else { Ok(()) },
                );
                if random.random() {
                    run.wait_for_removal(&[server], random)
                } else {
                    Ok(run.nonmembers(&[server]))
                }
            })?;
            self.expect_readmission(&removed)?;
            self.expect_drain_to_last(server)?;
        }
        self.succeeds(Command::Uncordon, server, random).map(drop)
    }

    /// Returns the servers that were removed. Autopilot may rightly keep one, such as a voter without a replacement.
    fn wait_for_removal(&mut self, servers: &[usize], random: &mut impl Rng) -> Result<Vec<usize>> {
        self.wait_until(REMOVAL + latency_allowance(&self.cluster), |run| {
            run.nonmembers(servers) == servers
        })?;
        // The next leader must remember them too.
        if random.random()
            && let Some(leader) = self.cluster.roles.leader()
        {
            self.journal.note(format_args!("killing the leader {}", self.cluster.names(&[leader])));
            self.inject(Action::Process(ProcessFault::Kill), &[leader], 2.0)?;
        }
        Ok(self.nonmembers(servers))
    }

    fn expect_readmission(&mut self, removed: &[usize]) -> Result<()> {
        if removed.is_empty() {
            return Ok(());
        }
        let are_members = self.expect("readmission", "healing/not-readmitted", RECOVERY, |run| {
            let names = run.cluster.names(&run.nonmembers(removed));
            let roles = run.cluster.roles.describe();
            Ok(if names.is_empty() {
                Ok(())
            } else {
                Err(format!("{names} returned with data, but stayed out; {roles}"))
            })
        })?;
        ensure!(are_members, Ended);
        Ok(())
    }

    fn nonmembers(&self, servers: &[usize]) -> Vec<usize> {
        servers.iter().copied().filter(|server| !self.cluster.roles.is_member(*server)).collect()
    }
}
