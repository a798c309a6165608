//! Write probes and alarms, on an engine whose disks can hang or be slow. Time is paused.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use autopilot::membership::Configuration;
use autopilot::overrides::LeaveResponse;
use autopilot::testing::{FakeApplication, FakeCluster};
use autopilot::{
    Autopilot, Cluster, ClusterError, ClusterView, Config, Finding, HealthReason, KnownServer, LogIndex,
    NodeStatus, Reason, ServerAddress, ServerId, Severity,
};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::support::fakes::{TERM, alive, autopilot_for, fakes, kill};
use crate::support::{finding_codes, sleep_secs};

const HUNG: Duration = Duration::from_secs(1_000_000);
const SLOW: Duration = Duration::from_millis(1_500);

/// An idle engine in which each server persists an entry after its own latency.
struct Engine {
    inner: FakeCluster,
    latency: Mutex<BTreeMap<ServerId, Duration>>,
    appended: Mutex<Vec<(LogIndex, Instant)>>,
    alarms: Mutex<Vec<Finding>>,
    /// How many views succeed before one fails. Meanwhile a client writes, and then the disk of n2 hangs.
    views_until_failure: Mutex<Option<usize>>,
}

impl Engine {
    fn set_disk_latency(&self, id: &str, latency: Duration) {
        self.latency.lock().insert(id.into(), latency);
    }
}

type ChangeResult = Result<LogIndex, ClusterError>;

#[async_trait]
impl Cluster for Engine {
    async fn view(&self) -> Result<ClusterView, ClusterError> {
        let left = self.views_until_failure.lock().take();
        if left == Some(0) {
            self.inner.edit(|view| view.last.index = view.last.index.next());
            self.set_disk_latency("n2", HUNG);
            return Err(ClusterError::Unavailable { reason: "busy".to_owned() });
        }
        *self.views_until_failure.lock() = left.map(|left| left - 1);
        self.inner.edit(|view| {
            for (id, stats) in &mut view.stats {
                let latency = self.latency.lock().get(id).copied().unwrap_or_default();
                let pending = self
                    .appended
                    .lock()
                    .iter()
                    .copied()
                    .find(|(index, at)| *index > stats.last_index && at.elapsed() < latency);
                stats.last_index = pending.map_or(view.last.index, |(index, _)| index.previous());
            }
        });
        self.inner.view().await
    }

    async fn write_noop(&self) -> Result<(), ClusterError> {
        self.inner.edit(|view| {
            view.last.index = view.last.index.next();
            self.appended.lock().push((view.last.index, Instant::now()));
        });
        Ok(())
    }

    async fn alarms(&self) -> Result<Vec<Finding>, ClusterError> {
        Ok(self.alarms.lock().clone())
    }

    async fn finish_joint_change(&self) -> Result<(), ClusterError> {
        self.inner.edit(|view| view.configuration = view.configuration.leave_joint());
        Ok(())
    }

    async fn add_nonvoter(
        &self,
        id: ServerId,
        address: ServerAddress,
        expected: Option<LogIndex>,
    ) -> ChangeResult {
        self.inner.add_nonvoter(id, address, expected).await
    }

    async fn add_voter(
        &self,
        id: ServerId,
        address: ServerAddress,
        expected: Option<LogIndex>,
    ) -> ChangeResult {
        self.inner.add_voter(id, address, expected).await
    }

    async fn demote_voter(&self, id: ServerId, expected: Option<LogIndex>) -> ChangeResult {
        self.inner.demote_voter(id, expected).await
    }

    async fn remove_server(&self, id: ServerId, expected: Option<LogIndex>) -> ChangeResult {
        self.inner.remove_server(id, expected).await
    }

    async fn transfer_leadership(&self, to: ServerId) -> Result<(), ClusterError> {
        self.inner.transfer_leadership(to).await
    }
}

/// Starts autopilot with default settings on the voters n1 (the leader), n2 and n3, and some non-voters.
async fn start(nonvoters: usize) -> (Arc<Engine>, FakeApplication, Autopilot) {
    let (inner, application, _) = fakes(3, nonvoters);
    let engine = Arc::new(Engine {
        inner,
        latency: Mutex::default(),
        appended: Mutex::default(),
        alarms: Mutex::default(),
        views_until_failure: Mutex::default(),
    });
    (engine.clone(), application.clone(), autopilot_for(engine, application).start(TERM).await)
}

fn health_codes(autopilot: &Autopilot, id: &str) -> Vec<&'static str> {
    autopilot.server_health(&id.into()).unwrap().reasons.iter().map(HealthReason::code).collect()
}

