//! Opens the storage and the ports, then starts Raft, gossip and autopilot.

use std::any::Any;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Instant;

use autopilot::config::Intervals;
use autopilot::{Autopilot, Promoter, Supervisor};
use autopilot_operator::{Metrics, Operator};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use raft::transport::TcpTransport;
use raft::{Raft, StateMachine};
use tokio::net::TcpListener;
use tokio_util::task::TaskTracker;

use super::error::{StartError, port_error};
use super::maintenance::{Maintenance, StartupParts};
use super::raft_port::bind_raft;
use super::reload::Reloader;
use super::report::Reporter;
use super::running::Server;
use super::start_probes::StartProbes;
use super::start_raft::{RaftStart, withdraw_peers_file};
use super::{data_dir, http};
use crate::cluster::client::ClusterClient;
use crate::cluster::disk_guard::{self, DiskGuard};
use crate::cluster::formats::Formats;
use crate::cluster::membership::Membership;
use crate::cluster::membership::addresses::GossipAddresses;
use crate::cluster::peer_client::{PeerClient, cluster_of};
use crate::cluster::replica::Replica;
use crate::config::application::Application;
use crate::config::{ServerConfig, Setup};
use crate::machine::control::{CONTROL_MARKER, Control, ControlStore};
use crate::machine::on_disk::trial::RestoreTrial;
use crate::machine::progress::Progress;
use crate::maintenance::backup::directory::Directory;
use crate::maintenance::recovery::detach;
use crate::maintenance::repair::events::{Events, Repair};
use crate::maintenance::repair::identity::IdentityCopy;
use crate::network::address::Addresses;
use crate::network::discovery::{Discovery, JoinFunction};
use crate::network::gossip::{GossipSocket, Members, PersistedState, Profile, labels, peer_file};
use crate::network::partition::Partition;
use crate::network::security::Security;
use crate::server::integration::delegate::Integration;
use crate::server::integration::host::NodeHost;
use crate::server::integration::ledger_age::LedgerArrival;
use crate::server::log::Logger;
use crate::server::monitor::SecurityMonitor;
use crate::system::disk::budget::Budget;
use crate::system::memory::MemoryBudget;
use crate::system::runtime::{OwnedRuntime, Runtimes};
use crate::system::tasks::spawn_blocking;

/// The name of the file in the data directory.
const GENERATION_FILE: &str = "generation";

/// Everything about a server except its state machine.
pub(crate) struct ServerSpec {
    pub(crate) application: Application,
    pub(crate) setup: Setup,
    pub(crate) join_functions: Vec<JoinFunction>,
    /// The application's own promoter.
    pub(crate) promoter: Option<Arc<dyn Promoter>>,
    pub(crate) logger: Option<Arc<dyn Logger>>,
    pub(crate) progress: Arc<Progress>,
    pub(crate) partition: Arc<Partition>,
    /// The program's default for whether damaged data is repaired at startup. The configuration overrides it.
    pub(crate) repair_at_start: Option<bool>,
}

/// A state machine that also holds the control state.
pub(crate) struct Machine {
    pub(crate) machine: Box<dyn StateMachine>,
    pub(crate) store: Arc<dyn ControlStore>,
    /// The extensions that mark a log entry as a control command.
    pub(crate) extensions: Bytes,
    /// The first log entry of a [`Replicated`](crate::Replicated) state machine, which holds its initial state.
    pub(crate) initial_state: Option<Bytes>,
    pub(crate) restore_trial: Option<Arc<dyn RestoreTrial>>,
}

struct Ports {
    raft: Arc<TcpTransport>,
    http: StartProbes,
    gossip: GossipSocket,
    addresses: Addresses,
}

/// The parts that exist once Raft and gossip have started.
struct Started {
    replica: Arc<Replica>,
    initial_state: Option<Bytes>,
    security: Arc<Security>,
    transport: Arc<TcpTransport>,
    address_provider: GossipAddresses,
    startup_parts: StartupParts,
}

