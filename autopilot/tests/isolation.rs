//! Isolation from an engine, application or promoter that blocks its thread, panics or returns invalid data: the fault
//! is reported, rounds continue without acting on the data, and `stop` completes.
//!
//! The tests that block a thread use real time, because such a thread keeps a paused clock from advancing. On a busy
//! machine any call can miss its short deadline, so they wait for whatever needs a response.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use autopilot::config::Intervals;
use autopilot::core::{History, ReplayedRound};
use autopilot::health::{ServerStats, Witnesses};
use autopilot::ledger::{Ledger, StoredLedger};
use autopilot::membership::ConfigurationChange;
use autopilot::plan::DryRunPlan;
use autopilot::promoter::DeadServers;
use autopilot::testing::{FakeApplication, FakeCluster};
use autopilot::{
    ApplicationError, ApplicationIntegration, Autopilot, Capabilities, Changes, Cluster, ClusterError,
    ClusterView, Config, Event, KnownServer, LogIndex, Overrides, Promoter, PromoterInput, RequestError,
    ServerAddress, ServerId, ServerState, StablePromoter, State, Status, Term, Time,
};
use parking_lot::{Condvar, Mutex};

use crate::support::fakes::{TERM, autopilot_for, fakes};
use crate::support::{TIMEOUT, wait_until};

/// The update interval and the deadline of calls. A busy machine must usually meet it, because rounds that are three
/// intervals apart count as a pause, which restarts every grace period.
const INTERVAL: Duration = Duration::from_millis(500);

/// Blocks and counts the threads that try to pass while it is closed.
#[derive(Default)]
struct Gate {
    closed: Mutex<bool>,
    opened: Condvar,
    waiting: AtomicUsize,
}

impl Gate {
    fn pass(&self) {
        let mut closed = self.closed.lock();
        while *closed {
            self.waiting.fetch_add(1, Ordering::SeqCst);
            self.opened.wait(&mut closed);
            self.waiting.fetch_sub(1, Ordering::SeqCst);
        }
    }

    fn set_closed(&self, closed: bool) {
        *self.closed.lock() = closed;
        self.opened.notify_all();
    }

    fn waiting(&self) -> usize {
        self.waiting.load(Ordering::SeqCst)
    }
}

/// Opens the gate on drop, even if the test panics, because the runtime waits for its threads.
struct GateGuard(Arc<Gate>);

impl Drop for GateGuard {
    fn drop(&mut self) {
        self.0.set_closed(false);
    }
}

#[derive(Clone)]
struct Gated<T> {
    inner: T,
    gate: Arc<Gate>,
}

fn gated<T>(inner: T) -> (Gated<T>, GateGuard) {
    let gate = Arc::new(Gate::default());
    (Gated { inner, gate: gate.clone() }, GateGuard(gate))
}

#[async_trait]
impl ApplicationIntegration for Gated<FakeApplication> {
    async fn config(&self) -> Option<Config> {
        self.gate.pass();
        self.inner.config().await
    }

    async fn known_servers(&self) -> Result<Vec<KnownServer>, ApplicationError> {
        self.gate.pass();
        self.inner.known_servers().await
    }

    async fn notify_state(&self, state: &Arc<State>) {
        self.gate.pass();
        self.inner.notify_state(state).await;
    }

    async fn notify_events(&self, events: &[Event]) {
        self.gate.pass();
        self.inner.notify_events(events).await;
    }

    async fn load_ledger(&self) -> Result<Option<StoredLedger>, ApplicationError> {
        self.gate.pass();
        self.inner.load_ledger().await
    }

    async fn store_ledger(&self, ledger: &Arc<Ledger>) -> Result<(), ApplicationError> {
        self.gate.pass();
        self.inner.store_ledger(ledger).await
    }

    async fn fetch_server_stats(&self, servers: &[KnownServer]) -> Option<BTreeMap<ServerId, ServerStats>> {
        self.gate.pass();
        self.inner.fetch_server_stats(servers).await
    }
}

#[async_trait]
impl Cluster for Gated<FakeCluster> {
    fn capabilities(&self) -> Capabilities {
        self.gate.pass();
        self.inner.capabilities()
    }

    async fn view(&self) -> Result<ClusterView, ClusterError> {
        self.gate.pass();
        self.inner.view().await
    }

    async fn add_nonvoter(
        &self,
        id: ServerId,
        address: ServerAddress,
        expected: Option<LogIndex>,
    ) -> Result<LogIndex, ClusterError> {
        self.gate.pass();
        self.inner.add_nonvoter(id, address, expected).await
    }

    async fn add_voter(
        &self,
        id: ServerId,
        address: ServerAddress,
        expected: Option<LogIndex>,
    ) -> Result<LogIndex, ClusterError> {
        self.inner.add_voter(id, address, expected).await
    }

