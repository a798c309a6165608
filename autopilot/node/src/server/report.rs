//! Assembles this server's report, and runs the tasks that exchange reports.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use autopilot::Supervisor;
use autopilot::health::MemberReport;
use autopilot_operator::http::{Call, Endpoint, Permission, Place, Reply, Routes};
use axum::http::Method;
use raft::Role;

use crate::cluster::client::ClusterClient;
use crate::cluster::disk_guard::DiskGuard;
use crate::cluster::replica::Replica;
use crate::cluster::reports::report::{CANDIDATE, PATH, Problems, Report};
use crate::cluster::reports::{links, outdated, poll};
use crate::machine::work;
use crate::maintenance::conditions::Conditions;
use crate::server::monitor::SecurityMonitor;

pub(super) struct Reporter {
    pub(super) replica: Arc<Replica>,
    pub(super) supervisor: Arc<Supervisor>,
    pub(super) disk: Arc<DiskGuard>,
    pub(super) monitor: Arc<SecurityMonitor>,
    pub(super) conditions: Arc<Conditions>,
}

impl Reporter {
    fn report(&self) -> Report {
        let Replica { application, config, raft, progress, .. } = &*self.replica;
        let ClusterClient { id, reports, .. } = &*self.replica.cluster;
        let mut member = MemberReport::with_round_trips(reports.round_trips.lock().clone());
        member.not_ready = self.replica.status().cause().map(str::to_owned);
        // A leader must still count for its own transfer.
        member.is_stopping = self.replica.is_stop_requested.load(Ordering::Relaxed)
            && raft.current_metrics().role != Role::Leader;
        member.low_disk_space = self.disk.local_shortage();
        member.security = self.monitor.posture().by_name();
        member.build = Some(application.build_id);
        member.format = application.format;
        let quarantine = self.conditions.repairer.quarantine();
        let backup = self.conditions.schedule.status();
        let snapshot_failure = raft.current_metrics().snapshot_failure.clone();
        let problems =
            Problems { quarantine, snapshot_failure, certificate_expiry: self.monitor.security.expires() };
        let applied_index = Some(raft.current_metrics().applied_index.0);
        let mut report = Report::new(id.clone(), &config.node_name, member, backup, problems);
        report.member.findings.extend(self.conditions.findings());
        report.member.unique_writes = Some(self.conditions.other_sides.ids()).filter(|ids| !ids.is_empty());
        report.member.findings.extend(progress.pauses.finding(&config.node_name));
        report.member.findings.extend(self.monitor.security.capacity.finding(&config.node_name));
        report.member.findings.extend(self.monitor.security.rejected_renewal(&config.node_name));
        report.member.findings.extend(progress.findings(&config.node_name));
        report.member.findings.extend(outdated::findings(&self.replica.cluster));
        report.scripts = application.is_typed().then(|| application.scripts.clone());
        report.migrations_id = application.migrations_id;
        report.builds = Some(self.conditions.repairer.builds());
        report.records_results = true;
        report.revision = application.revision;
        report.free_bytes = self.disk.free_bytes.lock().filter(|_| application.is_durable);
        report.is_unreadable = progress.unreadable.lock().is_some();
        report.migration = progress.migrations.latest().filter(|attempt| attempt.format > progress.format());
        Report { applied_index, is_independent: !self.conditions.repairer.is_copy(), ..report }
    }

    /// Runs until the server stops.
    pub(super) async fn run(self: Arc<Self>) {
        let cluster = || Arc::clone(&self.replica.cluster);
        let record_backup = |backup| self.conditions.schedule.record_backup(backup);
        let candidates =
            || self.supervisor.current().map_or_else(Vec::new, |it| links::candidates(&it.state()));
        tokio::join!(
            links::run(cluster()),
            poll::run(Arc::clone(&self.replica), || self.report(), candidates, record_backup),
            outdated::run(&self.replica.cluster)
        );
    }

    pub(super) fn endpoints(self: &Arc<Self>) -> Vec<Endpoint> {
        let report = async |reporter: Arc<Self>, call: Arc<Call>| {
            let reports = &reporter.replica.cluster.reports;
            reports.name_candidates(call.params.all(CANDIDATE).map(Into::into).collect());
            Ok(Reply::json(&call, &reporter.report()))
        };
        let progress = async |reporter: Arc<Self>, call: Arc<Call>| {
            Ok(Reply::json(&call, &reporter.replica.progress.work.status()))
        };
        Routes::new(Arc::clone(self))
            .route(Method::GET, PATH, Place::Local, Permission::Server, report)
            .route(Method::GET, work::PATH, Place::LeaderUnlessStale, Permission::OperateOrServer, progress)
            .finish()
    }
}
