//! What follows the last step: the cluster must heal, come to rest, survive pauses and a power cut, and hold the
//! right data.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use anyhow::Result;

use super::executor::Executor;
use super::operator::{RECOVER, VERIFY};
use crate::checks::availability::{RECOVERY, latency_allowance};
use crate::checks::split_brain::DISCOVERY;
use crate::checks::{backups, healing, history};
use crate::cluster::{Cluster, Integrity};
use crate::journal::Seconds;
use crate::plan::{Action, Command, DiskFault, ProcessFault, Release};

/// Longer than autopilot waits before a promotion, a removal or a move away from an outlier.
const QUIET: Seconds = 30.0;
/// A resumed leader may learn of its successor before it sees a read, so one pause proves little.
const PAUSES: usize = 4;
const ALL_KEYS: &str = "kv/?recurse&stale";

impl Executor {
    pub(super) fn finish(&mut self) -> Result<()> {
        self.wait_for_steps()?;
        self.journal.note("all faults have ended");
        self.install(Release::Current, &self.cluster.all())?;
        let is_whole = self.complete_recovery()? && self.heal()? && self.survive_last_faults()?;
        self.cluster.workload.paused.store(true, Ordering::Relaxed);
        let read = |run: &mut Self| Ok(history::check_set(&run.cluster).then_some(()).ok_or(String::new()));
        if self.retry(if is_whole { RECOVERY } else { 0.0 }, read)?.is_err() && is_whole {
            self.journal.violation("history/undecided", "the acknowledged writes cannot be read back");
        }
        history::check_linearizable(&self.cluster)?;
        if is_whole && self.compare_replicas()? && self.cluster.shape.backups.is_some() {
            let result = self.restore_newest_backup()?;
            self.record("backup-restores", "resources/backup-not-restored", result);
        }
        Ok(())
    }

    pub(super) fn record<T>(&self, check: &str, code: &str, result: Result<T, String>) -> Option<T> {
        self.journal.count(format!("checked/{check}"));
        result.map_err(|why| self.journal.violation(code, why)).ok()
    }

    /// Does what the manual asks of an operator after the loss of a majority. Returns whether that worked.
    fn complete_recovery(&mut self) -> Result<bool> {
        if self.cluster.truth.commands.contains(&Command::Recover) {
            self.wait(5.0)?;
        }
        let left_behind = self.cluster.roles.left_behind();
        let survivors = |run: &Self, worst| {
            Vec::from_iter(run.cluster.voters_with(worst).into_iter().filter(|it| !left_behind.contains(it)))
        };
        let start = self.journal.now();
        if self.cluster.is_majority(survivors(self, Integrity::StateDamaged).len())
            || self.wait_until(DISCOVERY, |run| run.cluster.served(run.cluster.serving()) > start)?
        {
            return self.rejoin_left_behind().map(|()| true);
        }
        let Some(&survivor) = survivors(self, Integrity::Intact).first() else {
            self.journal.count("state/no-survivor");
            return Ok(false);
        };
        self.journal.note(format_args!(
            "the quorum is lost; recovering through {}",
            self.cluster.servers[survivor].name
        ));
        for server in self.cluster.all() {
            if self.cluster.truth.servers[server].integrity != Integrity::Intact {
                self.cluster.replace(server)?;
            }
        }
        self.cluster.truth.commands.push(Command::Recover);
        self.forfeit_what_is_missing_on(survivor);
        let result = self.insist(Some(survivor), RECOVER)?;
        let has_recovered = self.record("recovery", "healing/recovery-refused", result).is_some();
        self.wait(5.0)?;
        if has_recovered {
            self.rejoin_left_behind()?;
        }
        Ok(has_recovered)
    }

    /// Continues with the latest cluster.
    fn rejoin_left_behind(&mut self) -> Result<()> {
        if self.cluster.roles.left_behind().is_empty() {
            return Ok(());
        }
        self.journal.count("checked/two-clusters");
        self.wait(DISCOVERY + 5.0 + latency_allowance(&self.cluster))?;
        // A damaged server may be unable to start without a quorum of its own cluster.
        let (intact, damaged): (Vec<usize>, Vec<usize>) = self
            .cluster
            .roles
            .left_behind()
            .iter()
            .partition(|it| self.cluster.truth.servers[**it].integrity == Integrity::Intact);
        let kept = self.cluster.roles.leader().unwrap_or_else(|| self.cluster.serving());
        damaged.into_iter().try_for_each(|server| self.cluster.replace(server))?;
        self.reunite(kept, &intact)
    }

