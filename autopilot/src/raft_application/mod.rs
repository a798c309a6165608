//! A ready-made application for `raft::Raft`.

mod leader;
mod ledger;
mod record;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use raft::{Raft, Role, WeakRaft};
use raft_types::{Server, ServerId, Term, Time};

pub use self::leader::Leader;
pub use self::ledger::{LedgerStateMachine, ReplicatedLedger, SetTagsError};
use crate::model::{CapacityConfig, Config, KnownServer, Ledger, MemberReport, NodeStatus};
use crate::ports::{ApplicationError, ApplicationIntegration, StoredLedger};
use crate::promoter::Promoter;

/// A member's incarnation is its start index plus this. A counter or timestamp that an application passes to
/// `Autopilot::admit` is not comparable with a log index, so it must stay below, where it lifts no tombstone.
pub(crate) const INCARNATION_MIN: u64 = 1 << 62;

type Source<T> = Box<dyn Fn() -> T + Send + Sync>;
type Tags = dyn Fn(&ServerId) -> BTreeMap<String, String> + Send + Sync;

/// An [`ApplicationIntegration`] for a program without gossip or a registry. The known servers are the members of the
/// Raft configuration, and the leader's heartbeats are the failure detector.
/// *Requires feature `raft`.*
///
/// [`ManagedRaft`](crate::ManagedRaft) sets one up for you. The methods that take a function call it in every round.
/// Have it read your replicated state, so that every leader has the same settings.
///
/// # Add a server
///
/// With the full API, store the server's tags on the leader, and then add it. That needs [`RaftApplication::ledger`].
///
/// ```
/// use autopilot::{ApplicationError, Autopilot, ledger::ReplicatedLedger};
///
/// async fn join(raft: &raft::Raft, ledger: &ReplicatedLedger, autopilot: &Autopilot) -> Result<(), ApplicationError> {
///     ledger.set_tags(raft, "n4", [("rack", "b")]).await?;
///     autopilot.add_server("n4", "10.0.0.4:8300").await?;
///     Ok(())
/// }
/// ```
///
/// # Returning servers
///
/// A server that was removed for silence is readmitted automatically, as a non-voter, if it returns at its address
/// with its data while autopilot still remembers it. One that left, or was removed by its id, needs
/// [`Autopilot::add_server`](crate::Autopilot::add_server). One that lost its data after its removal for silence needs
/// either that or [`ManagedRaft::join`](crate::ManagedRaft::join).
///
/// # Restores and log reads
///
/// [`Raft::restore`] replaces only your state. The members stay. So do the ledger and the tags, unless a wrapper hides
/// the ledger's snapshot header, which raises the finding `ledger-wrapper`. To time or log commands, use
/// [`raft::InterceptStateMachine`], which forwards that header.
///
/// [`Raft::entry`] also returns the ledger's records. [`ReplicatedLedger::is_record`] tells them from your commands.
pub struct RaftApplication {
    raft: WeakRaft,
    dead_after: Duration,
    config: Source<Config>,
    capacity: Source<CapacityConfig>,
    promoter: Option<Source<Arc<dyn Promoter>>>,
    reports: Source<BTreeMap<ServerId, MemberReport>>,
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
        Self {
            raft: raft.downgrade(),
            dead_after,
            config: Box::new(Config::default),
            capacity: Box::new(CapacityConfig::default),
            promoter: None,
            reports: Box::new(BTreeMap::new),
            tags: Box::new(|_| BTreeMap::new()),
            ledger: None,
            first_seen: Mutex::default(),
        }
    }

    /// Sets autopilot's configuration.
    #[must_use]
    pub fn config(self, config: Config) -> Self {
        self.config_from(move || config.clone())
    }

    /// Sets the source of autopilot's configuration, to change it at run time. It is called in every round, and should
    /// give the same result on every server.
    #[must_use]
    pub fn config_from(self, config: impl Fn() -> Config + Send + Sync + 'static) -> Self {
        Self { config: Box::new(config), ..self }
    }

    /// States how many servers there should be, and when one is missing.
    #[must_use]
    pub fn capacity(self, capacity: CapacityConfig) -> Self {
        self.capacity_from(move || capacity)
    }

    /// Like [`RaftApplication::config_from`], for [`RaftApplication::capacity`].
    #[must_use]
    pub fn capacity_from(self, capacity: impl Fn() -> CapacityConfig + Send + Sync + 'static) -> Self {
        Self { capacity: Box::new(capacity), ..self }
    }

    /// Like [`RaftApplication::config_from`], for the promoter. It takes the place of the builder's.
    #[must_use]
    pub fn promoter_from(self, promoter: impl Fn() -> Arc<dyn Promoter> + Send + Sync + 'static) -> Self {
        Self { promoter: Some(Box::new(promoter)), ..self }
    }

    /// Sets the source of the [member reports](ApplicationIntegration::member_reports). It is called in every round, so
    /// collect them in the background.
    #[must_use]
    pub fn reports_from(
        self,
        reports: impl Fn() -> BTreeMap<ServerId, MemberReport> + Send + Sync + 'static,
    ) -> Self {
        Self { reports: Box::new(reports), ..self }
    }

    /// Sets the source of each server's [`meta`](KnownServer::meta), for the promoter. It is called in every round, and
    /// should give the same results on every server. A tag from [`ReplicatedLedger::set_tags`] takes precedence.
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
    /// That adds a kind of command, so the first ledger is not stored while a member reports that it has no
    /// [`LedgerStateMachine`], and the finding `ledger-wrapper` names that member. Under a
    /// [`ManagedRaft`](crate::ManagedRaft) it also waits while a member is down or runs hashicorp/raft; under
    /// [`supervise`](crate::supervise) it does not.
    ///
    /// The check misses members that run 0.1.3 or earlier, and fails if a wrapper of yours adds or hides a snapshot
    /// header. The safe order for a running cluster is therefore to give every server the state machine first, and to
    /// add this call in the next rollout.
    #[must_use]
    pub fn ledger(self, ledger: ReplicatedLedger) -> Self {
        Self { ledger: Some(ledger), ..self }
    }

    fn meta(&self, id: &ServerId) -> BTreeMap<String, String> {
        let mut meta = (self.tags)(id);
        if let Some(replicated) = self.ledger.as_ref().and_then(|ledger| ledger.tags(id)) {
            meta.extend(Arc::unwrap_or_clone(replicated));
        }
        meta
    }

    fn raft(&self) -> Result<Raft, ApplicationError> {
        Ok(self.raft.upgrade().ok_or("the server has stopped")?)
    }
}

