//! What autopilot needs from the outside: an engine to watch and change, and an application to ask.
//!
//! Every call is made with a deadline and from a task of its own, so that an implementation that hangs or
//! panics delays autopilot and is reported, and never stops it. A call may be dropped at any await.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use raft_types::{ConfigurationChange, LogIndex, ServerAddress, ServerId};

use crate::model::{
    Capabilities, ClusterError, ClusterView, Config, Event, Finding, KnownServer, Ledger, ServerStats, State,
    Witnesses,
};
use crate::promoter::Promoter;

/// The consensus engine of this server.
#[async_trait]
pub trait Cluster: Send + Sync + 'static {
    /// What the engine can do. Everything but changing several members at once, unless overridden.
    fn capabilities(&self) -> Capabilities {
        Capabilities::default()
    }

    /// The same engine by a handle that does not keep it running, for one that stops when its last handle is
    /// dropped: autopilot holds that one instead of this, so that it ends with the engine. Default: there is
    /// none, and this one is held.
    fn weak(&self) -> Option<Arc<dyn Cluster>> {
        None
    }

    /// The cluster as this server sees it, at one moment: the parts must belong together.
    ///
    /// # Errors
    /// Nothing is changed by asking; any error may be retried.
    async fn view(&self) -> Result<ClusterView, ClusterError>;

    /// Returns once the state machine of this server holds everything that was committed before it began to
    /// lead. Asked when a run begins, on the leader, and again until it succeeds: only then is the
    /// application asked for what it may keep in its replicated state, the ledger and its configuration.
    /// Default: at once, for an engine that tells of its leadership no earlier than that.
    ///
    /// # Errors
    /// Nothing is changed by asking; any error may be retried.
    async fn caught_up(&self) -> Result<(), ClusterError> {
        Ok(())
    }

    /// Appends an entry that has no effect on the state machine. Autopilot then watches
    /// [`ClusterView::stats`] to learn which servers persist it. The call may wait for the commit.
    ///
    /// The default returns [`ClusterError::Unsupported`]. Servers then only have to hold the leader's whole
    /// log, so a disk that hangs in an idle cluster goes unnoticed until the next write.
    ///
    /// # Errors
    /// The entry may or may not have been appended. A retry is safe.
    async fn write_noop(&self) -> Result<(), ClusterError> {
        Err(ClusterError::Unsupported { what: "write a no-op" })
    }

    /// Returns whether a no-op would interrupt other work right now, such as a snapshot transfer. Autopilot
    /// then skips its periodic probe, but still writes a no-op before it acts. Default: false.
    fn noop_is_disruptive(&self) -> bool {
        false
    }

    /// Returns the conditions that keep the cluster from taking writes, such as an exhausted quota. Called in
    /// each round, right after [`Cluster::view`]. While there is an alarm, the cluster is unhealthy, autopilot
    /// takes no step and no member is safe to stop. Default: none.
    ///
    /// # Errors
    /// An error counts like one of [`Cluster::view`]. A retry is safe.
    async fn alarms(&self) -> Result<Vec<Finding>, ClusterError> {
        Ok(Vec::new())
    }

    /// Leaves the joint configuration in force, if there is one. Called when a committed joint configuration
    /// lasts from one round to the next. The default does nothing, for an engine that always finishes a change
    /// by itself.
    ///
    /// # Errors
    /// As for [`Cluster::add_nonvoter`]. Autopilot tries again in the next round.
    async fn finish_joint_change(&self) -> Result<(), ClusterError> {
        Ok(())
    }

    /// Adds a member without a vote, or changes a member's address. Returns where the committed configuration
    /// stands.
    ///
    /// `expected` is the configuration index that the change was decided on; on any other the change must be
    /// refused with [`ClusterError::ConfigurationMoved`]. `None` skips the check.
    ///
    /// # Errors
    /// [`ClusterError::may_have_changed`] tells whether the change may take effect nonetheless.
    async fn add_nonvoter(
        &self,
        id: ServerId,
        address: ServerAddress,
        expected: Option<LogIndex>,
    ) -> Result<LogIndex, ClusterError>;

    /// Gives a member its vote, or changes a voter's address. See [`Cluster::add_nonvoter`].
    ///
    /// # Errors
    /// As for [`Cluster::add_nonvoter`].
    async fn add_voter(
        &self,
        id: ServerId,
        address: ServerAddress,
        expected: Option<LogIndex>,
    ) -> Result<LogIndex, ClusterError>;

    /// Takes a member's vote; it stays a member. See [`Cluster::add_nonvoter`].
    ///
    /// # Errors
    /// As for [`Cluster::add_nonvoter`].
    async fn demote_voter(&self, id: ServerId, expected: Option<LogIndex>) -> Result<LogIndex, ClusterError>;

    /// Takes a member out. See [`Cluster::add_nonvoter`].
    ///
    /// # Errors
    /// As for [`Cluster::add_nonvoter`].
    async fn remove_server(&self, id: ServerId, expected: Option<LogIndex>)
    -> Result<LogIndex, ClusterError>;

    /// Makes several changes in one step, after which either all are made or none. Asked only of an engine
    /// whose
    /// [`Capabilities::atomic`] says so. See [`Cluster::add_nonvoter`].
    ///
    /// # Errors
    /// As for [`Cluster::add_nonvoter`]. [`ClusterError::Unsupported`] where some member does not understand
    /// such a change: then members are changed one at a time, and it is tried again later.
    async fn change_members(
        &self,
        changes: Vec<ConfigurationChange>,
        expected: Option<LogIndex>,
    ) -> Result<LogIndex, ClusterError> {
        let _ = (changes, expected);
        Err(ClusterError::Unsupported { what: "change several members in one step" })
    }

    /// Hands leadership to another voter and returns when this server no longer leads.
    ///
    /// # Errors
    /// Members are never changed by this. After any error this server may or may not lead.
    async fn transfer_leadership(&self, to: ServerId) -> Result<(), ClusterError>;
}

