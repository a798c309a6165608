//! The handlers under `/v1/operator/autopilot` that serve the cluster-wide configuration, the health summary, and
//! autopilot's full state with the reasons for its decisions.

use std::fmt::Display;
use std::sync::Arc;

use autopilot::{Autopilot, NodeStatus, Promoter, ServerId, Severity, State};
use axum::http::StatusCode;
use promoter_plugins::Policies;
use serde_json::{Value, json};

use super::{Context, target};
use crate::api::Reason;
use crate::api::autopilot::{AutopilotState, Health, ServerHealth, Upgrade};
use crate::api::capacity::Capacity;
use crate::api::configuration::AutopilotConfiguration;
use crate::api::state::{last_contact, reasons};
use crate::clock::date;
use crate::http::params::Consistency;
use crate::http::{ApiError, Call, Reply};
use crate::settings::{AutopilotSettings, Policy, Versioned};

/// How often an unconditional update is tried when it conflicts with concurrent ones.
const CONFIGURE_ATTEMPTS: usize = 16;

/// Returns the shared configuration.
pub(crate) async fn configuration(context: Arc<Context>, request: Arc<Call>) -> Result<Reply, ApiError> {
    let stale = request.params.consistency()? == Consistency::Stale;
    let stored = context.host.configuration(stale).await?.ok_or_else(|| {
        ApiError::Unavailable(
            "autopilot has no configuration yet: no leader has been elected since bootstrap".to_owned(),
        )
    })?;
    let index = stored.0.modify_index.max(1);
    Ok(context.host.with_freshness(
        Reply::json(&request, &to_api_configuration(stored)).with_header("x-consul-index", index),
    ))
}

pub(super) fn to_api_configuration(
    (settings, policy): (Versioned<AutopilotSettings>, Policy),
) -> AutopilotConfiguration {
    AutopilotConfiguration { policy, ..settings.into() }
}

/// Replaces the configuration. A missing key takes its default, but a missing group of keys stays as it is.
pub(crate) async fn configure(context: Arc<Context>, request: Arc<Call>) -> Result<Reply, ApiError> {
    let cas = request.params.number("cas")?;
    for _ in 0..CONFIGURE_ATTEMPTS {
        let stored = context.host.configuration(false).await?;
        let index = stored.as_ref().map_or(0, |(settings, _)| settings.modify_index);
        let current = stored.map(to_api_configuration).unwrap_or_default();
        let body = requested(&context, &current, &request.body)?;
        let changes = describe_changes(&current, &body);
        let by = request.actor()?;
        // Leaving out `Policy` can clear it, which the client may not expect.
        let clears_policy = body.policy == Policy::default() && body.policy != current.policy;
        let (settings, policy) = validated(body)?;
        changed_promoter(&context, &current, &policy)?;
        let applied = context.host.store_configuration(settings, policy, cas.unwrap_or(index)).await;
        match &applied {
            Ok(true) => context.audit("configured", &by, &changes),
            Err(ApiError::OutcomeUnknown(_)) => {
                context.audit("configured", &by, &format!("outcome unknown: {changes}"));
            }
            _ => {}
        }
        let applied = applied?;
        if applied || cas.is_some() {
            let reply = Reply::json(&request, &applied);
            return Ok(if applied && clears_policy {
                reply.with_header("x-autopilot-cleared", "Policy")
            } else {
                reply
            });
        }
    }
    Err(ApiError::Unavailable(
        "other clients keep changing the configuration; nothing was changed, retry".to_owned(),
    ))
}

/// Returns the configuration that a request asks for. If it changes some fields of a nested promoter setting, the others
/// keep their stored values.
pub(super) fn requested(
    context: &Context,
    current: &AutopilotConfiguration,
    body: &[u8],
) -> Result<AutopilotConfiguration, ApiError> {
    let mut requested = current.updated(body).map_err(invalid_configuration)?;
    for (name, value) in &mut requested.policy.promoter {
        let merged = || {
            let stored = current.policy.promoter.get(name).filter(|it| it.is_object() && *it != value)?;
            let promoter =
                context.host.own_promoter()?.with_settings(&json!({name: stored}).to_string()).ok()?;
            let settings = promoter.with_settings(&json!({name: value}).to_string()).ok()?.settings()?;
            serde_json::from_str::<Value>(&settings).ok()?.get(name).cloned()
        };
        if let Some(merged) = merged() {
            *value = merged;
        }
    }
    Ok(requested)
}

/// Lists the settings that differ, as in `MinQuorum: 0 -> 3`.
fn describe_changes(before: &AutopilotConfiguration, after: &AutopilotConfiguration) -> String {
    let changes: Vec<_> = before.changes_to(after).iter().map(ToString::to_string).collect();
    if changes.is_empty() { "no setting changed".to_owned() } else { changes.join(", ") }
}

pub(super) fn invalid_configuration(error: impl Display) -> ApiError {
    ApiError::BadRequest(format!("Error parsing autopilot config: {error}"))
}

pub(super) fn validated(body: AutopilotConfiguration) -> Result<(AutopilotSettings, Policy), ApiError> {
    let policy = body.policy.clone().unpacked();
    let settings = AutopilotSettings::from(body);
    settings.validate().and_then(|()| policy.validate()).map_err(invalid_configuration)?;
    settings.config().validate().map_err(invalid_configuration)?;
    Ok((settings, policy))
}