#[async_trait]
impl ApplicationIntegration for RaftApplication {
    async fn config(&self) -> Option<Config> {
        Some((self.config)())
    }

    async fn capacity_config(&self) -> CapacityConfig {
        (self.capacity)()
    }

    async fn promoter(&self) -> Option<Arc<dyn Promoter>> {
        self.promoter.as_ref().map(|source| source())
    }

    async fn member_reports(&self) -> BTreeMap<ServerId, MemberReport> {
        (self.reports)()
    }

    async fn known_servers(&self) -> Result<Vec<KnownServer>, ApplicationError> {
        let raft = self.raft()?;
        let (metrics, now) = (raft.current_metrics(), raft.now());
        let dead_after = self.dead_after.max(raft.reloadable_config().election_timeout);
        let mut first_seen = self.first_seen.lock();
        let earlier = std::mem::take(&mut *first_seen);
        let known = |Server { id, address, .. }: &Server| {
            let mut server = KnownServer::alive(id.clone(), address.clone());
            server.meta = Arc::new(self.meta(id));
            let reported = metrics.peers.get(id).and_then(|peer| peer.start_index);
            let start_index = if id == raft.id() { Some(metrics.start_index) } else { reported };
            server.incarnation = start_index.map(|index| INCARNATION_MIN + index.0);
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