/// The application's state. Its type is erased, so that the start is compiled once.
type AnyState = Arc<dyn Any + Send + Sync>;
/// Runs once the data directory is locked, and may block.
type Open = Box<dyn FnOnce(&Path, &Application, Arc<Progress>) -> io::Result<(Machine, AnyState)> + Send>;

/// Starts everything but the tasks of [`Server::launch`].
pub(crate) fn start(
    spec: ServerSpec,
    open: Open,
) -> BoxFuture<'static, Result<(Server, TcpListener, AnyState), StartError>> {
    let metrics = Metrics::new();
    Box::pin(async move { metrics.scope(Box::pin(start_with(spec, metrics.clone(), open))).await })
}

async fn start_with(
    mut spec: ServerSpec,
    metrics: Metrics,
    open: Open,
) -> Result<(Server, TcpListener, AnyState), StartError> {
    spec.setup.config.validate()?;
    let settings = spec.setup.resolve();
    // This comes first, because a server that has lost its settings must not be advised to stay open.
    if !detach::is_requested(&settings.base.data_dir) {
        settings.check_previous_run()?;
    }
    settings.check_exposure()?;
    spec.setup.config.join = spec.setup.config.targets()?;
    let runtimes = Runtimes::start().map_err(StartError::Threads)?;
    let mut application = spec.application.clone();
    let identify = spawn_blocking(move || {
        application.init_build_id();
        application
    });
    spec.application = identify.await.expect("reading a file does not panic");
    let (path, application, progress) =
        (spec.setup.config.data_dir.clone(), spec.application.clone(), Arc::clone(&spec.progress));
    let open_machine = async {
        let opened = runtimes.application.spawn_blocking(move || open(&path, &application, progress)).await;
        opened.unwrap_or_else(|panic| Err(panic.into()))
    };
    let discovery =
        Discovery::new(&spec.setup.config.join).with_functions(&spec.join_functions, &runtimes.application);
    let replica = start_replica(&spec, Arc::new(discovery), &metrics, &runtimes.raft, open_machine);
    let (started, http, state) = runtimes
        .node
        .enter(replica)
        .await
        .map_err(|error| withdraw_peers_file(&spec.setup.config.data_dir, error))?;
    let node_runtime = runtimes.node.handle.clone();
    let _entered = node_runtime.enter();
    Ok((assemble(spec, started, metrics, runtimes), http, state))
}

