//! Configures and starts a node.

use std::any::Any;
use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use autopilot::Promoter;
use autopilot_operator::http::{ApiError, Endpoint};
use axum::Router;
use bytes::Bytes;
use parking_lot::RwLock;
use raft::StateMachine;

use crate::config::application::Application;
use crate::config::{AgentConfig, ConfigError, Setup};
use crate::machine::codec::{self, Encoder};
use crate::machine::control::{CONTROL_MARKER, ControlStore};
use crate::machine::envelope::Envelope;
use crate::machine::in_memory::MemoryStore;
use crate::machine::migration::Migrate;
use crate::machine::on_disk::database::Database;
use crate::machine::on_disk::store::DiskStore;
use crate::machine::progress::Progress;
use crate::machine::store::Store;
use crate::machine::typed::{CommandEncoder, TypedMachine};
use crate::machine::{
    CommandCheck, Context, Controlled, DatabaseResult, Durable, OnDisk, Raw, Replicated, SnapshotCheck,
    TypedState,
};
use crate::maintenance::recovery::set_aside;
use crate::maintenance::repair::identity::IdentityCopy;
use crate::node::Node;
use crate::node::leader_task::{self, LeaderTask};
use crate::server::{self, Machine, ServerSpec, StartError};
use crate::system::scripts::Scripts;

struct OpenContext<'a> {
    data_dir: &'a Path,
    application: &'a Application,
    progress: Arc<Progress>,
    check_snapshot: SnapshotCheck,
}

