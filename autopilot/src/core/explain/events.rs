//! Derives events by comparing a round with the previous one: health changes, completed drains, refused steps, and the
//! start of a suspension.

use raft_types::ServerId;
use serde::{Deserialize, Serialize};

use crate::core::input::inputs::Inputs;
use crate::core::input::reuse::Cursor;
use crate::core::reconcile::drain;
use crate::core::update::suspension;
use crate::model::{Decision, EventKind, History, Plan, Reason, Refusal, ServerState, State, Verdict};

/// An event detected by a round.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the remaining fields are self-explanatory")]
pub struct RoundEvent {
    pub what: EventKind,
    /// The affected server.
    pub server: ServerId,
    pub reason: Reason,
}

/// Compares this round with the previous one, and records in `history` which events were reported.
pub(crate) fn events(inputs: &Inputs, state: &State, plan: &Plan, history: &mut History) -> Vec<RoundEvent> {
    let mut previous = Cursor::new(&inputs.history.servers);
    let health_changed = |server: &&ServerState| {
        previous.find(&server.id).is_some_and(|previous| previous.healthy != server.health.healthy)
    };
    let mut events: Vec<RoundEvent> =
        state.servers.values().filter(health_changed).map(health_change).collect();
    let suspended = |history: &History| suspension::reason(history.suspended, inputs.now);
    if let (None, Some(reason)) = (suspended(&inputs.history), suspended(history)) {
        let server = state.leader.clone().unwrap_or_else(|| inputs.view.id.clone());
        events.push(RoundEvent { what: EventKind::Suspended, server, reason });
    }
    let is_done = |id: &&ServerId| drain::is_drained(state, id) && !state.is_empty();
    let drained: Vec<ServerId> = inputs.overrides.drained.keys().filter(is_done).cloned().collect();
    history.drained = match *inputs.history.drained == drained {
        true => inputs.history.drained.clone(),
        false => drained.into(),
    };
    for server in history.drained.iter().filter(|id| !inputs.history.drained.contains(id)) {
        events.push(RoundEvent {
            what: EventKind::DrainDone,
            server: server.clone(),
            reason: Reason::DrainDone,
        });
    }
    refusals(inputs, plan, history, &mut events);
    events
}

fn health_change(server: &ServerState) -> RoundEvent {
    let (what, reason) = match server.health.reasons.first() {
        None => (EventKind::BecameHealthy, Reason::Healthy),
        Some(reason) => (EventKind::BecameUnhealthy, Reason::Health(reason.clone())),
    };
    RoundEvent { what, server: server.id.clone(), reason }
}

/// Reports each refusal once, and again if its reason changes.
fn refusals(inputs: &Inputs, plan: &Plan, history: &mut History, events: &mut Vec<RoundEvent>) {
    let mut refused = Vec::new();
    for Decision { server, action, reason, .. } in
        plan.decisions.iter().filter(|it| it.verdict == Verdict::Refused)
    {
        let refusal = Refusal { server: server.clone(), action: *action, code: reason.code().to_owned() };
        if inputs.history.refused.binary_search(&refusal).is_err() {
            events.push(RoundEvent {
                what: EventKind::Refused,
                server: server.clone(),
                reason: reason.clone(),
            });
        }
        refused.push(refusal);
    }
    refused.sort_unstable();
    refused.dedup();
    history.refused = refused;
}
