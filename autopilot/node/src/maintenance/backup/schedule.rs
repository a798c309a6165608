//! Takes scheduled backups.
//!
//! The leader takes each one. Every other server that has backups configured waits up to half an interval longer, and
//! steps in if the leader has not: the leader's disk may be full, or it may have no backup settings.
//!
//! An attempt is *slow* after a minute plus a second per MiB of state, and fails once it has also outlasted the interval. A
//! reload starts a slow or failed attempt again, and any attempt if the settings have changed. With a new `dir` or `command`,
//! the server takes a backup at once.

use std::sync::Arc;
use std::time::Duration;

use autopilot_operator::api::repair::Backup;
use autopilot_operator::http::{ApiError, Call, Endpoint, Permission, Place, Reply, Routes};
use autopilot_operator::internals::unix_ms;
use axum::http::Method;
use futures_util::future::join_all;
use parking_lot::Mutex;
use raft::Role;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::attempt::{Attempts, update_position};
use super::directory::{Directory, cluster_name};
use crate::cluster::client::ClusterClient;
use crate::cluster::peer_client::cluster_of;
use crate::cluster::replica::Replica;
use crate::cluster::reports::backup_status::BackupStatus;
use crate::config::BackupConfig;
use crate::system::files;
use crate::system::ticks;

/// The file in the data directory that holds the latest known backup.
const FILE: &str = "last-backup";
/// The route on which a server announces its backup to the other members.
const PATH: &str = "/v1/agent/last-backup";
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(2);
const TICK: Duration = Duration::from_millis(250);
/// The longest pause after a failure, and the time after which the backup of a small state is slow.
const MINUTE: Duration = Duration::from_secs(60);
/// A backup is slow below this rate.
const BYTES_PER_SECOND_MIN: u64 = 1 << 20;
/// When a backup is overdue for all servers at once, each follower waits this much longer than the one before.
const STAGGER: Duration = Duration::from_secs(5);

pub(crate) struct Schedule {
    replica: Arc<Replica>,
    cluster_name: Option<String>,
    /// Each update cancels the current attempt.
    config: watch::Sender<Option<BackupConfig>>,
    status: Mutex<BackupStatus>,
}

impl std::fmt::Debug for Schedule {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Schedule").field("status", &self.status).finish_non_exhaustive()
    }
}

impl Schedule {
    pub(crate) fn new(
        replica: Arc<Replica>,
        config: Option<BackupConfig>,
        cluster_name: Option<String>,
    ) -> Self {
        let last = files::read_record(&replica.config.data_dir.join(FILE));
        let schedule = Self {
            replica,
            cluster_name,
            config: watch::Sender::default(),
            status: Mutex::new(BackupStatus { last, ..BackupStatus::default() }),
        };
        schedule.configure(config);
        schedule
    }

    /// Returns whether the settings changed. If they did not, only a slow or failed attempt starts again: the operator
    /// may have fixed a script, but renewing a certificate must not interrupt an upload.
    pub(crate) fn configure(&self, config: Option<BackupConfig>) -> bool {
        let mut status = self.status.lock();
        if *self.config.borrow() == config {
            self.config.send_if_modified(|_| status.is_slow || status.failure.is_some());
            return false;
        }
        let interval = config.as_ref().map_or(0, |config| config.interval.as_millis());
        status.interval_ms = u64::try_from(interval).unwrap_or(u64::MAX);
        status.since_unix_ms = unix_ms();
        status.failure = None;
        status.shortage = None;
        self.config.send_replace(config);
        true
    }

    pub(crate) fn status(&self) -> BackupStatus {
        self.status.lock().clone()
    }

    fn cluster(&self) -> String {
        cluster_name(cluster_of(&self.replica.raft))
    }

    /// Remembers a backup if it is the latest.
    pub(crate) async fn record_backup(&self, backup: Option<Backup>) {
        let changed = self.status.lock().record_backup(backup, &self.cluster(), unix_ms());
        if let Some(last) = self.status().last.filter(|_| changed) {
            let path = self.replica.config.data_dir.join(FILE);
            // Without the file, the next start may take one backup too many.
            let _ = files::unblock(move || files::write_record(&path, &last)).await;
        }
    }

