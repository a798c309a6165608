//! One running server: storage, Raft, gossip, autopilot and HTTP, started in the order in which they need each other and
//! stopped together.

mod raft_port;

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};

use autopilot::{Actor, Autopilot, Intervals, Supervisor};
use raft::core::Role;
use raft::storage::{DataDirectory, LogOptions, StorageError};
use raft::transport::tls::{MutualTls, TlsError};
use raft::transport::{TcpTransport, Transport};
use raft::{Raft, ReloadError, ServerAddress, ServerId, recovery};
use rand::RngExt;
use thiserror::Error;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio_util::task::TaskTracker;

use self::raft_port::bind_raft;
use crate::app::{Addresses, App, Parts, VERSION};
use crate::autopilot::application::Application;
use crate::autopilot::leadership::CaughtUp;
use crate::autopilot::reachability::Reachability;
use crate::autopilot::{decisions, events, rounds};
use crate::config::{AgentConfig, ConfigError, LockConfig};
use crate::gossip::{GossipError, GossipSocket, Members, Past, Profile};
use crate::kv::{KvMachine, KvStore};
use crate::lock::certificates::{Certificates, Unfit};
use crate::lock::{self, Lock};
use crate::membership::departure::Stage;
use crate::membership::whereabouts::Whereabouts;
use crate::membership::{bootstrap, follow, hand_over, leader, leave, removed, twin};
use crate::peers::Peers;
use crate::raft_runtime::RaftRuntime;
use crate::setup::Setup;
use crate::space::{disk, watch};
use crate::{history, http, logging, reload};

/// How long handing leadership over may delay a stop.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);
/// The number of this server's last life; beside Raft's files in the data directory.
const LIFE_FILE: &str = "generation";
/// Where the other servers were reached.
const PLACES_FILE: &str = "known-servers.json";

/// Why a server did not start. What was opened is closed again, and no data was changed.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum StartError {
    /// A setting is out of bounds.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The data directory cannot be used.
    #[error("data_dir {}: {cause}{}", .path.display(), advice(.cause))]
    DataDir {
        /// The directory.
        path: PathBuf,
        /// Why. Part of the text, so not a source that would repeat it.
        cause: StorageError,
    },
    /// The operator's `peers.json` cannot be applied. It is still there.
    #[error("data_dir {}: {cause}", .path.display())]
    Recovery {
        /// The directory.
        path: PathBuf,
        /// Why. Part of the text, as above.
        cause: recovery::RecoverError,
    },
    /// A TCP port cannot be opened.
    #[error(
        "cannot open the {what} port {address} (TCP): {cause}; stop the other process or choose another {key}"
    )]
    Port {
        /// What for.
        what: &'static str,
        /// The setting.
        key: &'static str,
        /// The address.
        address: SocketAddr,
        /// What the system said. Part of the text, as above.
        cause: io::Error,
    },
    /// Raft over TLS cannot be had with these files.
    #[error("raft.tls: {0}")]
    Tls(TlsError),
    /// Gossip did not start.
    #[error(transparent)]
    Gossip(#[from] GossipError),
    /// The system has no more threads, or files, for Raft.
    #[error("cannot start the threads of Raft: {0}; raise the limits of this process or machine")]
    Threads(io::Error),
    /// Raft did not start.
    #[error(transparent)]
    Raft(#[from] raft::StartError),
}

/// The error for a port that cannot be opened.
fn closed(
    what: &'static str,
    key: &'static str,
    address: SocketAddr,
) -> impl FnOnce(io::Error) -> StartError {
    move |cause| StartError::Port { what, key, address, cause }
}

fn advice(error: &StorageError) -> &'static str {
    match error {
        StorageError::Locked { .. } => "; stop that process or choose another data_dir",
        StorageError::Foreign { .. } => "; choose an empty or new data_dir",
        StorageError::Io { .. } => "; check the path and its permissions",
        _ => "",
    }
}