/// Returns the codes of the reasons why this server must not stop.
async fn stop_blockers(autopilot: &Autopilot, id: &str) -> Vec<&'static str> {
    let response = autopilot.safe_to_stop(id).await.unwrap();
    assert_eq!(response.safe, response.reasons.is_empty());
    response.reasons.iter().map(Reason::code).collect()
}

#[tokio::test(start_paused = true)]
async fn idle_cluster_detects_hung_disk_and_recovery() {
    let (engine, _, autopilot) = start(0).await;
    engine.set_disk_latency("n3", HUNG);
    sleep_secs(17).await;
    assert_eq!(health_codes(&autopilot, "n3"), ["stalled"]);
    assert_eq!(autopilot.state().failure_tolerance, 0);
    engine.set_disk_latency("n3", Duration::ZERO);
    sleep_secs(4).await;
    assert!(autopilot.state().healthy);
}

#[tokio::test(start_paused = true)]
async fn entry_from_before_the_probe_proves_nothing() {
    // A request takes one view when it arrives, one for its round, and one for its probe.
    for views in 0..3 {
        let (engine, _, autopilot) = start(0).await;
        *engine.views_until_failure.lock() = Some(views);
        let error = autopilot.safe_to_stop("n3").await.unwrap_err();
        assert!(error.to_string().contains("busy"), "{error}");
        assert!(!autopilot.safe_to_stop("n3").await.unwrap().safe);
    }
}

#[tokio::test(start_paused = true)]
async fn server_installing_snapshot_is_not_stalled() {
    let (engine, _, autopilot) = start(0).await;
    engine.set_disk_latency("n3", HUNG);
    engine.inner.edit(|view| view.installing = ["n3".into()].into());
    sleep_secs(60).await;
    assert!(health_codes(&autopilot, "n3").is_empty());
    assert_eq!(stop_blockers(&autopilot, "n2").await, ["unproven"]);
}

#[tokio::test(start_paused = true)]
async fn requests_detect_recently_hung_disk() {
    let hung = || async {
        let (engine, _, autopilot) = start(0).await;
        engine.set_disk_latency("n2", HUNG);
        autopilot
    };
    assert_eq!(stop_blockers(&hung().await, "n3").await, ["quorum-after"]);
    assert!(stop_blockers(&hung().await, "n2").await.is_empty());
    let response = hung().await.leave("n3").await.unwrap();
    assert!(
        matches!(response, LeaveResponse::Needed { reason: Reason::Unproven { .. }, .. }),
        "{response:?}"
    );
    let refusal = hung().await.transfer_leadership(Some("n2".into())).await.unwrap_err();
    let unproven = Reason::Unproven { servers: vec!["n2".into()] };
    assert!(refusal.to_string().contains(&unproven.to_string()), "{refusal}");
    assert_eq!(hung().await.transfer_leadership(None).await, Ok("n3".into()));
}

#[tokio::test(start_paused = true)]
async fn standby_is_promoted_although_probe_outlasts_update_interval() {
    let (engine, _, _autopilot) = start(1).await;
    engine.set_disk_latency("n4", Duration::from_millis(2_500));
    sleep_secs(15).await;
    assert_eq!(engine.inner.voters().len(), 4);
}

#[tokio::test(start_paused = true)]
async fn slow_disk_is_reported_and_blocks_stopping_others() {
    let (engine, _, autopilot) = start(0).await;
    engine.set_disk_latency("n3", SLOW);
    sleep_secs(15).await;
    assert!(autopilot.state().healthy);
    assert_eq!(finding_codes(&autopilot), ["slow-disk"]);
    assert_eq!(stop_blockers(&autopilot, "n2").await, ["slow-disk"]);
    assert!(stop_blockers(&autopilot, "n3").await.is_empty());
    engine.set_disk_latency("n3", Duration::ZERO);
    sleep_secs(15).await;
    assert!(finding_codes(&autopilot).is_empty());
}

#[tokio::test(start_paused = true)]
async fn leader_with_hung_disk_transfers_leadership() {
    let (engine, _, _autopilot) = start(0).await;
    engine.set_disk_latency("n1", HUNG);
    sleep_secs(19).await;
    assert_eq!(engine.view().await.unwrap().leader, Some("n2".into()));
}

#[tokio::test(start_paused = true)]
async fn alarm_makes_cluster_unhealthy_and_blocks_changes() {
    let (engine, _, autopilot) = start(1).await;
    engine.alarms.lock().push(Finding::new("no-space", "the quota is exhausted"));
    sleep_secs(31).await;
    let state = autopilot.compute_state().await.unwrap();
    assert_eq!((state.healthy, state.severity, state.failure_tolerance), (false, Severity::QuorumAtRisk, 0));
    assert_eq!(finding_codes(&autopilot), ["no-space"]);
    assert_eq!(stop_blockers(&autopilot, "n2").await, ["alarm"]);
    assert_eq!(engine.inner.performed(), []);
    engine.alarms.lock().clear();
    sleep_secs(12).await;
    assert_eq!(engine.inner.voters().len(), 4);
}