    async fn demote_voter(&self, id: ServerId, expected: Option<LogIndex>) -> Result<LogIndex, ClusterError> {
        self.inner.demote_voter(id, expected).await
    }

    async fn remove_server(
        &self,
        id: ServerId,
        expected: Option<LogIndex>,
    ) -> Result<LogIndex, ClusterError> {
        self.inner.remove_server(id, expected).await
    }

    async fn change_members(
        &self,
        changes: Vec<ConfigurationChange>,
        expected: Option<LogIndex>,
    ) -> Result<LogIndex, ClusterError> {
        self.inner.change_members(changes, expected).await
    }

    async fn transfer_leadership(&self, to: ServerId) -> Result<(), ClusterError> {
        self.inner.transfer_leadership(to).await
    }
}

/// The promoter method in which a fault is injected. `Domain` stands for `failure_domain`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Method {
    Name,
    Changes,
    MayVote,
    KeepFailed,
    Domain,
}

const METHODS: [Method; 5] =
    [Method::Name, Method::Changes, Method::MayVote, Method::KeepFailed, Method::Domain];

/// The default promoter, with a fault injected into one method.
struct FaultyPromoter {
    method: Method,
    fault: Box<dyn Fn() + Send + Sync>,
}

impl FaultyPromoter {
    fn inject(&self, method: Method) {
        if self.method == method {
            (self.fault)();
        }
    }
}

impl Promoter for FaultyPromoter {
    fn name(&self) -> &str {
        self.inject(Method::Name);
        "faulty"
    }

    fn changes(&self, input: &PromoterInput<'_>) -> Changes {
        self.inject(Method::Changes);
        StablePromoter.changes(input)
    }

    fn may_vote(&self, _: &ServerState) -> bool {
        self.inject(Method::MayVote);
        true
    }

    fn keep_failed(&self, _: &PromoterInput<'_>, _: &DeadServers) -> BTreeMap<ServerId, String> {
        self.inject(Method::KeepFailed);
        BTreeMap::new()
    }

    fn failure_domain<'a>(&'a self, _: &'a ServerState) -> Option<&'a str> {
        self.inject(Method::Domain);
        None
    }
}

/// Proposes invalid changes, and the most harmful valid ones.
struct InvalidPromoter;

impl Promoter for InvalidPromoter {
    fn name(&self) -> &str {
        ""
    }

    fn changes(&self, input: &PromoterInput<'_>) -> Changes {
        let mut changes = Changes::default();
        let unknown_ids = [ServerId::from("unknown"), ServerId::from("")];
        for id in input.state.servers.keys().chain(&unknown_ids) {
            changes.demote(id, "");
            changes.demote(id, "");
        }
        changes.transfer_to(&unknown_ids[0], "");
        changes
    }

    fn keep_failed(&self, _: &PromoterInput<'_>, _: &DeadServers) -> BTreeMap<ServerId, String> {
        BTreeMap::from([("unknown".into(), String::new())])
    }

    fn optimistic_failure_tolerance(&self, _: &State) -> Option<usize> {
        Some(usize::MAX)
    }
}

/// Three voters, the healthy non-voter n4 and the dead non-voter n5, under the rules of hashicorp/raft-autopilot.
fn five_servers() -> (FakeCluster, FakeApplication) {
    let (cluster, application, _) = fakes(3, 2);
    cluster.silent("n5", Duration::from_secs(3_600));
    application.forget("n5");
    let short = Duration::from_millis(100);
    application.set_config(Some(Config { server_stabilization_time: short, ..Config::reference() }));
    (cluster, application)
}

fn builder(cluster: impl Cluster, application: impl ApplicationIntegration) -> autopilot::Builder {
    // A change that times out is retried only after a long cool-down.
    let intervals =
        Intervals { update: INTERVAL, reconcile: INTERVAL * 2, query: INTERVAL, ..Intervals::default() };
    autopilot_for(cluster, application).intervals(intervals)
}

async fn assert_stops(autopilot: &Autopilot) {
    tokio::time::timeout(TIMEOUT, autopilot.stop()).await.expect("stop completes");
    assert_eq!(autopilot.status(), Status::NotRunning);
    assert!(autopilot.state().is_empty());
}

/// Whether the dead server was removed, and no other.
fn is_dead_server_removed(cluster: &FakeCluster) -> bool {
    cluster.ids().iter().map(ServerId::as_str).eq(["n1", "n2", "n3", "n4"])
}

