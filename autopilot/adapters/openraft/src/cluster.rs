//! [`Cluster`] for any version of openraft.
//!
//! Autopilot writes a no-op entry to test which members can persist. openraft 0.9 cannot append a blank entry, so there
//! the adapter writes the current membership again, unless the program supplies a no-op request.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use async_trait::async_trait;
use autopilot::health::ServerStats;
use autopilot::membership::{Configuration, ConfigurationChange, ConfigurationError, EntryId};
use autopilot::{
    Capabilities, Cluster, ClusterError, ClusterView, Finding, Leadership, LeadershipSource, LogIndex,
    Server, ServerAddress, ServerId,
};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

use crate::notes;
use crate::progress::Progress;
use crate::raft_api::{Change, RaftApi, RaftStatus, outcome_unknown};
use crate::watchdog::{self, Watchdog};

/// How often the metrics are polled during a wait. They change with every write.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long to wait for the metrics to reflect a request.
const METRICS_TIMEOUT: Duration = Duration::from_secs(4);
/// How long a no-op on 0.9 first waits for the application to write an entry. Such a write tests the members just as
/// well, without the side effects of repeating the membership.
const WRITE_WAIT: Duration = Duration::from_millis(200);
/// A member that needs a snapshot counts as receiving it if it has responded within this time.
const INSTALLING_CONTACT: Duration = Duration::from_secs(3);

type ToAddress<Id, Node> = Box<dyn Fn(&Id, &Node) -> ServerAddress + Send + Sync>;
type ToNode<Id, Node> = Box<dyn Fn(&ServerId, &ServerAddress) -> Option<(Id, Node)> + Send + Sync>;

/// The autopilot adapter for one openraft server; `R` is its `openraft::Raft`. A server's id is the `Display`
/// of its node id.
///
/// | | openraft 0.9 | openraft 0.10 |
/// |---|---|---|
/// | compare and set | no: the adapter rereads the members | yes |
/// | last contact | inferred from log progress | from the leader |
/// | no-op | `with_noop`, or a repeated membership entry | a blank entry |
/// | a snapshot transfer counts as progress | no | while the member responds |
///
/// # Failures
///
/// * A leader that fails or restarts during a change can leave a joint configuration. Autopilot finishes the change,
///   and a server that loses its vote stays as a learner.
/// * A partitioned openraft leader does not step down, so the adapter issues linearizable reads. If one is pending for
///   3.5 s and no entry is applied, it raises the alarm `leader-unconfirmed`.
/// * openraft reports no latencies, so the time that a member needs for a write probe counts as its sync time.
/// * On a stable 0.10, a member whose disk hangs still responds to heartbeats, so only its lag and the write probes
///   reveal it.
/// * If openraft's core panics, `view` fails and the supervisor stops.
pub struct OpenRaftCluster<R: RaftApi> {
    raft: R,
    address: ToAddress<R::Id, R::Node>,
    node: Option<ToNode<R::Id, R::Node>>,
    noop: Option<Box<dyn Fn() -> R::Request + Send + Sync>>,
    /// Infers the time of last contact from replication progress on 0.9, which does not report it.
    progress: Mutex<Progress>,
    watchdog: Mutex<Watchdog>,
    /// The current members, and the index at which they were first seen.
    members: Mutex<Option<(Configuration, LogIndex)>>,
    /// Held while a membership entry is written: openraft accepts one at a time.
    change_lock: tokio::sync::Mutex<()>,
    /// The index of the configuration that the caller has seen last.
    last_view_index: Mutex<Option<LogIndex>>,
}

impl<R: RaftApi> fmt::Debug for OpenRaftCluster<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OpenRaftCluster").finish_non_exhaustive()
    }
}

