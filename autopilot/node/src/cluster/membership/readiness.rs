//! `/livez` and `/readyz`. Both use local state only, and name no server, because they need no token.

use std::sync::Arc;
use std::time::Duration;

use autopilot_operator::http::{ApiError, Call, Reply};
use axum::http::StatusCode;
use raft::Role;

use super::Membership;
use super::departure::Stage;
use crate::cluster::read::staleness;

/// How far a ready server's state may trail the leader's, unless the election timeout is longer.
const STALENESS_MAX: Duration = Duration::from_secs(2);

/// Returns why this server should get no requests; `None` if it is ready.
pub(crate) fn not_ready(membership: &Membership) -> Option<&'static str> {
    let raft = &membership.cluster.raft;
    let metrics = raft.current_metrics();
    let limit = STALENESS_MAX.max(raft.reloadable_config().election_timeout);
    let problems = [
        (
            membership.replica.stopping.is_cancelled() || membership.departure.stage() != Stage::Staying,
            "shutting down",
        ),
        (metrics.configuration.server(&membership.cluster.id).is_none(), "not a cluster member"),
        (metrics.leader.is_none() || (metrics.role == Role::Leader && !metrics.ready), "no leader"),
        (staleness(raft) > limit, "not caught up with the leader"),
    ];
    membership
        .replica
        .fault()
        .or_else(|| problems.into_iter().find_map(|(applies, problem)| applies.then_some(problem)))
}

pub(super) async fn livez(_: Arc<Membership>, _: Arc<Call>) -> Result<Reply, ApiError> {
    Ok(Reply::text(StatusCode::OK, "ok\n"))
}

pub(super) async fn readyz(membership: Arc<Membership>, _: Arc<Call>) -> Result<Reply, ApiError> {
    Ok(match not_ready(&membership) {
        None => Reply::text(StatusCode::OK, "ok\n"),
        Some(problem) => Reply::text(StatusCode::SERVICE_UNAVAILABLE, format!("not ready: {problem}\n")),
    })
}
