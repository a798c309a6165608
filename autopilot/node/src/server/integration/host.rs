//! Supplies the operator API with this node's configuration, warnings and metrics.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use autopilot::capacity::TerminableServer;
use autopilot::{Autopilot, Config, NodeStatus, Promoter, StablePromoter, State};
use autopilot_operator::api::Reason;
use autopilot_operator::api::autopilot::LockedOut;
use autopilot_operator::api::repair::Backup;
use autopilot_operator::http::{ApiError, Reply};
use autopilot_operator::settings::{AutopilotSettings, Policy, Rules, Versioned};
use autopilot_operator::{Host, LogProgress, ServerName};
use raft::Role;
use tokio::sync::watch;

use super::own_promoter::configured;
use super::termination;
use crate::cluster::disk_guard::DiskGuard;
use crate::cluster::membership::{Membership, many_voters};
use crate::cluster::read;
use crate::maintenance::conditions::Conditions;
use crate::maintenance::repair::verify::Verifier;
use crate::network::gossip::Liveness;
use crate::network::security::certificates::time_until;
use crate::server::log::Logger;
use crate::server::monitor::SecurityMonitor;
use crate::system::notes;

pub(crate) struct NodeHost {
    pub(crate) membership: Arc<Membership>,
    pub(crate) disk: Arc<DiskGuard>,
    pub(crate) monitor: Arc<SecurityMonitor>,
    pub(crate) logger: Option<Arc<dyn Logger>>,
    pub(crate) own_promoter: Option<Arc<dyn Promoter>>,
    pub(crate) conditions: Arc<Conditions>,
    pub(crate) verifier: Arc<Verifier>,
}

#[async_trait]
impl Host for NodeHost {
    fn runs(&self) -> watch::Receiver<Option<Autopilot>> {
        self.membership.supervisor.changes()
    }

    async fn configuration(
        &self,
        stale: bool,
    ) -> Result<Option<(Versioned<AutopilotSettings>, Policy)>, ApiError> {
        if !stale {
            self.membership.cluster.raft.linearizable_read().await?;
        }
        let state = self.membership.replica.control.state();
        let policy = state.policy.as_deref().cloned().unwrap_or_default();
        Ok(state.autopilot.map(|stored| ((*stored).clone(), policy)))
    }

    async fn store_configuration(
        &self,
        settings: AutopilotSettings,
        policy: Policy,
        index: u64,
    ) -> Result<bool, ApiError> {
        Ok(self.membership.replica.control.configure(settings, policy, index).await?)
    }

    fn candidate(&self, settings: AutopilotSettings, policy: Policy) -> (Config, Option<Rules>) {
        let config = &self.membership.replica.config;
        (
            settings.config(),
            self.own_promoter.is_none().then(|| Rules::new(settings, policy, config.promoter)),
        )
    }

    fn own_promoter(&self) -> Option<Arc<dyn Promoter>> {
        self.own_promoter.clone()
    }

    fn rules(&self) -> Rules {
        if self.own_promoter.is_some() { Rules::default() } else { self.membership.replica.control.rules() }
    }

    fn notes(&self, state: &State) -> Vec<Reason> {
        let mut warnings = Vec::new();
        let mut warn =
            |code: &str, text: Option<String>| warnings.extend(text.map(|text| Reason::new(code, &text)));
        warn(notes::OUT_OF_SPACE, self.disk.refusal());
        for (code, text) in self.verifier.warnings() {
            warn(code, Some(text));
        }
        warn(notes::BACKUP_OVERDUE, self.conditions.overdue_backup());
        warn(
            notes::DISTANT_VOTER,
            distant_voter(state, self.membership.cluster.raft.reloadable_config().election_timeout),
        );
        warn(notes::MANY_VOTERS, many_voters::warning(state.voters.len()));
        warn(notes::FEWER_VOTERS, self.membership.diagnostics.missing_voters.lock().clone());
        let mut rules = self.membership.replica.control.rules();
        let own = self.own_promoter.clone().unwrap_or_else(|| Arc::new(StablePromoter));
        for error in configured(&own, &rules.policy.promoter).1 {
            let text =
                format!("a stored promoter setting has no effect: {error} (set-config --promoter-settings)");
            warn(notes::PROMOTER_SETTING_IGNORED, Some(text));
        }
        rules.policy = rules.policy.built_in_rules();
        if self.own_promoter.is_some() && rules != Rules::default() {
            warn(
                notes::POLICY_IGNORED,
                Some(
                    "this application has its own promoter, so the configured policies have no effect"
                        .to_owned(),
                ),
            );
        }
        warn(notes::MIGRATION_REJECTED, self.membership.formats.rejection());
        warn(notes::FORMAT_PENDING, self.membership.formats.pending());
        warnings
    }