#[tokio::test(start_paused = true)]
async fn stop_that_an_alarm_forbids_moves_no_vote() {
    let (engine, _, autopilot) = start(2).await;
    assert!(autopilot.safe_to_stop("n3").await.unwrap().safe);
    engine.alarms.lock().push(Finding::new("no-space", "the quota is exhausted"));
    assert!(!autopilot.prepare_stop("n2").await.unwrap().safe);
    assert_eq!(engine.inner.performed(), []);
    engine.alarms.lock().clear();
    assert!(autopilot.prepare_stop("n2").await.unwrap().safe);
}

#[tokio::test(start_paused = true)]
async fn leave_passes_over_a_standby_whose_disk_hangs() {
    let (engine, _, autopilot) = start(2).await;
    engine.set_disk_latency("n4", HUNG);
    assert_eq!(autopilot.leave("n3").await, Ok(LeaveResponse::Left));
    assert_eq!(engine.inner.voters(), ["n1", "n2", "n5"].map(ServerId::from));
}

#[tokio::test(start_paused = true)]
async fn abandoned_joint_configuration_is_reported_and_finished() {
    let (engine, _, autopilot) = start(0).await;
    autopilot.disable_reconciliation();
    engine.inner.edit(|view| {
        let servers = view.configuration.servers();
        view.configuration = Configuration::joint(servers.to_vec(), servers[..2].to_vec());
    });
    sleep_secs(31).await;
    assert!(!autopilot.state().healthy);
    assert_eq!(finding_codes(&autopilot), ["joint-configuration"]);
    assert!(engine.appended.lock().is_empty(), "no writes while reconciliation is disabled");
    autopilot.enable_reconciliation();
    sleep_secs(4).await;
    assert!(autopilot.state().healthy);
}

#[tokio::test(start_paused = true)]
async fn stop_approval_ends_on_restart_not_network_fault() {
    let (engine, application, autopilot) = start(0).await;
    let boot = |number| {
        application.know(KnownServer { incarnation: Some(number), ..alive("n2") });
    };
    boot(1);
    assert!(stop_blockers(&autopilot, "n2").await.is_empty());
    engine.inner.silent("n2", Duration::from_secs(5));
    sleep_secs(7).await;
    engine.inner.in_contact("n2");
    sleep_secs(8).await;
    assert_eq!(stop_blockers(&autopilot, "n3").await, ["quorum-after", "stop-hold"]);
    boot(2);
    assert!(stop_blockers(&autopilot, "n3").await.is_empty());
    // The application reports no incarnation for n3, so a period without contact counts as its restart.
    engine.inner.silent("n3", Duration::from_secs(5));
    sleep_secs(7).await;
    engine.inner.in_contact("n3");
    sleep_secs(8).await;
    assert!(autopilot.last_overrides().leaving.is_empty());
}

#[tokio::test(start_paused = true)]
async fn grace_period_starts_at_last_sign_of_liveness() {
    let (engine, application, _autopilot) = start(1).await;
    engine.inner.silent("n4", Duration::from_secs(600));
    sleep_secs(119).await;
    application.status("n4", NodeStatus::Failed);
    sleep_secs(6).await;
    assert_eq!(engine.inner.ids().len(), 4, "n4 was partitioned long ago, but failed only recently");
    sleep_secs(20).await;
    assert_eq!(engine.inner.ids().len(), 3);
}

#[tokio::test(start_paused = true)]
async fn step_waits_for_its_probe_under_the_reference_rules() {
    let (engine, application, autopilot) = start(0).await;
    application.set_config(Some(Config::reference()));
    engine.set_disk_latency("n2", HUNG);
    autopilot.drain("n3", "").await.unwrap();
    sleep_secs(30).await;
    assert_eq!(engine.inner.voters().len(), 3);
    engine.set_disk_latency("n2", Duration::ZERO);
    sleep_secs(30).await;
    assert_eq!(engine.inner.voters().len(), 2);
}

#[tokio::test(start_paused = true)]
async fn engine_that_cannot_readmit_reports_it() {
    let (engine, application, autopilot) = start(1).await;
    engine.set_disk_latency("n4", HUNG);
    kill(&engine.inner, &application, "n4");
    sleep_secs(60).await;
    application.know(alive("n4"));
    sleep_secs(6).await;
    assert_eq!(finding_codes(&autopilot), ["not-readmitted"]);
    autopilot.admit("n4", alive("n4").address, None).await.unwrap();
    assert!(finding_codes(&autopilot).is_empty());
}
