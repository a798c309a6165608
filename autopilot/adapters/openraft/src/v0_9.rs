//! Implements [`RaftApi`] for openraft 0.9.

use async_trait::async_trait;
use autopilot::membership::EntryId;
use autopilot::{Capabilities, ClusterError, LogIndex, Term};
use openraft09::impls::OneshotResponder;
use openraft09::{ChangeMembers, LogId, Raft, RaftTypeConfig};

use crate::raft_api::{Change, RaftApi, RaftStatus, crashed, outcome_unknown, unavailable};

#[async_trait]
impl<C: RaftTypeConfig<Responder = OneshotResponder<C>>> RaftApi for Raft<C> {
    type Id = C::NodeId;
    type Node = C::Node;
    type Request = C::D;

    // This version cannot append an entry without a payload; see `commit_noop`.
    const BLANK_ENTRIES: bool = false;

    fn capabilities() -> Capabilities {
        Capabilities { transfer: false, compare_and_set: false, ..Capabilities::default() }
    }

    fn status(&self) -> Result<RaftStatus<Self::Id, Self::Node>, ClusterError> {
        let channel = self.metrics();
        let closed = channel.has_changed().is_err();
        let metrics = channel.borrow().clone();
        metrics.running_state.map_err(unavailable)?;
        if closed {
            return Err(crashed());
        }
        let entry = |id: &LogId<C::NodeId>| EntryId::new(id.leader_id.term, id.index);
        let members = metrics.membership_config;
        let matched = metrics.replication.into_iter().flatten();
        Ok(RaftStatus {
            id: metrics.id,
            term: Term(metrics.current_term),
            leader: metrics.current_leader,
            is_leader: metrics.state.is_leader(),
            last: LogIndex(metrics.last_log_index.unwrap_or_default()),
            purged: metrics.purged.map(|id| LogIndex(id.index)),
            applied: metrics.last_applied.as_ref().map(entry).unwrap_or_default(),
            configuration: members.log_id().as_ref().map(entry).unwrap_or_default(),
            voters: members.membership().get_joint_config().clone(),
            nodes: members.nodes().map(|(id, node)| (id.clone(), node.clone())).collect(),
            matched: matched.filter_map(|(id, matched)| Some((id, entry(&matched?)))).collect(),
            contacts: None,
        })
    }

    async fn linearizable_read(&self) -> Result<(), ClusterError> {
        self.ensure_linearizable().await.map(drop).map_err(unavailable)
    }

    async fn commit_noop(&self, request: Option<C::D>) -> Result<(), ClusterError> {
        let written = match request {
            Some(request) => self.client_write(request).await,
            // An empty membership change serves as the no-op. openraft applies it to the membership that is current at
            // that time, so it cannot undo a concurrent change.
            None => self.change_membership(ChangeMembers::AddNodes([].into()), true).await,
        };
        written.map(drop).map_err(outcome_unknown)
    }

    async fn change(
        &self,
        change: Change<Self::Id, Self::Node>,
        _: LogIndex,
    ) -> Result<LogIndex, ClusterError> {
        let (change, retain) = match change {
            Change::AddLearner(id, node) => (ChangeMembers::AddNodes([(id, node)].into()), true),
            Change::RemoveLearner(id) => (ChangeMembers::RemoveNodes([id].into()), true),
            Change::Voters { promote, demote, retain } if demote.is_empty() => {
                (ChangeMembers::AddVoterIds(promote), retain)
            }
            Change::Voters { promote, demote, retain } if promote.is_empty() => {
                (ChangeMembers::RemoveVoters(demote), retain)
            }
            // Passing the full voter set would undo a concurrent change.
            Change::Voters { .. } => {
                return Err(ClusterError::Unsupported { what: "swap voters in one step" });
            }
        };
        Ok(LogIndex(self.change_membership(change, retain).await.map_err(outcome_unknown)?.log_id.index))
    }

    async fn begin_transfer(&self, _: Self::Id) -> Result<(), ClusterError> {
        Err(ClusterError::Unsupported { what: "transfer leadership" })
    }
}