/// Starts autopilot and builds the server.
fn assemble(spec: ServerSpec, started: Started, metrics: Metrics, runtimes: Runtimes) -> Server {
    let ServerSpec { setup, promoter: own_promoter, logger, .. } = spec;
    let Started { replica, initial_state, security, transport, address_provider, startup_parts } = started;
    let Replica { config, raft, budget, cluster, .. } = &*replica;
    let settings = setup.resolve();
    let layers = setup.layers();
    let ledger_arrival = Arc::default();
    setup.warnings().iter().for_each(|warning| tracing::warn!("{warning}"));
    if let Some(open) = settings.exposure() {
        tracing::warn!("this server is open to other machines: {open}; keep it inside a trusted network");
    }
    if let Some(interval) = settings.implied_check_interval() {
        tracing::info!(
            "reconcile_interval implies check_interval = {interval:?}; set that key to choose another value"
        );
    }
    let supervisor = start_autopilot(&replica, &settings, own_promoter.clone(), &ledger_arrival);
    let formats = Formats::new(Arc::clone(&replica), initial_state);
    let membership =
        Arc::new(Membership::new(&replica, formats, supervisor, settings.policy.clone(), address_provider));
    let reports = Arc::clone(&cluster.reports);
    let disk = Arc::new(DiskGuard::new(Arc::clone(config), raft.clone(), Arc::clone(budget), reports));
    let (node_name, members) = (config.node_name.clone(), cluster.members.clone());
    let monitor = Arc::new(SecurityMonitor { node_name, raft: raft.clone(), members, security });
    let maintenance = Maintenance::new(&replica, startup_parts, &settings);
    let reporter = Arc::new(Reporter {
        replica: Arc::clone(&replica),
        supervisor: Arc::clone(&membership.supervisor),
        disk: Arc::clone(&disk),
        monitor: Arc::clone(&monitor),
        conditions: Arc::clone(&maintenance.conditions),
    });
    let reloader = Arc::new(Reloader {
        schedule: Arc::clone(&maintenance.conditions.schedule),
        layers,
        shutdown_wait: Mutex::new(settings.shutdown_wait),
        started: settings,
        monitor: Arc::clone(&monitor),
        logger: logger.clone(),
    });
    let host = NodeHost {
        membership: Arc::clone(&membership),
        disk: Arc::clone(&disk),
        monitor: Arc::clone(&monitor),
        logger,
        own_promoter,
        conditions: Arc::clone(&maintenance.conditions),
        verifier: Arc::clone(&maintenance.verifier),
    };
    let operator = Arc::new(Operator::with(Arc::new(host), metrics.clone(), Some(config.data_dir.clone())));
    Server {
        cluster: Arc::clone(cluster),
        agreement: Mutex::default(),
        http_stop: http::Stop::new(&replica.closing, &replica.stopping),
        replica,
        membership,
        operator,
        metrics,
        disk,
        monitor,
        reloader,
        maintenance,
        reporter,
        ledger_arrival,
        started: Instant::now(),
        transport,
        tasks: TaskTracker::new(),
        runtimes,
    }
}

/// Opens the data directory and the ports, and starts Raft and gossip.
async fn start_replica(
    ServerSpec { application, setup, partition, progress, repair_at_start, .. }: &ServerSpec,
    discovery: Arc<Discovery>,
    metrics: &Metrics,
    runtime: &OwnedRuntime,
    open_machine: impl Future<Output = io::Result<(Machine, AnyState)>>,
) -> Result<(Started, TcpListener, AnyState), StartError> {
    let settings @ ServerConfig { base: config, .. } = &setup.resolve();
    let may_repair = settings.repair_at_start.or(*repair_at_start).unwrap_or(false);
    let (events, queue) = Events::new();
    let budget = Budget::new(&config.data_dir);
    apply_identity_copy(settings, application, &budget, may_repair, &events);
    let (directory, id, security) = data_dir::open(settings, application, &discovery)?;
    let scrubber = directory.scrubber();
    let peers = PeerClient::new(Arc::clone(&security), Arc::clone(partition));
    let address_provider = GossipAddresses::default();
    let Ports { raft: transport, http, gossip, addresses } =
        bind(settings, &security, runtime, &address_provider).await?;
    let (Machine { machine, store, extensions, initial_state, restore_trial }, state) =
        open_machine.await.map_err(|cause| StartError::State { path: config.data_dir.clone(), cause })?;
    directory.make_private();
    let start = RaftStart {
        config: config.clone(),
        memory_budget: settings.memory_budget(),
        snapshot_schedule: settings.modes.snapshot_schedule,
        cluster_name: settings.cluster_name.clone(),
        id,
        transport: Arc::clone(&transport),
        partition: Arc::clone(partition),
        peers: peers.clone(),
        discovery: Arc::clone(&discovery),
        metrics: metrics.clone(),
        events: events.clone(),
        budget: Arc::clone(&budget),
        may_repair,
        progress: Arc::clone(progress),
    };
    let raft = runtime.run(start.run(directory, machine)).await?;
    // By the marker, Raft tells these commands from clients' writes. Every release of the agent ignores it, which is not known
    // of other controlled state machines.
    let extensions =
        if application.is_builtin_kv_store() { Bytes::from_static(CONTROL_MARKER) } else { extensions };
    let control = Control { raft: raft.clone(), store, extensions, promoter: config.promoter };
    finish_detach(&control, &config.data_dir).await?;
    let startup_parts =
        StartupParts { scrubber, identity: IdentityCopy::take(&config.data_dir), events, queue };
    if raft.has_state() {
        address_provider.set_has_state();
    }
    if application.is_typed() {
        let (metrics, progress) = (raft.current_metrics(), Arc::clone(progress));
        let (compacted, last) = (metrics.snapshot_index.max(metrics.checkpoint_index), metrics.start_index);
        let _ = spawn_blocking(move || progress.runs.observe_log(compacted, last)).await;
        // Another version may have applied the entries in the snapshot. No server may replay them with this one.
        raft.compact_log().await;
    }
    let http = http.finish().await;
    let gossip = gossip.with_partition(Arc::clone(partition));
    let members = start_gossip(settings, application, &raft, gossip, addresses, discovery).await?;
    address_provider.follow(&members);
    budget.set_demand(disk_guard::demand(control.clone(), config.raft.snapshots_retained));
    let replica = Arc::new(Replica {
        application: application.clone(),
        config: Arc::new(config.clone()),
        cluster: Arc::new(ClusterClient::new(raft.clone(), members, peers, addresses.http)),
        progress: Arc::clone(progress),
        halted: progress.stopping.child_token(),
        addresses,
        raft,
        control,
        budget,
        memory: MemoryBudget::new(settings.memory_budget()),
        restore_trial,
        other_side: Mutex::default(),
        undecided_servers: Mutex::default(),
        is_stop_requested: AtomicBool::new(false),
        closing: progress.stopping.child_token(),
        calls: tokio::sync::RwLock::default(),
        stopping: progress.stopping.clone(),
    });
    let started = Started { replica, initial_state, security, transport, address_provider, startup_parts };
    Ok((started, http, state))
}

