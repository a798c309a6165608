//! The legacy peer API of hashicorp/raft, which identifies servers by address, for ported programs.
//!
//! As in hashicorp/raft, the id of a server added this way is its address. New code should use
//! [`Raft::add_voter`](crate::Raft::add_voter) and the related methods.

use raft_types::{LogIndex, ServerAddress, ServerId};

use crate::driver::{ConfigurationState, Raft};
use crate::error::{ChangeError, ReadError};

/// Returns the configuration after a quorum has confirmed leadership; on other servers it may be stale.
async fn members(raft: &Raft) -> Result<ConfigurationState, ChangeError> {
    raft.verify_leader().await.map_err(|error| match error {
        ReadError::NotLeader { leader } => ChangeError::NotLeader { leader },
        ReadError::NotSpoken { leader } => ChangeError::NotLeader { leader: Some(leader) },
        // These conditions are temporary.
        ReadError::Unconfirmed
        | ReadError::Quarantined
        | ReadError::AwaitsChoice
        | ReadError::Overloaded
        | ReadError::WithinStateMachine => ChangeError::NotReady,
        ReadError::Stopped => ChangeError::Stopped,
    })?;
    let state = raft.configuration();
    if state.committed { Ok(state) } else { Err(ChangeError::ChangeInProgress { index: state.index }) }
}

/// Adds a voter whose id is its address, unless a server at this address votes already. Only on the leader.
///
/// # Errors
/// See [`ChangeError`]. Dropping the future does not undo the call.
pub async fn add_peer(raft: &Raft, address: ServerAddress) -> Result<LogIndex, ChangeError> {
    let state = members(raft).await?;
    let id = match state.configuration.server_at(&address) {
        Some(server) if state.configuration.is_voter(&server.id) => return Ok(state.index),
        Some(server) => server.id.clone(),
        None => ServerId::from(address.as_str()),
    };
    raft.add_voter(id, address, Some(state.index)).await
}

/// Removes the server at this address, if there is one. Only on the leader.
///
/// # Errors
/// See [`ChangeError`]. Dropping the future does not undo the call.
pub async fn remove_peer(raft: &Raft, address: &ServerAddress) -> Result<LogIndex, ChangeError> {
    let state = members(raft).await?;
    match state.configuration.server_at(address) {
        Some(server) => raft.remove_server(server.id.clone(), Some(state.index)).await,
        None => Ok(state.index),
    }
}

/// Sets the voters to `addresses`, one change at a time: additions first, then removals, this server last.
/// Returns the log index of the final configuration. Only on the leader.
///
/// # Errors
/// See [`ChangeError`]. Changes before the failed one remain, and a retry continues from there. Dropping the
/// future does not undo the call.
pub async fn set_peers(raft: &Raft, addresses: &[ServerAddress]) -> Result<LogIndex, ChangeError> {
    let mut index = members(raft).await?.index;
    for address in addresses {
        index = add_peer(raft, address.clone()).await?;
    }
    let configuration = raft.configuration().configuration;
    let (own, others): (Vec<_>, Vec<_>) = configuration
        .all_servers()
        .filter(|server| !addresses.contains(&server.address))
        .partition(|server| server.id == *raft.id());
    for server in others.into_iter().chain(own) {
        index = remove_peer(raft, &server.address).await?;
    }
    Ok(index)
}
