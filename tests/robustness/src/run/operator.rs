//! The operator's commands.

use std::time::Duration;

use anyhow::Result;
use nix::sys::signal::Signal;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{Rng, RngExt};
use serde_json::json;

use super::executor::Executor;
use crate::checks::availability::{RECOVERY, latency_allowance};
use crate::checks::history::list_set;
use crate::cluster::{Fault, Forfeit};
use crate::journal::Seconds;
use crate::label::label;
use crate::plan::{Action, Command, Manner, Policy, ProcessFault, Program, Shape};

pub(super) const SAVE: &str = "autopilot snapshot save backup.snap";
pub(super) const SAVE_LOCAL: &str = "autopilot snapshot save --stale local.snap";
pub(super) const RESTORE: &str = "autopilot snapshot restore backup.snap";
pub(super) const RECOVER: &str = "autopilot operator raft recover --yes";
pub(super) const VERIFY: &str = "autopilot operator raft verify";
const AUTOPILOT: &str = "autopilot operator autopilot";

/// Returns the command that sets the cluster's policy, and resets whatever a step may change.
pub(super) fn set_policy(shape: &Shape) -> String {
    let has = |policy| shape.policy == policy;
    let configuration = json!({
        "MinQuorum": shape.min_quorum,
        "CleanupDeadServers": true,
        "LastContactThreshold": "200ms",
        "ServerStabilizationTime": "10s",
        "RedundancyZoneTag": if has(Policy::RedundancyZones) { "zone" } else { "" },
        "Policy": {
            "Target": (has(Policy::TargetVoters) || has(Policy::Spread)).then_some(shape.voters),
            "Spread": Vec::from_iter(has(Policy::Spread).then_some("zone")),
            "ReadReplicas": has(Policy::ReadReplicas),
        },
    });
    format!("{AUTOPILOT} set-config --json '{configuration}'")
}

impl Executor {
    pub(super) fn script(
        &self,
        command: Command,
        is_mistaken: bool,
        server: usize,
        random: &mut impl Rng,
    ) -> String {
        let view = self.cluster.roles.views.get(&server).filter(|_| !is_mistaken);
        let (name, id) = view.map_or(("unknown", "unknown"), |view| (&*view.name, &*view.id));
        let timeout = (RECOVERY + 2.0 * latency_allowance(&self.cluster)).round();
        let settings: &[&str] = if is_mistaken {
            &[
                "--target-voters 99",
                "--min-quorum 99",
                "--last-contact-threshold 10ms",
                "--redundancy-zone-tag typo",
            ]
        } else {
            &[
                "--target-voters 3",
                "--target-voters 5",
                "--min-quorum 3",
                "--cleanup-dead-servers=false",
                "--server-stabilization-time 1s",
            ]
        };
        match command {
            _ if self.cluster.shape.program == Program::Library => {
                format!("library request {} {id}", label(&command))
            }
            Command::TransferLeader => format!("autopilot operator raft transfer-leader --id {id}"),
            Command::RemovePeer => format!("autopilot operator raft remove-peer --id {id}"),
            Command::Readmit
            | Command::Cordon
            | Command::Uncordon
            | Command::Maintenance
            | Command::SafeToStop => {
                format!("{AUTOPILOT} {} {id}", label(&command))
            }
            Command::Pause | Command::Resume => format!("{AUTOPILOT} {}", label(&command)),
            Command::Leave | Command::Reload => format!("autopilot {}", label(&command)),
            Command::ForceLeave => format!("autopilot force-leave {name}"),
            Command::Join => format!(
                "autopilot join {}:{}",
                self.cluster.workload.address(server),
                if is_mistaken { 8300 } else { 8301 }
            ),
            Command::Drain => format!("{AUTOPILOT} drain {id} --timeout {timeout}s"),
            Command::RollingRestart => {
                let hook =
                    if is_mistaken { "false" } else { "kill $(cat $AUTOPILOT_SERVER_NAME.control/pid)" };
                format!("{AUTOPILOT} rolling-restart --timeout {timeout}s --exec '{hook}'")
            }
            Command::SetConfig => {
                format!("{AUTOPILOT} set-config {}", settings.choose(random).expect("a setting"))
            }
            Command::ApplyPlan => format!("{AUTOPILOT} plan --format json | {AUTOPILOT} apply -"),
            Command::Verify => VERIFY.to_owned(),
            Command::Save => SAVE_LOCAL.to_owned(),
            Command::Restore if is_mistaken => {
                "head -c -40 backup.snap > cut.snap; autopilot snapshot restore cut.snap".to_owned()
            }
            Command::Restore => RESTORE.to_owned(),
            Command::Recover if is_mistaken => format!("{RECOVER} --lost {id}"),
            Command::Recover => RECOVER.to_owned(),
        }
    }

