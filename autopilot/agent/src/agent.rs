//! A node that runs the key-value store.

use std::sync::OnceLock;

use autopilot_node::config::{AgentConfig, LogLevel};
use autopilot_node::process::{self, Log};
use autopilot_node::{Addresses, Application, Builder, Controlled, Node, Setup, StartError};
use raft::{Raft, ReloadError, ServerId};
use tokio::sync::mpsc;

use crate::kv::{KvMachine, KvStore};

/// The log that [`log_to_stderr`] has installed as the global subscriber.
static LOG: OnceLock<Log> = OnceLock::new();

/// Sends the log to standard error. Call it once, before an agent starts.
///
/// A background thread writes the lines, and stopping a server flushes them.
///
/// # Panics
/// If a logger is already installed.
pub fn log_to_stderr(level: LogLevel) {
    let _ = LOG.set(Log::to_stderr(level).expect("no logger is installed yet"));
}

pub(crate) fn builder() -> Builder<Controlled<KvStore>> {
    let (machine, store) = KvMachine::new();
    let builder = Node::controlled_builder(Application::AGENT, machine, store)
        .version(env!("CARGO_PKG_VERSION"))
        .format(crate::kv::format::LATEST)
        .describe("SessionTTLMin", crate::http::TTL_MIN.as_secs() * 1_000_000_000)
        .endpoints(crate::http::endpoints);
    LOG.get().cloned().into_iter().fold(builder, Builder::log)
}

/// One running server. Dropping it does not stop it: call [`Agent::stop`] or [`Agent::leave`].
#[derive(Debug)]
pub struct Agent(Node<Controlled<KvStore>>);

impl Agent {
    /// Starts a server. Its ports are then open, but it may not be in a cluster yet.
    ///
    /// # Errors
    /// See [`StartError`].
    pub async fn start(config: AgentConfig) -> Result<Self, StartError> {
        Self::start_with(config.into()).await
    }

    /// Like [`Agent::start`], with all settings, such as certificates and tokens.
    ///
    /// # Errors
    /// See [`StartError`].
    pub async fn start_with(setup: Setup) -> Result<Self, StartError> {
        builder().setup(setup).start().await.map(Self)
    }

    /// Returns the node, for its health, leadership and metrics.
    #[must_use]
    pub const fn node(&self) -> &Node<Controlled<KvStore>> {
        &self.0
    }

    /// Returns the advertised addresses.
    #[must_use]
    pub fn addresses(&self) -> Addresses {
        self.0.addresses()
    }

    /// Returns the server id.
    #[must_use]
    pub fn id(&self) -> &ServerId {
        self.0.id()
    }

    /// Returns the Raft handle.
    #[must_use]
    pub fn raft(&self) -> &Raft {
        self.0.raft()
    }

    /// Reloads the configuration. See [`Node::reload_config`].
    ///
    /// # Errors
    /// Returns [`ReloadError`] if the new settings cannot be applied.
    pub async fn reload(&self, config: &AgentConfig) -> Result<(), ReloadError> {
        self.0.reload_config(config).await
    }

    /// Reloads all settings. See [`Node::reload`].
    ///
    /// # Errors
    /// Returns [`ReloadError`] if the new settings cannot be applied.
    pub async fn reload_with(&self, setup: Setup) -> Result<(), ReloadError> {
        self.0.reload(setup).await
    }

    /// Resolves once the server has left at an operator's request. See [`Node::leave_requested`].
    pub async fn leave_requested(&self) {
        self.0.leave_requested().await;
    }

    /// Resolves when the storage or the state machine has failed. See [`Node::storage_failed`].
    pub async fn storage_failed(&self) {
        self.0.storage_failed().await;
    }

    /// Resolves if another running server is the member with this id. See [`Node::duplicate_id`].
    pub async fn duplicate_id(&self) -> String {
        self.0.duplicate_id().await
    }

    /// Stops the server. See [`Node::stop`].
    pub async fn stop(self) {
        self.0.stop().await;
    }

    /// Leaves the cluster and stops the server. See [`Node::leave`].
    pub async fn leave(self) {
        self.0.leave().await;
    }
}

/// Runs one server until `shutdown` resolves or it has left at an operator's request. Prints one line on standard
/// output once its ports are open: `agent ready: http=ADDRESS raft=ADDRESS gossip=ADDRESS id=ID`.
///
/// # Errors
/// See [`StartError`] and [`RunError`](autopilot_node::RunError).
pub async fn run(config: AgentConfig, shutdown: impl Future<Output = ()>) -> anyhow::Result<()> {
    run_with(config.into(), shutdown, mpsc::channel(1).1).await
}

/// Like [`run`], and reloads each configuration that arrives.
///
/// # Errors
/// See [`run`].
pub async fn run_with_reloads(
    config: AgentConfig,
    shutdown: impl Future<Output = ()>,
    mut reloads: mpsc::Receiver<AgentConfig>,
) -> anyhow::Result<()> {
    let (reload, forwarded) = mpsc::channel(1);
    let forward = async {
        while let Some(config) = reloads.recv().await {
            // The send fails only while the server stops.
            let _ = reload.send(config.into()).await;
        }
        std::future::pending().await
    };
    tokio::select! {
        result = run_with(config.into(), shutdown, forwarded) => result,
        result = forward => result,
    }
}

/// Like [`run_with_reloads`], with all settings.
///
/// # Errors
/// See [`run`].
pub async fn run_with(
    setup: Setup,
    shutdown: impl Future<Output = ()>,
    reloads: mpsc::Receiver<Setup>,
) -> anyhow::Result<()> {
    let Agent(node) = Agent::start_with(setup).await?;
    process::announce(&node).await;
    Ok(node.run_with_reloads(shutdown, reloads).await?)
}
