//! Builds a server and starts it from its persisted state.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use raft_types::{ClusterId, ServerId, is_valid_name};
use rand::RngExt;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio_util::sync::CancellationToken;

use super::calls::budget::ResponseBudgets;
use super::calls::outstanding::Outstanding;
use super::calls::receive::Receiver;
use super::calls::send::WAITING_BYTES_MAX;
use super::calls::service::Service;
use super::executor::{Executor, Jobs};
use super::handle::{Inner, Raft};
use super::log_reads::cache_limit;
use super::resume::{Resumed, log_gap_error, resume};
use super::state::{Actor, Parts};
use crate::config::{Config, ConfigError, DURATION_LIMIT, SnapshotSchedule};
use crate::core::{Input, Peer, RaftCore};
use crate::error::StartError;
use crate::recovery::{PEERS_FILE, recover_from_file};
use crate::state_machine::StateMachine;
use crate::storage::{DataDirectory, LogOptions, LogStore, SnapshotStore};
use crate::telemetry;
use crate::transport::{CallHandler, Transport};

/// Capacity of the queue of requests from other servers.
const INBOX: usize = 1024;
const LOG_CACHE_BYTES: usize = 16 << 20;
const SNAPSHOTS_RETAINED: usize = 2;
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Builds a server. It needs a transport, and either a data directory or both stores.
pub struct RaftBuilder {
    id: ServerId,
    state_machine: Box<dyn StateMachine>,
    config: Config,
    log_store: Option<Box<dyn LogStore>>,
    snapshots: Option<Arc<dyn SnapshotStore>>,
    directory: Option<DataDirectory>,
    transport: Option<Arc<dyn Transport>>,
    executor: Executor,
    seed: Option<u64>,
    superseded: Option<(ClusterId, ClusterId)>,
    meeting_timeout: Duration,
    log_cache_bytes: usize,
    snapshot_schedule: Option<SnapshotSchedule>,
    services: Vec<Service>,
    call_timeout: Duration,
}

/// Why [`RaftBuilder::try_start`] failed.
#[non_exhaustive]
pub struct StartFailure {
    /// The cause.
    pub error: StartError,
    /// The state machine, if the stored data could not be loaded. It may hold an older snapshot.
    pub state_machine: Option<Box<dyn StateMachine>>,
}

impl StartFailure {
    fn new(error: impl Into<StartError>) -> Self {
        Self { error: error.into(), state_machine: None }
    }
}

impl fmt::Debug for StartFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StartFailure").field("error", &self.error).finish_non_exhaustive()
    }
}

impl RaftBuilder {
    /// Sets the server's settings. Default: [`Config::default`].
    #[must_use]
    pub fn config(mut self, config: Config) -> Self {
        self.config = config;
        self
    }

    /// Keeps the log and two snapshots in this directory, in place of any other stores. If the directory has a
    /// `peers.json`, the start first [recovers the cluster](crate::recovery) with it.
    #[must_use]
    pub fn data_directory(mut self, directory: DataDirectory) -> Self {
        self.directory = Some(directory);
        self
    }

    /// Sets the store for term, vote and log.
    #[must_use]
    pub fn log_store(mut self, store: impl LogStore) -> Self {
        self.log_store = Some(Box::new(store));
        self
    }

    /// Sets how many bytes of committed entries stay in memory, if the store has a [reader](crate::storage::LogReader), as
    /// [`FileLog`](crate::storage::FileLog) does. Default: 16 MiB. It is at most 1.5 times [`Config::snapshot_threshold_bytes`].
    #[must_use]
    pub const fn log_cache_bytes(mut self, bytes: usize) -> Self {
        self.log_cache_bytes = bytes;
        self
    }

    /// Chooses how the snapshot thresholds apply. By default, their values imply it.
    #[must_use]
    pub const fn snapshot_schedule(mut self, schedule: SnapshotSchedule) -> Self {
        self.snapshot_schedule = Some(schedule);
        self
    }

    /// Sets the snapshot store.
    #[must_use]
    pub fn snapshots(mut self, store: impl SnapshotStore) -> Self {
        self.snapshots = Some(Arc::new(store));
        self
    }

    /// Sets the transport to the other servers.
    #[must_use]
    pub fn transport(mut self, transport: impl Transport) -> Self {
        self.transport = Some(Arc::new(transport));
        self
    }

    /// Serves this service. It replaces an earlier one of the same name.
    #[must_use]
    pub fn service(mut self, service: Service) -> Self {
        self.services.retain(|earlier| earlier.name() != service.name());
        self.services.push(service);
        self
    }

    /// Sets for how long a [call](Raft::call_leader) looks for a leader, and then waits for its response. Default: 10 s; at
    /// most 365 days.
    #[must_use]
    pub fn call_timeout(mut self, timeout: Duration) -> Self {
        self.call_timeout = timeout.min(DURATION_LIMIT);
        self
    }

