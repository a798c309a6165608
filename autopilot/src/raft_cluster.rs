//! Connects autopilot to this workspace's Raft implementation: implements [`Cluster`] for `raft::Raft`, and
//! [`LeadershipSource`] for its leadership notifications.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use raft::{ChangeError, Executor, Metrics, Raft, ReadError, TransferError, WeakRaft};
use raft_types::{ConfigurationChange, LogIndex, ServerAddress, ServerId, Time};

use crate::driver::{Leadership, LeadershipSource};
use crate::model::{Capabilities, ClusterError, ClusterView, Latency, ServerStats};
use crate::ports::{Cluster, Host};

/// *Requires feature `raft`.*
impl Host for Executor {
    #[allow(clippy::disallowed_methods, reason = "the driver reads its clock through this")]
    fn now(&self) -> Time {
        self.clock().now()
    }

    fn record(&self, report: &mut dyn FnMut()) {
        Self::record(self, report);
    }
}

/// *Requires feature `raft`.*
#[async_trait]
impl Cluster for Raft {
    fn capabilities(&self) -> Capabilities {
        Capabilities { atomic: true, ..Capabilities::default() }
    }

    fn host(&self) -> Option<Arc<dyn Host>> {
        Some(Arc::new(self.executor().clone()))
    }

    fn weak(&self) -> Option<Arc<dyn Cluster>> {
        // If this is the only handle, the caller wants the server to run as long as autopilot does.
        (!self.is_only_handle()).then(|| Arc::new(self.downgrade()) as Arc<dyn Cluster>)
    }

    async fn view(&self) -> Result<ClusterView, ClusterError> {
        // Use a single snapshot of the metrics, so that the view is consistent.
        let metrics = self.current_metrics();
        if metrics.storage_failed {
            return Err(ClusterError::Unavailable { reason: "this server's storage has failed".to_owned() });
        }
        Ok(view(self.id(), &metrics, Self::now(self)))
    }

    async fn latencies(&self) -> BTreeMap<ServerId, Latency> {
        let metrics = self.current_metrics();
        let peers = metrics
            .peers
            .iter()
            .map(|(id, peer)| (id.clone(), Latency::new(peer.sync_time, peer.round_trip)));
        peers.chain([(self.id().clone(), Latency::new(metrics.sync_time, Some(Duration::ZERO)))]).collect()
    }

    fn heartbeat_interval(&self) -> Option<Duration> {
        Some(self.reloadable_config().heartbeat_interval)
    }

    fn time_since_previous_leader(&self) -> Option<Duration> {
        Some(self.current_metrics().previous_leader_at.map_or(Duration::MAX, |at| self.now().since(at)))
    }

    async fn caught_up(&self) -> Result<(), ClusterError> {
        self.linearizable_read().await?;
        Ok(())
    }

    async fn write_noop(&self) -> Result<(), ClusterError> {
        let written = self.barrier().await;
        written.map(drop).map_err(|error| ClusterError::OutcomeUnknown { reason: error.to_string() })
    }

    async fn identify(&self, id: ServerId, address: ServerAddress) -> Result<bool, ClusterError> {
        let identified = Self::identify(self, id, address).await;
        identified.map_err(|error| ClusterError::Unavailable { reason: error.to_string() })
    }

    async fn add_nonvoter(
        &self,
        id: ServerId,
        address: ServerAddress,
        expected: Option<LogIndex>,
    ) -> Result<LogIndex, ClusterError> {
        Ok(Self::add_nonvoter(self, id, address, expected).await?)
    }

    async fn add_voter(
        &self,
        id: ServerId,
        address: ServerAddress,
        expected: Option<LogIndex>,
    ) -> Result<LogIndex, ClusterError> {
        if id == *self.id() {
            check_own_address(self, &address).await?;
        }
        Self::add_voter(self, id, address, expected).await.map_err(|error| with_last_failure(self, error))
    }

    async fn demote_voter(&self, id: ServerId, expected: Option<LogIndex>) -> Result<LogIndex, ClusterError> {
        Ok(Self::demote_voter(self, id, expected).await?)
    }

    async fn remove_server(
        &self,
        id: ServerId,
        expected: Option<LogIndex>,
    ) -> Result<LogIndex, ClusterError> {
        Ok(Self::remove_server(self, id, expected).await?)
    }

    async fn change_members(
        &self,
        changes: Vec<ConfigurationChange>,
        expected: Option<LogIndex>,
    ) -> Result<LogIndex, ClusterError> {
        Self::change_membership(self, changes, expected).await.map_err(|error| with_last_failure(self, error))
    }

