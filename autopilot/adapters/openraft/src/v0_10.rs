//! Implements [`RaftApi`] for openraft 0.10.

use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use async_trait::async_trait;
use autopilot::membership::EntryId;
use autopilot::{Capabilities, ClusterError, LogIndex, Term};
use openraft10::async_runtime::WatchReceiver;
use openraft10::storage::RaftStateMachine;
use openraft10::type_config::alias::LogIdOf;
use openraft10::vote::{RaftLeaderId, RaftTerm, RaftVote};
use openraft10::{ChangeMembers, Instant, Precondition, Raft, ReadPolicy};

use crate::raft_api::{Change, RaftApi, RaftStatus, crashed, outcome_unknown, unavailable};
use crate::type_config::TypeConfig;

#[async_trait]
impl<C: TypeConfig, M: RaftStateMachine<C>> RaftApi for Raft<C, M> {
    type Id = C::NodeId;
    type Node = C::Node;
    type Request = C::D;

    const BLANK_ENTRIES: bool = true;

    fn capabilities() -> Capabilities {
        Capabilities { atomic: true, ..Capabilities::default() }
    }

    fn heartbeat_interval(&self) -> Option<Duration> {
        Some(Duration::from_millis(self.config().heartbeat_interval))
    }

    fn status(&self) -> Result<RaftStatus<Self::Id, Self::Node>, ClusterError> {
        // Read before the metrics, so that it is never ahead of the log that they show.
        let flushed = self.watch_log_progress().get().and_then(|point| point.last_log_id);
        let mut channel = self.metrics();
        let metrics = channel.borrow_and_update().clone();
        metrics.running_state.map_err(unavailable)?;
        if let Poll::Ready(Err(_)) = pin!(channel.changed()).poll(&mut Context::from_waker(Waker::noop())) {
            return Err(crashed());
        }
        let term =
            metrics.current_term.as_u64().ok_or_else(|| unavailable("the term does not fit in 64 bits"))?;
        // The leader id in a log id has a user-defined type. It can be compared, but does not expose a term.
        let leader = metrics.vote.leader_id().to_committed();
        let entry = |id: &LogIdOf<C>| {
            EntryId::new(if *id.committed_leader_id() == leader { term } else { 0 }, id.index())
        };
        let stored = metrics.membership_config;
        // A restarted leader has no replication progress for itself until it writes.
        let matched =
            [(metrics.id.clone(), flushed)].into_iter().chain(metrics.replication.into_iter().flatten());
        let contacts = metrics.heartbeat.into_iter().flatten();
        Ok(RaftStatus {
            term: Term(term),
            last: LogIndex(metrics.last_log_index.unwrap_or_default()),
            purged: metrics.purged.as_ref().map(|id| LogIndex(id.index())),
            applied: metrics.last_applied.as_ref().map(entry).unwrap_or_default(),
            configuration: stored.log_id().as_ref().map(entry).unwrap_or_default(),
            voters: stored.get_joint_config().clone(),
            nodes: stored.nodes().map(|(id, node)| (id.clone(), node.clone())).collect(),
            matched: matched.filter_map(|(id, matched)| Some((id, entry(&matched?)))).collect(),
            contacts: Some(contacts.filter_map(|(id, at)| Some((id, at?.into_inner().elapsed()))).collect()),
            id: metrics.id,
            leader: metrics.current_leader,
            is_leader: metrics.state.is_leader(),
        })
    }

    async fn linearizable_read(&self) -> Result<(), ClusterError> {
        self.ensure_linearizable(ReadPolicy::ReadIndex).await.map(drop).map_err(unavailable)
    }

    async fn commit_noop(&self, request: Option<C::D>) -> Result<(), ClusterError> {
        let written = match request {
            Some(request) => self.client_write(request).await,
            None => self.write_blank().await,
        };
        written.map(drop).map_err(outcome_unknown)
    }

    async fn change(
        &self,
        change: Change<Self::Id, Self::Node>,
        expected_index: LogIndex,
    ) -> Result<LogIndex, ClusterError> {
        let stored = self.metrics().borrow_watched().membership_config.clone();
        let index = LogIndex(stored.log_id().as_ref().map_or(0, |id| id.index()));
        if index != expected_index {
            return Err(ClusterError::ConfigurationMoved { index });
        }
        let (change, retain) = match change {
            Change::AddLearner(id, node) => (ChangeMembers::AddNodes([(id, node)].into()), true),
            Change::RemoveLearner(id) => (ChangeMembers::RemoveNodes([id].into()), true),
            Change::Voters { promote, demote, retain } => {
                let voters = stored.get_joint_config().last().cloned().unwrap_or_default();
                (ChangeMembers::ReplaceAllVoters(&(&voters | &promote) - &demote), retain)
            }
        };
        let unchanged = Precondition::LastMembershipLogId { last_membership_log_id: stored.log_id().clone() };
        Ok(LogIndex(
            self.change_membership_if(change, retain, [unchanged])
                .await
                .map_err(outcome_unknown)?
                .log_id
                .index(),
        ))
    }

    async fn begin_transfer(&self, to: Self::Id) -> Result<(), ClusterError> {
        self.trigger().transfer_leader(to).await.map_err(unavailable)
    }
}
