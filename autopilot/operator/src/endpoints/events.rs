//! `GET /v1/agent/autopilot/events`.

use std::sync::Arc;

use super::Context;
use crate::http::{ApiError, Call, Reply};

/// Returns the leader's events after `index`. `wait` blocks until there are any; `audit` selects changes, attempts and
/// overrides.
pub(crate) async fn events(context: Arc<Context>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let after = call.params.number("index")?.unwrap_or(0);
    let audit = call.params.flag("audit");
    if let Ok(autopilot) = context.autopilot() {
        context.events.inherit(&autopilot);
    }
    let look = || context.events.after(after, audit);
    let Some(wait) = call.params.wait()? else {
        return Ok(Reply::json(&call, &look()));
    };
    let _place = context.waiting.try_acquire().map_err(|_| {
        ApiError::Busy("too many blocking queries; retry later or use another server".to_owned())
    })?;
    let mut news = context.events.watch();
    let mut leaders = context.host.runs();
    // Ignore earlier leader changes.
    leaders.mark_unchanged();
    let come = async {
        while look().is_empty() {
            tokio::select! {
                changed = news.changed() => if changed.is_err() { return },
                // The leader changed; the client's next request finds the new one.
                _ = leaders.changed() => return,
                () = context.stopping.cancelled() => return,
            }
        }
    };
    // A timeout yields an empty response.
    let _ = tokio::time::timeout(wait, come).await;
    Ok(Reply::json(&call, &look()))
}
