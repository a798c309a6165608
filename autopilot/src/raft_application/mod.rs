//! A ready-made application for `raft::Raft`.

mod ledger;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use raft::{Raft, Role, WeakRaft};
use raft_types::{Server, ServerId, Term, Time};

pub use self::ledger::{LedgerStateMachine, ReplicatedLedger};
use crate::model::{Config, KnownServer, Ledger, NodeStatus};
use crate::ports::{ApplicationError, ApplicationIntegration, StoredLedger};

type Tags = dyn Fn(&ServerId) -> BTreeMap<String, String> + Send + Sync;

/// An [`ApplicationIntegration`] for a program without gossip or a registry. The known servers are the members of the
/// Raft configuration, and the leader's heartbeats are the failure detector.
///
/// A server that was removed for silence is readmitted when it returns with its data. Any other joins through
/// [`Autopilot::add_server`](crate::Autopilot::add_server).
pub struct RaftApplication {
    raft: WeakRaft,
    dead_after: Duration,
    config: Config,
    tags: Box<Tags>,
    ledger: Option<ReplicatedLedger>,
    /// When the leader of this term first saw each member. The silence of one that never responds counts from then.
    first_seen: Mutex<BTreeMap<(Term, ServerId), Time>>,
}

impl RaftApplication {
    /// A member counts as failed once it has not responded to the current leader for `dead_after`, or for the election
    /// timeout if that is longer. The application does not keep the server running.
    #[must_use]
    pub fn new(raft: &Raft, dead_after: Duration) -> Self {
        let (config, tags) = (Config::default(), Box::new(|_: &ServerId| BTreeMap::new()));
        Self { raft: raft.downgrade(), dead_after, config, tags, ledger: None, first_seen: Mutex::default() }
    }

    /// Sets autopilot's configuration.
    #[must_use]
    pub fn config(self, config: Config) -> Self {
        Self { config, ..self }
    }

    /// Sets the source of each server's [`meta`](KnownServer::meta), for the promoter. It is called in every round, and
    /// should give the same results on every server.
    #[must_use]
    pub fn tags<T, K: Into<String>, V: Into<String>>(
        self,
        tags: impl Fn(&ServerId) -> T + Send + Sync + 'static,
    ) -> Self
    where
        T: IntoIterator<Item = (K, V)>,
    {
        let tags = move |id: &ServerId| {
            tags(id).into_iter().map(|(key, value)| (key.into(), value.into())).collect()
        };
        Self { tags: Box::new(tags), ..self }
    }

    /// Stores the ledger in the replicated state, so that it survives a failover.
    ///
    /// That adds a kind of command. In a running cluster, first give every server a [`LedgerStateMachine`], and add
    /// this call in the next rollout.
    #[must_use]
    pub fn ledger(self, ledger: ReplicatedLedger) -> Self {
        Self { ledger: Some(ledger), ..self }
    }

    fn raft(&self) -> Result<Raft, ApplicationError> {
        Ok(self.raft.upgrade().ok_or("the server has stopped")?)
    }
}

#[async_trait]
impl ApplicationIntegration for RaftApplication {
    async fn config(&self) -> Option<Config> {
        Some(self.config.clone())
    }

    async fn known_servers(&self) -> Result<Vec<KnownServer>, ApplicationError> {
        let raft = self.raft()?;
        let (metrics, now) = (raft.current_metrics(), raft.now());
        let dead_after = self.dead_after.max(raft.reloadable_config().election_timeout);
        let mut first_seen = self.first_seen.lock();
        let earlier = std::mem::take(&mut *first_seen);
        let known = |Server { id, address, .. }: &Server| {
            let mut server = KnownServer::alive(id.clone(), address.clone());
            server.meta = Arc::new((self.tags)(id));
            if metrics.role == Role::Leader && id != raft.id() {
                let key = (metrics.term, id.clone());
                let seen = earlier.get(&key).copied().unwrap_or(now);
                first_seen.insert(key, seen);
                let contact = metrics.peers.get(id).and_then(|peer| peer.last_contact);
                if now.since(contact.unwrap_or(seen)) >= dead_after {
                    server.node_status = NodeStatus::Failed;
                }
            }
            server
        };
        Ok(metrics.configuration.servers().iter().map(known).collect())
    }

    async fn may_readmit(&self, _: &ServerId) -> bool {
        true
    }

    async fn load_ledger(&self) -> Result<Option<StoredLedger>, ApplicationError> {
        Ok(self.ledger.as_ref().and_then(ReplicatedLedger::load))
    }

    async fn store_ledger(&self, ledger: &Arc<Ledger>) -> Result<(), ApplicationError> {
        let Some(replicated) = &self.ledger else {
            ledger.local.discarded.store(true, Ordering::Relaxed);
            return Ok(());
        };
        replicated.store(&self.raft()?, ledger).await
    }
}

impl fmt::Debug for RaftApplication {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RaftApplication").field("dead_after", &self.dead_after).finish_non_exhaustive()
    }
}
