//! The traits through which autopilot calls the engine and the application.
//!
//! Every call has a timeout and runs isolated from the autopilot task. An implementation that hangs or panics
//! is reported and delays autopilot, but never stops it. A call may be cancelled at any await point.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use raft_types::{ConfigurationChange, LogIndex, ServerAddress, ServerId, Time};

use crate::model::{
    Capabilities, CapacityConfig, ClusterError, ClusterView, Config, Event, Finding, KnownServer, Latency,
    Ledger, Links, MemberReport, NodeStatus, ServerStats, State, Witnesses,
};
use crate::promoter::Promoter;

/// What autopilot shares with an engine in the same process. It must not keep the engine running.
/// *For authors of engines.*
pub trait Host: Send + Sync + 'static {
    /// Returns the time on the engine's clock.
    fn now(&self) -> Time;

    /// Calls `report` so that its uses of the `metrics` macros go where the engine's do.
    fn record(&self, report: &mut dyn FnMut());
}

/// The engine of this server: the Raft implementation that autopilot manages.
/// *For authors of engines.*
///
/// # Rules for an adapter
///
/// 1. `view` is a consistent snapshot. The configuration index increases with every membership change, but not for
///    no-ops.
/// 2. `stats` holds each member's last durable index, including the leader's. Omit what you cannot measure, and
///    return an error once the engine has stopped. List members receiving a snapshot in `installing`.
/// 3. Implement `write_noop`. Without it, a hung disk in an idle cluster goes unnoticed. Implement `latencies` if
///    the engine measures them.
/// 4. Report conditions that prevent writes in `alarms`. Implement `finish_joint_change` if the engine can stay in
///    a joint configuration.
/// 5. A change returns once committed, and is idempotent. On failure, return `OutcomeUnknown` unless nothing can
///    have changed.
/// 6. Disable unsupported operations in `capabilities`, and return `Unsupported` from them. Without
///    `compare_and_set`, autopilot passes no expected index: reread the members before a change, and compare them
///    with your last `view`.
/// 7. Any call may be cancelled. Run a multi-step change in its own task.
///
/// `testing::cluster_conformance` and `testing::fault_conformance` check these rules on real servers.
/// [`ClusterView`] has an example of a view.
#[async_trait]
pub trait Cluster: Send + Sync + 'static {
    /// Returns the operations that the engine supports. Default: all except atomic multi-member changes.
    fn capabilities(&self) -> Capabilities {
        Capabilities::default()
    }

    /// Returns a weak handle, for an engine that stops when its last handle is dropped. Autopilot then holds
    /// the weak handle, so it does not keep the engine running. Default: `None`, and autopilot holds `self`.
    fn weak(&self) -> Option<Arc<dyn Cluster>> {
        None
    }

    /// Returns a consistent snapshot of this server's view of the cluster.
    ///
    /// # Errors
    /// The call has no side effects, so a retry is safe.
    async fn view(&self) -> Result<ClusterView, ClusterError>;

    /// Waits until this server has applied everything that was committed before it became the leader.
    ///
    /// Called on the leader when autopilot starts, and retried until it succeeds. Only then does it load the
    /// ledger and the configuration, which the application may keep in its replicated state. The default
    /// returns immediately, which suits an engine that reports leadership only once it has caught up.
    ///
    /// # Errors
    /// The call has no side effects, so a retry is safe.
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
    /// then skips its periodic no-op, but still writes one before it acts. Default: false.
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

    /// Returns the members' disk sync times and round-trip times. Called in each round, right after [`Cluster::view`].
    /// Default: none, and autopilot uses the time that each member needs to persist a no-op.
    async fn latencies(&self) -> BTreeMap<ServerId, Latency> {
        BTreeMap::new()
    }

    /// Returns how often the leader sends heartbeats. Called in each round, to report a `last_contact_threshold` that is too
    /// short for them. Default: unknown.
    fn heartbeat_interval(&self) -> Option<Duration> {
        None
    }

    /// Returns how long ago this leader last knew the one before it, or [`Duration::MAX`] if it has known none. The stored
    /// ledger was current until then, so an idle leader need not store it again. With `None`, the default, the ledger is stored
    /// after every reconciliation.
    fn time_since_previous_leader(&self) -> Option<Duration> {
        None
    }

    /// Returns the engine's clock and its place for metrics, for autopilot to use too. Default: `None`, for the system's
    /// clock and the global recorder.
    fn host(&self) -> Option<Arc<dyn Host>> {
        None
    }

    /// Leaves the current joint configuration, if any. Called when a committed joint configuration lasts from
    /// one round to the next. The default does nothing, for an engine that always finishes a change by itself.
    ///
    /// # Errors
    /// As for [`Cluster::add_nonvoter`]. Autopilot tries again in the next round.
    async fn finish_joint_change(&self) -> Result<(), ClusterError> {
        Ok(())
    }

    /// Calls a server that is not a member, and returns whether it responds at this address with this id and this
    /// cluster's. Autopilot then readmits a server that it had removed for silence. The call must change nothing on
    /// either side.
    ///
    /// The default returns [`ClusterError::Unsupported`], which autopilot reports as the finding `not-readmitted`.
    ///
    /// # Errors
    /// Any other error counts as no response. A retry is safe.
    async fn identify(&self, id: ServerId, address: ServerAddress) -> Result<bool, ClusterError> {
        let _ = (id, address);
        Err(ClusterError::Unsupported { what: "call a removed server" })
    }

    /// Adds a non-voter, or changes a member's address. Returns the log index of the committed configuration.
    ///
    /// `expected` is the configuration index that the change was based on. If the current index differs, the
    /// change must be rejected with [`ClusterError::ConfigurationMoved`]. `None` skips the check.
    ///
    /// # Errors
    /// [`ClusterError::may_have_changed`] says whether the change may still take effect.
    async fn add_nonvoter(
        &self,
        id: ServerId,
        address: ServerAddress,
        expected: Option<LogIndex>,
    ) -> Result<LogIndex, ClusterError>;

    /// Promotes a member to voter, or changes a voter's address. See [`Cluster::add_nonvoter`].
    ///
    /// # Errors
    /// As for [`Cluster::add_nonvoter`].
    async fn add_voter(
        &self,
        id: ServerId,
        address: ServerAddress,
        expected: Option<LogIndex>,
    ) -> Result<LogIndex, ClusterError>;

    /// Demotes a voter to non-voter. See [`Cluster::add_nonvoter`].
    ///
    /// # Errors
    /// As for [`Cluster::add_nonvoter`].
    async fn demote_voter(&self, id: ServerId, expected: Option<LogIndex>) -> Result<LogIndex, ClusterError>;

    /// Removes a member. See [`Cluster::add_nonvoter`].
    ///
    /// # Errors
    /// As for [`Cluster::add_nonvoter`].
    async fn remove_server(&self, id: ServerId, expected: Option<LogIndex>)
    -> Result<LogIndex, ClusterError>;

    /// Applies several membership changes atomically. Called only if [`Capabilities::atomic`] is set. See
    /// [`Cluster::add_nonvoter`].
    ///
    /// # Errors
    /// As for [`Cluster::add_nonvoter`]. [`ClusterError::Unsupported`] if a member does not support atomic
    /// changes: autopilot then changes one member at a time, and tries an atomic change again later.
    async fn change_members(
        &self,
        changes: Vec<ConfigurationChange>,
        expected: Option<LogIndex>,
    ) -> Result<LogIndex, ClusterError> {
        let _ = (changes, expected);
        Err(ClusterError::Unsupported { what: "change several members in one step" })
    }

    /// Transfers leadership to another voter. Returns when this server is no longer the leader.
    ///
    /// # Errors
    /// Membership is never changed. After an error this server may or may not be the leader.
    async fn transfer_leadership(&self, to: ServerId) -> Result<(), ClusterError>;
}

