//! Starts Raft on the data directory. Before that, it applies an operator's `detach` or `peers.json`. If the local
//! data is damaged, it is replaced with a copy from the cluster.

use std::io;
use std::path::Path;
use std::sync::Arc;

use autopilot_operator::Metrics;
use raft::internals::Repairs;
use raft::recovery::{self, RecoverError};
use raft::storage::{DataDirectory, LogOptions, SnapshotStore as _, StorageError};
use raft::transport::{TcpTransport, Transport};
use raft::{Configuration, EntryId, Executor, Raft, RaftBuilder, Server, ServerId, StateMachine};

use super::cluster_name;
use super::error::StartError;
use super::raft_port::SharedTransport;
use crate::cluster::peer_client::PeerClient;
use crate::config::AgentConfig;
use crate::machine::progress::Progress;
use crate::maintenance::recovery::detach::{self, DetachError};
use crate::maintenance::recovery::peers_file::{self, Survivor};
use crate::maintenance::repair::events::{Events, Repair};
use crate::maintenance::repair::record;
use crate::maintenance::repair::rejoin::{self, Damage};
use crate::maintenance::repair::short_log;
use crate::network::discovery::Discovery;
use crate::network::partition::Partition;
use crate::system::disk::budget::Budget;
use crate::system::disk::{evidence, volume};
use crate::system::files;
use crate::system::tasks::spawn_blocking;

pub(super) struct RaftStart {
    pub(super) config: AgentConfig,
    pub(super) cluster_name: Option<String>,
    pub(super) memory_budget: usize,
    pub(super) snapshot_schedule: Option<raft::SnapshotSchedule>,
    pub(super) id: ServerId,
    pub(super) transport: Arc<TcpTransport>,
    pub(super) partition: Arc<Partition>,
    pub(super) peers: PeerClient,
    pub(super) discovery: Arc<Discovery>,
    pub(super) budget: Arc<Budget>,
    pub(super) metrics: Metrics,
    pub(super) events: Events,
    /// Whether damaged data may be replaced with a copy from the cluster.
    pub(super) may_repair: bool,
    pub(super) progress: Arc<Progress>,
}

type Machine = Box<dyn StateMachine>;

/// Keeps the `peers.json` of a failed start from applying at a later one, as after a power cut, when no other server
/// responds to refuse it. Returns the error to report. It blocks.
pub(super) fn withdraw_peers_file(data_dir: &Path, error: StartError) -> StartError {
    let file = data_dir.join(recovery::PEERS_FILE);
    if !file.exists() {
        return match error {
            // Its message would say that the file was renamed.
            StartError::Recovery { path, cause: RecoverError::Storage(cause) } => {
                StartError::DataDir { path, cause }
            }
            error => error,
        };
    }
    let is_not_ours = matches!(
        error,
        StartError::OtherApplication { .. }
            | StartError::DataDir { cause: StorageError::Locked { .. } | StorageError::Foreign { .. }, .. }
    );
    // Two requests block each other until the operator removes one. Without this file, the next start would detach.
    if is_not_ours || detach::is_requested(data_dir) {
        return error;
    }
    if let Err(cause) = peers_file::withdraw(data_dir) {
        let text = format!(
            "{cause}; this start has failed, and a later one may apply the file unless you remove it"
        );
        let cause = StorageError::io("rename", file.display(), io::Error::new(cause.kind(), text));
        tracing::error!("the start has failed, and peers.json could not be renamed: {error}");
        return StartError::DataDir { path: data_dir.to_owned(), cause };
    }
    tracing::error!(
        "the start has failed, so peers.json is now {}, and the next start ignores it; to try again, rename it back",
        peers_file::REFUSED_FILE
    );
    error
}

impl RaftStart {
    pub(super) async fn run(self, directory: DataDirectory, machine: Machine) -> Result<Raft, StartError> {
        let path = &self.config.data_dir;
        let accepted = short_log::accept_if_forced(directory).await;
        let directory = accepted.map_err(|cause| StartError::DataDir { path: path.clone(), cause })?;
        let mut started = self.start(directory, machine).await;
        if let Err(
            StartError::Raft(raft::StartError::Storage(error))
            | StartError::Detach { cause: DetachError::Data(RecoverError::Storage(error)), .. }
            | StartError::Recovery { cause: RecoverError::Storage(error), .. },
        ) = &mut started
        {
            short_log::advise(error, path);
        }
        let raft = started?;
        if record::load(&self.config.data_dir).diverged.is_some() {
            Repairs(&raft).set_quarantined(true).await;
        }
        Ok(raft)
    }