    /// Replaces the state machine with the result of `wrap`, for a library that adds a layer around it.
    #[must_use]
    pub fn wrap_state_machine<S: StateMachine>(
        mut self,
        wrap: impl FnOnce(Box<dyn StateMachine>) -> S,
    ) -> Self {
        self.state_machine = Box::new(wrap(self.state_machine));
        self
    }

    /// Sets where blocking work runs, and the server's clock. Default: [`Executor::threads`].
    #[must_use]
    pub fn executor(mut self, executor: Executor) -> Self {
        self.executor = executor;
        self
    }

    /// Starts the server as [superseded](crate::Metrics::superseded_by), if its data still belongs to `cluster`. Only a
    /// snapshot store that cannot [store fences](SnapshotStore::store_fence) needs this.
    #[must_use]
    pub const fn superseded(mut self, cluster: ClusterId, successor: ClusterId) -> Self {
        self.superseded = Some((cluster, successor));
        self
    }

    /// Gives this server that long to [meet](Raft::meet) a member that refuses it as part of a recovered cluster. Without a
    /// meeting, it is then fenced, unless its side is [in use](crate::fence). Default: zero.
    #[must_use]
    pub const fn meeting_timeout(mut self, timeout: Duration) -> Self {
        self.meeting_timeout = timeout;
        self
    }

    /// Seeds the randomization of election timeouts, for deterministic tests. Default: a random seed. Servers
    /// with the same seed time out together and split votes.
    #[must_use]
    pub const fn seed(mut self, seed: u64) -> Self {
        self.seed = Some(seed);
        self
    }

    /// Loads the persisted state, restores the state machine from the newest snapshot if necessary, and
    /// starts the server. A server that was never bootstrapped or joined waits to hear from a leader.
    ///
    /// Its tasks and threads inherit the current `tracing` span, so start it in one that names the server.
    ///
    /// # Errors
    /// See [`StartError`]. If the future is dropped, loading may continue in the background; the stores are
    /// in use until it finishes.
    ///
    /// # Panics
    /// If a store or the transport is missing, outside a tokio runtime, or if a store or
    /// the state machine panics.
    pub async fn start(self) -> Result<Raft, StartError> {
        self.try_start().await.map_err(|failure| failure.error)
    }

    /// Like [`RaftBuilder::start`]. If the stored data cannot be loaded, it returns the state machine, so that the
    /// caller can [replace damaged data](crate::storage::DataDirectory::replace_damaged) and start again.
    ///
    /// # Errors
    /// See [`StartFailure`].
    ///
    /// # Panics
    /// As [`RaftBuilder::start`].
    pub async fn try_start(self) -> Result<Raft, StartFailure> {
        self.launch_boxed().await
    }

    /// An `async fn` is compiled again in each crate that awaits it, and this one includes the actor.
    fn launch_boxed(self) -> Pin<Box<dyn Future<Output = Result<Raft, StartFailure>> + Send>> {
        Box::pin(self.launch())
    }

