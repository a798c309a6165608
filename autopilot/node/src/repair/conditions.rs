//! Collects each member's condition and turns it into health warnings and metrics. The condition is the member's backup
//! status, and whether it is quarantined: excluded from leading and serving because its state differs from the
//! majority's.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use autopilot_operator::api::repair::Backup;
use autopilot_operator::clock::unix_ms;
use autopilot_operator::duration;
use autopilot_operator::http::{Call, Endpoint, Permission, Place, Reply, Routes};
use axum::http::Method;
use futures_util::future::join_all;
use parking_lot::Mutex;
use raft::{Role, ServerId};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use super::rebuild::Rebuilder;
use crate::backup::schedule::Schedule;
use crate::backup::status::BackupStatus;
use crate::membership::Membership;
use crate::peer_client::cluster_of;

const PATH: &str = "/v1/agent/condition";
const TIMEOUT: Duration = Duration::from_secs(2);
/// How often the leader polls the members, normally and while one of them is quarantined.
const INTERVAL: Duration = Duration::from_secs(5);
const QUARANTINE_INTERVAL: Duration = Duration::from_millis(500);

/// The other members that are quarantined. Autopilot counts them as unhealthy, so it makes none of them the leader.
pub(crate) type Quarantined = Arc<Mutex<BTreeSet<ServerId>>>;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Condition {
    quarantine: Option<String>,
    backup: BackupStatus,
}

pub(crate) struct Conditions {
    /// The state that this server's tasks share: its Raft handle, its settings and the client for its peers.
    membership: Arc<Membership>,
    /// Manages this server's quarantine, and replaces its diverged state.
    pub(crate) rebuilder: Arc<Rebuilder>,
    /// This server's backup schedule.
    pub(crate) schedule: Arc<Schedule>,
    quarantined: Quarantined,
    /// On the leader, the other members that have responded.
    others: Mutex<BTreeMap<ServerId, Condition>>,
    /// Triggers an immediate poll.
    pub(super) refresh: Notify,
}

impl Conditions {
    pub(crate) fn new(
        membership: Arc<Membership>,
        rebuilder: Arc<Rebuilder>,
        schedule: Arc<Schedule>,
        quarantined: Quarantined,
    ) -> Self {
        Self {
            membership,
            rebuilder,
            schedule,
            quarantined,
            others: Mutex::default(),
            refresh: Notify::new(),
        }
    }

    fn own(&self) -> Condition {
        Condition { quarantine: self.rebuilder.quarantine(), backup: self.schedule.status() }
    }

    pub(super) fn is_quarantined(&self, id: &ServerId) -> bool {
        self.quarantined.lock().contains(id)
    }

    async fn query_others(&self) -> BTreeMap<ServerId, Condition> {
        let Membership { raft, peers, id: own, .. } = &*self.membership;
        let configuration = raft.configuration().configuration;
        let requests = configuration.all_servers().filter(|server| server.id != *own).map(async |server| {
            let body = peers
                .get_ok(cluster_of(raft), &self.membership.live_peer(&server.id)?, PATH, TIMEOUT)
                .await?;
            Some((server.id.clone(), serde_json::from_slice(&body).ok()?))
        });
        join_all(requests).await.into_iter().flatten().collect()
    }

    pub(crate) async fn backups_of_others(self: Arc<Self>) -> Vec<BackupStatus> {
        self.query_others().await.into_values().map(|condition| condition.backup).collect()
    }