impl<R: RaftApi> OpenRaftCluster<R> {
    /// Creates an adapter. The program keeps adding learners itself with `add_learner`. Each server's id is
    /// also used as its address.
    pub fn new(raft: R) -> Self {
        let address = Box::new(|id: &R::Id, _: &R::Node| id.to_string().into());
        Self {
            raft,
            address,
            node: None,
            noop: None,
            progress: Mutex::default(),
            watchdog: Mutex::default(),
            members: Mutex::default(),
            change_lock: tokio::sync::Mutex::default(),
            last_view_index: Mutex::default(),
        }
    }

    /// Lets autopilot report addresses and add servers. `address` returns a node's address. `node` builds the
    /// node for a server, or returns `None` if the id or address is invalid.
    #[must_use]
    pub fn with_nodes(
        self,
        address: impl Fn(&R::Id, &R::Node) -> ServerAddress + Send + Sync + 'static,
        node: impl Fn(&ServerId, &ServerAddress) -> Option<(R::Id, R::Node)> + Send + Sync + 'static,
    ) -> Self {
        Self { address: Box::new(address), node: Some(Box::new(node)), ..self }
    }

    /// Sets the request that autopilot writes to test the members. The state machine must ignore it.
    ///
    /// Recommended on 0.9, which cannot append a blank entry. Without it, the adapter repeats the membership
    /// entry. That restarts snapshot transfers, and until it commits, the program's own `add_learner` fails
    /// with `InProgress`.
    #[must_use]
    pub fn with_noop(self, request: impl Fn() -> R::Request + Send + Sync + 'static) -> Self {
        Self { noop: Some(Box::new(request)), ..self }
    }

    /// Returns the leadership source for [`supervise`](autopilot::supervise()). It ends when the server shuts
    /// down or its core crashes.
    pub fn leadership(&self) -> impl LeadershipSource + use<R> {
        LeadershipPoller { raft: self.raft.clone(), last_reported: None }
    }

    fn configuration(&self, status: &RaftStatus<R::Id, R::Node>) -> Configuration {
        let server = |(id, node), is_voter| match is_voter {
            true => Server::voter(server_id(id), (self.address)(id, node)),
            false => Server::nonvoter(server_id(id), (self.address)(id, node)),
        };
        let (new, old) = (status.voters.last(), status.voters.iter().rev().nth(1));
        let servers =
            status.nodes.iter().map(|member| server(member, new.is_some_and(|new| new.contains(member.0))));
        let outgoing = status.nodes.iter().filter(|member| old.is_some_and(|old| old.contains(member.0)));
        Configuration::joint(servers.collect(), outgoing.map(|member| server(member, true)).collect())
    }

    fn noop_repeats_membership(&self) -> bool {
        !R::BLANK_ENTRIES && self.noop.is_none()
    }

    /// The index of the configuration, ignoring no-ops that repeat it: those must not invalidate a plan.
    fn configuration_index(&self, configuration: &Configuration, latest: LogIndex) -> LogIndex {
        if !self.noop_repeats_membership() {
            return latest;
        }
        match &mut *self.members.lock() {
            Some((members, index)) if members == configuration && *index <= latest => *index,
            members => members.insert((configuration.clone(), latest)).1,
        }
    }

    /// Like [`Self::leader_status`], but first waits for an uncommitted no-op that repeats the membership.
    async fn leader_status_after_noop(&self) -> Result<RaftStatus<R::Id, R::Node>, ClusterError> {
        let status = self.leader_status()?;
        let latest = status.configuration.index;
        if self.configuration_index(&self.configuration(&status), latest) < latest {
            self.wait_for_status(|status| status.applied.index >= latest).await;
        }
        self.leader_status()
    }

    /// The built-in no-op of 0.9. It is skipped if any other entry is appended after `last` in the meantime.
    async fn repeat_membership(&self, last: LogIndex) -> Result<(), ClusterError> {
        let has_other_writes = self.leader_status()?.configuration.index < last;
        if has_other_writes
            && timeout(WRITE_WAIT, self.wait_for_status(|status| status.last > last)).await == Ok(true)
        {
            return Ok(());
        }
        let _guard = self.change_lock.lock().await;
        let status = self.leader_status_after_noop().await?;
        // Between the two steps of a change, this entry would make the second step fail.
        if status.is_joint() || !status.configuration_applied() {
            return Err(ClusterError::ChangeInProgress { index: status.configuration.index });
        }
        self.raft.commit_noop(None).await
    }