/// One running server. Dropping it does not stop it: call [`Agent::stop`] or [`Agent::leave`].
#[derive(Debug)]
pub struct Agent {
    pub(crate) app: Arc<App>,
    transport: Arc<TcpTransport>,
    tasks: TaskTracker,
}

impl Agent {
    /// Starts a server. When this returns its ports are open and it answers; it need not be part of a cluster yet.
    ///
    /// # Errors
    /// See [`StartError`].
    pub async fn start(config: AgentConfig) -> Result<Self, StartError> {
        Self::start_with(config.into()).await
    }

    /// The same with all that a server can be told, such as certificates and tokens.
    ///
    /// # Errors
    /// See [`StartError`].
    pub async fn start_with(setup: Setup) -> Result<Self, StartError> {
        let Setup { config, beside, source } = setup;
        config.validate()?;
        let config = AgentConfig { join: config.targets()?, ..config };
        let (directory, id, lock) = open_data(&config, beside.lock)?;
        let whereabouts = Whereabouts::default();
        let raft_runtime = RaftRuntime::start().map_err(StartError::Threads)?;
        let bound = bind_raft(config.clone(), Arc::clone(&lock));
        let transport =
            raft_runtime.run(bound).await.map_err(closed("Raft", "raft_addr", config.raft_addr))?;
        let transport = transport.with_address_provider(whereabouts.clone());
        let transport = Arc::new(transport);
        let http = TcpListener::bind(config.http_addr).await.and_then(|listener| {
            let address = listener.local_addr()?;
            Ok((listener, address))
        });
        let (listener, http_address) = http.map_err(closed("HTTP", "http_addr", config.http_addr))?;
        let socket = GossipSocket::bind(config.gossip_addr, config.advertise).await?;
        let socket = socket.with_keyring(beside.gossip);
        let advertised = |mut address: SocketAddr| {
            if let Some(ip) = config.advertise {
                address.set_ip(ip);
            }
            address
        };
        let addresses = Addresses {
            http: advertised(http_address),
            raft: advertised(transport.bound_address()),
            gossip: socket.address(),
        };
        let [life_file, places_file] = [LIFE_FILE, PLACES_FILE].map(|name| config.data_dir.join(name));
        let started = start_raft(config.clone(), directory, id.clone(), Arc::clone(&transport));
        let (raft, store) = raft_runtime.run(started).await?;
        let profile = profile(&config, &id, addresses, raft.has_state());
        let past =
            Past { cluster: follow::cluster(&raft), life_file: &life_file, places_file: Some(&places_file) };
        let members = match Members::start_again(socket, profile, &config.join, past).await {
            Ok(members) => members,
            Err(error) => {
                raft.shutdown().await;
                return Err(error.into());
            }
        };
        whereabouts.follow(&members);
        let peers = Peers::new(Arc::clone(&lock));
        let (supervisor, reachability) = start_autopilot(&config, &raft, &store, &members, &peers);
        let app = Arc::new(App::new(Parts {
            config,
            policy: beside.policy,
            source,
            lock: Arc::clone(&lock),
            addresses,
            raft,
            raft_runtime,
            store,
            members,
            supervisor,
            reachability,
            peers,
        }));

        warn_if_exposed(&app);
        let tasks = TaskTracker::new();
        spawn_all(&app, &tasks);
        tasks.spawn(http::serve(listener, http::router(Arc::clone(&app)), lock, app.stopping.clone()));
        tasks.close();
        tracing::info!(id = %app.id, name = %app.config.node_name, http = %addresses.http, raft = %addresses.raft, gossip = %addresses.gossip, version = VERSION, "started");
        Ok(Self { app, transport, tasks })
    }

    /// Where it is reached.
    #[must_use]
    pub fn addresses(&self) -> Addresses {
        self.app.addresses
    }

    /// Who it is.
    #[must_use]
    pub fn id(&self) -> &ServerId {
        &self.app.id
    }

