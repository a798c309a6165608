//! openraft 0.10.

use async_trait::async_trait;
use autopilot::{Capabilities, ClusterError, EntryId, LogIndex, Term};
use openraft10::async_runtime::WatchReceiver;
use openraft10::storage::RaftStateMachine;
use openraft10::type_config::alias::LogIdOf;
use openraft10::vote::{RaftLeaderId, RaftTerm, RaftVote};
use openraft10::{ChangeMembers, Instant, Precondition, Raft, RaftTypeConfig, ReadPolicy};

use crate::engine::{Change, Engine, Seen, unavailable, unknown};

#[async_trait]
impl<C: RaftTypeConfig, M: RaftStateMachine<C>> Engine for Raft<C, M> {
    type Id = C::NodeId;
    type Node = C::Node;

    fn capabilities() -> Capabilities {
        Capabilities { atomic: true, ..Capabilities::default() }
    }

    fn seen(&self) -> Result<Seen<Self::Id, Self::Node>, ClusterError> {
        let metrics = self.metrics().borrow_watched().clone();
        metrics.running_state.map_err(unavailable)?;
        let term =
            metrics.current_term.as_u64().ok_or_else(|| unavailable("its term is no 64-bit number"))?;
        // The leader in the id of an entry is of the user's type: it can be compared, and has no term to ask for.
        let leader = metrics.vote.leader_id().to_committed();
        let entry = |id: &LogIdOf<C>| {
            EntryId::new(if *id.committed_leader_id() == leader { term } else { 0 }, id.index())
        };
        let stored = metrics.membership_config;
        let matched = metrics.replication.into_iter().flatten();
        let contacts = metrics.heartbeat.into_iter().flatten();
        Ok(Seen {
            term: Term(term),
            last: LogIndex(metrics.last_log_index.unwrap_or_default()),
            applied: metrics.last_applied.as_ref().map(entry).unwrap_or_default(),
            configuration: stored.log_id().as_ref().map(entry).unwrap_or_default(),
            voters: stored.get_joint_config().clone(),
            nodes: stored.nodes().map(|(id, node)| (id.clone(), node.clone())).collect(),
            matched: matched.filter_map(|(id, matched)| Some((id, entry(&matched?)))).collect(),
            contacts: Some(contacts.filter_map(|(id, at)| Some((id, at?.into_inner().elapsed()))).collect()),
            id: metrics.id,
            leader: metrics.current_leader,
            leads: metrics.state.is_leader(),
        })
    }

    async fn linearizable_read(&self) -> Result<(), ClusterError> {
        self.ensure_linearizable(ReadPolicy::ReadIndex).await.map(drop).map_err(unavailable)
    }

    async fn change(
        &self,
        change: Change<Self::Id, Self::Node>,
        on: LogIndex,
    ) -> Result<LogIndex, ClusterError> {
        let stored = self.metrics().borrow_watched().membership_config.clone();
        let index = LogIndex(stored.log_id().as_ref().map_or(0, |id| id.index()));
        if index != on {
            return Err(ClusterError::ConfigurationMoved { index });
        }
        let (change, retain) = match change {
            Change::AddLearner(id, node) => (ChangeMembers::AddNodes([(id, node)].into()), true),
            Change::RemoveLearner(id) => (ChangeMembers::RemoveNodes([id].into()), true),
            Change::Votes { gain, lose, retain } => {
                let voters = stored.get_joint_config().last().cloned().unwrap_or_default();
                (ChangeMembers::ReplaceAllVoters(&(&voters | &gain) - &lose), retain)
            }
        };
        let unchanged = Precondition::LastMembershipLogId { last_membership_log_id: stored.log_id().clone() };
        Ok(LogIndex(
            self.change_membership_if(change, retain, [unchanged]).await.map_err(unknown)?.log_id.index(),
        ))
    }

    async fn begin_transfer(&self, to: Self::Id) -> Result<(), ClusterError> {
        self.trigger().transfer_leader(to).await.map_err(unavailable)
    }
}
