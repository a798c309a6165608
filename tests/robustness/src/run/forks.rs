//! Rollbacks and mistaken recoveries, which split the servers into two sides, and the commands that reunite those.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::sync::atomic::Ordering;

use anyhow::{Result, anyhow};
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{Rng, RngExt};

use super::executor::{Ended, Executor};
use super::operator::RECOVER;
use crate::checks::availability::{RECOVERY, latency_allowance};
use crate::checks::history::list_set;
use crate::checks::split_brain::DISCOVERY;
use crate::checks::{healing, split_brain};
use crate::cluster::{Forfeit, Integrity, SET_ASIDE, SPARE};
use crate::journal::Seconds;
use crate::plan::{Action, DiskFault, Fork, Keep, ProcessFault, Release};
use crate::workload::SET_PREFIX;

pub(super) const KEEP: &str = "autopilot operator raft keep --yes";
const REJOIN: &str = "autopilot operator raft rejoin";
const KILL: Action = Action::Process(ProcessFault::Kill);

type Keys = BTreeSet<String>;

/// Servers with a common history.
struct Side {
    servers: Vec<usize>,
    /// The keys of the set that all of them had applied before they met the other side.
    keys: Keys,
}

impl Executor {
    /// Returns `false` if an operator's command, unsound data or a previous release may stand in its way.
    pub(super) fn perform_fork(
        &mut self,
        fork: Fork,
        servers: &[usize],
        random: &mut impl Rng,
    ) -> Result<bool> {
        self.wait_for_steps()?;
        let truth = &self.cluster.truth;
        if !truth.commands.is_empty()
            || truth.servers.iter().any(|it| it.integrity != Integrity::Intact || it.diverged)
            || self.cluster.servers.iter().any(|it| it.release == Release::Previous)
        {
            return Ok(false);
        }
        self.require_whole("healing/not-healthy")?;
        match fork {
            Fork::Copy(purpose) => self.run_copy(purpose, servers[0], random)?,
            Fork::Rollback(keep) => self.unmonitored(|run| run.roll_back(servers, keep, random))?,
            Fork::Recovery(_) if !self.cluster.roles.is_quorum(&self.cluster.others(servers)) => {
                return Ok(false);
            }
            Fork::Recovery(keep) => self.unmonitored(|run| run.recover_by_mistake(servers, keep, random))?,
        }
        Ok(true)
    }

    /// The monitors assume one history, which only grows.
    pub(super) fn unmonitored(&mut self, body: impl FnOnce(&mut Self) -> Result<()>) -> Result<()> {
        let monitors = self.monitors.take();
        body(self)?;
        let now = self.journal.now();
        let truth = &mut self.cluster.truth;
        self.monitors = monitors;
        truth.changed = now;
        truth.commanded = Some(now);
        Ok(())
    }

    fn roll_back(&mut self, servers: &[usize], keep: Keep, random: &mut impl Rng) -> Result<()> {
        let start = self.journal.now();
        let all = self.cluster.all();
        let intact = self.cluster.others(servers);
        let saved = self.write_to_all(&all)?;
        let save =
            |run: &mut Self| Ok(servers.iter().try_for_each(|it| run.cluster.servers[*it].save_volume())?);
        // After a restart of all servers, both histories continue with the same term.
        let is_one_moment = random.random();
        if is_one_moment { self.during(KILL, &all, save) } else { save(self) }?;
        self.require_whole("healing/not-healthy")?;
        self.wait(3.0)?;
        // Otherwise the rollback itself could destroy the last copy of a write.
        self.cluster.workload.paused.store(true, Ordering::Relaxed);
        self.wait(1.0)?;
        let keys = self.write_to_all(&all)?;
        // The next entry takes the commit index to the disks.
        self.write_to_all(&all)?;
        let restore = |run: &mut Self| {
            run.journal.note(format_args!("rolling back {}", run.cluster.names(servers)));
            run.during(KILL, servers, |run| {
                Ok(servers.iter().try_for_each(|it| run.cluster.servers[*it].roll_back_volume())?)
            })?;
            run.cluster.workload.paused.store(false, Ordering::Relaxed);
            anyhow::Ok(())
        };
        if !self.cluster.roles.is_quorum(servers) {
            restore(self)?;
            self.require_whole("healing/not-healthy")?;
            return all.iter().try_for_each(|server| self.expect_keys(*server, &keys));
        }
        let diverge = |run: &mut Self| {
            restore(run)?;
            if !is_one_moment {
                run.rejoin_conflicting(servers)?;
            }
            run.write_to_all(servers)?;
            run.expect_keys(servers[0], &saved)?;
            run.side(servers)
        };
        if intact.is_empty() {
            diverge(self)?;
            self.reunite(servers[0], &[])?;
            return self.end_fork(start);
        }
        let fork = if random.random() {
            self.during(KILL, &intact, diverge)
        } else {
            self.partitioned(&intact, diverge)
        }?;
        self.meet(intact[0], servers[0])?;
        let mut original = Side { servers: intact, keys };
        let mut fork = fork;
        if keep == Keep::Original {
            // The kept server continues alone, so the other intact ones rejoin it too.
            original.servers.shuffle(random);
            fork.servers.extend(original.servers.drain(1..));
        }
        self.choose(keep, &original, &fork, random)?;
        self.end_fork(start)
    }

