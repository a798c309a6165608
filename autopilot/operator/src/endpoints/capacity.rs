//! `GET /v1/operator/autopilot/capacity`.
//!
//! The leader first confirms that it has a quorum, also with `stale`. The index of the response is not a log index.

use std::sync::Arc;

use autopilot::Autopilot;

use super::Context;
use crate::api::capacity::Capacity;
use crate::http::{ApiError, Call, Reply};

/// Returns the machines to start and to terminate. It blocks while `index` is the current one.
pub(crate) async fn capacity(context: Arc<Context>, request: Arc<Call>) -> Result<Reply, ApiError> {
    if let Some(blocking) = request.params.blocking()? {
        let (_permit, autopilot) = (context.blocking_permit()?, context.autopilot()?);
        // A timeout yields the unchanged capacity.
        let _ = tokio::time::timeout(blocking.wait, changed(&context, &autopilot, blocking.index)).await;
    }
    // Clients terminate machines on this response, so it must not come from a deposed leader.
    context.host.confirm_leadership().await?;
    let (capacity, index) = indexed(&context, &context.autopilot()?).ok_or_else(|| {
        ApiError::Unavailable(
            "the capacity is unknown until autopilot runs on a leader with a quorum; retry".to_owned(),
        )
    })?;
    Ok(context.host.with_freshness(Reply::json(&request, &capacity).with_header("x-consul-index", index)))
}

fn indexed(context: &Context, autopilot: &Autopilot) -> Option<(Capacity, u64)> {
    let capacity = crate::capacity::current(&*context.host, autopilot)?;
    let index = context.capacity_index.of(context.state()?.term, &capacity);
    Some((capacity, index))
}

/// Waits until the capacity has another index or is unknown. An index from another cluster therefore does not block.
async fn changed(context: &Context, autopilot: &Autopilot, index: u64) {
    let (mut capacities, mut rounds) = (autopilot.capacity_changes(), autopilot.state_changes());
    while indexed(context, autopilot).is_some_and(|(_, current)| current == index) {
        let is_running = tokio::select! {
            changed = capacities.changed() => changed.is_ok(),
            // The host does not announce changes in what it protects.
            changed = rounds.changed() => changed.is_ok(),
            () = context.stopping.cancelled() => false,
        };
        if !is_running {
            return;
        }
    }
}
