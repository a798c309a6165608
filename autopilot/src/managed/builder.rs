//! Starts a `ManagedRaft` with the usual settings, and wires its ledger.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use raft::storage::DataDirectory;
use raft::{RaftBuilder, StartError};
use raft_types::ServerAddress;

use super::handle::ManagedRaft;
use super::joining::Discovery;
use crate::driver::Autopilot;
use crate::model::{Config, ConfigError};
use crate::promoter::{Promoter, StablePromoter};
use crate::raft_application::{RaftApplication, ReplicatedLedger};

/// Configures and starts a [`ManagedRaft`]. Give every server the same settings, because those of the leader apply.
/// *Requires feature `raft`.*
pub struct ManagedBuilder {
    parts: RaftBuilder,
    promoter: Arc<dyn Promoter>,
    config: Config,
    dead_after: Duration,
    discovery: Discovery,
}

impl ManagedRaft {
    /// Returns a builder for a server with these parts. For more than it offers, see [`ManagedRaft::start_with`].
    ///
    /// ```
    /// use autopilot::{Config, ManagedRaft};
    ///
    /// async fn start(parts: raft::RaftBuilder) -> Result<ManagedRaft, Box<dyn std::error::Error>> {
    ///     let config = Config { min_quorum: 3, ..Config::default() };
    ///     Ok(ManagedRaft::builder(parts).config(config)?.start().await?)
    /// }
    /// ```
    #[must_use]
    pub fn builder(parts: RaftBuilder) -> ManagedBuilder {
        ManagedBuilder {
            parts,
            promoter: Arc::new(StablePromoter),
            config: Config::default(),
            dead_after: Duration::from_secs(5),
            discovery: Discovery::default(),
        }
    }

    /// Starts a server with this promoter and default settings. See [`ManagedBuilder::start`].
    ///
    /// # Errors
    /// See [`StartError`].
    ///
    /// # Panics
    /// As [`RaftBuilder::start`].
    pub async fn start(parts: RaftBuilder, promoter: impl Promoter) -> Result<Self, StartError> {
        Self::builder(parts).promoter(promoter).start().await
    }
}

impl ManagedBuilder {
    /// Sets the promoter. Default: [`StablePromoter`].
    #[must_use]
    pub fn promoter(self, promoter: impl Promoter) -> Self {
        Self { promoter: Arc::new(promoter), ..self }
    }

    /// Sets autopilot's settings. Default: [`Config::default`].
    ///
    /// # Errors
    /// A setting is out of bounds.
    pub fn config(self, config: Config) -> Result<Self, ConfigError> {
        config.validate()?;
        Ok(Self { config, ..self })
    }

    /// Sets after how much silence a member is reported as dead. Default: 5 s; at least the election timeout.
    #[must_use]
    pub fn dead_after(self, silence: Duration) -> Self {
        Self { dead_after: silence, ..self }
    }

    /// Keeps the log and the snapshots in this directory, so the parts need no stores. If it has a `peers.json`, the start
    /// first [recovers the cluster](raft::recovery) with that, ledger included.
    #[must_use]
    pub fn data_directory(self, directory: DataDirectory) -> Self {
        Self { parts: self.parts.data_directory(directory), ..self }
    }

    /// Names the cluster. A server without data then joins only a cluster whose leader has the same name, and creates one only
    /// with such founders. That keeps clusters apart whose servers have the same ids. The name is not stored, and members
    /// restart whatever it is.
    #[must_use]
    pub fn cluster_name(mut self, name: impl Into<String>) -> Self {
        self.discovery.cluster_name = Some(name.into());
        self
    }

    /// Adds addresses at which [`ManagedRaft::form_or_join`] and [`ManagedRaft::join`] also look for the cluster, under any
    /// id. With a DNS name that stands for all servers, a new one finds the cluster after its founders have been replaced.
    #[must_use]
    pub fn join_addresses(mut self, addresses: impl IntoIterator<Item = impl Into<ServerAddress>>) -> Self {
        self.discovery.addresses.extend(addresses.into_iter().map(Into::into));
        self
    }

    /// Starts the Raft server, and runs autopilot whenever it leads. The state machine is wrapped in a
    /// [`LedgerStateMachine`](crate::ledger::LedgerStateMachine). Both use the clock and the recorder of the parts'
    /// [executor](raft::Executor), and log in the current `tracing` span.
    ///
    /// A server with data resumes. An empty one waits for [`ManagedRaft::form_or_join`], [`ManagedRaft::join`] or
    /// [`ManagedRaft::bootstrap`].
    ///
    /// # Errors
    /// See [`StartError`].
    ///
    /// # Panics
    /// As [`RaftBuilder::start`].
    pub async fn start(self) -> Result<ManagedRaft, StartError> {
        let Self { parts, promoter, config, dead_after, discovery } = self;
        let ledger = ReplicatedLedger::empty();
        let parts = parts.wrap_state_machine(|inner| ledger.wrap(inner));
        ManagedRaft::launch(parts, ledger.clone(), discovery, |raft| {
            let application = RaftApplication::new(raft, dead_after).config(config).ledger(ledger);
            Autopilot::builder(raft.clone(), application).promoter(promoter)
        })
        .await
    }
}

impl fmt::Debug for ManagedBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ManagedBuilder").field("parts", &self.parts).finish_non_exhaustive()
    }
}