    async fn confirm_leadership(&self) -> Result<(), ApiError> {
        Ok(self.membership.cluster.raft.verify_leader().await?)
    }

    fn may_terminate(&self, autopilot: &Autopilot, server: &TerminableServer) -> bool {
        let members = self.membership.cluster.members.list();
        termination::is_safe(&server.machine, &members, &autopilot.findings())
    }

    fn applied_index(&self, server: &raft::ServerId) -> Option<u64> {
        self.membership.cluster.reports.applied_index(server)
    }

    fn last_backup(&self) -> Option<Backup> {
        self.conditions.last_backup()
    }

    fn oldest_release(&self) -> Option<String> {
        self.membership.replica.control.store.oldest_release().map(str::to_owned)
    }

    fn names(&self) -> Vec<ServerName> {
        let members = &self.membership.cluster.members;
        let configuration = self.membership.cluster.raft.configuration().configuration;
        let mut names = Vec::new();
        for member in members.list().iter() {
            let id = member.profile.id.as_str().into();
            let gone = member.liveness == Liveness::Left && configuration.server(&id).is_none();
            names.push(ServerName::new(id, member.profile.name.clone(), gone));
        }
        let name = |id: &str| members.name(id).unwrap_or_default();
        names.extend(
            configuration
                .servers()
                .iter()
                .map(|it| ServerName::new(it.id.clone(), name(it.id.as_str()), false)),
        );
        names
    }

    fn locked_out(&self) -> Vec<LockedOut> {
        self.membership.diagnostics.rejected_servers.lock().clone()
    }

    fn progress(&self) -> LogProgress {
        let raft = &self.membership.cluster.raft;
        let metrics = raft.current_metrics();
        let mut progress = LogProgress::default();
        progress.commit_index = metrics.commit_index.0;
        progress.leader_contact = metrics
            .last_leader_contact
            .filter(|_| metrics.role != Role::Leader)
            .map(|at| raft.now().since(at));
        progress
    }

    fn with_freshness(&self, reply: Reply) -> Reply {
        read::with_freshness(&self.membership.cluster.raft, reply)
    }

    #[allow(clippy::cast_precision_loss, reason = "gauges are floating-point numbers")]
    fn report_metrics(&self) {
        let set = |name: &'static str, help: &'static str, value: f64| {
            metrics::describe_gauge!(name, help);
            metrics::gauge!(name).set(value);
        };
        let raft = self.membership.cluster.raft.current_metrics();
        set(
            "consul_server_isLeader",
            "1 if this server is the leader, else 0",
            (raft.role == Role::Leader).into(),
        );
        set("consul_raft_applied_index", "index of the last applied entry", raft.applied_index.0 as f64);
        set("consul_raft_last_index", "index of the last entry in the log", raft.last.index.0 as f64);
        set(
            "autopilot_short_of_room",
            "1 if this server is low on disk space, else 0",
            self.disk.local_shortage().is_some().into(),
        );
        set(
            "autopilot_snapshot_failing",
            "1 if this server's last snapshot failed, else 0",
            raft.snapshot_failure.is_some().into(),
        );
        self.membership.replica.memory.report_metrics(raft.log_bytes);
        self.monitor.security.capacity.report_metrics();
        self.conditions.gauges().into_iter().for_each(|(name, help, value)| set(name, help, value));
        let help = "1 if this leader found differing states that no rebuild resolves, else 0";
        set("autopilot_replicas_differ", help, self.verifier.replicas_differ().into());
        if let Some(expiry) = self.monitor.security.expires() {
            let help = "seconds until the first certificate in this server's chain expires";
            set("consul_agent_tls_cert_expiry", help, time_until(expiry).as_secs_f64());
        }
        let dropped = self.logger.as_ref().map_or(0, |logger| logger.dropped_lines());
        metrics::describe_counter!(
            "autopilot_log_lines_dropped",
            "log lines dropped because standard error was not read"
        );
        metrics::counter!("autopilot_log_lines_dropped").absolute(dropped as u64);
    }
}

/// Warns if the round trip to a voter leaves too little of the election timeout.
fn distant_voter(state: &State, election_timeout: Duration) -> Option<String> {
    let voters =
        state.servers.values().filter(|server| server.is_voter() && server.node_status == NodeStatus::Alive);
    let (round_trip, voter) =
        voters.filter_map(|it| Some((it.latency().round_trip?, it))).max_by_key(|(time, _)| *time)?;
    (round_trip > election_timeout * 9 / 10).then(|| {
        let name = &voter.name;
        let millis = round_trip.as_millis();
        format!("the round trip to voter {name} is {millis}ms, so elections may fail; set raft.election_timeout to {}ms or more on all servers", millis * 2)
    })
}