    async fn start(&self, directory: DataDirectory, machine: Machine) -> Result<Raft, StartError> {
        let alone = self.progress.decide_alone();
        let (directory, machine) = if detach::is_requested(&self.config.data_dir) {
            let detached = self.detach(directory, machine).await;
            detached.map_err(|cause| StartError::Detach { path: self.config.data_dir.clone(), cause })?
        } else {
            (self.check_cluster_name(directory).await?, machine)
        };
        cluster_name::store(&self.config.data_dir, self.cluster_name.clone());
        let directory = self.check_peers_file(directory).await?;
        let (mut directory, machine) = self.apply_peers_file(directory, machine).await?;
        drop(alone);
        let failure = match self.builder(&mut directory, machine)?.try_start().await {
            Ok(raft) => return Ok(raft),
            Err(failure) => failure,
        };
        let damage = Damage::of(&failure.error, &self.config.data_dir).filter(|_| self.may_repair);
        let (Some(damage), Some(machine)) = (damage, failure.state_machine) else {
            return Err(failure.error.into());
        };
        let described = &damage.text;
        tracing::error!("{described}; asking the cluster for its data");
        let repaired = rejoin::run(
            &self.config,
            &self.discovery,
            &self.peers,
            &self.budget,
            directory,
            &self.id,
            &damage,
        )
        .await;
        let (mut directory, text) = repaired.map_err(|reason| StartError::Damaged {
            path: self.config.data_dir.clone(),
            damage: match evidence::list(&self.config.data_dir).last() {
                Some(path) => format!("{described} (damaged files were set aside in {})", path.display()),
                None => described.clone(),
            },
            obstacle: reason.text,
        })?;
        self.events.report(Repair::Rejoined, &format!("{described}; {text}"));
        Ok(self.builder(&mut directory, machine)?.start().await?)
    }

    fn builder(&self, directory: &mut DataDirectory, machine: Machine) -> Result<RaftBuilder, StartError> {
        let failed = |cause| StartError::DataDir { path: self.config.data_dir.clone(), cause };
        let mut builder = Raft::builder(self.id.clone(), machine);
        if let Some((cluster, successor)) = record::stored_fence(&self.config.data_dir) {
            builder = builder.superseded(cluster, successor);
        }
        if let Some(schedule) = self.snapshot_schedule {
            builder = builder.snapshot_schedule(schedule);
        }
        Ok(builder
            .config(crate::system::memory::fit_raft(self.config.raft.clone(), self.memory_budget))
            .meeting_timeout(crate::maintenance::recovery::meeting::PATIENCE)
            .log_store(directory.log(volume::log_options(directory.path())).map_err(failed)?)
            .snapshots(directory.snapshots(self.config.raft.snapshots_retained).map_err(failed)?)
            .transport(SharedTransport::new(Arc::clone(&self.transport), Arc::clone(&self.partition)))
            .executor(Executor::threads().with_recorder(self.metrics.clone())))
    }

    fn not_recovered(&self, cause: RecoverError) -> StartError {
        StartError::Recovery { path: self.config.data_dir.clone(), cause }
    }

    /// Returns the last entry and the latest configuration.
    async fn last_stored(
        &self,
        mut directory: DataDirectory,
    ) -> Result<(DataDirectory, EntryId, Configuration), RecoverError> {
        let retained = self.config.raft.snapshots_retained;
        let read = move || {
            let (last, configuration) = recovery::last_stored(
                &mut directory.log(LogOptions::default())?,
                &directory.snapshots(retained)?,
            )?;
            Ok((directory, last, configuration))
        };
        spawn_blocking(read).await.expect("reading the disk does not panic")
    }

    fn is_at_member_address(&self, configuration: &Configuration) -> bool {
        configuration.server(&self.id).is_some_and(|own| own.address == self.transport.local_address())
    }

