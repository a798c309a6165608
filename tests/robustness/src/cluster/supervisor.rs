//! Keeps the servers, their disks and their network in the condition that the current faults describe.

use std::collections::VecDeque;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Error, Result};
use live_tests::faults::network::{Effect, Rule};
use live_tests::faults::syscalls::SyscallFaults;
use nix::sys::signal::Signal;

use super::roles::Roles;
use super::server::{Server, grant};
use super::site::{SPARE, Site, Spare, UNUSED_HOSTS};
use super::truth::{Fault, Integrity, ServerTruth, Truth};
use crate::journal::{Journal, Seconds};
use crate::label::label;
use crate::plan::{Action, Address, ApplyFault, BackupFault, DiskFault, ProcessFault, Release, Shape};
use crate::workload::{self, Workload};

pub(crate) struct Cluster {
    pub(crate) shape: Shape,
    pub(crate) journal: Arc<Journal>,
    pub(crate) workload: Arc<Workload>,
    pub(crate) servers: Vec<Server>,
    pub(crate) site: Site,
    pub(crate) roles: Roles,
    pub(crate) truth: Truth,
    pub(crate) faults: Vec<Fault>,
    spare: Option<Spare>,
    replacements: u32,
    /// The hosts of the network that no server uses, the longest unused first.
    unused_hosts: VecDeque<usize>,
}

impl Cluster {
    /// Sets up the voters. They start at the first [`Cluster::supervise`].
    pub(crate) fn create(shape: &Shape, programs: &Path, journal: Arc<Journal>) -> Result<Self> {
        let site = Site::install(shape, programs)?;
        // This creates the CA, which the clients need.
        let first = site.provision(0, "n1".to_owned(), journal.dir())?;
        let workload =
            Workload::new(Arc::clone(&journal), shape.clone(), &site.access).map_err(Error::msg)?;
        workload.moved.lock().insert(SPARE, site.spare_host());
        let mut cluster = Self {
            shape: shape.clone(),
            journal,
            workload: Arc::new(workload),
            servers: Vec::new(),
            site,
            roles: Roles::default(),
            truth: Truth::default(),
            faults: Vec::new(),
            spare: None,
            replacements: 0,
            unused_hosts: (shape.servers() + 1..).take(UNUSED_HOSTS).collect(),
        };
        cluster.push(first)?;
        (1..shape.voters).try_for_each(|_| cluster.add())?;
        Ok(cluster)
    }

    pub(crate) fn add(&mut self) -> Result<()> {
        let index = self.servers.len();
        self.push(self.site.provision(index, format!("n{}", index + 1), self.journal.dir())?)
    }

    fn push(&mut self, mut server: Server) -> Result<()> {
        let index = self.servers.len();
        server.bootstraps = index < self.shape.voters;
        server.release =
            self.shape.release.filter(|_| index < self.shape.servers()).unwrap_or(Release::Current);
        self.servers.push(server);
        self.truth.servers[index].impaired = self.now();
        workload::start_on(&self.workload, index);
        self.apply_faults()
    }

    /// Destroys a server, and sets up an empty one at its address.
    pub(crate) fn replace(&mut self, index: usize) -> Result<()> {
        self.servers[index].kill();
        self.replacements += 1;
        let name = format!("n{}-{}", index + 1, self.replacements);
        self.journal.note(format_args!("{name} replaces {}", self.servers[index].name));
        self.servers[index] = self.site.provision(self.workload.host(index), name, self.journal.dir())?;
        self.truth.servers[index] =
            ServerTruth { impaired: self.now(), up: self.now(), ..ServerTruth::default() };
        self.roles.views.remove(&index);
        self.truth.onset = self.now();
        self.apply_faults()
    }

    /// Destroys a server, and sets up an empty one in its zone.
    pub(crate) fn replace_at(&mut self, address: Address, index: usize) -> Result<()> {
        if address == Address::New {
            self.unused_hosts.push_back(self.workload.host(index));
            self.workload.moved.lock().insert(index, self.unused_hosts.pop_front().expect("an unused host"));
        }
        self.replace(index)
    }

    /// Sets up the spare with the name of a server, and returns the path of its data directory.
    pub(crate) fn provision_spare(&mut self, original: usize, flags: Vec<String>) -> Result<PathBuf> {
        let name = format!("spare-{}", self.journal.micros() / 1000);
        let original = self.names(&[original]);
        self.journal.note(format_args!("{name} has the name {original}, and the flags {flags:?}"));
        let server = self.site.provision_spare(name, &original, self.journal.dir())?;
        Ok(self
            .spare
            .insert(Spare { server, original, flags, runs: false, is_connected: false })
            .server
            .data())
    }