    /// Runs until the server stops.
    pub(crate) async fn run(self: Arc<Self>) {
        let mut leadership = self.membership.raft.leadership();
        loop {
            let is_leader = self.membership.raft.current_metrics().role == Role::Leader;
            let others = if is_leader { self.query_others().await } else { BTreeMap::new() };
            for condition in others.values() {
                self.schedule.record_backup(condition.backup.last.clone()).await;
            }
            let quarantined = others.iter().filter(|(_, condition)| condition.quarantine.is_some());
            let quarantined: BTreeSet<_> = quarantined.map(|(id, _)| id.clone()).collect();
            let pause = if quarantined.is_empty() { INTERVAL } else { QUARANTINE_INTERVAL };
            *self.quarantined.lock() = quarantined;
            *self.others.lock() = others;
            tokio::select! {
                () = tokio::time::sleep(pause) => {}
                () = self.refresh.notified() => {}
                Some(_) = leadership.next() => {}
            }
        }
    }

    /// This server's condition and those that it has collected, each with the server's name.
    fn all(&self) -> Vec<(String, Condition)> {
        let others = self
            .others
            .lock()
            .clone()
            .into_iter()
            .map(|(id, condition)| (self.membership.name(&id), condition));
        [(self.membership.config.node_name.clone(), self.own())].into_iter().chain(others).collect()
    }

    /// The status with the latest known backup and the shortest interval of any member.
    fn cluster_backups(&self) -> Option<BackupStatus> {
        let scheduled = self
            .all()
            .into_iter()
            .map(|(_, condition)| condition.backup)
            .filter(|status| status.interval_ms > 0);
        let strictest = scheduled.min_by_key(|status| (status.interval_ms, status.since_unix_ms))?;
        Some(BackupStatus { last: self.schedule.status().last, ..strictest })
    }

    pub(crate) fn last_backup(&self) -> Option<Backup> {
        self.schedule.status().last
    }

    pub(crate) fn warnings(&self) -> Vec<(&'static str, String)> {
        let (mut warnings, now) = (Vec::new(), unix_ms());
        for (name, Condition { quarantine, backup }) in self.all() {
            warnings.extend(quarantine.map(|text| ("state-diverged", format!("{name} {text}"))));
            warnings.extend(
                backup
                    .recent_failure(now)
                    .map(|error| ("backup-failing", format!("the last backup on {name} failed: {error}"))),
            );
        }
        if let Some(status) = self.cluster_backups().filter(|status| status.is_overdue(now)) {
            let [age, interval] =
                [Duration::from_secs(status.age(now).as_secs()), status.interval()].map(duration::format);
            warnings.push((
                "backup-overdue",
                format!("no backup has succeeded for {age}, and one is due every {interval}"),
            ));
        }
        warnings
    }

    /// Returns the name, the help text and the value of each gauge.
    pub(crate) fn gauges(&self) -> Vec<(&'static str, &'static str, f64)> {
        let (own, now) = (self.own(), unix_ms());
        let mut gauges = vec![(
            "autopilot_quarantined",
            "1 if this server's state differs from the majority's, else 0",
            own.quarantine.is_some().into(),
        )];
        if own.backup.interval_ms > 0 {
            gauges.extend([
                (
                    "autopilot_backup_failing",
                    "1 if this server's last scheduled backup failed, else 0",
                    own.backup.recent_failure(now).is_some().into(),
                ),
                (
                    "autopilot_backup_overdue",
                    "1 if no scheduled backup has succeeded for two intervals, else 0",
                    own.backup.is_overdue(now).into(),
                ),
            ]);
        }
        let time = own.backup.last.map(|last| Duration::from_millis(last.time_unix_ms).as_secs_f64());
        gauges.extend(time.map(|time| {
            (
                "autopilot_backup_timestamp_seconds",
                "Unix time of the latest scheduled backup known to this server",
                time,
            )
        }));
        gauges
    }

    /// Returns the route on which the receiving server (`Place::Local`) reports its own condition.
    pub(crate) fn endpoints(self: &Arc<Self>) -> Vec<Endpoint> {
        let own = async |conditions: Arc<Self>, call: Arc<Call>| Ok(Reply::json(&call, &conditions.own()));
        Routes::new(Arc::clone(self)).route(Method::GET, PATH, Place::Local, Permission::Server, own).finish()
    }
}