/// Opens the state machine, and returns it with the state that the node reads.
type Open<S> = Box<dyn FnOnce(OpenContext<'_>) -> io::Result<(Machine, Arc<RwLock<S>>)> + Send>;
type WithNode<S, T> = Box<dyn FnOnce(Node<S>) -> T + Send>;

/// Configures a [`Node`]. The defaults are those of `autopilot agent`.
///
/// Each source of settings overrides the earlier ones, and only in what it names:
/// 1. the defaults
/// 2. the builder's calls, including [`Builder::setup`], in their order
/// 3. under `main` and `run`: the file of `--config`, then environment variables, then flags
///
/// Tokens add up, and a later one replaces an earlier one with the same name. `[autopilot.policy]` is replaced whole. A
/// reload reads all files again.
#[must_use]
pub struct Builder<S> {
    pub(crate) spec: ServerSpec,
    open: Open<S>,
    is_controlled: bool,
    /// The `CommandEncoder<S>` of a typed state machine, and otherwise `()`.
    encoder: Arc<dyn Any + Send + Sync>,
    leader_tasks: Vec<LeaderTask<S>>,
    check_command: CommandCheck,
    check_snapshot: SnapshotCheck,
    routes: Vec<WithNode<S, Router>>,
    endpoints: Vec<WithNode<S, Vec<Endpoint>>>,
    /// The first invalid argument, which [`Builder::start`] reports.
    invalid: Option<ConfigError>,
}

fn wrap_in_envelope(machine: impl Migrate, context: OpenContext<'_>) -> Machine {
    let OpenContext { application, progress, check_snapshot, data_dir } = context;
    let before_restore = set_aside::before_restore(data_dir, application, &progress);
    let (envelope, store) =
        Envelope::new(machine, check_snapshot, progress, application.clone(), data_dir, before_restore);
    Machine {
        machine: Box::new(envelope),
        store: Arc::new(store),
        extensions: Bytes::from_static(CONTROL_MARKER),
        initial_state: None,
        restore_trial: None,
    }
}

impl<S: Replicated> Node<S> {
    /// Creates a builder for an in-memory state. `initial` is the state before the first command of a new cluster. The
    /// first leader stores its own value in the log.
    ///
    /// The name identifies the application and must never change: a node refuses the data directory, backups and
    /// servers of an application with another name.
    pub fn builder(name: &str, initial: S) -> Builder<S> {
        let state = Arc::new(RwLock::new(initial));
        Builder::typed(name, move |data_dir, progress| {
            Ok((MemoryStore::new(Arc::clone(&state), progress, data_dir), state))
        })
    }
}

impl<D: Durable> Node<OnDisk<D>> {
    /// Creates a builder for a state in a database. See [`Node::builder`] for the name.
    ///
    /// `open` gets the data directory once it is locked, and may block. It opens the database there, or creates an
    /// empty one. It is also called with other directories, for example to try a backup before it is restored.
    ///
    /// An `open` that ignores its directory allows no such scratch database. Its backups are only decoded before a restore, and
    /// its damaged files are not set aside.
    pub fn durable_builder(
        name: &str,
        open: impl Fn(&Path) -> DatabaseResult<D> + Send + Sync + 'static,
    ) -> Builder<OnDisk<D>> {
        let mut builder = Builder::typed(name, |data_dir, progress| {
            let cluster = IdentityCopy::load(data_dir).and_then(|copy| copy.cluster);
            let database = Arc::new(Database::new(Box::new(open), data_dir, progress));
            let store = DiskStore::open(Arc::clone(&database), cluster)?;
            Ok((store, Arc::new(RwLock::new(OnDisk::new(database)))))
        });
        let open = builder.open;
        builder.open = Box::new(|context| {
            let (machine, state) = open(context)?;
            let database = Arc::clone(&state.read().database);
            Ok((Machine { restore_trial: Some(database), ..machine }, state))
        });
        builder.spec.application.is_durable = true;
        builder.spec.application.migrations_id = D::migrations_id();
        builder.spec.application.revision = D::revision();
        builder.spec.application.meter = D::meter().map(|meter| meter.max(1));
        builder.spec.application.scripts = Scripts::new(D::scripts());
        builder.command_budget(Context::DEFAULT_BUDGET)
    }
}

impl<D: Durable> Builder<OnDisk<D>> {
    /// Sets how much work one command may do, from 1 to 2 billion; the default is 250 million. The database defines and
    /// counts the unit, such as a step of SQLite's virtual machine.
    ///
    /// The leader stores its value with each command, as [`Context::budget`], so a rolling upgrade may change it.
    pub fn command_budget(mut self, budget: u32) -> Self {
        if !(1..=2_000_000_000).contains(&budget) {
            let message = format!("{budget} is not between 1 and 2 billion");
            self.invalid.get_or_insert(ConfigError::Value { key: "command_budget", message });
        }
        self.spec.application.command_budget = Some(budget);
        self
    }
}

impl<S: TypedState> Builder<S> {
    fn typed<T: Store>(
        name: &str,
        open: impl FnOnce(&Path, Arc<Progress>) -> io::Result<(T, Arc<RwLock<S>>)> + Send + 'static,
    ) -> Self {
        let open = move |mut context: OpenContext<'_>| {
            let data_dir = context.data_dir.to_owned();
            context.check_snapshot = Arc::new(move |snapshot| T::check(snapshot, &data_dir));
            let (store, state) = open(context.data_dir, Arc::clone(&context.progress))?;
            context.progress.runs.open(context.data_dir, context.application.build_id);
            context.progress.results.open_file(context.data_dir, context.application.build_id)?;
            let typed = TypedMachine::new(store, Arc::clone(&context.progress), context.application.into());
            let initial_state = Some(typed.initial_state()?);
            Ok((Machine { initial_state, ..wrap_in_envelope(typed, context) }, state))
        };
        let mut builder = Self {
            encoder: Arc::new(CommandEncoder::<S>(Encoder::default())),
            check_command: Arc::new(|command| {
                codec::decode_lossless::<S::Command>(command).map(|it| S::format_of(&it))
            }),
            ..Self::new(name, Box::new(open))
        };
        let application = &mut builder.spec.application;
        application.state_type = Some(std::any::type_name::<S>());
        application.checks_commands = true;
        application.checks_snapshots = true;
        builder
    }
}

impl<R: Send + Sync + 'static> Node<Raw<R>> {
    /// Creates a builder for a byte-level state machine, which may be durable. See [`Node::builder`] for the name.
    ///
    /// `open` gets the data directory once it is locked, and may block. It returns the state machine and the handle
    /// that [`Node::reader`] returns. The node keeps its own data across a restore, and does not call
    /// [`StateMachine::snapshot_header`].
    ///
    /// The node cannot decode this state machine's data. So set [`Builder::check_command`] and [`Builder::check_snapshot`],
    /// which refuse invalid commands and backups. The node also puts no format into force: declare yours with
    /// [`Builder::format`], and call [`Node::check_format`] on the leader before you use it.
    pub fn raw_builder<M: StateMachine>(
        name: &str,
        open: impl FnOnce(&Path) -> io::Result<(M, R)> + Send + 'static,
    ) -> Builder<Raw<R>> {
        let open = |context: OpenContext<'_>| {
            let (machine, reader) = open(context.data_dir)?;
            let machine: Box<dyn StateMachine> = Box::new(machine);
            Ok((wrap_in_envelope(machine, context), Arc::new(RwLock::new(Raw(reader)))))
        };
        Builder::new(name, Box::new(open))
    }
}