/// An error returned by the application.
pub type ApplicationError = Box<dyn std::error::Error + Send + Sync>;

/// The application that embeds autopilot, which hashicorp/raft-autopilot calls the delegate. It reports which servers
/// should exist and which are alive.
#[async_trait]
pub trait ApplicationIntegration: Send + Sync + 'static {
    /// Returns the current autopilot configuration. With `None`, autopilot computes the state with the defaults
    /// and makes no changes.
    async fn config(&self) -> Option<Config>;

    /// Returns the policy for the next round, for an application that changes policy at runtime. It applies to
    /// the whole round and to dry-run plans based on the same observation. Default: `None`, which selects the
    /// builder's promoter.
    ///
    /// If the call fails, the previous policy stays in use. No server is promoted or demoted until it has
    /// succeeded once.
    async fn promoter(&self) -> Option<Arc<dyn Promoter>> {
        None
    }

    /// Returns the settings for [`Autopilot::capacity`](crate::Autopilot::capacity). Called in each round, and should give
    /// the same result on every server. While the call fails or its result is invalid, the capacity is unknown. Default: no
    /// stated size.
    async fn capacity_config(&self) -> CapacityConfig {
        CapacityConfig::default()
    }

    /// Returns every server that the application knows, including dead servers and non-members.
    ///
    /// # Errors
    /// While this fails, autopilot removes no servers. It reuses the last result for three rounds, and then reports
    /// health as unknown.
    async fn known_servers(&self) -> Result<Vec<KnownServer>, ApplicationError>;

    /// Receives each new state. Called after every round, after the round's step, and with an empty state on
    /// stop. Never called while a lock is held.
    async fn notify_state(&self, state: &Arc<State>) {
        let _ = state;
    }

    /// Reports that autopilot removed this failed server from the configuration, so the application can forget it.
    /// If it returns while the application does not know it, it stays out, with the finding `not-readmitted`.
    ///
    /// Called once, without retries. A missed call is harmless, because autopilot ignores non-members.
    async fn remove_failed_server(&self, server: &KnownServer) {
        let _ = server;
    }

    /// Returns whether autopilot may readmit this server, which it removed for silence, once the server
    /// [responds](Cluster::identify). The application must know the server by the time it is a member. Default:
    /// whether [`ApplicationIntegration::known_servers`] reports it as alive.
    async fn may_readmit(&self, id: &ServerId) -> bool {
        let is_alive = |it: &KnownServer| it.id == *id && it.node_status == NodeStatus::Alive;
        self.known_servers().await.is_ok_and(|servers| servers.iter().any(is_alive))
    }

    /// Receives the events since the last call, oldest first: membership changes, operator overrides, refusals
    /// and health transitions. Called at most once per round. Events are not redelivered if the call hangs or
    /// panics.
    async fn notify_events(&self, events: &[Event]) {
        let _ = events;
    }

    /// Returns the latest report of each member, including this one. Called in each round, so collect them in the
    /// background. Default: the round trips from [`ApplicationIntegration::links`].
    ///
    /// A member that reports that it cannot serve is unhealthy: it gains no vote, does not count for the failure
    /// tolerance, is replaced if there is a standby, and gives up leadership. The round trips show broken links and a
    /// badly connected leader. An omitted member is judged by Raft alone, so keep reporting a problem until the member
    /// withdraws it or restarts. If the call fails, the previous reports stay in use.
    async fn member_reports(&self) -> BTreeMap<ServerId, MemberReport> {
        self.links().await.into_iter().map(|(id, row)| (id, MemberReport::with_round_trips(row))).collect()
    }

    /// Returns whether other servers can reach these servers, which the leader considers dead. Called only if
    /// [`HealthPolicy::witnesses`](crate::config::HealthPolicy::witnesses) is not 0. For an omitted server, which is
    /// the default, the round trips in the [member reports](ApplicationIntegration::member_reports) count.
    async fn witnesses(&self, suspects: &[ServerId]) -> BTreeMap<ServerId, Witnesses> {
        let _ = suspects;
        BTreeMap::new()
    }

    /// Returns how many followers can (`alive`) and cannot (`dead`) connect to this server, for an application
    /// that forwards requests to the leader. If most cannot, the leader transfers leadership at once, so report
    /// only failures that persist. Called in each round. Default: `None`, and the round trips in the
    /// [member reports](ApplicationIntegration::member_reports) count.
    async fn leader_reachability(&self) -> Option<Witnesses> {
        None
    }

    /// Returns the members' round trips to each other, for an application that has nothing else to report. Only the
    /// default [`ApplicationIntegration::member_reports`] calls it. Default: none.
    async fn links(&self) -> Links {
        Links::new()
    }

    /// Loads the last ledger that any leader saved with [`ApplicationIntegration::store_ledger`].
    ///
    /// Called when autopilot starts on the leader, after [`Cluster::caught_up`] has succeeded, so the application
    /// can read it from its replicated state. Default: `None`, and autopilot starts without history.
    ///
    /// # Errors
    /// If the ledger is currently unavailable. The call is retried in every round. Until it succeeds, autopilot stores
    /// no ledger and makes no automatic changes. Requests that need it wait for a while, and then fail with a retryable
    /// error.
    async fn load_ledger(&self) -> Result<Option<StoredLedger>, ApplicationError> {
        Ok(None)
    }

    /// Stores the ledger where the next leader can load it, for example in the replicated state machine, and
    /// returns once it is stored.
    ///
    /// Called after every reconciliation, when a non-voter becomes stable or a voter goes down, and before autopilot
    /// acknowledges an operator override, a positive safe-to-stop check or a requested removal.
    ///
    /// Calls are made one at a time. A cancelled call that completes
    /// late must not overwrite a later one. The default stores nothing, so overrides, removed servers and the
    /// promoter's memory are forgotten on failover, and autopilot raises the finding `ledger-not-stored`.
    ///
    /// # Errors
    /// If the ledger was not stored, or the outcome is unknown. The caller of an override gets the error, and
    /// the next override retries the store.
    async fn store_ledger(&self, ledger: &Arc<Ledger>) -> Result<(), ApplicationError> {
        ledger.local.discarded.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Returns the application's own server statistics. Their `last_contact` replaces the engine's. Their log position
    /// is used only for servers that the engine has not measured, so it may be an applied index. For an omitted server,
    /// or if the call times out, the engine's statistics apply. Default: `None`, which keeps the engine's.
    ///
    /// Under [`Config::reference`] they replace the engine's entirely.
    async fn fetch_server_stats(&self, servers: &[KnownServer]) -> Option<BTreeMap<ServerId, ServerStats>> {
        let _ = servers;
        None
    }
}