/// Requests a dry run. Retries when a busy machine misses the short engine and application deadlines.
async fn dry_run(autopilot: &Autopilot) -> Result<DryRunPlan, RequestError> {
    let retry = async {
        loop {
            match autopilot.plan().await {
                Err(RequestError::Cluster(_) | RequestError::LedgerUnread { .. }) => {}
                response => return response,
            }
        }
    };
    tokio::time::timeout(TIMEOUT, retry).await.expect("the engine and the application should respond")
}

async fn assert_rounds_continue(autopilot: &Autopilot) {
    let later = autopilot.now() + INTERVAL * 3;
    wait_until("rounds continue", async || autopilot.state().at > later).await;
}

fn reports_promoter_fault(autopilot: &Autopilot) -> bool {
    autopilot.last_plan().decisions.iter().any(|decision| decision.reason.code() == "promoter-fault")
}

// One worker thread, so that a call that blocked it would block everything.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn blocked_application_is_skipped_and_retried() {
    let (cluster, application) = five_servers();
    let (application, guard) = gated(application);
    guard.0.set_closed(true);
    let autopilot = builder(cluster.clone(), application.clone()).start(TERM).await;
    wait_until("the state lists the engine's servers", async || autopilot.state().servers.len() == 5).await;
    assert_rounds_continue(&autopilot).await;
    assert!(!autopilot.state().healthy && cluster.performed().is_empty());
    // At most one call of each kind is blocked, however many rounds ran.
    assert!(guard.0.waiting() <= 7, "{} threads are blocked", guard.0.waiting());
    guard.0.set_closed(false);
    wait_until("the dead server is removed", async || is_dead_server_removed(&cluster)).await;
    guard.0.set_closed(true);
    assert_stops(&autopilot).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn blocked_engine_does_not_prevent_stop() {
    let (cluster, application) = five_servers();
    let (gated_cluster, guard) = gated(cluster.clone());
    guard.0.set_closed(true);
    let autopilot = builder(gated_cluster, application).start(TERM).await;
    for _ in 0..5 {
        let response = autopilot.compute_state().await;
        assert!(
            matches!(response, Err(RequestError::Cluster(ClusterError::Unavailable { .. }))),
            "{response:?}"
        );
    }
    wait_until("a thread blocks", async || guard.0.waiting() > 0).await;
    assert_eq!(guard.0.waiting(), 1, "repeated requests should block only one thread");
    guard.0.set_closed(false);
    wait_until("the dead server is removed", async || is_dead_server_removed(&cluster)).await;
    wait_until("no change is in flight", async || autopilot.state().voters.len() == 4).await;
    guard.0.set_closed(true);
    assert!(autopilot.add_server("n6", "n6:1").await.is_err());
    assert_stops(&autopilot).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn blocked_promoter_is_reported_and_not_called_again() {
    for method in METHODS {
        let (cluster, application) = five_servers();
        let gate = Arc::new(Gate::default());
        let guard = GateGuard(gate.clone());
        guard.0.set_closed(true);
        let promoter = FaultyPromoter { method, fault: Box::new(move || gate.pass()) };
        let autopilot = builder(cluster.clone(), application).promoter(promoter).start(TERM).await;
        wait_until("the fault is reported", async || reports_promoter_fault(&autopilot)).await;
        assert_rounds_continue(&autopilot).await;
        wait_until("only the fault blocks the healthy non-voter", async || {
            let state = autopilot.state();
            let nonvoter = state.server(&"n4".into()).filter(|it| it.health.healthy);
            nonvoter.and_then(|it| it.blocked_by.as_ref()).is_some_and(|it| it.code() == "promoter-fault")
        })
        .await;
        assert_eq!(cluster.performed(), [], "no change without the promoter: {method:?}");
        wait_until("a thread blocks", async || guard.0.waiting() > 0).await;
        assert_eq!(guard.0.waiting(), 1, "repeated rounds should block only one thread: {method:?}");
        let proposal = dry_run(&autopilot).await;
        assert!(matches!(proposal, Err(RequestError::Promoter { .. })), "{proposal:?}");
        // Replaying a round that could not call the promoter gives the same result, although this promoter responds.
        let replayed = autopilot::core::replay(
            autopilot.recorded_rounds().await.unwrap(),
            Config::clone,
            &StablePromoter,
        );
        assert!(!replayed.is_empty() && !replayed.iter().any(ReplayedRound::differs), "{replayed:?}");
        guard.0.set_closed(false);
        wait_until("the dead server is removed", async || is_dead_server_removed(&cluster)).await;
        wait_until("the fault clears", async || !reports_promoter_fault(&autopilot)).await;
        guard.0.set_closed(true);
        assert_stops(&autopilot).await;
    }
}

#[tokio::test(start_paused = true)]
async fn panicking_or_invalid_promoter_is_reported() {
    for method in METHODS {
        let (cluster, application) = five_servers();
        let promoter = FaultyPromoter { method, fault: Box::new(|| panic!("injected panic")) };
        let autopilot = builder(cluster.clone(), application).promoter(promoter).start(TERM).await;
        wait_until("the fault is reported", async || reports_promoter_fault(&autopilot)).await;
        let state = autopilot.state();
        // The dead server may already have been removed.
        assert!((4..=5).contains(&state.servers.len()) && state.quorum == 2, "{method:?}: {state:?}");
        assert_stops(&autopilot).await;
        let member = |id: &str| cluster.ids().iter().any(|member| member.as_str() == id);
        assert!(["n1", "n2", "n3", "n4"].into_iter().all(member), "{method:?}: {:?}", cluster.ids());
        assert!(method != Method::KeepFailed || member("n5"), "no removal if `keep_failed` panics");
    }
    let (cluster, application) = five_servers();
    let autopilot = builder(cluster.clone(), application).promoter(InvalidPromoter).start(TERM).await;
    wait_until("the fault is reported", async || reports_promoter_fault(&autopilot)).await;
    assert_rounds_continue(&autopilot).await;
    assert_stops(&autopilot).await;
    let view = cluster.view().await.unwrap();
    assert!(view.is_leader && view.configuration.is_voter(&"n1".into()), "the leader stays: {view:?}");
}

/// An application that returns invalid data from every method.
struct InvalidApplication {
    config_calls: AtomicUsize,
}

#[async_trait]
impl ApplicationIntegration for InvalidApplication {
    async fn config(&self) -> Option<Config> {
        // A valid configuration first, then invalid ones.
        match self.config_calls.fetch_add(1, Ordering::SeqCst) {
            0 => Some(Config::reference()),
            _ => Some(Config { max_trailing_logs: 0, min_quorum: usize::MAX, ..Config::reference() }),
        }
    }

    async fn known_servers(&self) -> Result<Vec<KnownServer>, ApplicationError> {
        // A duplicate leader, unknown ids, empty addresses and missing members.
        let ids = ["n1", "n1", "", "unknown", "\u{0}", "n2"];
        Ok(ids.map(|id| KnownServer::alive(id, "")).into_iter().collect())
    }

    async fn witnesses(&self, _: &[ServerId]) -> BTreeMap<ServerId, Witnesses> {
        BTreeMap::from([("unknown".into(), Witnesses { dead: usize::MAX, alive: usize::MAX })])
    }

    async fn load_ledger(&self) -> Result<Option<StoredLedger>, ApplicationError> {
        let (state, history, overrides) = (State::default(), History::default(), Overrides::default());
        let ledger = Ledger::new(&state, history.clone(), &overrides, &Config::default(), Time::NEVER);
        Ok(Some(StoredLedger { ledger: ledger.encode(), age: Duration::MAX, age_min: Duration::MAX }))
    }

    async fn fetch_server_stats(&self, _: &[KnownServer]) -> Option<BTreeMap<ServerId, ServerStats>> {
        let extreme = ServerStats {
            last_contact: Some(Duration::MAX),
            last_term: Term(u64::MAX),
            last_index: LogIndex(u64::MAX),
        };
        Some(["n2", "n3", "n4", "unknown"].map(|id| (id.into(), extreme)).into_iter().collect())
    }
}

#[tokio::test(start_paused = true)]
async fn invalid_application_data_causes_no_changes() {
    let (cluster, _) = five_servers();
    let autopilot =
        builder(cluster.clone(), InvalidApplication { config_calls: AtomicUsize::new(0) }).start(TERM).await;
    assert_rounds_continue(&autopilot).await;
    let state = autopilot.state();
    assert_eq!((state.servers.len(), state.healthy), (5, false), "unknown servers must not become members");
    assert_eq!(state.healthy_voters_count(), 1, "only the leader should be healthy");
    assert_eq!(cluster.performed(), [], "no change without a healthy quorum");
    assert_stops(&autopilot).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn blocked_engine_holds_one_thread_across_restarts() {
    let (cluster, application) = five_servers();
    let (gated_cluster, guard) = gated(cluster.clone());
    guard.0.set_closed(true);
    let builder = builder(gated_cluster, application);
    for term in 1..=5 {
        builder.start(Term(term)).await;
    }
    let autopilot = builder.start(TERM).await;
    wait_until("a thread blocks", async || guard.0.waiting() > 0).await;
    assert_eq!(guard.0.waiting(), 1, "repeated runs should block only one thread");
    guard.0.set_closed(false);
    wait_until("the dead server is removed", async || is_dead_server_removed(&cluster)).await;
    assert_stops(&autopilot).await;
}