impl<R: ControlStore + Clone> Node<Controlled<R>> {
    /// Creates a builder for a state machine that applies `ControlCommand`s itself
    /// and so keeps its own log and snapshot format, as the agent does. Its commands are not deduplicated: propose with
    /// [`Node::raft`] in an [`Endpoint`] that is served on the leader.
    pub fn controlled_builder(name: &str, machine: impl StateMachine, reader: R) -> Builder<Controlled<R>> {
        let machine = Machine {
            machine: Box::new(machine),
            store: Arc::new(reader.clone()),
            extensions: Bytes::new(),
            initial_state: None,
            restore_trial: None,
        };
        let open = |_: OpenContext<'_>| Ok((machine, Arc::new(RwLock::new(Controlled(reader)))));
        Builder { is_controlled: true, ..Builder::new(name, Box::new(open)) }
    }
}

impl<R> Builder<Raw<R>> {
    /// Sets a check that runs before a command enters the log: on the proposing server, on the leader, and on every
    /// running member whose executable differs from the leader's.
    pub fn check_command(mut self, check: impl Fn(&[u8]) -> io::Result<()> + Send + Sync + 'static) -> Self {
        self.spec.application.checks_commands = true;
        Self { check_command: Arc::new(move |command| check(command).map(|()| 0)), ..self }
    }

    /// Sets a check that runs on the snapshot in a backup, before it is saved and before any server restores it.
    pub fn check_snapshot(
        mut self,
        check: impl Fn(&mut dyn Read) -> io::Result<()> + Send + Sync + 'static,
    ) -> Self {
        self.spec.application.checks_snapshots = true;
        Self { check_snapshot: Arc::new(check), ..self }
    }
}