/// Any error of an application.
pub type ApplicationError = Box<dyn std::error::Error + Send + Sync>;

/// The application that embeds autopilot: it knows who should be there and who is alive.
#[async_trait]
pub trait ApplicationIntegration: Send + Sync + 'static {
    /// The tunables now in force. Without any, the state is computed with the defaults and nothing is
    /// changed.
    async fn config(&self) -> Option<Config>;

    /// The policy of the next round, for an application whose policy changes while it runs. It decides the
    /// whole round, and proposals from the same look. Default (`None`): the one that the builder was given.
    ///
    /// While there is no answer the last one stands. Before the first one nobody gets or loses a vote.
    async fn promoter(&self) -> Option<Arc<dyn Promoter>> {
        None
    }

    /// Every server that the application knows, alive or not, members or not.
    ///
    /// # Errors
    /// While this fails the last answer serves for a few rounds and nothing is removed.
    async fn known_servers(&self) -> Result<Vec<KnownServer>, ApplicationError>;

    /// Tells of a new state. Called after every round, and after the step that it decided, and with an empty
    /// state on stop; never under a lock.
    async fn notify_state(&self, state: &Arc<State>) {
        let _ = state;
    }

    /// Tells that autopilot removed this failed server from the configuration, so that the application
    /// forgets it.
    ///
    /// Told once. An application that does not get to it need not worry: a server that is no member means
    /// nothing to autopilot.
    async fn remove_failed_server(&self, server: &KnownServer) {
        let _ = server;
    }

    /// Tells what happened since the last call, oldest first: changes, orders, refusals, turns of health.
    /// Called at most once a round. What an application that hangs or panics was to be told is not told
    /// again.
    async fn notify_events(&self, events: &[Event]) {
        let _ = events;
    }

    /// Whether other servers hear from these, which the leader takes for dead. Asked only while
    /// [`HealthPolicy::witnesses`](crate::HealthPolicy::witnesses) is not 0. Default: nobody says anything,
    /// so nobody dead is removed.
    async fn witnesses(&self, silent: &[ServerId]) -> BTreeMap<ServerId, Witnesses> {
        let _ = silent;
        BTreeMap::new()
    }

    /// Returns how many followers can (`alive`) and cannot (`dead`) connect to this server, for an application
    /// that forwards requests to the leader. If most cannot, the leader transfers leadership at once, so report
    /// only failures that persist. Called in each round. Default: unknown.
    async fn leader_reachability(&self) -> Option<Witnesses> {
        None
    }

    /// The ledger that [`ApplicationIntegration::store_ledger`] stored last, by whichever leader. Asked when
    /// a run begins to lead, and not before the engine says that everything committed by then is applied
    /// ([`Cluster::caught_up`]): so an application that keeps it in its replicated state answers from there.
    /// Default: none, and the run starts without history.
    ///
    /// # Errors
    /// When the application cannot tell now. It is asked again in every round; until it says what there is,
    /// or that there is none, nothing is stored, orders are refused and nothing is changed that was not asked
    /// for.
    async fn load_ledger(&self) -> Result<Option<StoredLedger>, ApplicationError> {
        Ok(None)
    }

    /// Stores what this leader knows where the next one finds it, for example in the replicated state
    /// machine, and returns once it is there. Called after every round that may change members, and before an
    /// order, an answer that a server may stop, or a removal on request is acknowledged. One call is made at
    /// a time; one that was given up must not take the place of a later one when it gets there after all.
    /// Default: stores nothing, and what was ordered ends with the leader.
    ///
    /// # Errors
    /// When it is not stored, or nobody can tell. The asker of an order is told so, and it is tried again
    /// with the next.
    async fn store_ledger(&self, ledger: &Arc<Ledger>) -> Result<(), ApplicationError> {
        let _ = ledger;
        Ok(())
    }

    /// Measures the members in the application's own way and replaces the engine's measurements with that.
    /// The default keeps the engine's.
    async fn fetch_server_stats(&self, servers: &[KnownServer]) -> Option<BTreeMap<ServerId, ServerStats>> {
        let _ = servers;
        None
    }
}