    /// Sends a new backup's record to the other members, so that the schedule outlives this server. A member that
    /// misses it learns of the backup when it next queries the others.
    async fn announce(&self, backup: &Backup) {
        let raft = &self.replica.raft;
        let ClusterClient { peers, id: own, .. } = &*self.replica.cluster;
        let configuration = raft.configuration().configuration;
        let requests = configuration.all_servers().filter(|server| server.id != *own).map(async |server| {
            let peer = self.replica.cluster.live_peer(&server.id)?;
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

    /// How much longer than the leader this server waits after the last backup, and after a quorum has formed; `None`
    /// if it is not a member.
    fn delays(&self, interval: Duration) -> Option<(Duration, Duration)> {
        let metrics = self.replica.raft.current_metrics();
        let servers = metrics.configuration.servers();
        let to_u32 = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
        let position = to_u32(servers.iter().position(|server| server.id == self.replica.cluster.id)?);
        let delay = match metrics.role {
            Role::Leader => Duration::ZERO,
            _ => interval / 4 + interval / 4 / to_u32(servers.len()) * position,
        };
        Some((delay, delay.min(STAGGER * (position + 1))))
    }

    /// Runs until the server stops. `others` queries the other members for their backup status.
    pub(crate) async fn run<F: Future<Output = Vec<BackupStatus>>>(self: Arc<Self>, others: impl Fn() -> F) {
        let Replica { application, budget, raft, .. } = &*self.replica;
        let mut configs = self.config.subscribe();
        let mut previous = None;
        loop {
            let (config, cluster) = (configs.borrow_and_update().clone(), cluster_of(raft));
            let destination = config.as_ref().map(|config| (config.dir.clone(), config.command.clone()));
            let is_moved = std::mem::replace(&mut previous, destination.clone())
                .is_some_and(|old| Some(old) != destination);
            let directory = config
                .map(|config| Directory::new(config, &application.name, cluster, self.cluster_name.clone()));
            if let Some(directory) = &directory {
                update_position(raft, directory).await;
            }
            budget.set_backups(directory.clone());
            let was_interrupted = self.status.lock().end_attempt();
            let at_once = is_moved || was_interrupted || self.status().recent_failure(unix_ms()).is_some();
            let take_backups = async {
                let Some(directory) = directory else { return std::future::pending().await };
                let attempts = Attempts::new(Arc::clone(&self.replica), Arc::clone(&directory));
                // The disk budget may delete backups at any time, also during a long upload.
                let follow_history = async {
                    loop {
                        ticks::next(TICK).await;
                        update_position(raft, &directory).await;
                    }
                };
                tokio::select! {
                    () = self.take_backups(attempts, at_once, &others) => {}
                    () = follow_history => {}
                }
            };
            tokio::select! {
                () = take_backups => {}
                _ = configs.changed() => {}
            }
        }
    }

    /// Returns when the cluster id changes.
    async fn take_backups<F: Future<Output = Vec<BackupStatus>>>(
        &self,
        mut attempts: Attempts,
        mut at_once: bool,
        others: impl Fn() -> F,
    ) {
        let raft = &self.replica.raft;
        let interval = attempts.directory.config.interval;
        let mut quorum_since = Instant::now();
        while attempts.directory.cluster == self.cluster() {
            ticks::next(TICK).await;
            let Some((delay, stagger)) = self.delays(interval) else { continue };
            self.record_backup(None).await;
            if !at_once && !self.status().is_due(unix_ms(), delay) {
                continue;
            }
            // Without a quorum the state may be out of date. The read also fails in a quarantine.
            if raft.linearizable_read().await.is_err()
                || !update_position(raft, &attempts.directory).await
                || attempts.directory.cluster != self.cluster()
            {
                quorum_since = Instant::now();
                continue;
            }
            if !std::mem::take(&mut at_once) {
                if quorum_since.elapsed() < stagger {
                    continue;
                }
                let mut is_running_elsewhere = false;
                for other in others().await {
                    is_running_elsewhere |= other.is_running;
                    self.record_backup(other.last).await;
                }
                let status = self.status();
                let now = unix_ms();
                if !status.is_due(now, delay) {
                    continue;
                }
                // Wait for the other server's backup, but not forever, because that server may hang.
                if is_running_elsewhere
                    && status.age(now).min(interval + quorum_since.elapsed()) < interval * 3 / 2 + delay
                {
                    sleep((interval / 32).min(MINUTE)).await;
                    continue;
                }
            }
            self.attempt(&mut attempts).await;
        }
    }

    async fn attempt(&self, attempts: &mut Attempts) {
        let interval = attempts.directory.config.interval;
        self.status.lock().is_running = true;
        let result = tokio::select! {
            result = attempts.run(|what| self.status.lock().waits_for = what) => result,
            error = self.deadline(interval) => Err(error),
        };
        if let Ok(backup) = &result {
            tracing::info!(file = backup.file, bytes = backup.size, "took a backup");
            self.status.lock().shortage = attempts.shortage.take().map(|text| (unix_ms(), text));
            // The others learn of it first, so that a backup that this server reports is known after a failover.
            self.announce(backup).await;
            self.record_backup(Some(backup.clone())).await;
        }
        self.status.lock().failure = result.as_ref().err().map(|text| (unix_ms(), text.clone()));
        self.status.lock().end_attempt();
        if let Err(error) = result {
            tracing::error!("the scheduled backup failed: {error}");
            sleep((interval / 4).min(MINUTE)).await;
        }
    }

    /// Marks an attempt as slow once it is, and returns its error once it has also outlasted the interval.
    async fn deadline(&self, interval: Duration) -> String {
        let started = Instant::now();
        let budget = Arc::clone(&self.replica.budget);
        sleep(MINUTE).await;
        let bytes = files::unblock(move || budget.next_snapshot_bytes()).await.unwrap_or(0);
        sleep(Duration::from_secs(bytes / BYTES_PER_SECOND_MIN)).await;
        self.status.lock().is_slow = true;
        sleep(interval.saturating_sub(started.elapsed())).await;
        format!(
            "it did not finish within {} s, waiting for {}",
            started.elapsed().as_secs(),
            self.status().waits_for
        )
    }
}