    /// Volumes that were saved one after another can differ by a committed entry. If a quorum lacks it, the server that
    /// has it is on a side of its own.
    fn rejoin_conflicting(&mut self, servers: &[usize]) -> Result<()> {
        self.require("replication", "fork/not-replicated", 2.0 * RECOVERY + self.join_limit(), |run| {
            let result = run.try_write_to_all(servers)?.map(drop);
            for server in servers.iter().filter(|_| result.is_err()) {
                let state = run.cluster.workload.request(*server, "GET", "operator/autopilot/state", "");
                if state
                    .is_ok_and(|it| it.status != 200 && it.body.contains("acknowledged writes are missing"))
                {
                    drop(run.run_once(*server, REJOIN, "rejoin")?);
                }
            }
            Ok(result)
        })
    }

    fn recover_by_mistake(&mut self, servers: &[usize], keep: Keep, random: &mut impl Rng) -> Result<()> {
        let start = self.journal.now();
        let majority = self.cluster.others(servers);
        self.write_to_all(&self.cluster.all())?;
        // In the longer time, the majority may remove the silent servers.
        let duration = *[3.0, 3.0, RECOVERY].choose(random).expect("a duration");
        let (original, fork) = self.partitioned(servers, |run| {
            run.require_command(servers[0], RECOVER)?;
            run.wait(duration)?;
            Ok((run.side(&majority)?, run.side(servers)?))
        })?;
        self.meet(majority[0], servers[0])?;
        self.expect_wait(majority[0], servers[0])?;
        if random.random() {
            // Neither side can learn of the fence from the other again.
            self.partitioned(servers, |run| {
                run.inject(Action::Disk(DiskFault::PowerCut), &run.cluster.all(), 0.0)?;
                run.meet(majority[0], servers[0])
            })?;
        }
        let mut found = self.choose(keep, &original, &fork, random)?;
        // The clients went on writing to both sides until those met.
        let writes = self.cluster.workload.records.lock().set.clone();
        found.extend(self.write_to_all(&self.cluster.all())?);
        let acknowledged =
            writes.into_iter().filter(|it| it.acknowledged && it.sent > start).map(|it| it.key);
        self.expect_subset(&acknowledged.collect(), &found, "the cluster and all data that was set aside");
        self.end_fork(start)
    }

    fn side(&mut self, servers: &[usize]) -> Result<Side> {
        Ok(Side { servers: servers.to_vec(), keys: self.write_to_all(servers)? })
    }

    pub(super) fn meet(&mut self, a: usize, b: usize) -> Result<()> {
        self.wait(DISCOVERY + latency_allowance(&self.cluster))?;
        self.journal.count("checked/two-clusters");
        split_brain::check_pair(&self.cluster, a, b);
        Ok(())
    }

    /// Clients have used both sides, so neither is fenced. Both wait, and say so.
    pub(super) fn expect_wait(&mut self, a: usize, b: usize) -> Result<()> {
        self.require("wait", "fork/side-does-not-wait", RECOVERY, |run| {
            let serving = [a, b].into_iter().find(|it| !split_brain::is_waiting(&run.cluster, *it));
            Ok(serving.map_or(Ok(()), |it| Err(format!("{} does not wait", run.cluster.names(&[it])))))
        })?;
        self.require("alarm", split_brain::NO_ALARM, RECOVERY, |run| {
            Ok(split_brain::both_raise_alarm(&run.cluster, a, b))
        })
    }

    /// Continues with one side, and returns the keys that the other has set aside.
    fn choose(&mut self, keep: Keep, original: &Side, fork: &Side, random: &mut impl Rng) -> Result<Keys> {
        let (kept, other) = if keep == Keep::Original { (original, fork) } else { (fork, original) };
        let via = *kept.servers.choose(random).expect("a server");
        let earlier = self.set_aside(&other.servers);
        self.reunite(via, &other.servers)?;
        self.cluster.all().into_iter().try_for_each(|server| self.expect_keys(server, &kept.keys))?;
        let backups = self.set_aside(&other.servers);
        let mut found = Keys::new();
        if !earlier.is_subset(&backups) {
            self.journal.violation("fork/data-destroyed", format_args!("one of {earlier:?} was deleted"));
        }
        self.cluster.provision_spare(via, vec!["--bootstrap-expect=1".to_owned()])?;
        self.cluster.run_spare(false)?;
        for backup in backups.difference(&earlier) {
            self.require_command(SPARE, &format!("autopilot snapshot restore '{}'", backup.display()))?;
            found.extend(self.write_to_all(&[SPARE])?);
        }
        self.cluster.remove_spare()?;
        self.journal.count("checked/set-aside");
        let place = format!("the data that {} set aside", self.cluster.names(&other.servers));
        self.expect_subset(&other.keys, &found, &place);
        Ok(found)
    }