    fn heal(&mut self) -> Result<bool> {
        let start = self.journal.now();
        let mut next_undo = start;
        let whole = self.retry(2.0 * RECOVERY, |run| {
            // A server can be readmitted or uncordoned only once the cluster has a leader and knows the server.
            if run.cluster.workload.last_commit() > next_undo {
                run.undo_commands()?;
                next_undo = run.journal.now() + 15.0;
            }
            Ok(healing::deficiency(&run.cluster)
                .or((next_undo <= start).then(String::new))
                .map_or(Ok(()), Err))
        })?;
        if self.record("healing", "healing/not-healthy", whole).is_none() {
            return Ok(false);
        }
        self.journal.note("the cluster is healthy");
        let now = self.journal.now();
        self.cluster.truth.forfeits.iter_mut().for_each(|forfeit| forfeit.to = forfeit.to.min(now));
        if self.cluster.truth.servers.iter().any(|server| server.diverged) {
            let repaired = self.retry(RECOVERY, Self::repair_divergence)?;
            self.record("divergence", "healing/still-diverged", repaired);
        }
        let quiet = self.wait_for_quiet()?;
        self.record("quiet", "healing/not-quiet", quiet);
        self.cluster.workload.paused.store(true, Ordering::Relaxed);
        self.compare_replicas()?;
        // The pause is not an outage.
        let monitors = self.monitors.take();
        self.cluster.workload.paused.store(false, Ordering::Relaxed);
        self.commits_within(RECOVERY)?;
        self.monitors = monitors;
        self.cluster.truth.changed = self.journal.now();
        Ok(true)
    }

    /// Requests the comparison that the leader would otherwise make within five minutes.
    fn repair_divergence(&mut self) -> Result<Result<(), String>> {
        let command = self.commands.spawn(&self.cluster, self.cluster.serving(), VERIFY, None)?;
        let (Ok(verdict) | Err(verdict)) = self.join(command)?;
        let sound = self.cluster.roles.views.iter().find(|(_, view)| !view.diverged).map(|(it, _)| *it);
        if let Some(sound) = sound.filter(|_| verdict.contains("[no-majority]")) {
            let keep = format!("{VERIFY} --keep {}", self.cluster.names(&[sound]));
            let command = self.commands.spawn(&self.cluster, self.cluster.serving(), &keep, None)?;
            let _ = self.join(command)?;
        }
        self.wait(8.0)?;
        let views = self.cluster.roles.views.iter();
        let diverged =
            self.cluster.names(&Vec::from_iter(views.filter(|(_, view)| view.diverged).map(|(it, _)| *it)));
        Ok(if diverged.is_empty() {
            Ok(())
        } else {
            Err(format!("the state is wrong on {diverged}; verify says: {verdict}"))
        })
    }

    fn wait_for_quiet(&mut self) -> Result<Result<(), String>> {
        let epoch =
            |run: &Self| (run.cluster.roles.latest.term, run.cluster.roles.latest.configuration_index);
        self.retry(2.0 * RECOVERY, |run| {
            let before = epoch(run);
            if run.wait_until(QUIET, |run| epoch(run) != before)? {
                return Ok(Err(format!(
                    "the leader or the members keep changing; {}",
                    run.cluster.roles.describe()
                )));
            }
            Ok(healing::deficiency(&run.cluster).map_or(Ok(()), Err))
        })
    }