    fn is_stuck(&self, status: &RaftStatus<R::Id, R::Node>) -> bool {
        self.watchdog.lock().is_stuck(&self.raft, status)
    }

    fn leader_status(&self) -> Result<RaftStatus<R::Id, R::Node>, ClusterError> {
        match self.raft.status()? {
            status if status.is_leader => Ok(status),
            status => Err(ClusterError::NotLeader { leader: status.leader.as_ref().map(server_id) }),
        }
    }

    /// Returns the single openraft change that turns one configuration into the other.
    fn difference(
        &self,
        status: &RaftStatus<R::Id, R::Node>,
        before: &Configuration,
        after: &Configuration,
    ) -> Result<Change<R::Id, R::Node>, ClusterError> {
        let unsupported = |what| Err(ClusterError::Unsupported { what });
        let members = |predicate: &dyn Fn(&ServerId) -> bool| -> BTreeSet<R::Id> {
            status.nodes.keys().filter(|id| predicate(&server_id(id))).cloned().collect()
        };
        let promote = members(&|id| !before.is_voter(id) && after.is_voter(id));
        let demote = members(&|id| before.is_voter(id) && !after.is_voter(id));
        let removed = members(&|id| after.server(id).is_none());
        let moved = members(&|id| {
            before.server(id).zip(after.server(id)).is_some_and(|(a, b)| a.address != b.address)
        });
        let new: Vec<&Server> =
            after.servers().iter().filter(|server| before.server(&server.id).is_none()).collect();
        let same_voters = promote.is_empty() && demote.is_empty();
        match (&new[..], removed.first()) {
            // openraft would treat any server at the new address as the old one.
            _ if !moved.is_empty() => unsupported("change the address of a member"),
            _ if demote.contains(&status.id) => unsupported("demote or remove its leader"),
            ([], _) if removed.is_empty() || removed == demote => {
                Ok(Change::Voters { promote, demote, retain: removed.is_empty() })
            }
            ([], Some(id)) if same_voters && removed.len() == 1 => Ok(Change::RemoveLearner(id.clone())),
            ([Server { id, address, .. }], None) if same_voters && !after.is_voter(id) => {
                let Some(node) = &self.node else { return unsupported("add servers without `with_nodes`") };
                let learner = node(id, address).filter(|(node_id, _)| server_id(node_id) == *id);
                let reason = format!("{id} at {address} is not a valid openraft node");
                learner.map(|(id, node)| Change::AddLearner(id, node)).ok_or(ClusterError::Refused { reason })
            }
            _ => unsupported("make this change in one step"),
        }
    }

    async fn perform(
        &self,
        change: Change<R::Id, R::Node>,
        expected_index: LogIndex,
    ) -> Result<LogIndex, ClusterError> {
        // Spawned, because a change cancelled between its two steps would leave the configuration joint.
        let raft = self.raft.clone();
        let index = tokio::spawn(async move { raft.change(change, expected_index).await })
            .await
            .map_err(outcome_unknown)??;
        *self.last_view_index.lock() = Some(index);
        self.wait_for_status(|status| status.applied.index >= index).await;
        // Remember the new configuration's index now, before a no-op repeats it at a later index.
        if let Ok(status) = self.raft.status() {
            self.configuration_index(&self.configuration(&status), status.configuration.index);
        }
        Ok(index)
    }

    /// Waits for the metrics to satisfy `condition`. Returns false on timeout.
    async fn wait_for_status(
        &self,
        condition: impl Fn(&RaftStatus<R::Id, R::Node>) -> bool + Send + Sync,
    ) -> bool {
        let waiting = async {
            while !self.raft.status().is_ok_and(|status| condition(&status)) {
                sleep(POLL_INTERVAL).await;
            }
        };
        timeout(METRICS_TIMEOUT, waiting).await.is_ok()
    }
}

