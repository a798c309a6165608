//! Takes scheduled backups.
//!
//! The leader takes each one. Every other server that has backups configured waits up to half an interval longer, and
//! steps in if the leader has not: the leader's disk may be full, or it may have no backup settings.
//!
//! A backup is then delivered: passed to the optional shell command `backup.command`, for example to upload it.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use autopilot_operator::api::repair::Backup;
use autopilot_operator::clock::unix_ms;
use autopilot_operator::http::{ApiError, Call, Endpoint, Permission, Place, Reply, Routes};
use axum::http::Method;
use futures_util::future::join_all;
use parking_lot::Mutex;
use raft::Role;

use super::status::BackupStatus;
use super::{archive, command, directory};
use crate::config::BackupConfig;
use crate::files;
use crate::membership::Membership;
use crate::peer_client::cluster_of;

/// The file in the data directory that holds the latest known backup.
const FILE: &str = "last-backup";
/// The route on which a server announces its backup to the other members.
const PATH: &str = "/v1/agent/last-backup";
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(2);
const TICK: Duration = Duration::from_millis(250);
/// The longest pause after a failure, and the minimum timeout of `backup.command`.
const MINUTE: Duration = Duration::from_secs(60);

pub(crate) struct Schedule {
    /// This server's id, settings and Raft handle.
    membership: Arc<Membership>,
    config: Mutex<Option<BackupConfig>>,
    status: Mutex<BackupStatus>,
}

impl std::fmt::Debug for Schedule {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Schedule").field("status", &self.status).finish_non_exhaustive()
    }
}

impl Schedule {
    pub(crate) fn new(membership: Arc<Membership>, config: Option<BackupConfig>) -> Self {
        let last = files::read_record(&membership.config.data_dir.join(FILE));
        let schedule = Self {
            membership,
            config: Mutex::default(),
            status: Mutex::new(BackupStatus { last, ..BackupStatus::default() }),
        };
        schedule.configure(config);
        schedule
    }

    /// Returns whether the settings changed.
    pub(crate) fn configure(&self, config: Option<BackupConfig>) -> bool {
        let (mut current, mut status) = (self.config.lock(), self.status.lock());
        if *current == config {
            return false;
        }
        let interval = config.as_ref().map_or(0, |config| config.interval.as_millis());
        (status.interval_ms, status.since_unix_ms) = (u64::try_from(interval).unwrap_or(u64::MAX), unix_ms());
        (status.failure, *current) = (None, config);
        true
    }

    pub(crate) fn status(&self) -> BackupStatus {
        self.status.lock().clone()
    }

    fn cluster(&self) -> String {
        cluster_of(&self.membership.raft).map_or_else(|| "none".to_owned(), |cluster| cluster.to_string())
    }

    /// Remembers a backup if it is the latest.
    pub(crate) async fn record_backup(&self, backup: Option<Backup>) {
        let changed = self.status.lock().record_backup(backup, &self.cluster(), unix_ms());
        if let Some(last) = self.status().last.filter(|_| changed) {
            let path = self.membership.config.data_dir.join(FILE);
            // Without the file, the next start may take one backup too many.
            let _ = files::unblock(move || files::write_record(&path, &last)).await;
        }
    }

    /// Sends a new backup's record to the other members, so that the schedule outlives this server. A member that misses
    /// it learns of the backup when it next queries the others.
    async fn announce(&self, backup: &Backup) {
        let Membership { raft, peers, id: own, .. } = &*self.membership;
        let configuration = raft.configuration().configuration;
        let requests = configuration.all_servers().filter(|server| server.id != *own).map(async |server| {
            let peer = self.membership.live_peer(&server.id)?;
            peers.call::<()>(cluster_of(raft), &peer, Method::PUT, PATH, backup).await.ok()
        });
        let _ = tokio::time::timeout(ANNOUNCE_TIMEOUT, join_all(requests)).await;
    }

    /// Returns the route that receives the announcements of other members.
    pub(crate) fn endpoints(self: &Arc<Self>) -> Vec<Endpoint> {
        let record = async |schedule: Arc<Self>, call: Arc<Call>| {
            let backup = serde_json::from_slice(&call.body)
                .map_err(|error| ApiError::BadRequest(format!("Invalid backup record: {error}")))?;
            schedule.record_backup(Some(backup)).await;
            Ok(Reply::json(&call, &()))
        };
        Routes::new(Arc::clone(self))
            .route(Method::PUT, PATH, Place::Local, Permission::Server, record)
            .finish()
    }

