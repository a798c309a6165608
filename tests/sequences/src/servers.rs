//! Real Raft servers and autopilots, in memory and on a paused clock.

#![allow(clippy::disallowed_methods, reason = "the paused clock is simulated time")]

mod follower;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use autopilot::capacity::{Capacity, CapacityConfig};
use autopilot::config::VoterFloor;
use autopilot::error::{AddServerError, ApplyError, OverrideError, PruneError, RemoveServerError};
use autopilot::health::MemberReport;
use autopilot::internals::requests::{Request, Response};
use autopilot::ledger::{Ledger, LedgerStateMachine, StoredLedger};
use autopilot::overrides::Actor;
use autopilot::plan::{Decision, DryRunPlan};
use autopilot::{
    ApplicationError, ApplicationIntegration, Autopilot, Config, KnownServer, LogIndex, ManagedRaft,
    Overrides, Promoter, RaftApplication, RequestError, ServerAddress, ServerId, State,
};
use bytes::Bytes;
use parking_lot::Mutex;
use raft::storage::{MemoryLog, MemorySnapshots};
use raft::transport::MemoryNetwork;
use raft::{Configuration, Executor, Raft, Role, SnapshotWriter, StateMachine};
use tokio::runtime::Runtime;
use tokio::time::{Instant, sleep, timeout};

use crate::cluster::{Cluster, Reply, Report, Statements, number, tags};
use crate::judge::Outcome;
use crate::promoter::TestPromoter;
use crate::setup::{Setup, Shape};

/// Eight times the default, because heartbeats would take most of the processor time.
const HEARTBEAT: Duration = Duration::from_millis(400);
const RESPONSE_MAX: Duration = Duration::from_secs(40);

/// Real servers whose requests go through a follower, if `ManagedRaft` has a method for them.
pub type ThroughFollower = Servers<true>;

/// A cluster of real servers. By default, every request goes directly to the leader's autopilot.
#[derive(Debug)]
pub struct Servers<const THROUGH_FOLLOWER: bool = false> {
    setup: Setup,
    started_at: Instant,
    network: MemoryNetwork,
    disks: BTreeMap<ServerId, (MemoryLog, MemorySnapshots)>,
    running: BTreeMap<ServerId, ManagedRaft>,
    cut_off: BTreeSet<ServerId>,
    shared: Arc<Mutex<Shared>>,
    runtime: Runtime,
}

/// What the applications of all servers have in common.
#[derive(Debug)]
struct Shared {
    promoter: Arc<TestPromoter>,
    statements: Statements,
    names: BTreeMap<ServerId, Arc<str>>,
    ledger_readable_at: Instant,
}

impl<const THROUGH_FOLLOWER: bool> Servers<THROUGH_FOLLOWER> {
    fn reachable(&self) -> impl DoubleEndedIterator<Item = &ManagedRaft> {
        self.running.values().filter(|it| !self.cut_off.contains(it.raft().id()))
    }

    /// The network cuts links only to the addresses that it knows, so this must follow each start too.
    fn cut_links(&self) {
        self.network.heal();
        for id in &self.cut_off {
            self.network.isolate(self.running[id].raft().address().clone());
        }
    }

    fn leading(&self) -> Option<(&Raft, Autopilot)> {
        let leaders = self.reachable().filter_map(|it| Some((it.raft(), it.supervisor().current()?)));
        leaders
            .filter(|(raft, _)| raft.current_metrics().role == Role::Leader)
            .max_by_key(|(_, autopilot)| autopilot.term())
    }

    fn instant(&self) -> Instant {
        let _context = self.runtime.enter();
        Instant::now()
    }

    fn complete<T>(&self, call: impl Future<Output = T>) -> T {
        self.runtime.block_on(async { timeout(RESPONSE_MAX, call).await.expect("every call returns") })
    }
}

