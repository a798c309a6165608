//! Says whether a server can take its part in the cluster.

use raft::{CallError, Metrics, Raft, ReadError};
use raft_types::{Server, ServerId, Suffrage};
use tokio::time::timeout;

use super::error::ManagedError;
use super::requests::PAUSE_MAX;

/// Runs until the server is ready.
pub(super) async fn wait(raft: &Raft) -> Result<(), ManagedError> {
    let mut status = None;
    loop {
        if is_ready(raft).await? {
            return Ok(());
        }
        // A subscriber costs a thread, so a probe of a ready server has none.
        let status = status.get_or_insert_with(|| raft.status_changes());
        if let Ok(Err(_)) = timeout(PAUSE_MAX, status.changed()).await {
            return Err(CallError::Stopped.into());
        }
    }
}

pub(super) async fn is_ready(raft: &Raft) -> Result<bool, ManagedError> {
    refuse_if_fenced(raft)?;
    // After this, the state and the members are at least as new as the call.
    match raft.linearizable_read().await {
        Ok(_) => Ok(counts(raft.id(), &raft.current_metrics())),
        Err(ReadError::Stopped) => Err(CallError::Stopped.into()),
        Err(error @ ReadError::NotSpoken { .. }) => {
            Err(CallError::Unsupported { reason: error.to_string() }.into())
        }
        Err(_) => Ok(false),
    }
}

fn counts(id: &ServerId, metrics: &Metrics) -> bool {
    let members = &metrics.configuration;
    match members.server(id) {
        Some(me) if has_vote(me) => {
            metrics.configuration_committed && members.is_voter_as(id, metrics.incarnation)
        }
        member => member.is_some(),
    }
}

/// Raft demotes a voter that has lost its disk, and marks it with an incarnation until it has promoted it again.
pub(super) fn has_vote(member: &Server) -> bool {
    member.suffrage == Suffrage::Voter || !member.incarnation.is_bootstrap()
}

/// Returns why this server takes no part, if its cluster has continued without it.
pub(super) fn fence(raft: &Raft) -> Option<String> {
    let successor = raft.current_metrics().superseded_by?;
    Some(format!(
        "this server's cluster was recovered as {successor} without it; stop it, move its data aside, and start it again"
    ))
}

pub(super) fn refuse_if_fenced(raft: &Raft) -> Result<(), ManagedError> {
    fence(raft).map_or(Ok(()), |message| Err(ManagedError::Refused { code: "fenced".to_owned(), message }))
}