    async fn transfer_leadership(&self, to: ServerId) -> Result<(), ClusterError> {
        Ok(Self::transfer_leadership(self, Some(to)).await?)
    }
}

/// Does not keep the server running, except for the duration of each call.
/// *Requires feature `raft`.*
#[async_trait]
impl Cluster for WeakRaft {
    fn capabilities(&self) -> Capabilities {
        self.upgrade().map_or_else(Capabilities::default, |raft| raft.capabilities())
    }

    async fn view(&self) -> Result<ClusterView, ClusterError> {
        upgrade(self)?.view().await
    }

    async fn latencies(&self) -> BTreeMap<ServerId, Latency> {
        match self.upgrade() {
            Some(raft) => raft.latencies().await,
            None => BTreeMap::new(),
        }
    }

    fn heartbeat_interval(&self) -> Option<Duration> {
        self.upgrade()?.heartbeat_interval()
    }

    fn time_since_previous_leader(&self) -> Option<Duration> {
        self.upgrade()?.time_since_previous_leader()
    }

    fn host(&self) -> Option<Arc<dyn Host>> {
        self.upgrade()?.host()
    }

    async fn caught_up(&self) -> Result<(), ClusterError> {
        upgrade(self)?.caught_up().await
    }

    async fn write_noop(&self) -> Result<(), ClusterError> {
        upgrade(self)?.write_noop().await
    }

    async fn identify(&self, id: ServerId, address: ServerAddress) -> Result<bool, ClusterError> {
        Cluster::identify(&upgrade(self)?, id, address).await
    }

    async fn add_nonvoter(
        &self,
        id: ServerId,
        address: ServerAddress,
        expected: Option<LogIndex>,
    ) -> Result<LogIndex, ClusterError> {
        Cluster::add_nonvoter(&upgrade(self)?, id, address, expected).await
    }

    async fn add_voter(
        &self,
        id: ServerId,
        address: ServerAddress,
        expected: Option<LogIndex>,
    ) -> Result<LogIndex, ClusterError> {
        Cluster::add_voter(&upgrade(self)?, id, address, expected).await
    }

    async fn demote_voter(&self, id: ServerId, expected: Option<LogIndex>) -> Result<LogIndex, ClusterError> {
        Cluster::demote_voter(&upgrade(self)?, id, expected).await
    }

    async fn remove_server(
        &self,
        id: ServerId,
        expected: Option<LogIndex>,
    ) -> Result<LogIndex, ClusterError> {
        Cluster::remove_server(&upgrade(self)?, id, expected).await
    }

    async fn change_members(
        &self,
        changes: Vec<ConfigurationChange>,
        expected: Option<LogIndex>,
    ) -> Result<LogIndex, ClusterError> {
        upgrade(self)?.change_members(changes, expected).await
    }

    async fn transfer_leadership(&self, to: ServerId) -> Result<(), ClusterError> {
        Cluster::transfer_leadership(&upgrade(self)?, to).await
    }
}

/// A leader needs no address, so a wrong one would only show after the next election, as a lost voter.
async fn check_own_address(raft: &Raft, address: &ServerAddress) -> Result<(), ClusterError> {
    let is_recorded =
        raft.configuration().configuration.server(raft.id()).is_some_and(|it| it.address == *address);
    let is_known = is_recorded || address == raft.address();
    if is_known || raft.identify(raft.id().clone(), address.clone()).await.unwrap_or(false) {
        return Ok(());
    }
    let reason = format!("server {} is at {}, and does not respond at {address}", raft.id(), raft.address());
    Err(ClusterError::Refused { reason })
}

/// Converts the error. If a promotion target has not caught up, adds its last replication failure.
fn with_last_failure(raft: &Raft, error: ChangeError) -> ClusterError {
    if let ChangeError::NotCaughtUp { server, .. } = &error
        && let Some(why) =
            raft.current_metrics().peers.get(server).and_then(|peer| peer.last_failure.as_ref())
    {
        return ClusterError::Refused { reason: format!("{error}; {why}") };
    }
    error.into()
}

fn upgrade(raft: &WeakRaft) -> Result<Raft, ClusterError> {
    raft.upgrade().ok_or_else(|| ClusterError::Unavailable { reason: "the server has stopped".to_owned() })
}