    /// Keeps the spare running, and connects it to the servers or cuts it off.
    pub(crate) fn run_spare(&mut self, is_connected: bool) -> Result<()> {
        self.journal.note(if is_connected { "the spare runs, connected" } else { "the spare runs, cut off" });
        let spare = self.spare.as_mut().expect("the spare is provisioned");
        spare.runs = true;
        spare.is_connected = is_connected;
        self.apply_faults()
    }

    pub(crate) fn remove_spare(&mut self) -> Result<()> {
        if let Some(mut spare) = self.spare.take() {
            spare.server.kill();
        }
        self.apply_faults()
    }

    /// The non-voters are listed only once they exist, because a bootstrap waits for every address.
    pub(crate) fn join_flags(&self) -> Vec<String> {
        (0..self.servers.len().clamp(self.shape.voters, self.shape.servers()))
            .map(|peer| format!("--join={}", self.workload.address(peer)))
            .collect()
    }

    pub(crate) fn now(&self) -> Seconds {
        self.journal.now()
    }

    pub(crate) fn all(&self) -> Vec<usize> {
        (0..self.servers.len()).collect()
    }

    pub(crate) fn others(&self, servers: &[usize]) -> Vec<usize> {
        self.all().into_iter().filter(|server| !servers.contains(server)).collect()
    }

    pub(crate) fn names(&self, servers: &[usize]) -> String {
        let name = |server: &usize| if *server == SPARE { "the spare" } else { &*self.servers[*server].name };
        Vec::from_iter(servers.iter().map(name)).join(" ")
    }

    /// Returns since when a server has not acknowledged a write.
    pub(crate) fn served(&self, server: usize) -> Seconds {
        self.workload.records.lock().acknowledged_by(server)
    }

    /// Returns the server of the latest cluster that acknowledged a write last.
    pub(crate) fn serving(&self) -> usize {
        let current = self.all().into_iter().filter(|server| !self.roles.left_behind().contains(server));
        current.max_by(|a, b| self.served(*a).total_cmp(&self.served(*b))).unwrap_or(0)
    }

    /// Returns the voters whose disks are no worse than `worst`.
    pub(crate) fn voters_with(&self, worst: Integrity) -> Vec<usize> {
        self.roles
            .voters()
            .into_iter()
            .filter(|voter| self.truth.servers[*voter].integrity <= worst)
            .collect()
    }

    pub(crate) fn is_majority(&self, voters: usize) -> bool {
        2 * voters > self.roles.latest.voters.len()
    }

    pub(crate) fn has(&self, server: usize, test: impl Fn(&Fault) -> bool) -> bool {
        self.faults.iter().any(|fault| fault.servers.contains(&server) && test(fault))
    }

    /// Returns the time in which a running server finds and repairs damage: two passes over its files.
    pub(crate) fn repair_time(&self, server: usize) -> Seconds {
        let files = live_tests::faults::files::walk(&self.servers[server].data());
        let bytes: u64 = files.iter().filter_map(|path| Some(path.metadata().ok()?.len())).sum();
        10.0 + 2.0 * (30.0 + (bytes >> 20) as f64 / 4.0)
    }

    pub(crate) fn begin(&mut self, fault: Fault) -> Result<()> {
        let now = self.now();
        if fault.action == Action::Disk(DiskFault::PowerCut) {
            // All of them stop at the same moment, and none sees its disk fail.
            fault.servers.iter().for_each(|server| self.servers[*server].signal(Signal::SIGSTOP));
        }
        for server in &fault.servers {
            let server = &mut self.servers[*server];
            match fault.action {
                Action::Process(ProcessFault::Kill) => server.kill(),
                Action::Process(ProcessFault::Stop) => server.stop(now),
                Action::Disk(DiskFault::PowerCut) => server.cut_power()?,
                Action::Disk(DiskFault::Full(megabytes)) => server.disk.fill(megabytes * 1_000_000)?,
                _ => {}
            }
        }
        if let (Action::Backup(BackupFault::VolumeFull), Some(volume)) =
            (fault.action, &self.site.backup_volume)
        {
            volume.fill(0)?;
        }
        self.truth.onset = now;
        self.intensify_around(fault.action);
        self.faults.push(fault);
        self.update_truth();
        self.apply_faults()
    }