fn server_id(id: &impl fmt::Display) -> ServerId {
    id.to_string().into()
}

#[async_trait]
impl<R: RaftApi> Cluster for OpenRaftCluster<R> {
    fn capabilities(&self) -> Capabilities {
        R::capabilities()
    }

    fn heartbeat_interval(&self) -> Option<Duration> {
        self.raft.heartbeat_interval()
    }

    async fn view(&self) -> Result<ClusterView, ClusterError> {
        let status = self.raft.status()?;
        let configuration = self.configuration(&status);
        let index = self.configuration_index(&configuration, status.configuration.index);
        *self.last_view_index.lock() = Some(index);
        let contact = |id: &R::Id| status.contacts.as_ref()?.get(id).copied();
        let responds = |id: &&R::Id| contact(id).is_some_and(|contact| contact < INSTALLING_CONTACT);
        let stats = |id: &R::Id| {
            let matched = status.matched.get(id).copied().unwrap_or_default();
            let last_contact = if *id == status.id { Some(Duration::ZERO) } else { contact(id) };
            (server_id(id), ServerStats { last_contact, last_term: matched.term, last_index: matched.index })
        };
        let mut view = ClusterView {
            id: server_id(&status.id),
            term: status.term,
            leader: status.leader.as_ref().map(server_id),
            is_leader: status.is_leader,
            ready: status.is_leader && status.applied.term == status.term,
            configuration,
            configuration_index: index,
            configuration_committed: status.applied.index >= index,
            last: EntryId {
                term: if status.is_leader { status.term } else { status.applied.term },
                index: status.last,
            },
            stats: status
                .nodes
                .keys()
                .filter(|id| status.is_leader && **id != status.id)
                .map(stats)
                .collect(),
            installing: status.needing_snapshot().filter(responds).map(server_id).collect(),
        };
        if status.contacts.is_none() {
            self.progress.lock().measure(&mut view, Instant::now());
            // Without reported contact times they are inferred from replication, which needs a log that can grow.
            if self.is_stuck(&status) {
                view.stats.clear();
            }
        }
        view.stats.extend(status.is_leader.then(|| stats(&status.id)));
        Ok(view)
    }

    /// Waits until the committed entries are applied. Also finishes a change that an earlier leader has left joint.
    async fn caught_up(&self) -> Result<(), ClusterError> {
        self.raft.linearizable_read().await?;
        let status = self.leader_status()?;
        if status.is_joint() && status.configuration.term != status.term {
            self.finish_joint_change().await?;
        }
        Ok(())
    }

    async fn write_noop(&self) -> Result<(), ClusterError> {
        let last = self.leader_status()?.last;
        if self.noop_repeats_membership() {
            return self.repeat_membership(last).await;
        }
        self.raft.commit_noop(self.noop.as_ref().map(|request| request())).await
    }

    /// On 0.9, every membership entry restarts all snapshot transfers.
    fn noop_is_disruptive(&self) -> bool {
        self.noop_repeats_membership()
            && self.raft.status().is_ok_and(|status| status.needing_snapshot().next().is_some())
    }

    async fn alarms(&self) -> Result<Vec<Finding>, ClusterError> {
        let status = self.raft.status()?;
        if !self.is_stuck(&status) {
            return Ok(Vec::new());
        }
        let text = format!(
            "leader {} has not completed a quorum read or applied an entry for over {:?}; check its network, its \
             storage and the other voters",
            status.id,
            watchdog::STUCK_TIMEOUT
        );
        Ok(vec![Finding::new(notes::LEADER_UNCONFIRMED, text).about(server_id(&status.id))])
    }