impl<const THROUGH_FOLLOWER: bool> Cluster for Servers<THROUGH_FOLLOWER> {
    /// Holds, pauses, reboots and grace periods. Waiting for the rate limits too would take five times as long.
    const EXPIRY: Duration = Duration::from_secs(110);
    const SHAPES: &[Shape] = &[
        Shape::Three,
        Shape::Standby,
        Shape::Five,
        Shape::Zones,
        Shape::Stable,
        Shape::Four,
        Shape::MinQuorum,
        Shape::NoLedger,
        Shape::Forgetful,
    ];

    fn new(setup: Setup, promoter: TestPromoter) -> Self {
        let runtime = paused_runtime();
        let started_at = runtime.block_on(async { Instant::now() });
        let shared = Shared {
            promoter: Arc::new(promoter),
            statements: Statements::default(),
            names: BTreeMap::new(),
            ledger_readable_at: started_at,
        };
        let mut this = Self {
            setup,
            started_at,
            network: MemoryNetwork::new(),
            disks: BTreeMap::new(),
            running: BTreeMap::new(),
            cut_off: BTreeSet::new(),
            shared: Arc::new(Mutex::new(shared)),
            runtime,
        };
        if setup.round_trip_millis > 0 {
            let one_way = setup.round_trip_millis / 2;
            this.network.inject_faults(0, one_way..=one_way, 0);
        }
        let members = setup.shape.members();
        members.iter().for_each(|server| this.start(&server.id, &server.address));
        if THROUGH_FOLLOWER {
            this.form(&members);
            // The judge's clock starts with the cluster, and the founders listen before they create it.
            this.started_at += Duration::from_secs(5);
        } else {
            let first = this.running[&members[0].id].raft();
            this.complete(first.bootstrap(Configuration::new(members))).expect("the server is new");
        }
        this
    }

    fn copy(&self) -> Option<Self> {
        None
    }

    fn now(&self) -> Duration {
        self.instant() - self.started_at
    }

    fn wait(&mut self, time: Duration) {
        self.runtime.block_on(async { sleep(time).await });
    }

    fn start(&mut self, id: &ServerId, address: &ServerAddress) {
        let (log, snapshots) = self.disks.entry(id.clone()).or_default().clone();
        let server = self.complete(async {
            let (machine, ledger) = LedgerStateMachine::new(Echo);
            let config = raft::Config {
                heartbeat_interval: HEARTBEAT,
                election_timeout: HEARTBEAT * 3,
                ..Default::default()
            };
            let builder = Raft::builder(id.clone(), machine).config(config).seed(number(id) as u64);
            let builder =
                builder.executor(Executor::tasks(|_| Duration::ZERO)).log_store(log).snapshots(snapshots);
            let parts = builder.transport(self.network.transport(address.clone()));
            let server = ManagedRaft::start_with(parts, ledger.clone(), |raft| {
                let inner = RaftApplication::new(raft, self.setup.dead_after()).tags(tags);
                let inner = if self.setup.shape == Shape::NoLedger { inner } else { inner.ledger(ledger) };
                let application = Application { inner, setup: self.setup, shared: Arc::clone(&self.shared) };
                let autopilot =
                    Autopilot::builder(raft.clone(), application).clock(autopilot::testing::runtime_clock());
                autopilot.fallback_voter_floor(VoterFloor::Three)
            });
            server.await.expect("the server starts")
        });
        self.running.insert(id.clone(), server);
        self.cut_links();
    }

    fn set_name(&mut self, id: &ServerId, name: &str) {
        self.shared.lock().names.insert(id.clone(), name.into());
    }

    fn stop(&mut self, id: &ServerId) {
        let server = self.running.remove(id).expect("the server runs");
        self.complete(server.raft().shutdown());
    }

    fn set_cut_off(&mut self, id: &ServerId, is_cut_off: bool) {
        if is_cut_off {
            self.cut_off.insert(id.clone());
        } else {
            self.cut_off.remove(id);
        }
        self.cut_links();
    }

    fn elect(&mut self, id: &ServerId, ledger_delay: Duration) {
        self.shared.lock().ledger_readable_at = self.instant() + ledger_delay;
        if let Some((raft, _)) = self.leading() {
            // It fails without a quorum.
            let _ = self.complete(raft.transfer_leadership(Some(id.clone())));
        }
    }