    /// Its Raft handle, for programs that embed the agent and for tests.
    #[must_use]
    pub fn raft(&self) -> &Raft {
        &self.app.raft
    }

    /// Applies the log level and the tunables of [`raft::Raft::reload_config`]. The log shows what changed and what
    /// needs a restart.
    ///
    /// # Errors
    /// The tunables are invalid. Nothing was changed; the same configuration fails again.
    pub async fn reload(&self, config: &AgentConfig) -> Result<(), ReloadError> {
        reload::apply(&self.app, config, None).await
    }

    /// Like [`Agent::reload`], with tokens, limits, gossip keys and certificates.
    ///
    /// # Errors
    /// As [`Agent::reload`]; [`ReloadError::Refused`] if a certificate is unusable or security would be weaker. Nothing
    /// was changed.
    pub async fn reload_with(&self, setup: Setup) -> Result<(), ReloadError> {
        reload::apply(&self.app, &setup.config, Some(setup.beside)).await
    }

    /// Resolves once it has left because somebody asked it to (`PUT /v1/agent/leave`). The caller then calls [`Agent::leave`],
    /// which stops it. Cancel safe.
    pub async fn leave_requested(&self) {
        self.app.departure.left().await;
    }

    /// Resolves once its storage has failed, after which it takes no part in the cluster until it is started again.
    /// Cancel safe.
    pub async fn storage_failed(&self) {
        let mut metrics = self.app.raft.metrics();
        if metrics.wait_for(|metrics| metrics.storage_failed).await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    /// Resolves once another running server turns out to have the id of this one and to have been there first, with what to do about
    /// it. The caller then calls [`Agent::stop`]. Cancel safe.
    pub async fn is_second(&self) -> String {
        twin::found(&self.app).await
    }

    /// Stops it. It stays a member of the cluster, which sees it fail until it is started again. A leader hands over first.
    pub async fn stop(self) {
        self.hand_over().await;
        self.app.members.stop().await;
        self.end().await;
    }

    /// Takes it out of the cluster, tells the others, and stops it. Where the others cannot do without it, or nothing can be done
    /// in time, that is left to them: they see that it left, and take it out as soon as that costs no quorum.
    pub async fn leave(self) {
        self.leave_or_stop(std::future::pending()).await;
    }

    /// Leaves, but once `hurry` resolves waits no longer for the cluster to take this server out.
    pub(crate) async fn leave_or_stop(self, hurry: impl Future<Output = ()>) {
        tokio::select! {
            // What went wrong was logged.
            _ = leave::leave(&self.app, false) => {}
            () = hurry => tracing::warn!("told to stop; the leader removes this server once it sees it left"),
        }
        // It leads yet where it is the last one, or was not let go.
        self.hand_over().await;
        self.app.members.leave().await;
        self.end().await;
    }

    async fn hand_over(&self) {
        let metrics = self.app.raft.metrics().borrow().clone();
        if metrics.role != Role::Leader || metrics.configuration.voters_count() < 2 {
            return;
        }
        let own_name = Actor::named(self.app.config.node_name.clone());
        let autopilot = self.app.supervisor.current().map(|autopilot| autopilot.acting_as(own_name));
        let transfer = hand_over::to_the_fittest(&self.app.raft, autopilot.as_ref());
        match tokio::time::timeout(TRANSFER_TIMEOUT, transfer).await {
            Ok(Ok(())) => tracing::info!("handed leadership over"),
            Ok(Err(error)) => tracing::warn!(%error, "could not hand leadership over"),
            Err(_) => tracing::warn!("could not hand leadership over in time"),
        }
    }

    async fn end(self) {
        self.app.stopping.cancel();
        self.app.supervisor.stop().await;
        self.tasks.wait().await;
        self.app.raft.shutdown().await;
        self.transport.stopped().await;
        let _ = tokio::task::spawn_blocking(logging::flush).await;
    }
}

/// Starts whatever a server does by itself until it stops.
fn spawn_all(app: &Arc<App>, tasks: &TaskTracker) {
    tasks.spawn(bootstrap::run(Arc::clone(app)));
    tasks.spawn(leader::run(Arc::clone(app)));
    tasks.spawn(follow::run(Arc::clone(app)));
    let recorded = Arc::clone(app);
    tasks.spawn(async move { events::record(&recorded.supervisor, &recorded.events).await });
    let counted = Arc::clone(app);
    tasks.spawn(async move { decisions::count(&counted.supervisor).await });
    tasks.spawn(rounds::record(Arc::clone(app)));
    tasks.spawn(history::record::run(Arc::clone(app)));
    tasks.spawn(removed::watch(Arc::clone(app)));
    tasks.spawn(watch::run(Arc::clone(app)));
    tasks.spawn(lock::watch::run(Arc::clone(app)));
    tasks.spawn(lock::peers::run(Arc::clone(app)));
    for certificates in app.lock.all_certificates() {
        tasks.spawn(lock::watch::reload_changed_files(Arc::clone(app), Arc::clone(certificates)));
    }
}

/// A port where nobody is asked who he is belongs into a network that only the servers and their operators reach.
fn warn_if_exposed(app: &App) {
    app.posture().record(&app.config.data_dir);
    let (addresses, lock, gossip_locked) = (app.addresses, &app.lock, app.members.keyring().locks());
    let tls = lock.certificates.as_ref().is_some_and(|certificates| !certificates.current().config.optional);
    for (what, address, safe) in [
        ("HTTP", addresses.http, tls && lock.tokens().locks()),
        ("Raft", addresses.raft, tls || lock.of_raft.is_some()),
        ("gossip", addresses.gossip, gossip_locked),
    ] {
        if !address.ip().is_loopback() && !safe {
            tracing::warn!(what, %address, "this port is neither authenticated nor encrypted; keep it inside a trusted network");
        }
    }
}

/// Opens the data directory, and binds the id to it once the certificate fits that.
fn open_data(
    config: &AgentConfig,
    lock: LockConfig,
) -> Result<(DataDirectory, ServerId, Arc<Lock>), StartError> {
    let failed = |cause| StartError::DataDir { path: config.data_dir.clone(), cause };
    disk::make_room_to_start(&config.data_dir);
    let mut directory = DataDirectory::open(&config.data_dir).map_err(failed)?;
    let id = match (&config.node_id, directory.server_id()) {
        (Some(wanted), _) => ServerId::from(wanted.as_str()),
        (None, Some(known)) => known,
        (None, None) => ServerId::from(random_id()),
    };
    match lock.check_server_identity(config.expects_peers()) {
        // Earlier releases accepted this, and an upgrade must not stop a member.
        Err(error) if directory.server_id().is_some() => tracing::error!("{error}"),
        checked => checked?,
    }
    if let Some([cert, key, ca]) = config.raft_tls.files() {
        MutualTls::from_pem_files(cert, key, ca).map_err(StartError::Tls)?;
    }
    let of_raft = config.raft_tls_config()?.map(|tls| Certificates::load(tls, id.clone())).transpose()?;
    let certificates = lock.tls.map(|tls| Certificates::load(tls, id.clone())).transpose()?;
    directory.bind_id(&id).map_err(failed)?;
    Ok((directory, id, Arc::new(Lock::new(certificates, of_raft, lock.tokens, lock.limits))))
}

impl From<Unfit> for StartError {
    fn from(unfit: Unfit) -> Self {
        Self::Config(unfit.into())
    }
}

/// Applies and removes the `peers.json` that an operator left in the data directory, if there is one.
async fn recover(
    config: &AgentConfig,
    mut directory: DataDirectory,
    id: ServerId,
) -> Result<DataDirectory, StartError> {
    let retained = config.raft.snapshots_retained;
    let run = move || {
        let (mut machine, _) = KvMachine::new();
        let recovery =
            recovery::recover_from_file(&mut directory, &id, LogOptions::default(), retained, &mut machine)?;
        Ok::<_, recovery::RecoverError>((directory, recovery))
    };
    let result = tokio::task::spawn_blocking(run).await.expect("reading the disk does not panic");
    let (directory, recovery) =
        result.map_err(|cause| StartError::Recovery { path: config.data_dir.clone(), cause })?;
    if let Some(recovery) = recovery {
        tracing::warn!(index = %recovery.snapshot.last.index, "applied and removed {}: {recovery}", recovery::PEERS_FILE);
    }
    Ok(directory)
}

async fn start_raft(
    config: AgentConfig,
    directory: DataDirectory,
    id: ServerId,
    transport: Arc<TcpTransport>,
) -> Result<(Raft, KvStore), StartError> {
    let mut directory = recover(&config, directory, id.clone()).await?;
    let failed = |cause| StartError::DataDir { path: config.data_dir.clone(), cause };
    let log = directory.log(LogOptions::default()).map_err(failed)?;
    let snapshots = directory.snapshots(config.raft.snapshots_retained).map_err(failed)?;
    let (machine, store) = KvMachine::new();
    let raft = Raft::builder(id, machine)
        .config(config.raft)
        .log_store(log)
        .snapshots(snapshots)
        .transport(SharedTransport(transport))
        .start()
        .await?;
    Ok((raft, store))
}

fn profile(config: &AgentConfig, id: &ServerId, addresses: Addresses, bootstrapped: bool) -> Profile {
    Profile {
        id: id.to_string(),
        name: config.node_name.clone(),
        datacenter: config.datacenter.clone(),
        version: VERSION.to_owned(),
        zone: config.zone.clone(),
        read_replica: config.read_replica,
        expect: config.bootstrap_expect,
        bootstrapped,
        raft: Some(addresses.raft),
        http: Some(addresses.http),
        meta: config.meta.clone(),
    }
}

fn start_autopilot(
    config: &AgentConfig,
    raft: &Raft,
    store: &KvStore,
    members: &Members,
    peers: &Peers,
) -> (Supervisor, Arc<Reachability>) {
    let reachability = Arc::default();
    let query = config.update_interval / 2;
    let application = Application {
        store: store.clone(),
        members: members.clone(),
        raft: raft.clone(),
        started: Instant::now(),
        data_dir: config.data_dir.clone(),
        promoter: config.promoter,
        ledgers: AtomicU64::new(0),
        peers: peers.clone(),
        // The answers are wanted within `query`.
        witness_within: query * 3 / 4,
        reachability: Arc::clone(&reachability),
    };
    let intervals = Intervals {
        update: config.update_interval,
        reconcile: config.reconcile_interval,
        query,
        ..Intervals::default()
    };
    let builder = Autopilot::builder(raft.clone(), application).intervals(intervals);
    (autopilot::supervise(CaughtUp::new(raft.clone(), raft.leadership()), builder), reachability)
}

/// A random UUID (version 4).
fn random_id() -> String {
    let bits: u128 = rand::rng().random();
    let bits = (bits & !(0xf << 76) & !(0x3 << 62)) | (0x4 << 76) | (0x2 << 62);
    let hex = format!("{bits:032x}");
    format!("{}-{}-{}-{}-{}", &hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..])
}