    /// Voters that are only in the old half stay as learners: the log does not say whether they were to be
    /// removed.
    async fn finish_joint_change(&self) -> Result<(), ClusterError> {
        let _guard = self.change_lock.lock().await;
        let status = self.leader_status()?;
        if !status.is_joint() {
            return Ok(());
        }
        if !status.configuration_applied() {
            return Err(ClusterError::ChangeInProgress { index: status.configuration.index });
        }
        let finish = Change::Voters { promote: BTreeSet::new(), demote: BTreeSet::new(), retain: true };
        self.perform(finish, status.configuration.index).await.map(drop)
    }

    async fn add_nonvoter(
        &self,
        id: ServerId,
        address: ServerAddress,
        expected: Option<LogIndex>,
    ) -> Result<LogIndex, ClusterError> {
        self.change_members(vec![ConfigurationChange::AddNonvoter { id, address }], expected).await
    }

    async fn add_voter(
        &self,
        id: ServerId,
        address: ServerAddress,
        expected: Option<LogIndex>,
    ) -> Result<LogIndex, ClusterError> {
        self.change_members(vec![ConfigurationChange::AddVoter { id, address }], expected).await
    }

    async fn demote_voter(&self, id: ServerId, expected: Option<LogIndex>) -> Result<LogIndex, ClusterError> {
        self.change_members(vec![ConfigurationChange::DemoteVoter { id }], expected).await
    }

    async fn remove_server(
        &self,
        id: ServerId,
        expected: Option<LogIndex>,
    ) -> Result<LogIndex, ClusterError> {
        self.change_members(vec![ConfigurationChange::RemoveServer { id }], expected).await
    }

    async fn change_members(
        &self,
        changes: Vec<ConfigurationChange>,
        expected: Option<LogIndex>,
    ) -> Result<LogIndex, ClusterError> {
        // Without compare-and-set, autopilot passes no expected index, so use that of the last view that it fetched.
        let last_view_index = self.last_view_index.lock().filter(|_| !R::capabilities().compare_and_set);
        let _guard = self.change_lock.lock().await;
        let status = self.leader_status_after_noop().await?;
        let before = self.configuration(&status);
        let index = self.configuration_index(&before, status.configuration.index);
        if expected.or(last_view_index).is_some_and(|expected| expected != index) {
            return Err(ClusterError::ConfigurationMoved { index });
        }
        if status.applied.term != status.term {
            return Err(ClusterError::NotReady);
        }
        if before.is_joint() || !status.configuration_applied() {
            return Err(ClusterError::ChangeInProgress { index });
        }
        match before.apply_all(&changes)?.leave_joint() {
            after if after == before => Ok(index),
            after => self.perform(self.difference(&status, &before, &after)?, index).await,
        }
    }

    async fn transfer_leadership(&self, to: ServerId) -> Result<(), ClusterError> {
        let status = self.leader_status()?;
        let target = status.nodes.keys().find(|id| server_id(id) == to);
        let target = target.ok_or_else(|| ConfigurationError::UnknownServer { id: to.clone() })?;
        if *target == status.id || !status.voters.iter().all(|voters| voters.contains(target)) {
            return Err(ClusterError::Refused { reason: format!("{to} is not a voting follower") });
        }
        self.raft.begin_transfer(target.clone()).await?;
        match self.wait_for_status(|status| status.leader.as_ref() == Some(target)).await {
            true => Ok(()),
            false => Err(outcome_unknown(format!(
                "{to} is not the leader yet; does the network implement `transfer_leader`?"
            ))),
        }
    }
}

struct LeadershipPoller<R> {
    raft: R,
    last_reported: Option<Leadership>,
}

#[async_trait]
impl<R: RaftApi> LeadershipSource for LeadershipPoller<R> {
    async fn next(&mut self) -> Option<Leadership> {
        loop {
            let RaftStatus { is_leader, term, .. } = self.raft.status().ok()?;
            let current = if is_leader { Leadership::Leader { term } } else { Leadership::Follower };
            if self.last_reported.replace(current) != Some(current) {
                return Some(current);
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}