    fn set_promoter(&mut self, promoter: TestPromoter) {
        self.shared.lock().promoter = Arc::new(promoter);
    }

    fn state(&mut self, statements: Statements) {
        self.shared.lock().statements = statements;
    }

    fn capacity(&self) -> Option<(Arc<Capacity>, Arc<State>)> {
        let (_, autopilot) = self.leading()?;
        Some((autopilot.capacity()?, autopilot.state()))
    }

    fn request(&mut self, request: Request) -> Reply {
        let Some((_, autopilot)) = self.leading() else {
            return Reply::new(Err(RequestError::NotRunning));
        };
        let mut events = autopilot.events();
        let mut reply = match self.request_through_follower(&request) {
            Some(reply) => reply,
            None => Reply::new(self.complete(send(&autopilot, request))),
        };
        // A step that has waited for the request begins at once, but has its event only when it has committed.
        if Outcome::of(&reply) == Outcome::Refused {
            self.complete(async { sleep(Duration::from_millis(1)).await });
        }
        let mut events = std::iter::from_fn(|| events.try_recv().ok());
        reply.was_concurrent = events.any(|it| it.actor == Actor::AUTOPILOT && it.decided_on.is_some());
        reply
    }

    fn query(&mut self) -> Option<DryRunPlan> {
        // Health may be unknown here, because a quorum need not run.
        if let Some(follower) = self.follower() {
            let _ = self.check_health(follower);
        }
        let (raft, it) = self.leading()?;
        self.complete(async {
            // Only their lack of effect is judged.
            let _ =
                (it.compute_state().await, it.known_server(raft.id().clone()).await, it.voters_count().await);
            let _ = (
                it.audit().await,
                it.ledger().await,
                it.recorded_rounds().await,
                it.preview(config(self.setup), None).await,
            );
            let _ = it.add_audit_note("note", "");
            it.plan().await.ok()
        })
    }

    fn leader(&self) -> Option<(ServerId, Configuration)> {
        let (raft, _) = self.leading()?;
        Some((raft.id().clone(), Configuration::new(raft.current_metrics().configuration.servers().to_vec())))
    }

    fn tolerance(&self) -> usize {
        self.leading().map_or(0, |(_, autopilot)| autopilot.state().failure_tolerance)
    }

    fn report(&self) -> Report {
        let Some((_, autopilot)) = self.leading() else { return Report::default() };
        let ledger = async {
            let tombstones = autopilot.tombstones().await.ok()?.into_iter().filter(|it| !it.is_reversible());
            Some((
                Overrides::clone(&*autopilot.overrides().await.ok()?),
                tombstones.map(|it| it.id).collect(),
            ))
        };
        let is_readable = self.shared.lock().ledger_readable_at <= self.instant();
        Report {
            findings: autopilot.findings().to_vec(),
            ledger: is_readable.then(|| self.complete(ledger)).flatten(),
        }
    }

    fn decisions(&self) -> Vec<Decision> {
        self.leading().map(|(_, it)| it.last_plan().decisions.clone()).unwrap_or_default()
    }

    fn write(&mut self) -> bool {
        if let Some(follower) = self.follower() {
            return self.write_through(follower);
        }
        self.leading().is_some_and(|(raft, _)| self.complete(raft.propose("write")).is_ok())
    }
}

