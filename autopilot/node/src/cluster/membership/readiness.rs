//! `/livez` and `/readyz`. Both use local state only, and name no server, because they need no token.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use autopilot_operator::http::{ApiError, Call, Reply};
use axum::http::StatusCode;
use raft::Role;

use super::Membership;
use super::departure::Stage;
use crate::cluster::read::staleness;
use crate::cluster::status::Status;

/// How far a ready server's state may trail the leader's, unless the election timeout is longer.
const STALENESS_MAX: Duration = Duration::from_secs(2);

impl Membership {
    pub(crate) fn status(&self) -> Status {
        let raft = &self.cluster.raft;
        let metrics = raft.current_metrics();
        match self.replica.status() {
            status if status != Status::Serving => status,
            _ if self.replica.is_stop_requested.load(Ordering::Relaxed) => Status::Stopping,
            _ if self.replica.stopping.is_cancelled() || self.departure.stage() != Stage::Staying => {
                Status::Stopping
            }
            _ if metrics.configuration.server(&self.cluster.id).is_none() => Status::NotMember,
            // A removed server may never get the entry that removes it.
            _ if metrics.leader.is_none() && self.diagnostics.removal_reason.lock().is_some() => {
                Status::NotMember
            }
            _ if metrics.leader.is_none() || (metrics.role == Role::Leader && !metrics.ready) => {
                Status::NoLeader
            }
            _ if staleness(raft) > STALENESS_MAX.max(raft.reloadable_config().election_timeout) => {
                Status::Behind
            }
            _ if self.formats.awaits_first_migration() => Status::Unmigrated,
            _ => Status::Serving,
        }
    }
}

pub(super) async fn livez(_: Arc<Membership>, _: Arc<Call>) -> Result<Reply, ApiError> {
    Ok(Reply::text(StatusCode::OK, "ok\n"))
}

pub(super) async fn readyz(membership: Arc<Membership>, _: Arc<Call>) -> Result<Reply, ApiError> {
    Ok(match membership.status().cause() {
        None => Reply::text(StatusCode::OK, "ok\n"),
        Some(problem) => Reply::text(StatusCode::SERVICE_UNAVAILABLE, format!("not ready: {problem}\n")),
    })
}