/// A ledger as the application kept it.
#[derive(Clone, Debug)]
pub struct StoredLedger {
    /// The ledger, as [`Ledger::encode`] made it. Whether it can be read is not the application's affair:
    /// what cannot is reported, and autopilot pauses itself until somebody has seen to the orders in it.
    pub ledger: Vec<u8>,
    /// How long ago it was made, at most, by whatever clock the application has for that. An application that
    /// cannot tell must give an age beyond [`Ledger::AGE_MAX`], so that it is refused.
    pub age: Duration,
    /// How long ago it was made, at least: by so much are its orders nearer to their end. An application that
    /// cannot tell gives zero, and orders last longer rather than end before their time.
    pub age_min: Duration,
}

#[async_trait]
impl<T: Cluster + ?Sized> Cluster for Arc<T> {
    fn capabilities(&self) -> Capabilities {
        (**self).capabilities()
    }

    fn weak(&self) -> Option<Arc<dyn Cluster>> {
        (**self).weak()
    }

    async fn view(&self) -> Result<ClusterView, ClusterError> {
        (**self).view().await
    }

    async fn caught_up(&self) -> Result<(), ClusterError> {
        (**self).caught_up().await
    }

    async fn write_noop(&self) -> Result<(), ClusterError> {
        (**self).write_noop().await
    }

    fn noop_is_disruptive(&self) -> bool {
        (**self).noop_is_disruptive()
    }

    async fn alarms(&self) -> Result<Vec<Finding>, ClusterError> {
        (**self).alarms().await
    }

    async fn finish_joint_change(&self) -> Result<(), ClusterError> {
        (**self).finish_joint_change().await
    }

    async fn add_nonvoter(
        &self,
        id: ServerId,
        address: ServerAddress,
        expected: Option<LogIndex>,
    ) -> Result<LogIndex, ClusterError> {
        (**self).add_nonvoter(id, address, expected).await
    }

    async fn add_voter(
        &self,
        id: ServerId,
        address: ServerAddress,
        expected: Option<LogIndex>,
    ) -> Result<LogIndex, ClusterError> {
        (**self).add_voter(id, address, expected).await
    }

    async fn demote_voter(&self, id: ServerId, expected: Option<LogIndex>) -> Result<LogIndex, ClusterError> {
        (**self).demote_voter(id, expected).await
    }

    async fn remove_server(
        &self,
        id: ServerId,
        expected: Option<LogIndex>,
    ) -> Result<LogIndex, ClusterError> {
        (**self).remove_server(id, expected).await
    }

    async fn change_members(
        &self,
        changes: Vec<ConfigurationChange>,
        expected: Option<LogIndex>,
    ) -> Result<LogIndex, ClusterError> {
        (**self).change_members(changes, expected).await
    }

    async fn transfer_leadership(&self, to: ServerId) -> Result<(), ClusterError> {
        (**self).transfer_leadership(to).await
    }
}

#[async_trait]
impl<T: ApplicationIntegration + ?Sized> ApplicationIntegration for Arc<T> {
    async fn config(&self) -> Option<Config> {
        (**self).config().await
    }

    async fn promoter(&self) -> Option<Arc<dyn Promoter>> {
        (**self).promoter().await
    }

    async fn known_servers(&self) -> Result<Vec<KnownServer>, ApplicationError> {
        (**self).known_servers().await
    }

    async fn notify_state(&self, state: &Arc<State>) {
        (**self).notify_state(state).await;
    }

    async fn remove_failed_server(&self, server: &KnownServer) {
        (**self).remove_failed_server(server).await;
    }

    async fn notify_events(&self, events: &[Event]) {
        (**self).notify_events(events).await;
    }

    async fn witnesses(&self, silent: &[ServerId]) -> BTreeMap<ServerId, Witnesses> {
        (**self).witnesses(silent).await
    }

    async fn leader_reachability(&self) -> Option<Witnesses> {
        (**self).leader_reachability().await
    }

    async fn load_ledger(&self) -> Result<Option<StoredLedger>, ApplicationError> {
        (**self).load_ledger().await
    }

    async fn store_ledger(&self, ledger: &Arc<Ledger>) -> Result<(), ApplicationError> {
        (**self).store_ledger(ledger).await
    }

    async fn fetch_server_stats(&self, servers: &[KnownServer]) -> Option<BTreeMap<ServerId, ServerStats>> {
        (**self).fetch_server_stats(servers).await
    }
}