/// Calls the handle's method for the request.
async fn send(autopilot: &Autopilot, request: Request) -> Result<Response, RequestError> {
    let response = match request {
        Request::AddServer { id, address } => Response::Addition(autopilot.add_server(id, address).await),
        Request::Admit { id, address, incarnation } => {
            Response::Addition(autopilot.admit(id, address, incarnation).await)
        }
        Request::RemoveServer(id) => Response::Removal(autopilot.remove_server(id).await),
        Request::CheckRemoval(id) => {
            Response::Removal(autopilot.check_removal(id).await.map(|()| LogIndex::ZERO))
        }
        Request::RemoveDeadServers => match autopilot.remove_dead_servers().await {
            Err(PruneError::Request(error)) => return Err(error),
            report => Response::Cleanup(report.expect("there is no other error")),
        },
        Request::Leave(id) => Response::Leave(autopilot.leave(id).await?),
        Request::CancelLeave(id) => {
            autopilot.cancel_leave(id).await?;
            Response::Overrides(Ok(Overrides::clone(&autopilot.last_overrides())))
        }
        Request::SafeToStop(id) => Response::Stop(autopilot.safe_to_stop(id).await?),
        Request::PrepareStop(id) => Response::Stop(autopilot.prepare_stop(id).await?),
        Request::TransferLeadership(to) => Response::Transfer(autopilot.transfer_leadership(to).await?),
        Request::ApplyOverride(request) => match autopilot.apply_override(request).await {
            Err(OverrideError::Request(error)) => return Err(error),
            overrides => {
                Response::Overrides(Ok(Overrides::clone(&overrides.expect("the override is valid"))))
            }
        },
        Request::Apply(plan) => Response::Plan(autopilot.apply(*plan).await),
        Request::Readmit(_) => unreachable!("only autopilot makes this request"),
    };
    match response {
        Response::Addition(Err(AddServerError::Request(error)))
        | Response::Removal(Err(RemoveServerError::Request(error)))
        | Response::Plan(Err(ApplyError::Request(error))) => Err(error),
        response => Ok(response),
    }
}

pub(crate) fn paused_runtime() -> Runtime {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_time().start_paused(true).max_blocking_threads(1).build().expect("the runtime starts")
}

fn config(setup: Setup) -> Config {
    Config { last_contact_threshold: HEARTBEAT * 2, ..setup.config() }
}

/// `RaftApplication`, with a ledger that may be slow to read.
struct Application {
    inner: RaftApplication,
    setup: Setup,
    shared: Arc<Mutex<Shared>>,
}

#[async_trait]
impl ApplicationIntegration for Application {
    async fn config(&self) -> Option<Config> {
        Some(config(self.setup))
    }

    async fn capacity_config(&self) -> CapacityConfig {
        self.shared.lock().statements.capacity
    }

    async fn member_reports(&self) -> BTreeMap<ServerId, MemberReport> {
        self.shared.lock().statements.reports.clone()
    }

    async fn promoter(&self) -> Option<Arc<dyn Promoter>> {
        Some(self.shared.lock().promoter.clone())
    }

    async fn known_servers(&self) -> Result<Vec<KnownServer>, ApplicationError> {
        let mut servers = self.inner.known_servers().await?;
        for server in &mut servers {
            if let Some(name) = self.shared.lock().names.get(&server.id) {
                server.name = Arc::clone(name);
            }
        }
        Ok(servers)
    }

    async fn may_readmit(&self, id: &ServerId) -> bool {
        self.setup.shape != Shape::Forgetful && self.inner.may_readmit(id).await
    }

    async fn load_ledger(&self) -> Result<Option<StoredLedger>, ApplicationError> {
        let readable_at = self.shared.lock().ledger_readable_at;
        tokio::time::sleep_until(readable_at).await;
        // Its age is real time, which also passes while the search plays other sequences.
        let stored = self.inner.load_ledger().await?;
        Ok(stored.map(|it| StoredLedger { age: Duration::ZERO, age_min: Duration::ZERO, ..it }))
    }

    async fn store_ledger(&self, ledger: &Arc<Ledger>) -> Result<(), ApplicationError> {
        self.inner.store_ledger(ledger).await
    }
}

pub(crate) struct Echo;

impl StateMachine for Echo {
    fn apply(&mut self, commands: &[raft::core::Entry]) -> Vec<Bytes> {
        commands.iter().map(|it| it.data.clone()).collect()
    }

    fn snapshot(&self) -> SnapshotWriter {
        Box::new(|_| Ok(()))
    }

    fn restore(&mut self, _: &mut dyn Read) -> io::Result<()> {
        Ok(())
    }
}
