//! Whether others hear from a server that the leader takes for dead. Each tries the silent one itself: what gossip says of it
//! is the same everywhere, so asking for that would ask one witness many times.

use std::sync::Arc;
use std::time::Duration;

use super::call::{Call, Reply};
use super::error::ApiError;
use super::forward::http_of;
use crate::app::App;
use crate::autopilot::witnesses::PATH;
use crate::membership::follow;

/// How long the silent server may take to answer, unless the question says so, and at most.
const WITHIN: Duration = Duration::from_millis(500);
const WITHIN_MAX: Duration = Duration::from_secs(10);

/// Whether a member answers this server.
pub(super) async fn hears(app: Arc<App>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let id = call.path_after(PATH)?;
    let within = call.params.duration("within")?.unwrap_or(WITHIN).min(WITHIN_MAX);
    let member = app.members.member(&id);
    let member =
        member.ok_or_else(|| ApiError::NotFound(format!("gossip knows no server with the id {id:?}")))?;
    // Nothing is said of one that cannot be asked.
    let peer = http_of(&app, &member)
        .ok_or_else(|| ApiError::Failed(format!("{id} does not tell where others reach its HTTP")))?;
    let heard = app.peers.ask(follow::cluster(&app.raft), &peer, "/v1/status/leader", within).await.is_some();
    Ok(Reply::json(&call, &heard))
}