    /// Pauses the leader until its successor has acknowledged a write, and resumes it with a read of that key waiting.
    fn read_from_deposed_leader(&mut self) -> Result<()> {
        let Some(leader) = self.cluster.roles.leader() else { return Ok(()) };
        let workload = Arc::clone(&self.cluster.workload);
        let path = format!("kv/deposed/{}", self.journal.micros());
        let url = workload.url(leader, &path);
        let read = move || workload.listing.request("GET", &url, b"").map(|response| response.status);
        // This opens the connection, and has the leader use its lease just before the pause.
        let _ = read();
        let reader = self.during(Action::Process(ProcessFault::Pause), &[leader], |run| {
            let write = |cluster: &Cluster| cluster.workload.request(cluster.serving(), "PUT", &path, "x");
            let is_written =
                run.commits_within(RECOVERY)? && write(&run.cluster).is_ok_and(|it| it.status == 200);
            let reader = is_written.then(|| std::thread::spawn(read));
            run.cluster.servers[leader].set_raft_runs_last(true)?;
            run.wait(0.1).map(|()| reader)
        })?;
        self.wait(0.05)?;
        self.cluster.servers[leader].set_raft_runs_last(false)?;
        let Some(reader) = reader else { return Ok(()) };
        self.wait_until(RECOVERY, |_| reader.is_finished())?;
        let is_stale = reader.join().is_ok_and(|status| status == Ok(404));
        let message = format!("{} did not find {path} after its pause", self.cluster.names(&[leader]));
        self.record("deposed-leader", "history/stale-read", if is_stale { Err(message) } else { Ok(()) });
        // The servers' views are a second old.
        self.wait(1.2)
    }

    /// Shows whether leases end in time, and whether the disks hold what the running servers did.
    fn survive_last_faults(&mut self) -> Result<bool> {
        let is_repaired =
            |run: &Self| run.cluster.truth.servers.iter().all(|it| it.integrity == Integrity::Intact);
        self.wait_until(10.0 * RECOVERY, is_repaired)?;
        (0..PAUSES).try_for_each(|_| self.read_from_deposed_leader())?;
        let is_whole = self.survive_power_cut()?;
        if !is_whole || !self.cluster.shape.has_database() {
            return Ok(is_whole);
        }
        self.compact_during_view(&self.cluster.all())?;
        self.survive_power_cut()
    }

    fn survive_power_cut(&mut self) -> Result<bool> {
        self.journal.note("cutting the power of all servers");
        self.inject(Action::Disk(DiskFault::PowerCut), &self.cluster.all(), 0.0)?;
        let whole = self.wait_until_whole()?;
        Ok(self.record("restart", "healing/not-healthy-after-restart", whole).is_some())
    }

    /// Returns whether the replicas are equal.
    fn compare_replicas(&mut self) -> Result<bool> {
        if self.journal.has_violation("healing/still-diverged") {
            return Ok(false);
        }
        // The last requests are still under way.
        self.wait(1.0)?;
        let equal = self.retry(20.0, |run| {
            let sessions = if run.cluster.shape.locks {
                healing::common_checksum(&run.cluster, "session/list?stale")
            } else {
                Ok(0)
            };
            Ok(sessions.and_then(|_| healing::common_checksum(&run.cluster, ALL_KEYS)))
        })?;
        Ok(self.record("replicas", "healing/replicas-differ", equal).is_some())
    }

    /// The clients are paused, so a backup that begins now must restore the current keys exactly.
    fn restore_newest_backup(&mut self) -> Result<Result<(), String>> {
        self.wait(latency_allowance(&self.cluster))?;
        let count = backups::delivered(&self.cluster).len();
        let limit = 3.0 * backups::deadline(&self.cluster);
        if !self.wait_until(limit, |run| backups::delivered(&run.cluster).len() >= count + 3)? {
            return Ok(Err(format!("fewer than three backups were delivered in {limit} s")));
        }
        let expected = healing::common_checksum(&self.cluster, ALL_KEYS);
        for script in [
            "cp \"$(tail -n 1 delivered)\" newest.snap",
            "autopilot kv delete --recurse set/",
            "autopilot snapshot restore newest.snap",
        ] {
            if let Err(error) = self.insist(None, script)? {
                return Ok(Err(error));
            }
        }
        self.retry(20.0, |run| {
            Ok(match healing::common_checksum(&run.cluster, ALL_KEYS) {
                Ok(checksum) if Ok(checksum) != expected => {
                    Err("the restored keys differ from the saved ones".to_owned())
                }
                result => result.map(drop),
            })
        })
    }
}