impl<S: Send + Sync + 'static> Builder<S> {
    fn new(name: &str, open: Open<S>) -> Self {
        Self {
            spec: ServerSpec {
                application: Application::new(name),
                setup: AgentConfig::default().into(),
                join_functions: Vec::new(),
                promoter: None,
                logger: None,
                progress: Arc::default(),
                partition: Arc::default(),
                repair_at_start: None,
            },
            open,
            is_controlled: false,
            encoder: Arc::new(()),
            leader_tasks: Vec::new(),
            check_command: Arc::new(|_| Ok(0)),
            check_snapshot: Arc::new(|_| Ok(())),
            routes: Vec::new(),
            endpoints: Vec::new(),
            invalid: None,
        }
    }

    /// Applies the settings that a [`Setup`] specifies, including TLS and tokens. They override those of earlier calls;
    /// all other settings keep their values.
    pub fn setup(mut self, setup: impl Into<Setup>) -> Self {
        match setup.into().over(&self.spec.setup) {
            Ok(setup) => self.spec.setup = setup,
            Err(error) => drop(self.invalid.get_or_insert(error)),
        }
        self
    }

    /// Changes any setting of [`AgentConfig`], such as the zone, the ports or the timeouts.
    pub fn configure(mut self, change: impl FnOnce(&mut AgentConfig)) -> Self {
        change(&mut self.spec.setup.config);
        self
    }

    /// Sets the directory for the log, the snapshots and the server's identity.
    pub fn data_dir(self, path: impl Into<PathBuf>) -> Self {
        self.configure(|config| config.data_dir = path.into())
    }

    /// Secures all traffic between servers with the cluster key in this file, and serves HTTPS. Clients need a token, from
    /// [`Builder::setup`]. A reload reads the file again.
    pub fn cluster_key_file(mut self, path: impl AsRef<Path>) -> Self {
        match Setup::from_settings(&BTreeMap::from([("cluster_key_file", path.as_ref())])) {
            Ok(setup) => return self.setup(setup),
            Err(error) => drop(self.invalid.get_or_insert(error)),
        }
        self
    }

    /// Lets the server listen beyond loopback without authentication. Every process that reaches its ports can then read and
    /// change all data. It never weakens a key, certificates or tokens.
    pub fn insecure(mut self) -> Self {
        self.spec.setup = self.spec.setup.insecure();
        self
    }

    /// Sets the IP address on which the Raft, HTTP and gossip ports listen. Beyond loopback, the start fails unless servers
    /// and clients are authenticated: see [`Builder::cluster_key_file`] and [`Builder::insecure`].
    pub fn bind(mut self, ip: impl fmt::Display) -> Self {
        let text = ip.to_string();
        let Ok(ip) = text.parse() else {
            self.invalid.get_or_insert(ConfigError::Value {
                key: "bind",
                message: format!("{text:?} is not an IP address"),
            });
            return self;
        };
        self.configure(|config| {
            [&mut config.raft_addr, &mut config.http_addr, &mut config.gossip_addr]
                .into_iter()
                .for_each(|it| it.set_ip(ip));
        })
    }

    /// Adds the gossip addresses of servers to join, each as `HOST` or `HOST:PORT`. An entry `exec=COMMAND` is a shell
    /// command that prints such addresses.
    pub fn join(self, addresses: impl IntoIterator<Item = impl fmt::Display>) -> Self {
        self.configure(|config| config.join.extend(addresses.into_iter().map(|address| address.to_string())))
    }

    /// Adds a function that finds servers to join, for example in a cloud's API. It returns their gossip addresses,
    /// each as `HOST` or `HOST:PORT`, and may include this server's.
    ///
    /// It runs on the runtime that calls [`Builder::start`]: at startup, and again while this server is in no cluster
    /// or reaches no peer. A call is cancelled after 10 s. An error or an empty list is logged and retried.
    pub fn join_with<F>(mut self, find: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = io::Result<Vec<String>>> + Send + 'static,
    {
        self.spec.join_functions.push(Arc::new(move || Box::pin(find())));
        self
    }

    /// Bootstraps a new cluster once this many servers, all configured with this same number, see each other.
    pub fn bootstrap_expect(self, servers: u32) -> Self {
        self.configure(|config| config.bootstrap_expect = servers)
    }

    /// Sets the application's version, which the upgrade policies compare. The default is this library's.
    pub fn version(mut self, version: impl Into<String>) -> Self {
        self.spec.application.version = version.into();
        self
    }

    /// Declares the highest format that this program supports; the default is 0. A format is a version of the
    /// application's commands and of the rules that apply them. Raise it when a release changes a rule in `apply`, or
    /// adds a command.
    ///
    /// For a [`TypedState`], a format is activated once every member supports it, and from then on no older
    /// server starts or joins. [`Context::format`](crate::Context::format) tells `apply` which rules to use. For other
    /// state machines, see [`Node::check_format`].
    ///
    /// Once a format is in force, each server compacts the earlier commands out of its log. So a later release may delete the
    /// old rule, and return the new format from `required_format`.
    ///
    /// Without a new format, each version applies its own rule to the commands that arrive during an upgrade, and a server whose
    /// response differs from a quorum's copies the state. Earlier commands keep their effect, because the new version does not apply
    /// them again, or checks their responses after a crash: a server takes a snapshot or syncs its database at an orderly stop, and compacts its log in the background
    /// after a change of format. With a database, it also does so after a change of build. A new server of another version
    /// starts from a snapshot, and the initial state is in the log.
    pub const fn format(mut self, format: u32) -> Self {
        self.spec.application.format = format;
        self
    }

    /// Sets whether a damaged log or snapshot is replaced with the cluster's data, instead of failing the start. The
    /// setting `repair_at_start` overrides it. It is off by default, and on in `run` and `main`.
    ///
    /// The damaged files are kept. The start still fails unless a leader with a quorum responds within 15 s.
    pub const fn repair_at_start(mut self, repair: bool) -> Self {
        self.spec.repair_at_start = Some(repair);
        self
    }

    /// Adds a key to `Config` in the response of `/v1/agent/self`.
    pub fn describe(mut self, key: &'static str, value: impl Into<serde_json::Value>) -> Self {
        self.spec.application.description.insert(key, value.into());
        self
    }

    /// Sets the promoter to use in place of the policies that operators configure. If it implements
    /// [`Promoter::with_settings`], operators change its settings with `set-config --promoter-settings`.
    pub fn promoter(mut self, promoter: impl Promoter + 'static) -> Self {
        self.spec.promoter = Some(Arc::new(promoter));
        self
    }

    /// Adds routes to the HTTP port, behind the same TLS and tokens. They get the paths that the node does not serve,
    /// and run on the runtime that calls [`Builder::start`].
    ///
    /// `GET` and `HEAD` need a token with a `read` or `write` prefix of the path without its leading slash. Other
    /// methods need a `write` prefix.
    ///
    /// The node's rate limits apply too. A browser may write only from a page of this server that was opened by IP address or
    /// as `localhost`, or over HTTPS if it sends the header `X-Requested-With`.
    pub fn routes(mut self, routes: impl FnOnce(Node<S>) -> Router + Send + 'static) -> Self {
        self.routes.push(Box::new(routes));
        self
    }

    /// Adds endpoints that choose their own permissions, and that the node can forward to the leader.
    pub fn endpoints(mut self, endpoints: impl FnOnce(Node<S>) -> Vec<Endpoint> + Send + 'static) -> Self {
        self.endpoints.push(Box::new(endpoints));
        self
    }

    /// Adds a task that runs only while this server leads.
    ///
    /// It starts once the local state includes all committed commands, and is cancelled when the server loses
    /// leadership or stops. Its `Node` and all clones of it propose only in that term, and fail with
    /// [`Conflict`](ApiError::Conflict) afterwards. After an error or a panic the task starts again in a second, and
    /// after `Ok` in the server's next term. The restore of a backup cancels it and starts it again.
    pub fn leader_task<F>(mut self, task: impl Fn(Node<S>) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<(), ApiError>> + Send + 'static,
    {
        self.leader_tasks.push(Arc::new(move |node| Box::pin(task(node))));
        self
    }

    /// Starts the server. Its ports are then open, but it may not be in a cluster yet: see [`Node::ready`].
    ///
    /// The server has its own threads. It runs the application's handlers and leader tasks on the current runtime, and
    /// stops if that runtime shuts down.
    ///
    /// # Errors
    /// See [`StartError`]. A route or endpoint whose path the node already serves is a [`StartError::Config`].
    ///
    /// # Panics
    /// If two routers of the application have the same method and path.
    pub async fn start(self) -> Result<Node<S>, StartError> {
        let Self {
            spec,
            open,
            is_controlled,
            encoder,
            leader_tasks,
            check_command,
            check_snapshot,
            routes,
            endpoints,
            invalid,
        } = self;
        invalid.map_or_else(|| spec.application.validate(is_controlled), Err)?;
        let open = |data_dir: &Path, application: &Application, progress| {
            let (machine, state) = open(OpenContext { data_dir, application, progress, check_snapshot })?;
            Ok((machine, state as Arc<dyn Any + Send + Sync>))
        };
        let (server, listener, state) = server::start(spec, Box::new(open)).await?;
        let state = state.downcast().expect("`open` returns this type");
        let (proposer, mut all_endpoints) = server.start_proposer(check_command);
        if is_controlled {
            // Do not accept forwarded proposals: this state machine can neither deduplicate nor validate them.
            all_endpoints.clear();
        }
        let node = Node { server: Arc::new(server), proposer, state, encoder, fence: None };
        // The agent's handlers do not block, so they need not change threads.
        let runtime =
            (!node.application().is_builtin_kv_store()).then_some(&node.server.runtimes.application);
        let app_endpoints = endpoints.into_iter().flat_map(|endpoints| endpoints(node.clone()));
        all_endpoints.extend(
            app_endpoints.map(|endpoint| runtime.cloned().into_iter().fold(endpoint, Endpoint::on_runtime)),
        );
        let routes = routes.into_iter().map(|routes| routes(node.clone())).reduce(Router::merge);
        node.server.launch(listener, all_endpoints, routes).await?;
        for task in leader_tasks {
            node.server.spawn(leader_task::supervise(node.clone(), task));
        }
        Ok(node)
    }
}

impl<S> fmt::Debug for Builder<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Builder").field("application", &self.spec.application).finish_non_exhaustive()
    }
}
