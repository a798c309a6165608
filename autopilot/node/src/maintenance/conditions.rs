//! The warnings and metrics about backups and about this server's data.

use std::sync::Arc;
use std::time::Duration;

use autopilot::Finding;
use autopilot_operator::api::repair::Backup;
use autopilot_operator::duration;
use autopilot_operator::internals::unix_ms;
use futures_util::future::join_all;

use crate::cluster::replica::Replica;
use crate::cluster::reports::backup_status::BackupStatus;
use crate::cluster::reports::fetch::fetch;
use crate::cluster::status::{self, Status};
use crate::maintenance::backup::schedule::Schedule;
use crate::maintenance::recovery::other_sides::{Cause, OtherSides};
use crate::maintenance::repair::handle::Repairer;
use crate::system::notes;

pub(crate) struct Conditions {
    pub(crate) replica: Arc<Replica>,
    pub(crate) repairer: Repairer,
    pub(crate) schedule: Arc<Schedule>,
    pub(crate) other_sides: Arc<OtherSides>,
}

impl Conditions {
    /// Asks the live members now. Unlike the poll of the reports, this also works on a follower.
    pub(crate) async fn backups_of_others(self: Arc<Self>) -> Vec<BackupStatus> {
        let replica = &*self.replica;
        let configuration = self.replica.raft.configuration().configuration;
        let ids = configuration.all_servers().map(|server| &server.id);
        let live = ids.filter(|id| **id != replica.cluster.id && replica.cluster.live_peer(id).is_some());
        let reports = join_all(live.map(|id| fetch(&replica.cluster, id))).await;
        reports.into_iter().flatten().map(|report| report.backup).collect()
    }

    /// The status with the latest known backup and the shortest interval of any member.
    fn cluster_backups(&self) -> Option<BackupStatus> {
        let others = self
            .replica
            .cluster
            .reports
            .select(|it| (it.id != self.replica.cluster.id).then(|| it.backup.clone()));
        let scheduled =
            others.into_iter().chain([self.schedule.status()]).filter(|status| status.interval_ms > 0);
        let strictest = scheduled.min_by_key(|status| (status.interval_ms, status.since_unix_ms))?;
        Some(BackupStatus { last: self.schedule.status().last, ..strictest })
    }

    pub(crate) fn last_backup(&self) -> Option<Backup> {
        self.schedule.status().last
    }

    pub(crate) fn overdue_backup(&self) -> Option<String> {
        let now = unix_ms();
        let status = self.cluster_backups().filter(|status| status.is_overdue(now))?;
        let [age, interval] =
            [Duration::from_secs(status.age(now).as_secs()), status.interval()].map(duration::format);
        Some(format!("no backup has succeeded for {age}, and one is due every {interval}"))
    }

    fn log_conflict(&self) -> Option<String> {
        let (name, metrics) = (&self.replica.config.node_name, self.replica.raft.current_metrics());
        match Status::of_data(&metrics) {
            Status::Conflict { .. } => status::explain_data(name, &metrics),
            _ => self.other_sides.describe(name, Cause::Rollback),
        }
    }

    /// Returns the findings about this server's data, apart from its quarantine.
    pub(crate) fn findings(&self) -> impl Iterator<Item = Finding> {
        let Replica { budget, config, .. } = &*self.replica;
        let name = &config.node_name;
        let evidence = budget.newest_evidence.lock().clone().map(|path| {
            format!(
                "{name} keeps data from before a repair, such as {}; check the machine, then delete it",
                path.display()
            )
        });
        let set_aside = self.other_sides.set_aside.lock().clone().map(|path| {
            format!(
                "{name} keeps writes that this cluster may lack in {}; move that directory to safe storage",
                path.display()
            )
        });
        let related = self.other_sides.describe(name, Cause::Recovery);
        let metrics = self.replica.raft.current_metrics();
        let wait = metrics.awaits_choice.then(|| status::explain_wait(name));
        let related = related.or_else(|| wait.filter(|_| self.log_conflict().is_none()));
        let related = related.or_else(|| OtherSides::describe_silent(name, &metrics.undecided));
        let findings = [
            (notes::LOG_CONFLICT, self.log_conflict()),
            (notes::OLD_DATA, evidence),
            (notes::RELATED_CLUSTER, related),
            (notes::DATA_SET_ASIDE, set_aside),
        ];
        findings.into_iter().filter_map(|(code, text)| Some(Finding::new(code, text?)))
    }

    /// Returns the name, the help text and the value of each gauge.
    pub(crate) fn gauges(&self) -> Vec<(&'static str, &'static str, f64)> {
        let backup = self.schedule.status();
        let now = unix_ms();
        let mut gauges = vec![
            (
                "autopilot_quarantined",
                "1 if this server's state differs from the majority's, else 0",
                self.repairer.quarantine().is_some().into(),
            ),
            (
                "autopilot_log_conflict",
                "1 if this server and another of its cluster have committed different entries, else 0",
                self.log_conflict().is_some().into(),
            ),
            (
                "autopilot_other_side_serves",
                "1 if this server has a leader, and another side of its cluster has one too or may have, else 0",
                self.other_sides.do_both_serve(&self.replica).into(),
            ),
        ];
        if backup.interval_ms > 0 {
            gauges.extend([
                (
                    "autopilot_backup_failing",
                    "1 if this server's last scheduled backup failed, else 0",
                    backup.recent_failure(now).is_some().into(),
                ),
                (
                    "autopilot_backup_overdue",
                    "1 if no scheduled backup has succeeded for two intervals, else 0",
                    backup.is_overdue(now).into(),
                ),
            ]);
        }
        let time = backup.last.map(|last| Duration::from_millis(last.time_unix_ms).as_secs_f64());
        gauges.extend(time.map(|time| {
            (
                "autopilot_backup_timestamp_seconds",
                "Unix time of the latest scheduled backup known to this server",
                time,
            )
        }));
        gauges
    }
}