/// Tells the budget whose backups it may delete, and restores damaged identity files.
fn apply_identity_copy(
    settings @ ServerConfig { base: config, .. }: &ServerConfig,
    application: &Application,
    budget: &Budget,
    may_repair: bool,
    events: &Events,
) {
    let identity = IdentityCopy::load(&config.data_dir);
    let cluster = identity.as_ref().and_then(|copy| copy.cluster);
    // The backups of that cluster do not belong to a copy that is leaving it.
    let backup = settings.backup.clone().filter(|_| !detach::is_requested(&config.data_dir));
    budget.set_backups(
        backup
            .map(|backup| Directory::new(backup, &application.name, cluster, settings.cluster_name.clone())),
    );
    if let Some(copy) = identity.filter(|_| may_repair) {
        // After a failure, opening the directory reports what is wrong with it.
        let repairs = copy.restore(&config.data_dir, false).unwrap_or_default();
        repairs.iter().for_each(|text| events.report(Repair::Rewritten, text));
    }
}

/// Shuts Raft down if it fails.
async fn finish_detach(control: &Control, data_dir: &Path) -> Result<(), StartError> {
    if detach::is_requested(data_dir)
        && let Err(error) = detach::finish(control, data_dir.to_owned()).await
    {
        control.raft.shutdown().await;
        return Err(StartError::Detach { path: data_dir.to_owned(), cause: error.into() });
    }
    Ok(())
}

