//! `GET /v1/agent/autopilot/events`.

use std::sync::Arc;

use super::{Context, target};
use crate::http::{ApiError, Call, Reply};

/// Returns the leader's events after `index`. `wait` blocks until there are any. `audit` selects the audit log.
pub(crate) async fn events(context: Arc<Context>, request: Arc<Call>) -> Result<Reply, ApiError> {
    let after = request.params.number("index")?.unwrap_or(0);
    let audit = request.params.flag("audit");
    if let Ok(autopilot) = context.autopilot() {
        context.events.import_audit_log(&autopilot);
    }
    let new_events = || context.events.after(after, audit);
    let reply = || {
        let (mut events, names) = (new_events(), target::names(&context));
        for event in &mut events {
            event.text = names.in_text(&event.text);
        }
        Ok(Reply::json(&request, &events))
    };
    let Some(wait) = request.params.wait()? else { return reply() };
    let _permit = context.blocking_permit()?;
    let mut last_index = context.events.watch();
    let mut autopilot_changes = context.host.runs();
    // Ignore earlier leader changes.
    autopilot_changes.mark_unchanged();
    let wait_for_events = async {
        while new_events().is_empty() {
            tokio::select! {
                changed = last_index.changed() => if changed.is_err() { return },
                // The leader changed; the client's next request finds the new one.
                _ = autopilot_changes.changed() => return,
                () = context.stopping.cancelled() => return,
            }
        }
    };
    // A timeout yields an empty response.
    let _ = tokio::time::timeout(wait, wait_for_events).await;
    reply()
}