    async fn launch(self) -> Result<Raft, StartFailure> {
        self.config.validate().map_err(StartFailure::new)?;
        let transport = self.transport.expect("a transport is required");
        let me = Peer { id: self.id, address: transport.local_address() };
        check_names(&me).map_err(StartFailure::new)?;
        let mut state_machine = self.state_machine;
        let (mut log_store, snapshots) = match self.directory {
            Some(directory) => {
                let id = me.id.clone();
                let open = async move { (open_stores(directory, &id, &mut *state_machine), state_machine) };
                let stores;
                (stores, state_machine) =
                    self.executor.run(open).await.expect("reading the disk does not panic");
                stores.map_err(StartFailure::new)?
            }
            None => (
                self.log_store.expect("a log store is required"),
                self.snapshots.expect("a snapshot store is required"),
            ),
        };

        let (store, config, id) = (Arc::clone(&snapshots), self.config.clone(), me.id.clone());
        let cache_bytes = cache_limit(&config, self.log_cache_bytes);
        let read = move || {
            let resumed = match log_store.bind_id(&id) {
                Ok(()) => resume(&mut *log_store, &*store, &mut *state_machine, &config, cache_bytes),
                Err(error) => Err(error.into()),
            };
            (log_store, state_machine, resumed)
        };
        self.executor.record(telemetry::register);
        let (log_store, state_machine, resumed) =
            self.executor.run(async move { read() }).await.expect("reading the disk does not panic");

        let seed = self.seed.unwrap_or_else(|| rand::rng().random());
        let (clock, mut effects) = (self.executor.clock().clone(), Vec::new());
        let loaded = resumed.and_then(|Resumed { persisted, applied, storage }| {
            let core =
                RaftCore::restore_with(me.clone(), &self.config, seed, clock.now(), persisted, &mut effects);
            Ok((core.map_err(log_gap_error)?, applied, storage))
        });
        let (mut core, applied, storage) = match loaded {
            Ok(loaded) => loaded,
            Err(error) => return Err(StartFailure { error, state_machine: Some(state_machine) }),
        };
        if let Some((_, successor)) = self.superseded.filter(|(old, _)| core.cluster() == Some(*old)) {
            core.supersede(successor);
        }
        core.set_snapshot_schedule(self.snapshot_schedule);
        core.set_meeting_timeout(self.meeting_timeout);
        if storage.reader.is_some() {
            core.set_cache_limit(cache_bytes);
        }
        if applied > core.applied_index() {
            core.step(clock.now(), Input::Applied { index: applied }, &mut effects);
        }

        let (commands, commands_receiver) = mpsc::channel(self.config.proposal_queue);
        let (inbox, inbox_receiver) = mpsc::channel(INBOX);
        let stop = CancellationToken::new();
        let (stopped_sender, stopped) = watch::channel(false);
        let weak_snapshots = Arc::downgrade(&snapshots);
        let jobs = Jobs::new(self.executor.clone());
        let parts =
            Parts { log_store, state_machine, storage, snapshots, transport: Arc::clone(&transport), jobs };
        let (actor, views) = Actor::new(core, self.config.clone(), seed, parts).map_err(StartFailure::new)?;
        let receiver = Receiver {
            me: me.clone(),
            metrics: views.metrics.clone(),
            commands: commands.clone(),
            command_bytes_max: self.config.command_bytes_max,
            services: self.services,
            timeout: self.call_timeout,
            response_budgets: ResponseBudgets::default(),
        };
        let call_handler = CallHandler::new(move |from, request| receiver.handle(from, request));
        transport.serve_calls(call_handler.clone());
        transport.start(me.clone(), inbox);
        let weak_transport = Arc::downgrade(&transport);
        drop(transport);
        let (signal, actor_stop) = (StopSignal(stopped_sender), stop.clone());
        tokio::spawn(self.executor.observed(async move {
            let _signal = signal;
            actor.run(effects, commands_receiver, inbox_receiver, actor_stop).await;
        }));
        let inner = Arc::new(Inner {
            me,
            command_bytes_max: self.config.command_bytes_max,
            snapshots: weak_snapshots,
            transport: weak_transport,
            call_handler,
            call_timeout: self.call_timeout,
            call_bytes: Semaphore::new(WAITING_BYTES_MAX),
            outstanding: Outstanding::new(),
            apply_stall_limit: self.config.apply_stall_limit,
            commands,
            batch_permits: Arc::new(Semaphore::new(self.config.proposal_queue)),
            batch_max: self.config.proposal_queue,
            chunk_bytes: self.config.append_bytes_max.max(self.config.uncommitted_bytes_max / 8),
            chosen_schedule: self.snapshot_schedule,
            executor: self.executor,
            views,
            stop,
            stopped,
        });
        Ok(Raft { inner })
    }
}

fn check_names(me: &Peer) -> Result<(), ConfigError> {
    for (name, text) in [("the server's id", me.id.as_str()), ("the server's address", me.address.as_str())] {
        if text.is_empty() || !is_valid_name(text) {
            return Err(ConfigError { name, bound: "1 to 1,024 bytes, without control characters" });
        }
    }
    Ok(())
}

type Stores = (Box<dyn LogStore>, Arc<dyn SnapshotStore>);

fn open_stores(
    mut directory: DataDirectory,
    id: &ServerId,
    machine: &mut dyn StateMachine,
) -> Result<Stores, StartError> {
    let options = LogOptions::default();
    if let Some(recovery) = recover_from_file(&mut directory, id, options, SNAPSHOTS_RETAINED, machine)? {
        tracing::warn!("applied {PEERS_FILE}: {recovery}");
    }
    Ok((Box::new(directory.log(options)?), Arc::new(directory.snapshots(SNAPSHOTS_RETAINED)?)))
}

/// Signals that the server has stopped, even if its task panicked.
struct StopSignal(watch::Sender<bool>);

impl Drop for StopSignal {
    fn drop(&mut self) {
        self.0.send_replace(true);
    }
}

/// # Start a server
impl Raft {
    /// Returns a builder for a server.
    pub fn builder(id: impl Into<ServerId>, state_machine: impl StateMachine) -> RaftBuilder {
        RaftBuilder {
            id: id.into(),
            state_machine: Box::new(state_machine),
            config: Config::default(),
            log_store: None,
            snapshots: None,
            directory: None,
            transport: None,
            executor: Executor::default(),
            seed: None,
            superseded: None,
            meeting_timeout: Duration::ZERO,
            log_cache_bytes: LOG_CACHE_BYTES,
            snapshot_schedule: None,
            services: Vec::new(),
            call_timeout: CALL_TIMEOUT,
        }
    }
}

impl fmt::Debug for RaftBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RaftBuilder").field("id", &self.id).finish_non_exhaustive()
    }
}