async fn bind(
    settings @ ServerConfig { base: config, .. }: &ServerConfig,
    security: &Arc<Security>,
    runtime: &OwnedRuntime,
    address_provider: &GossipAddresses,
) -> Result<Ports, StartError> {
    let raft = runtime.run(bind_raft(config.clone(), Arc::clone(security))).await;
    let raft = raft
        .map_err(port_error("Raft", "raft_addr", config.raft_addr))?
        .with_address_provider(address_provider.clone());
    // If the cluster has a name, a server without data accepts Raft requests only from peers that gossip has admitted.
    let address_provider = address_provider.clone();
    let has_cluster_name = settings.cluster_name.is_some();
    let raft = raft.with_sender_filter(move |from| !has_cluster_name || address_provider.accepts(from));
    let http =
        TcpListener::bind(config.http_addr).await.and_then(|listener| Ok((listener.local_addr()?, listener)));
    let (http_address, http) = http.map_err(port_error("HTTP", "http_addr", config.http_addr))?;
    let gossip =
        GossipSocket::bind(config.gossip_addr, config.advertise).await?.with_keyring(settings.gossip.clone());
    let advertised =
        |bound: SocketAddr| SocketAddr::new(config.advertise.unwrap_or(bound.ip()), bound.port());
    let addresses = Addresses {
        http: advertised(http_address),
        raft: advertised(raft.bound_address()),
        gossip: gossip.address(),
    };
    Ok(Ports { raft: Arc::new(raft), http: StartProbes::serve(http, security), gossip, addresses })
}

/// Shuts Raft down if gossip does not start.
async fn start_gossip(
    settings @ ServerConfig { base: config, .. }: &ServerConfig,
    application: &Application,
    raft: &Raft,
    socket: GossipSocket,
    addresses: Addresses,
    discovery: Arc<Discovery>,
) -> Result<Members, StartError> {
    let mut profile = Profile {
        id: raft.id().to_string(),
        name: config.node_name.clone(),
        datacenter: application.gossip_datacenter(&config.datacenter),
        version: application.version.clone(),
        zone: config.zone.clone(),
        read_replica: config.read_replica,
        expect: config.bootstrap_expect,
        bootstrapped: raft.has_state(),
        raft: Some(addresses.raft),
        http: Some(addresses.http),
        meta: config.meta.clone(),
    };
    // For a typed state, the leader polls the format instead.
    let format = if application.is_typed() { 0 } else { application.format };
    labels::add(&mut profile, settings.cluster_name.as_deref(), format);
    let [generation_file, peers_path] =
        [GENERATION_FILE, peer_file::FILE].map(|name| config.data_dir.join(name));
    let persisted = PersistedState {
        cluster: cluster_of(raft),
        generation_file: &generation_file,
        peers_path: Some(&peers_path),
    };
    let started = Members::start_with_state(socket, profile, discovery, persisted).await;
    if started.is_err() {
        raft.shutdown().await;
    }
    Ok(started?)
}

fn start_autopilot(
    Replica { application, config, raft, control, cluster, .. }: &Replica,
    settings: &ServerConfig,
    promoter: Option<Arc<dyn Promoter>>,
    ledger_arrival: &Arc<LedgerArrival>,
) -> Supervisor {
    let integration = Integration {
        application: application.clone(),
        control: control.clone(),
        members: cluster.members.clone(),
        raft: raft.clone(),
        started: Instant::now(),
        data_dir: config.data_dir.clone(),
        promoter,
        ledger_sequence: AtomicU64::new(0),
        reports: Arc::clone(&cluster.reports),
        ledger_arrival: Arc::clone(ledger_arrival),
    };
    let intervals = Intervals {
        update: config.update_interval,
        reconcile: config.reconcile_interval,
        // Polling more often does not make a busy machine respond sooner.
        query: (config.update_interval / 2).max(Intervals::default().query),
        ..Intervals::default()
    };
    let builder = Autopilot::builder(raft.clone(), integration)
        .intervals(intervals)
        // The operator API reports the same, under Consul's names.
        .telemetry(false)
        .fallback_voter_floor(autopilot::config::VoterFloor::Three)
        .fast_repair(settings.fast_repair());
    let builder = settings.modes.health_rules.into_iter().fold(builder, autopilot::Builder::health_rules);
    let builder = settings.modes.voter_floor.into_iter().fold(builder, autopilot::Builder::voter_floor);
    let builder = settings.modes.transfer_limit.into_iter().fold(builder, autopilot::Builder::transfer_limit);
    autopilot::supervise(raft.leadership(), builder)
}