    /// Refuses a copy that is meant for another cluster, before it can contact the original one. A member may change
    /// its `cluster_name` or its address, but not both at once.
    async fn check_cluster_name(&self, directory: DataDirectory) -> Result<DataDirectory, StartError> {
        let (path, configured) = (self.config.data_dir.clone(), self.cluster_name.clone());
        let Some(stored) = cluster_name::load(&path).filter(|stored| stored.name != configured) else {
            return Ok(directory);
        };
        match self.last_stored(directory).await {
            Ok((directory, _, members)) if members.is_empty() || self.is_at_member_address(&members) => {
                Ok(directory)
            }
            Err(RecoverError::Storage(cause)) if !cause.is_damage() => {
                Err(StartError::DataDir { path, cause })
            }
            // The copy of a running server may look damaged, and a repair would make it a member.
            _ => Err(StartError::OtherClusterName { path, stored: stored.name, configured }),
        }
    }

    async fn detach(
        &self,
        directory: DataDirectory,
        mut machine: Machine,
    ) -> Result<(DataDirectory, Machine), DetachError> {
        if self.config.data_dir.join(recovery::PEERS_FILE).exists() {
            return Err(DetachError::PeersFile);
        }
        let (mut directory, _, members) = self.last_stored(directory).await?;
        if members.is_empty() {
            return Err(DetachError::NoData);
        }
        if self.is_at_member_address(&members)
            && let Some(peer) =
                peers_file::furthest_survivor(&self.config, &self.discovery, &self.peers, &members).await
        {
            return Err(DetachError::Member { peer: peer.name });
        }
        if record::load(&self.config.data_dir).diverged.is_some() {
            tracing::warn!(
                "detaching the copy of a quarantined server, whose state differs from its cluster's"
            );
        }
        let own = Server::voter(self.id.clone(), self.transport.local_address());
        let retained = self.config.raft.snapshots_retained;
        let apply =
            move || detach::apply(&mut directory, retained, &mut machine, own).map(|()| (directory, machine));
        spawn_blocking(apply).await.expect("reading the disk does not panic")
    }

    /// Refuses to apply `peers.json` if another surviving server leads, or has entries that would be lost.
    async fn check_peers_file(&self, directory: DataDirectory) -> Result<DataDirectory, StartError> {
        let path = self.config.data_dir.clone();
        if !path.join(recovery::PEERS_FILE).exists() {
            return Ok(directory);
        }
        let (directory, own, configuration) =
            self.last_stored(directory).await.map_err(|cause| self.not_recovered(cause))?;
        // A server without data has no cluster id by which to recognize its peers, and its recovery fails anyway.
        if configuration.is_empty() {
            return Ok(directory);
        }
        let fences = directory.snapshots(self.config.raft.snapshots_retained).and_then(|it| it.load_fence());
        let fences = fences.map_err(|cause| self.not_recovered(cause.into()))?;
        if configuration.cluster().is_some_and(|own| fences.is_chosen_against(own)) {
            return Err(StartError::ChosenAgainst { path });
        }
        match peers_file::furthest_survivor(&self.config, &self.discovery, &self.peers, &configuration).await
        {
            // Without a cluster id, the leader may be a survivor that has been recovered already.
            Some(Survivor { name, leads: true, .. }) if configuration.cluster().is_some() => {
                Err(StartError::QuorumExists { path, leader: name })
            }
            Some(Survivor { name, last, .. })
                if last > own && !path.join(peers_file::FORCE_FILE).exists() =>
            {
                Err(StartError::SurvivorAhead { path, own, name, theirs: last })
            }
            _ => Ok(directory),
        }
    }

    async fn apply_peers_file(
        &self,
        mut directory: DataDirectory,
        mut machine: Machine,
    ) -> Result<(DataDirectory, Machine), StartError> {
        let retained = self.config.raft.snapshots_retained;
        let id = self.id.clone();
        let recover = move || {
            let recovery = recovery::recover_from_file(
                &mut directory,
                &id,
                LogOptions::default(),
                retained,
                &mut machine,
            )?;
            // It must not affect a later recovery.
            let force = directory.path().join(peers_file::FORCE_FILE);
            files::remove(&force).map_err(|error| StorageError::io("remove", force.display(), error))?;
            Ok((directory, machine, recovery))
        };
        let recovered = spawn_blocking(recover).await.expect("reading the disk does not panic");
        let (directory, machine, recovery) = recovered.map_err(|cause| self.not_recovered(cause))?;
        if let Some(recovery) = recovery {
            self.events.report_as(
                Repair::Recovered,
                "operator",
                &format!("applied and removed {}: {recovery}", recovery::PEERS_FILE),
            );
        }
        Ok((directory, machine))
    }
}