fn view(id: &ServerId, metrics: &Metrics, now: Time) -> ClusterView {
    let leader = metrics.leader.as_ref().map(|peer| peer.id.clone());
    let is_leader = matches!(metrics.role, raft::core::Role::Leader);
    let mut stats: BTreeMap<ServerId, ServerStats> = metrics
        .peers
        .iter()
        .map(|(peer, progress)| {
            let stats = ServerStats {
                last_contact: progress.last_contact.map(|at| now.since(at)),
                last_term: progress.match_id.term,
                last_index: progress.match_id.index,
            };
            (peer.clone(), stats)
        })
        .collect();
    if is_leader {
        let leader_stats = ServerStats {
            last_contact: Some(Duration::ZERO),
            last_term: metrics.last.term,
            last_index: metrics.durable_index,
        };
        stats.insert(id.clone(), leader_stats);
    }
    ClusterView {
        id: id.clone(),
        term: metrics.term,
        leader,
        is_leader,
        ready: metrics.ready,
        configuration: metrics.configuration.clone(),
        configuration_index: metrics.configuration_index,
        configuration_committed: metrics.configuration_committed,
        last: metrics.last,
        stats,
        installing: metrics
            .peers
            .iter()
            .filter(|(_, progress)| progress.snapshotting)
            .map(|(peer, _)| peer.clone())
            .collect(),
    }
}

impl From<ChangeError> for ClusterError {
    fn from(error: ChangeError) -> Self {
        let reason = error.to_string();
        match error {
            ChangeError::NotLeader { leader } => Self::NotLeader { leader: leader.map(|peer| peer.id) },
            ChangeError::NotReady => Self::NotReady,
            ChangeError::ChangeInProgress { index } => Self::ChangeInProgress { index },
            ChangeError::ConfigurationMoved { index } => Self::ConfigurationMoved { index },
            ChangeError::Invalid(error) => Self::Invalid(error),
            // A member has not advertised support for joint consensus.
            ChangeError::NotSpoken { .. } => Self::Unsupported {
                what: "change several members in one step, because a member has not advertised support to this leader: it is unreachable or runs an older version",
            },
            ChangeError::Stopped => Self::Unavailable { reason },
            // Every other error says whether the change may have been applied.
            other if other.may_be_applied() => Self::OutcomeUnknown { reason },
            _ => Self::Refused { reason },
        }
    }
}

impl From<ReadError> for ClusterError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::NotLeader { leader } => Self::NotLeader { leader: leader.map(|peer| peer.id) },
            _ => Self::Unavailable { reason: error.to_string() },
        }
    }
}

impl From<TransferError> for ClusterError {
    fn from(error: TransferError) -> Self {
        let reason = error.to_string();
        match error {
            TransferError::NotLeader { leader } => Self::NotLeader { leader: leader.map(|peer| peer.id) },
            TransferError::InProgress | TransferError::RestoreInProgress => Self::NotReady,
            TransferError::InvalidTarget => Self::Refused { reason },
            // The target may still start an election. The outcome of variants added later is unknown too.
            _ => Self::OutcomeUnknown { reason },
        }
    }
}

/// *Requires feature `raft`.*
#[async_trait]
impl LeadershipSource for raft::LeadershipWatch {
    async fn next(&mut self) -> Option<Leadership> {
        Some(match Self::next(self).await? {
            raft::Leadership::Leader { term } => Leadership::Leader { term },
            raft::Leadership::Follower { .. } => Leadership::Follower,
        })
    }
}

#[cfg(test)]
mod tests {
    use raft::core::Peer;
    use raft_types::{ConfigurationError, ServerAddress};

    use super::*;

    #[test]
    fn error_conversion_preserves_may_be_applied() {
        let leader = Some(Peer { id: "n2".into(), address: "n2:1".into() });
        let index = LogIndex(7);
        for error in [
            ChangeError::NotLeader { leader },
            ChangeError::NotReady,
            ChangeError::ChangeInProgress { index },
            ChangeError::ConfigurationMoved { index },
            ChangeError::Invalid(ConfigurationError::EmptyId { address: ServerAddress::from("n2:1") }),
            ChangeError::NotSpoken { server: "n2".into() },
            ChangeError::VotersUnheard,
            ChangeError::NotCaughtUp { server: "n2".into(), behind: 9 },
            ChangeError::OutcomeUnknown,
            ChangeError::Stopped,
        ] {
            let mapped = ClusterError::from(error.clone());
            assert_eq!(mapped.may_have_changed(), error.may_be_applied(), "{error:?} became {mapped:?}");
        }
    }
}