/// Lets the agent keep the transport that Raft uses, to wait until its port is free.
struct SharedTransport(Arc<TcpTransport>);

impl Transport for SharedTransport {
    fn start(&self, local: raft::core::Peer, inbox: raft::transport::Inbox) {
        self.0.start(local, inbox);
    }

    fn local_address(&self) -> ServerAddress {
        self.0.local_address()
    }

    fn send(
        &self,
        to: &raft::core::Peer,
        sequence: raft::core::Sequence,
        request: raft::core::Request,
        regard: raft::core::Regard,
    ) {
        self.0.send(to, sequence, request, regard);
    }

    fn send_snapshot(
        &self,
        to: &raft::core::Peer,
        sequence: raft::core::Sequence,
        request: raft::core::Request,
        regard: raft::core::Regard,
        state: raft::transport::SnapshotState,
        checksum: Option<u64>,
    ) {
        self.0.send_snapshot(to, sequence, request, regard, state, checksum);
    }

    fn retain(&self, members: &[ServerId]) {
        self.0.retain(members);
    }

    fn shutdown(&self) {
        self.0.shutdown();
    }
}

/// Runs one server until `shutdown` resolves or it has left because somebody asked it to; `shutdown` cuts the farewell short.
/// Prints one line on standard output once it is ready: `agent ready: http=ADDRESS raft=ADDRESS gossip=ADDRESS id=ID`.
///
/// # Errors
/// See [`StartError`]; and storage that failed, after which the process must be started again.
pub async fn run(config: AgentConfig, shutdown: impl Future<Output = ()>) -> anyhow::Result<()> {
    let (_, none) = mpsc::channel(1);
    run_with_reloads(config, shutdown, none).await
}