    /// How much longer than the leader this server waits; `None` if it is not a member.
    fn delay(&self, interval: Duration) -> Option<Duration> {
        let metrics = self.membership.raft.current_metrics();
        let servers = metrics.configuration.servers();
        let position = servers.iter().position(|server| server.id == self.membership.id)?;
        let to_u32 = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
        Some(match metrics.role {
            Role::Leader => Duration::ZERO,
            _ => interval / 4 + interval / 4 / to_u32(servers.len()) * to_u32(position),
        })
    }

    /// Runs until the server stops. `others` queries the other members for their backup status.
    pub(crate) async fn run<F: Future<Output = Vec<BackupStatus>>>(self: Arc<Self>, others: impl Fn() -> F) {
        let mut undelivered = None;
        loop {
            tokio::time::sleep(TICK).await;
            let Some(config) = self.config.lock().clone() else { continue };
            let Some(delay) = self.delay(config.interval) else { continue };
            self.record_backup(None).await;
            // Without a quorum the state may be out of date. The read also fails if the state differs from the
            // majority's.
            if !self.status().is_due(unix_ms(), delay)
                || self.membership.raft.linearizable_read().await.is_err()
            {
                continue;
            }
            let mut is_running_elsewhere = false;
            for other in others().await {
                is_running_elsewhere |= other.is_running;
                self.record_backup(other.last).await;
            }
            let (status, now) = (self.status(), unix_ms());
            if !status.is_due(now, delay) {
                continue;
            }
            // Wait for the other server's backup, but not forever, because that server may hang.
            if is_running_elsewhere && status.age(now) < config.interval * 7 / 4 {
                tokio::time::sleep((config.interval / 16).min(MINUTE)).await;
                continue;
            }
            self.attempt(&config, &mut undelivered).await;
        }
    }

    async fn attempt(&self, config: &BackupConfig, undelivered: &mut Option<Backup>) {
        self.status.lock().is_running = true;
        let result = self.take_and_deliver(config, undelivered).await;
        if let Ok(backup) = &result {
            tracing::info!(file = backup.file, bytes = backup.size, "took a backup");
            // The others learn of it first, so that a backup that this server reports is known after a failover.
            self.announce(backup).await;
            self.record_backup(Some(backup.clone())).await;
        }
        {
            let mut status = self.status.lock();
            (status.is_running, status.failure) =
                (false, result.as_ref().err().map(|text| (unix_ms(), text.clone())));
        }
        if let Err(error) = result {
            tracing::error!("the scheduled backup failed: {error}");
            tokio::time::sleep((config.interval / 4).min(MINUTE)).await;
        }
    }

    /// If `backup.command` fails, the backup is kept in `undelivered`. The next attempt passes the same file again, so
    /// that retries do not push older backups out of the directory.
    async fn take_and_deliver(
        &self,
        config: &BackupConfig,
        undelivered: &mut Option<Backup>,
    ) -> Result<Backup, String> {
        let is_current = |backup: &Backup| {
            let age = Duration::from_millis(unix_ms().saturating_sub(backup.time_unix_ms));
            age < config.interval && PathBuf::from(&backup.file).exists()
        };
        let backup = match undelivered.take().filter(is_current) {
            Some(backup) => backup,
            None => self.take(config).await?,
        };
        if let Some(command) = &config.command
            && let Err(error) = command::run(
                command,
                backup.file.as_ref(),
                &self.membership.config.data_dir,
                config.interval.max(MINUTE),
            )
            .await
        {
            let text = format!("backup.command failed for {}: {error}", backup.file);
            *undelivered = Some(backup);
            return Err(text);
        }
        Ok(backup)
    }

    async fn take(&self, config: &BackupConfig) -> Result<Backup, String> {
        let mut backup = Backup::default();
        (backup.time_unix_ms, backup.cluster) = (unix_ms(), self.cluster());
        let snapshot =
            archive::open_current(&self.membership.raft).await.map_err(|error| error.to_string())?;
        (backup.index, backup.node) = (snapshot.0.last.index.0, self.membership.config.node_name.clone());
        let (membership, settings, cluster, time) =
            (Arc::clone(&self.membership), config.clone(), backup.cluster.clone(), backup.time_unix_ms);
        let added =
            files::unblock(move || directory::add(&membership, &settings, snapshot, &cluster, time)).await;
        let (path, size) = added.map_err(|error| format!("{}: {error}", config.dir.display()))?;
        (backup.file, backup.size) = (path.display().to_string(), size);
        Ok(backup)
    }
}