/// An encoded ledger and its age, as loaded by the application.
///
/// Leaders share no clock, so a ledger holds times relative to its creation, and the application reports lower and
/// upper bounds on its age. Only the lower bound is subtracted from the remaining time of operator overrides. They may
/// therefore expire late, but expire early only if the clock skew exceeds what the application assumes. For a
/// lower bound that no wrong clock affects, use the time since this server received the ledger.
#[derive(Clone, Debug)]
pub struct StoredLedger {
    /// The output of [`Ledger::encode`]. The application need not validate it: if decoding fails, autopilot
    /// reports the error and pauses until an operator has reapplied the overrides and resumed it.
    pub ledger: Vec<u8>,
    /// An upper bound on the ledger's age, by any clock that the application has. If the age is unknown, use a
    /// value above [`Ledger::AGE_MAX`], so that the ledger is rejected.
    pub age: Duration,
    /// A lower bound on the ledger's age, which is subtracted from the remaining time of its overrides. If the
    /// age is unknown, use zero, so that overrides expire late rather than early.
    pub age_min: Duration,
}

impl StoredLedger {
    /// Bounds the age of a ledger that its leader stored at `stored_at`, and that this server has held for `held_for` on
    /// its monotonic clock. A wrong wall clock then ends no override.
    #[must_use]
    pub fn with_age(ledger: Vec<u8>, stored_at: SystemTime, now: SystemTime, held_for: Duration) -> Self {
        const CLOCK_SKEW_MAX: Duration = Duration::from_secs(1);
        let age = match now.duration_since(stored_at) {
            // A time in the future comes from a wrong clock, so the age is unknown.
            Err(ahead) if ahead.duration() > CLOCK_SKEW_MAX => Ledger::AGE_MAX + CLOCK_SKEW_MAX,
            age => age.unwrap_or_default(),
        };
        Self { ledger, age: age.max(held_for), age_min: held_for }
    }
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

