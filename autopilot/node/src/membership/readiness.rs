//! `/livez` and `/readyz`. Both use local state only, and name no server, because they need no token.

use std::sync::Arc;
use std::time::Duration;

use autopilot_operator::http::{ApiError, Call, Reply};
use axum::http::StatusCode;
use raft::Role;

use super::Membership;
use super::departure::Stage;
use crate::read::staleness;

/// How far a ready server's state may trail the leader's, unless the election timeout is longer.
const STALENESS_MAX: Duration = Duration::from_secs(2);

pub(crate) const QUARANTINED: &str = "its state differs from the cluster's";

/// Returns why this server should get no requests; `None` if it is ready.
pub(crate) fn not_ready(membership: &Membership) -> Option<&'static str> {
    let raft = &membership.raft;
    let metrics = raft.current_metrics();
    let limit = STALENESS_MAX.max(raft.reloadable_config().election_timeout);
    let problems = [
        (
            membership.stopping.is_cancelled() || membership.departure.stage() != Stage::Staying,
            "shutting down",
        ),
        (metrics.configuration.server(&membership.id).is_none(), "not a cluster member"),
        (metrics.leader.is_none() || (metrics.role == Role::Leader && !metrics.ready), "no leader"),
        (staleness(raft) > limit, "not caught up with the leader"),
    ];
    fault(membership)
        .or_else(|| problems.into_iter().find_map(|(applies, problem)| applies.then_some(problem)))
}

/// Returns why this server cannot serve requests, if the cause lies with itself and not with the cluster.
pub(crate) fn fault(membership: &Membership) -> Option<&'static str> {
    let metrics = membership.raft.current_metrics();
    let faults = [
        (membership.progress.failure.get().is_some(), "the state machine has failed"),
        (metrics.storage_failed, "storage has failed"),
        (metrics.superseded_by.is_some(), "its cluster was replaced in a recovery"),
        (metrics.conflict.is_some(), "its committed entries conflict with the leader's"),
        (metrics.quarantined, QUARANTINED),
    ];
    let fault = faults.into_iter().find_map(|(applies, fault)| applies.then_some(fault));
    fault.or(*membership.diagnostics.stall_reason.lock())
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
