//! What the operator API needs from its host.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use autopilot::capacity::TerminableServer;
use autopilot::{Autopilot, Config, Promoter, ServerId, State, Supervisor};
use tokio::sync::watch;

use crate::api::Reason;
use crate::api::autopilot::LockedOut;
use crate::api::repair::Backup;
use crate::http::{ApiError, Reply};
use crate::settings::{AutopilotSettings, Policy, Rules, Versioned};

const FIXED_CONFIGURATION: ApiError =
    ApiError::NotImplemented("this program sets the autopilot configuration itself");

/// The program that runs autopilot. Only [`Host::runs`] is required.
#[async_trait]
pub trait Host: Send + Sync + 'static {
    /// Follows the autopilot that runs in this process; `None` while this server does not lead.
    fn runs(&self) -> watch::Receiver<Option<Autopilot>>;

    /// Returns the stored configuration, which may be out of date if `stale` is set.
    async fn configuration(
        &self,
        stale: bool,
    ) -> Result<Option<(Versioned<AutopilotSettings>, Policy)>, ApiError> {
        let _ = stale;
        Err(FIXED_CONFIGURATION)
    }

    /// Stores a configuration if the current one has this modify index (check-and-set). Returns whether it was stored.
    async fn store_configuration(
        &self,
        settings: AutopilotSettings,
        policy: Policy,
        index: u64,
    ) -> Result<bool, ApiError> {
        let _ = (settings, policy, index);
        Err(FIXED_CONFIGURATION)
    }

    /// Returns the configuration and rules that autopilot would use if these settings were stored. If the rules are
    /// `None`, the current promoter is kept.
    fn candidate(&self, settings: AutopilotSettings, policy: Policy) -> (Config, Option<Rules>) {
        let _ = policy;
        (settings.config(), None)
    }

    /// Returns the program's own promoter with its default settings, if the program configures that promoter from
    /// [`Policy::promoter`]. If this is `None`, a change of `Policy::promoter` is refused.
    fn own_promoter(&self) -> Option<Arc<dyn Promoter>> {
        None
    }

    /// Returns why this autopilot must not write to the cluster, if so. It then accepts no operator overrides and does
    /// not approve stopping a server.
    fn read_only(&self, autopilot: &Autopilot) -> Option<String> {
        let _ = autopilot;
        None
    }

    /// Returns the rules by which zones and upgrades are shown.
    fn rules(&self) -> Rules {
        Rules::default()
    }

    /// Returns autopilot's state, with any problem that only the host knows.
    fn state(&self, autopilot: &Autopilot) -> Arc<State> {
        autopilot.state()
    }

    /// Returns autopilot's findings. A host may adapt their advice to its Raft implementation.
    fn findings(&self, autopilot: &Autopilot) -> Vec<Reason> {
        autopilot.findings().iter().map(|finding| Reason::new(&finding.code, &finding.text)).collect()
    }

    /// Returns the host's own notes for operators, most urgent first.
    fn notes(&self, state: &State) -> Vec<Reason> {
        let _ = state;
        Vec::new()
    }

    /// Fails unless this server still leads a quorum. The default relies on autopilot's last round.
    async fn confirm_leadership(&self) -> Result<(), ApiError> {
        Ok(())
    }

    /// Returns whether a server that autopilot does not need may be listed for termination. The host may know that its
    /// machine is in use, or holds data that the cluster lacks.
    fn may_terminate(&self, autopilot: &Autopilot, server: &TerminableServer) -> bool {
        let _ = (autopilot, server);
        true
    }

    /// Returns the log index that a member has applied. A rolling restart waits for it to advance. With the default,
    /// `None`, the member only has to persist an entry.
    fn applied_index(&self, server: &ServerId) -> Option<u64> {
        let _ = server;
        None
    }

    /// Returns the cluster's latest scheduled backup.
    fn last_backup(&self) -> Option<Backup> {
        None
    }

    /// Returns the oldest release that can read the cluster's data.
    fn oldest_release(&self) -> Option<String> {
        None
    }

    /// Returns the servers that a request may name in addition to those in autopilot's state.
    fn names(&self) -> Vec<ServerName> {
        Vec::new()
    }

    /// Returns the running servers that were refused membership.
    fn locked_out(&self) -> Vec<LockedOut> {
        Vec::new()
    }

    /// Returns this server's replication progress, for the charts of the web UI.
    fn progress(&self) -> LogProgress {
        LogProgress::default()
    }

    /// Adds headers that say how fresh this server's data is.
    fn with_freshness(&self, reply: Reply) -> Reply {
        reply
    }

    /// Sets gauges through the [`metrics`] macros. Called before each scrape.
    fn report_metrics(&self) {}
}

impl Host for Supervisor {
    fn runs(&self) -> watch::Receiver<Option<Autopilot>> {
        self.changes()
    }
}

/// A server's id and name.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ServerName {
    /// The id to which the name resolves.
    pub id: ServerId,
    /// The name; empty if unknown.
    pub name: String,
    /// Whether the server has left, so that another one may use its name.
    pub gone: bool,
}

impl ServerName {
    /// Creates an entry.
    #[must_use]
    pub const fn new(id: ServerId, name: String, gone: bool) -> Self {
        Self { id, name, gone }
    }
}

/// A server's replication progress.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct LogProgress {
    /// The highest index that this server knows to be committed.
    pub commit_index: u64,
    /// On a follower, the time since the last contact with the leader.
    pub leader_contact: Option<Duration>,
}