/// Returns the host's custom promoter with the settings in `policy`, if they differ from the current ones. Unchanged
/// settings are not validated, so those that an upgrade has made invalid do not block other changes.
pub(super) fn changed_promoter(
    context: &Context,
    current: &AutopilotConfiguration,
    policy: &Policy,
) -> Result<Option<Arc<dyn Promoter>>, ApiError> {
    if policy.promoter == current.policy.promoter {
        return Ok(None);
    }
    let refused = |reason: &dyn Display| {
        invalid_configuration(format!("Policy.Promoter: {reason}; nothing was changed"))
    };
    match context.host.own_promoter() {
        custom if policy.promoter.is_empty() => Ok(custom),
        Some(custom) => {
            let settings = Value::Object(policy.promoter.clone()).to_string();
            custom.with_settings(&settings).map(Some).map_err(|error| refused(&error))
        }
        None => Err(refused(&"this program has no promoter of its own")),
    }
}

/// Returns the local autopilot and its latest state.
fn current_state(context: &Context) -> Result<(Autopilot, Arc<State>), ApiError> {
    let autopilot = context.autopilot()?;
    let state = context.host.state(&autopilot);
    if state.is_empty() {
        return Err(ApiError::Unavailable("autopilot has no state yet; retry in a moment".to_owned()));
    }
    Ok((autopilot, state))
}

/// Returns health for load balancers and dashboards: 429 if anything is unhealthy, or if the requested severity is
/// reached.
pub(crate) async fn health(context: Arc<Context>, request: Arc<Call>) -> Result<Reply, ApiError> {
    let threshold = severity_threshold(&request)?;
    let (autopilot, state) = current_state(&context)?;
    let now = autopilot.now();
    let servers = state.servers.values().map(|server| ServerHealth {
        id: server.id.to_string(),
        name: server.name.to_string(),
        address: server.address.to_string(),
        serf_status: match server.node_status {
            NodeStatus::Unknown => "none".to_owned(),
            known => known.as_str().to_owned(),
        },
        version: server.version.to_string(),
        leader: server.is_leader(),
        last_contact: last_contact(&state, server),
        last_term: server.stats.last_term.0,
        last_index: server.stats.last_index.0,
        healthy: server.health.healthy,
        voter: server.is_voter(),
        stable_since: date(server.health.stable_since, now, true),
        reasons: reasons(&server.health.reasons),
    });
    let body = Health {
        healthy: state.healthy,
        failure_tolerance: state.failure_tolerance,
        servers: servers.collect(),
        locked_out: context.host.locked_out(),
        notes: notes(&context, &autopilot, &state),
        capacity: context.capacity().filter(Capacity::lists_machines),
        oldest_release: context.host.oldest_release(),
    };
    let alarm = threshold.map_or(!state.healthy, |threshold| state.severity >= threshold);
    let status = if alarm { StatusCode::TOO_MANY_REQUESTS } else { StatusCode::OK };
    Ok(Reply::json(&request, &body).with_status(status))
}

/// Returns the requested severity threshold for an error status, if any.
fn severity_threshold(request: &Call) -> Result<Option<Severity>, ApiError> {
    let Some(requested) = request.params.get("severity").filter(|requested| !requested.is_empty()) else {
        return Ok(None);
    };
    let known = [Severity::Informational, Severity::Degraded, Severity::QuorumAtRisk];
    let matching = known.into_iter().find(|severity| severity.as_str() == requested);
    matching.map(Some).ok_or_else(|| {
        let names = known.map(Severity::as_str).join(", ");
        ApiError::BadRequest(format!("Invalid severity: {requested:?} is not one of {names}"))
    })
}

/// Returns autopilot's full state, with the reasons for its decisions.
pub(crate) async fn state(context: Arc<Context>, request: Arc<Call>) -> Result<Reply, ApiError> {
    let (autopilot, state) = current_state(&context)?;
    let rules = context.host.rules();
    let policies = rules.policies();
    let mut body = AutopilotState {
        redundancy_zones: policies
            .zones(&state)
            .into_iter()
            .map(|(name, zone)| (name, zone.into()))
            .collect(),
        upgrade: policies.upgrade(&state).map(|info| Upgrade::new(info, |id| zone_of(&policies, &state, id))),
        notes: notes(&context, &autopilot, &state),
        capacity: context.capacity().filter(Capacity::lists_machines),
        last_backup: context.host.last_backup(),
        ..AutopilotState::new(&state, &autopilot.last_plan(), autopilot.now())
    };
    for server in state.servers.values() {
        if let Some(entry) = body.servers.get_mut(server.id.as_str()) {
            entry.upgrade_version = rules.version(server).unwrap_or_default().to_owned();
            entry.redundancy_zone = rules.zone(server).unwrap_or_default().to_owned();
        }
    }
    let names = target::names(&context);
    names.in_reasons(body.decisions.iter_mut().map(|decision| &mut decision.reason));
    names.in_reasons(body.servers.values_mut().filter_map(|server| server.blocked_by.as_mut()));
    Ok(Reply::json(&request, &body))
}

/// Returns a member's zone, if zones are used.
fn zone_of(policies: &Policies, state: &State, id: &ServerId) -> Option<String> {
    policies.zones.as_ref()?.zone(state.server(id)?).map(str::to_owned)
}

/// Returns what needs an operator's attention, most urgent first.
pub(super) fn notes(context: &Context, autopilot: &Autopilot, state: &State) -> Vec<Reason> {
    let mut notes = context.host.findings(autopilot);
    // Only this finding quotes a reason. The others have names already, and ids where a remedy needs them.
    for note in notes.iter_mut().filter(|note| note.code == "low-tolerance") {
        note.text = target::names(context).in_text(&note.text);
    }
    notes.extend(context.host.notes(state));
    notes.extend(context.host.rules().warnings(state).iter().map(|(code, text)| Reason::new(code, text)));
    notes
}