/// The same, taking over what it can of each configuration that comes: see [`Agent::reload`].
///
/// # Errors
/// As for [`run`].
pub async fn run_with_reloads(
    config: AgentConfig,
    shutdown: impl Future<Output = ()>,
    mut reloads: mpsc::Receiver<AgentConfig>,
) -> anyhow::Result<()> {
    let (reload, forwarded) = mpsc::channel(1);
    let forward = async {
        while let Some(config) = reloads.recv().await {
            // An error means that the server ends.
            let _ = reload.send(config.into()).await;
        }
        std::future::pending().await
    };
    tokio::select! {
        ended = run_with(config.into(), shutdown, forwarded) => ended,
        ended = forward => ended,
    }
}

/// The same with all that a server can be told: see [`Agent::start_with`] and [`Agent::reload_with`].
///
/// # Errors
/// As for [`run`].
pub async fn run_with(
    setup: Setup,
    shutdown: impl Future<Output = ()>,
    mut reloads: mpsc::Receiver<Setup>,
) -> anyhow::Result<()> {
    let agent = Agent::start_with(setup).await?;
    let addresses = agent.addresses();
    let ready = format!(
        "agent ready: http={} raft={} gossip={} id={}\n",
        addresses.http,
        addresses.raft,
        addresses.gossip,
        agent.id()
    );
    // A pipe that is closed or full must not stop the server.
    let _ = tokio::task::spawn_blocking(move || logging::write_or_give_up(io::stdout(), ready)).await;
    let mut shutdown = pin!(shutdown);
    loop {
        tokio::select! {
            () = &mut shutdown => {
                match agent.app.departure.stage() {
                    Stage::Stays => agent.stop().await,
                    Stage::Leaves | Stage::Left => agent.leave_or_stop(std::future::ready(())).await,
                }
                return Ok(());
            }
            () = agent.leave_requested() => {
                agent.leave_or_stop(shutdown).await;
                return Ok(());
            }
            () = agent.storage_failed() => break,
            twin = agent.is_second() => {
                agent.stop().await;
                anyhow::bail!("{twin}");
            }
            Some(setup) = reloads.recv() => {
                if let Err(error) = agent.reload_with(setup).await {
                    reload::log_refusal(&error);
                }
            }
        }
    }
    let data_dir = agent.app.config.data_dir.clone();
    // There is nothing left to be brought to the disk.
    tokio::select! {
        () = agent.stop() => {}
        () = shutdown => {}
    }
    anyhow::bail!(
        "the storage in {} failed; see the log, free or repair the disk, and start this server again",
        data_dir.display()
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn random_ids_are_uuids() {
        let id = random_id();
        assert_eq!(id.len(), 36);
        assert_eq!(&id[14..15], "4", "version: {id}");
        assert!(matches!(&id[19..20], "8" | "9" | "a" | "b"), "variant: {id}");
        assert_ne!(id, random_id());
    }
}