    fn set_aside(&self, servers: &[usize]) -> BTreeSet<PathBuf> {
        let entries = servers.iter().flat_map(|it| fs::read_dir(self.cluster.servers[*it].data()));
        let entries =
            entries.flatten().flatten().filter(|it| it.file_name().to_string_lossy().starts_with(SET_ASIDE));
        entries.map(|entry| entry.path().join("backup.snap")).collect()
    }

    /// Runs `keep` on a server unless only its side commits and no other waits, and then `rejoin` on the servers of the other side.
    pub(super) fn reunite(&mut self, kept: usize, others: &[usize]) -> Result<()> {
        let mut is_kept = false;
        self.require("keep", "fork/kept-side-stopped", 2.0 * RECOVERY, |run| {
            let mut result = run.try_write_to_all(&[kept])?.map(drop);
            if let Some(other) = others.iter().find(|it| {
                split_brain::is_waiting(&run.cluster, **it)
                    || split_brain::both_take_writes(&run.cluster, kept, **it)
            }) {
                result = Err(format!("{} waits, or takes writes too", run.cluster.names(&[*other])));
            }
            if result.is_err() && !is_kept {
                // This is refused if the side only lacks a leader for the moment.
                is_kept = run.run_once(kept, KEEP, "keep")?.is_ok();
            }
            Ok(result)
        })?;
        if let Some(other) = others.first().filter(|_| is_kept) {
            self.meet(kept, *other)?;
        }
        for server in others {
            self.require("rejoin", "fork/rejoin-refused", 2.0 * RECOVERY, |run| {
                run.run_once(*server, REJOIN, "rejoin")
            })?;
        }
        self.write_to_all(&[&[kept], others].concat())?;
        // A view from before could have a higher term than the side that continues.
        let now = self.journal.now();
        self.wait_until(RECOVERY, |run| run.cluster.roles.views.values().all(|view| view.at > now))?;
        self.cluster.roles.follow(kept);
        Ok(())
    }

    /// Exempts the time of two histories from the checks that assume one.
    fn end_fork(&mut self, from: Seconds) -> Result<()> {
        self.cluster.truth.forfeits.push(Forfeit { from, to: self.journal.now(), is_recovery: false });
        self.require_whole("healing/not-healthy")
    }

    /// Writes through the first server, and returns keys of the set that all of them have applied, including the new one.
    pub(super) fn write_to_all(&mut self, servers: &[usize]) -> Result<Keys> {
        let limit = RECOVERY + self.join_limit();
        self.require("replication", "fork/not-replicated", limit, |run| run.try_write_to_all(servers))
    }

    fn try_write_to_all(&mut self, servers: &[usize]) -> Result<Result<Keys, String>> {
        let key = format!("{SET_PREFIX}fork/{}", self.journal.micros());
        let response = self.cluster.workload.request(servers[0], "PUT", &format!("kv/{key}"), "x");
        if let Err(error) = response.and_then(|response| response.ok()) {
            return Ok(Err(format!("{} takes no write: {error}", self.cluster.names(&servers[..1]))));
        }
        self.retry(5.0, |run| {
            let listings = servers.iter().map(|server| {
                let keys = list_set(&run.cluster, *server, "stale").filter(|keys| keys.contains(&key));
                keys.ok_or_else(|| format!("{} does not apply {key}", run.cluster.names(&[*server])))
            });
            Ok(listings.reduce(|a, b| Ok(&a? & &b?)).expect("a server"))
        })
    }

    pub(super) fn expect_keys(&mut self, server: usize, expected: &Keys) -> Result<()> {
        let found = self.write_to_all(&[server])?;
        self.expect_subset(expected, &found, &self.cluster.names(&[server]));
        Ok(())
    }

    fn expect_subset(&self, expected: &Keys, found: &Keys, place: &str) {
        let missing = expected - found;
        if let Some(first) = missing.first() {
            let message =
                format!("{} committed writes are missing from {place}, first {first}", missing.len());
            self.journal.violation("fork/data-destroyed", message);
        }
    }

    fn run_once(&mut self, via: usize, script: &str, label: &str) -> Result<Result<String, String>> {
        let command = self.commands.spawn(&self.cluster, via, script, Some(label.to_owned()))?;
        self.join(command)
    }

    pub(super) fn require_command(&mut self, via: usize, script: &str) -> Result<()> {
        self.journal.note(format_args!("through {}: {script}", self.cluster.names(&[via])));
        self.require("fork-command", "fork/refused", RECOVERY, |run| run.insist(Some(via), script)).map(drop)
    }

    pub(super) fn require_whole(&mut self, code: &str) -> Result<()> {
        self.require("healing", code, 2.0 * RECOVERY, |run| {
            Ok(healing::deficiency(&run.cluster).map_or(Ok(()), Err))
        })
    }

    /// Ends the run with a violation unless an attempt succeeds within `limit`, because the rest depends on it.
    pub(super) fn require<T>(
        &mut self,
        check: &str,
        code: &str,
        limit: Seconds,
        attempt: impl FnMut(&mut Self) -> Result<Result<T, String>>,
    ) -> Result<T> {
        let result = self.retry(limit, attempt)?;
        self.record(check, code, result).ok_or_else(|| anyhow!(Ended))
    }
}