    /// Ends the faults whose time is up.
    pub(crate) fn expire_faults(&mut self) -> Result<()> {
        let now = self.now();
        while let Some(position) = self.faults.iter().position(|fault| fault.until <= now) {
            self.end(position)?;
        }
        Ok(())
    }

    pub(crate) fn end(&mut self, position: usize) -> Result<()> {
        let Fault { action, servers, .. } = self.faults.remove(position);
        self.journal.note(format_args!("end of {} on {}", action.label(), self.names(&servers)));
        self.intensify_around(action);
        for server in servers {
            match action {
                _ if self.has(server, |other| other.action.label() == action.label()) => {}
                Action::Disk(DiskFault::Full(_)) => self.servers[server].disk.unfill()?,
                Action::Backup(BackupFault::VolumeFull) => {
                    self.site.backup_volume.iter().try_for_each(|volume| volume.unfill())?;
                }
                Action::File(..) => grant(&self.servers[server].data()),
                _ => {}
            }
        }
        self.apply_faults()
    }

    /// These faults can leave a deposed leader serving.
    fn intensify_around(&self, action: Action) {
        if matches!(
            action,
            Action::Network(..) | Action::Process(ProcessFault::Pause) | Action::Disk(DiskFault::Hung)
        ) {
            self.workload.intensify();
        }
    }

    fn rules(&self) -> Vec<Rule> {
        let effect = Effect::Delay(self.shape.round_trip_ms / 2);
        let servers = self.servers.len();
        let pairs =
            (0..servers).flat_map(|from| (0..servers).map(move |to| Rule { from, to, port: None, effect }));
        let distance = pairs.filter(|_| self.shape.round_trip_ms > 0);
        distance.chain(self.faults.iter().flat_map(|fault| fault.rules.clone())).collect()
    }

    /// Returns whether two of these servers have a longer round trip than the default settings support.
    pub(crate) fn are_too_distant(&self, servers: &[usize]) -> bool {
        super::truth::are_too_distant(&self.rules(), servers)
    }

    fn apply_faults(&mut self) -> Result<()> {
        self.truth.changed = self.now();
        let host = |server| self.workload.host(server);
        let mut rules = self.rules();
        if self.spare.as_ref().is_some_and(|spare| !spare.is_connected) {
            let links = self.all().into_iter().flat_map(|server| [(server, SPARE), (SPARE, server)]);
            rules.extend(links.map(|(from, to)| Rule { from, to, port: None, effect: Effect::DropAll }));
        }
        let rules = rules.into_iter().map(|it| Rule { from: host(it.from), to: host(it.to), ..it });
        self.site.network.set_rules(rules);
        for (index, server) in self.servers.iter().enumerate() {
            let mut syscalls =
                SyscallFaults { sync_delay_ms: self.shape.sync_ms, ..SyscallFaults::default() };
            let mut upload = "true";
            for fault in self.faults.iter().filter(|fault| fault.servers.contains(&index)) {
                match fault.action {
                    Action::Disk(DiskFault::Slow(delay)) => {
                        syscalls.sync_delay_ms = syscalls.sync_delay_ms.max(delay);
                    }
                    Action::Disk(DiskFault::Hung) => syscalls.sync_delay_ms = u32::MAX,
                    Action::Disk(DiskFault::IoErrors) => syscalls.io_errors = true,
                    Action::Process(ProcessFault::Clock(offset)) => syscalls.clock_offset_s = offset,
                    Action::Backup(BackupFault::CommandFails) => upload = "false",
                    Action::Backup(BackupFault::CommandHangs) => upload = "sleep infinity </dev/null",
                    _ => {}
                }
            }
            server.syscalls.set(syscalls)?;
            for fault in [ApplyFault::Hang, ApplyFault::Slow] {
                let file = server.control.join(label(&fault));
                match (self.has(index, |it| it.action == Action::Apply(fault)), file.exists()) {
                    (true, false) => fs::write(file, "")?,
                    (false, true) => fs::remove_file(file)?,
                    _ => {}
                }
            }
            server.configure(&self.site.configuration(server, upload))?;
        }
        Ok(())
    }