    pub(super) fn operate(
        &mut self,
        command: Command,
        manner: Manner,
        target: usize,
        random: &mut impl Rng,
    ) -> Result<()> {
        let script = self.script(command, manner == Manner::Mistaken, target, random);
        let is_local = matches!(command, Command::Leave | Command::Reload | Command::Save | Command::Recover);
        let mut servers = self.cluster.all();
        servers.shuffle(random);
        servers.sort_by_key(|it| (!(is_local && *it == target), self.cluster.has(*it, Fault::impairs)));
        self.cluster.truth.commands.push(command);
        let start = |run: &mut Self, via: usize| {
            if command == Command::Recover && manner != Manner::Mistaken {
                run.forfeit_what_is_missing_on(via);
            }
            run.commands.spawn(&run.cluster, via, &script, Some(label(&command)))
        };
        let mut started = vec![start(self, servers[0])?];
        // Commands take from milliseconds to seconds.
        let moment = Duration::from_secs_f64(0.005 * 200_f64.powf(random.random()));
        match manner {
            Manner::Once | Manner::Mistaken => {}
            Manner::Interrupted => {
                std::thread::sleep(moment);
                self.commands
                    .signal(started[0], if random.random() { Signal::SIGINT } else { Signal::SIGKILL });
            }
            Manner::Repeated => {
                drop(self.join(started[0])?);
                started.push(start(self, servers[0])?);
            }
            Manner::TwoAtOnce => started.push(start(self, servers[1])?),
            Manner::AcrossCrash => {
                std::thread::sleep(moment);
                self.inject(Action::Process(ProcessFault::Kill), &servers[..1], 6.0)?;
                self.wait(2.0)?;
                started.push(start(self, servers[1])?);
            }
        }
        match command {
            Command::Restore if manner != Manner::Mistaken => {
                // A failed restore may still take effect later.
                let to = if self.all_succeed(&started)? { self.journal.now() } else { Seconds::INFINITY };
                self.cluster.truth.forfeits.push(Forfeit { from: self.backup_time, to, is_recovery: false });
            }
            Command::SafeToStop if self.all_succeed(&started)? => {
                self.expect_to_survive(&[target], "safe-to-stop")?;
            }
            _ => {}
        }
        Ok(())
    }

    fn all_succeed(&mut self, commands: &[usize]) -> Result<bool> {
        commands.iter().try_fold(true, |all, command| Ok(self.join(*command)?.is_ok() && all))
    }

    /// A recovery must keep what its survivor has applied.
    pub(super) fn forfeit_what_is_missing_on(&mut self, survivor: usize) {
        let now = self.journal.now();
        let stored = list_set(&self.cluster, survivor, "stale").unwrap_or_default();
        let records = self.cluster.workload.records.lock();
        let missing = records.set.iter().filter(|write| write.acknowledged && !stored.contains(&write.key));
        let from = missing.map(|write| write.sent).fold(now, f64::min);
        // The registers may have been written since the last write of the set that the survivor has.
        let last_stored =
            records.set.iter().filter(|it| stored.contains(&it.key)).map(|it| it.sent).fold(0.0, f64::max);
        self.cluster.truth.forfeits.push(Forfeit {
            from: from.min(last_stored),
            to: Seconds::INFINITY,
            is_recovery: true,
        });
    }

    /// Lifts the overrides and settings of the steps, which the product must not undo by itself.
    pub(super) fn undo_commands(&mut self) -> Result<()> {
        let commands = self.cluster.truth.commands.clone();
        let used = |any: &[Command]| any.iter().any(|command| commands.contains(command));
        let mut scripts = Vec::from_iter(used(&[Command::Pause]).then(|| format!("{AUTOPILOT} resume")));
        scripts.extend(used(&[Command::SetConfig]).then(|| set_policy(&self.cluster.shape)));
        let roles = &self.cluster.roles;
        let ids = roles
            .views
            .values()
            .map(|view| &view.id)
            .chain(&roles.latest.voters)
            .chain(&roles.latest.nonvoters);
        for id in std::collections::BTreeSet::from_iter(ids) {
            // These fail for a server that they do not concern.
            scripts.extend(
                used(&[Command::RemovePeer, Command::ForceLeave, Command::ApplyPlan])
                    .then(|| format!("{AUTOPILOT} readmit {id}; true")),
            );
            scripts.extend(
                used(&[Command::Cordon, Command::Drain]).then(|| format!("{AUTOPILOT} uncordon {id}; true")),
            );
            scripts.extend(
                used(&[Command::Maintenance]).then(|| format!("{AUTOPILOT} maintenance {id} --end; true")),
            );
        }
        for script in scripts {
            if let Err(error) = self.insist(None, &script)? {
                self.journal.note(error);
            }
        }
        Ok(())
    }
}