    async fn latencies(&self) -> BTreeMap<ServerId, Latency> {
        (**self).latencies().await
    }

    fn heartbeat_interval(&self) -> Option<Duration> {
        (**self).heartbeat_interval()
    }

    fn time_since_previous_leader(&self) -> Option<Duration> {
        (**self).time_since_previous_leader()
    }

    fn host(&self) -> Option<Arc<dyn Host>> {
        (**self).host()
    }

    async fn finish_joint_change(&self) -> Result<(), ClusterError> {
        (**self).finish_joint_change().await
    }

    async fn identify(&self, id: ServerId, address: ServerAddress) -> Result<bool, ClusterError> {
        (**self).identify(id, address).await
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

    async fn capacity_config(&self) -> CapacityConfig {
        (**self).capacity_config().await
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

    async fn may_readmit(&self, id: &ServerId) -> bool {
        (**self).may_readmit(id).await
    }

    async fn notify_events(&self, events: &[Event]) {
        (**self).notify_events(events).await;
    }

    async fn member_reports(&self) -> BTreeMap<ServerId, MemberReport> {
        (**self).member_reports().await
    }

    async fn witnesses(&self, suspects: &[ServerId]) -> BTreeMap<ServerId, Witnesses> {
        (**self).witnesses(suspects).await
    }

    async fn leader_reachability(&self) -> Option<Witnesses> {
        (**self).leader_reachability().await
    }

    async fn links(&self) -> Links {
        (**self).links().await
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