    /// Starts, pauses and reaps the processes, and brings the roles and the ground truth up to date.
    pub(crate) fn supervise(&mut self) -> Result<()> {
        let now = self.now();
        for index in self.all() {
            if let Some(status) = self.servers[index].reap(now, self.shape.shutdown_wait_s().into()) {
                let server = &self.servers[index];
                if status.success() {
                    self.journal.note(format_args!("{} stopped", server.name));
                } else if server.failed_exits <= 2 {
                    let how = if server.failed_exits == 1 { "failed" } else { "keeps failing" };
                    self.journal.count("state/failed-exit");
                    self.journal.note(format_args!(
                        "{} {how} ({status}): {}",
                        server.name,
                        server.last_complaint()
                    ));
                }
            }
            if self.servers[index].is_due(now) && !self.has(index, |fault| fault.action.keeps_down()) {
                *self.workload.records.lock().starts.entry(index).or_default() += 1;
                let command = self.site.server_command(
                    index,
                    self.workload.host(index),
                    &self.join_flags(),
                    &self.servers[index],
                );
                self.servers[index].start(command, now)?;
            }
            let [paused, little_cpu, few_files] =
                [ProcessFault::Pause, ProcessFault::LittleCpu, ProcessFault::FewFiles]
                    .map(|fault| self.has(index, |it| it.action == Action::Process(fault)));
            // Little CPU is a short turn now and then, as under a cgroup's quota. A cgroup would outlive a killed run.
            self.servers[index].set_paused(paused || (little_cpu && rand::random_ratio(4, 5)));
            // A server raises its own limit when it starts.
            let has_started = now > self.servers[index].started + 1.0;
            self.servers[index].set_few_files(few_files && has_started);
        }
        if let Some(spare) = self.spare.as_mut().filter(|spare| spare.runs) {
            spare.server.reap(now, 0.0);
            if spare.server.is_due(now) {
                let command = self.site.spare_command(spare);
                spare.server.start(command, now)?;
            }
        }
        self.update_roles();
        self.update_truth();
        Ok(())
    }

    fn update_roles(&mut self) {
        let mut views = self.workload.records.lock().views.clone();
        views.retain(|index, view| view.name == self.servers[*index].name);
        let before = self.roles.latest.clone();
        self.roles.update(views);
        let after = &self.roles.latest;
        let state = match () {
            () if before.cluster != after.cluster && !before.cluster.is_empty() => {
                self.truth.recovered = self.now();
                "recovery"
            }
            () if !after.leads => return,
            () if before.term != after.term || !before.leads => "election",
            () if before.voters.len() > after.voters.len() => "fewer-voters",
            () if before.voters.len() < after.voters.len() => "more-voters",
            () if before.voters != after.voters => "swap",
            () if before.configuration_index != after.configuration_index => "other-membership-change",
            () => return,
        };
        self.journal.count(format!("state/{state}"));
        self.journal.note(self.roles.describe());
    }

    fn update_truth(&mut self) {
        let now = self.now();
        self.truth.observe_links(&self.rules(), now);
        // A server that waits before it stops becomes a fault only when it exits.
        if self.servers.iter().any(Server::is_stopping) {
            self.truth.onset = now;
            self.truth.changed = now;
        }
        for fault in &self.faults {
            self.truth.faulty = now;
            if !fault.action.keeps_down() {
                self.truth.gray = now;
            }
            if matches!(fault.action, Action::Disk(DiskFault::Full(_))) {
                self.truth.filled = Some(now);
            }
        }
        for (index, server) in self.servers.iter().enumerate() {
            let mut truth = self.truth.servers[index].clone();
            let is_impaired = self.has(index, Fault::impairs) || server.is_stopping();
            if is_impaired || server.pid().is_none() || now > self.served(index) + 20.0 {
                truth.unable_to_repair = now;
            }
            if truth.integrity != Integrity::Intact && now > truth.unable_to_repair + self.repair_time(index)
            {
                self.journal.note(format_args!("{} has had time to repair its files", server.name));
                truth.integrity = Integrity::Intact;
            }
            if truth.integrity != Integrity::Intact {
                self.truth.faulty = now;
                self.truth.gray = now;
            }
            let is_diverged = self.roles.views.get(&index).is_some_and(|view| view.diverged);
            truth.diverged |= is_diverged;
            if is_impaired || is_diverged || truth.integrity != Integrity::Intact {
                truth.impaired = now;
            }
            if !self.has(index, |fault| fault.action.keeps_down()) || server.pid().is_some() {
                truth.up = now;
            }
            self.truth.servers[index] = truth;
        }
    }
}
