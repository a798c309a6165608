//! `/v1/operator/autopilot`: the shared configuration, health and the whole state with its reasons.

use std::collections::BTreeSet;
use std::sync::Arc;

use autopilot::{Autopilot, NodeStatus, ServerId, Severity, State};
use axum::http::StatusCode;
use promoter_plugins::Policies;
use serde_json::{Map, Value, json};

use super::target;
use crate::api::Reason;
use crate::api::autopilot::{AutopilotState, Health, ServerHealth, Upgrade};
use crate::api::configuration::AutopilotConfiguration;
use crate::app::{App, replicate};
use crate::autopilot::policy::Rules;
use crate::autopilot::reported;
use crate::clock::date;
use crate::duration::GoDuration;
use crate::http::call::{Call, Reply};
use crate::http::error::ApiError;
use crate::http::params::Consistency;
use crate::http::read::with_freshness;
use crate::kv::command::set_autopilot;
use crate::kv::{AutopilotSettings, Outcome};
use crate::lock::watch;
use crate::membership::{earlier_version, many_voters};

/// How often an unconditional update is tried when concurrent updates overtake it.
const CONFIGURE_ATTEMPTS: usize = 16;

/// The configuration that all servers share.
pub(crate) async fn configuration(app: Arc<App>, call: Arc<Call>) -> Result<Reply, ApiError> {
    if call.params.consistency()? != Consistency::Stale {
        app.raft.linearizable_read().await?;
    }
    let stored = app.store.autopilot().ok_or_else(|| {
        ApiError::NotNow(
            "autopilot has no configuration yet: no leader has been elected since the cluster was formed"
                .to_owned(),
        )
    })?;
    let index = stored.modify_index.max(1);
    let mut body = AutopilotConfiguration::from(stored);
    body.policy = app.store.policy().map(|policy| (*policy).clone()).unwrap_or_default();
    Ok(with_freshness(&app, Reply::json(&call, &body).with_header("x-consul-index", index)))
}

/// Replaces the configuration. A missing key takes its default, but a missing group stays as it is.
pub(crate) async fn configure(app: Arc<App>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let cas = call.params.number("cas")?;
    for _ in 0..CONFIGURE_ATTEMPTS {
        app.raft.linearizable_read().await?;
        let stored = app.store.autopilot();
        let index = stored.as_ref().map_or(0, |stored| stored.modify_index);
        let mut current = stored.map(AutopilotConfiguration::from).unwrap_or_default();
        current.policy = app.store.policy().map(|policy| (*policy).clone()).unwrap_or_default();
        let body = current
            .updated(&call.body)
            .map_err(|error| ApiError::Bad(format!("Error parsing autopilot config: {error}")))?;
        let (changes, by) = (describe_changes(&current, &body), target::actor(&call)?);
        let applied = store(&app, body, cas.unwrap_or(index)).await;
        match &applied {
            Ok(true) => app.events.note_change(&app.raft, "configured", &by, &changes),
            Err(ApiError::Unknown(_)) => {
                app.events.note_change(&app.raft, "configured", &by, &format!("outcome unknown: {changes}"));
            }
            _ => {}
        }
        let applied = applied?;
        if applied || cas.is_some() {
            return Ok(Reply::json(&call, &applied));
        }
    }
    Err(ApiError::NotNow(
        "other clients keep changing the configuration; nothing was changed, retry".to_owned(),
    ))
}

/// Lists the settings that differ, as in `MinQuorum: 0 -> 3`.
fn describe_changes(before: &AutopilotConfiguration, after: &AutopilotConfiguration) -> String {
    fn compare(path: &str, before: &Value, after: &Value, changes: &mut Vec<String>) {
        let keys: BTreeSet<&String> =
            [before, after].into_iter().filter_map(Value::as_object).flat_map(Map::keys).collect();
        if keys.is_empty() && before != after {
            changes.push(format!("{}: {before} -> {after}", path.trim_start_matches('.')));
        }
        for key in keys.into_iter().filter(|key| !["CreateIndex", "ModifyIndex"].contains(&key.as_str())) {
            compare(&format!("{path}.{key}"), &before[key], &after[key], changes);
        }
    }
    let mut changes = Vec::new();
    compare("", &json!(before), &json!(after), &mut changes);
    if changes.is_empty() { "no setting changed".to_owned() } else { changes.join(", ") }
}

/// Validates the configuration and stores it if the current one has this index.
async fn store(app: &App, body: AutopilotConfiguration, index: u64) -> Result<bool, ApiError> {
    let policy = body.policy.clone().unpacked();
    let settings = AutopilotSettings::from(body);
    let valid = settings.validate().and_then(|()| policy.validate());
    valid.map_err(|error| ApiError::Bad(format!("Error parsing autopilot config: {error}")))?;
    settings
        .config()
        .validate()
        .map_err(|error| ApiError::Bad(format!("Error parsing autopilot config: {error}")))?;
    if !policy.is_default()
        && app.store.policy().is_none()
        && let Some(obstacle) = earlier_version::in_the_way(app)
    {
        return Err(ApiError::Stale(obstacle));
    }
    let command = set_autopilot(settings, &policy, Some(index));
    let outcome = Outcome::decode(&replicate(&app.raft, command).await?);
    Ok(outcome == Outcome::Applied)
}

/// The newest state of the autopilot that runs here.
fn current(app: &App) -> Result<(Autopilot, Arc<State>), ApiError> {
    let autopilot = app.supervisor.current().ok_or(ApiError::NoLeader)?;
    let state = reported::state(app, &autopilot);
    if state.is_empty() {
        return Err(ApiError::NotNow("autopilot has no state yet; retry in a moment".to_owned()));
    }
    Ok((autopilot, state))
}

/// Health for load balancers and dashboards: 429 when anything is unhealthy, or only from the severity on that the
/// request names.
pub(crate) async fn health(app: Arc<App>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let alarming = alarming(&call)?;
    let (autopilot, state) = current(&app)?;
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
        last_contact: GoDuration(server.stats.last_contact.unwrap_or_default()),
        last_term: server.stats.last_term.0,
        last_index: server.stats.last_index.0,
        healthy: server.health.healthy,
        voter: server.is_voter(),
        stable_since: date(server.health.stable_since, now, true),
    });
    let body = Health {
        healthy: state.healthy,
        failure_tolerance: state.failure_tolerance,
        servers: servers.collect(),
        locked_out: app.outside.lock().clone(),
        notes: notes(&app, &state),
    };
    let alarm = alarming.map_or(!state.healthy, |least| state.severity >= least);
    let status = if alarm { StatusCode::TOO_MANY_REQUESTS } else { StatusCode::OK };
    Ok(Reply::json(&call, &body).with_status(status))
}

/// From which severity on the status is to say that something is wrong, if the request names one.
fn alarming(call: &Call) -> Result<Option<Severity>, ApiError> {
    let Some(asked) = call.params.get("severity").filter(|asked| !asked.is_empty()) else { return Ok(None) };
    let known = [Severity::Informational, Severity::Degraded, Severity::QuorumAtRisk];
    let named = known.into_iter().find(|severity| severity.as_str() == asked);
    named.map(Some).ok_or_else(|| {
        let names = known.map(Severity::as_str).join(", ");
        ApiError::Bad(format!("Invalid severity: {asked:?} is none of {names}"))
    })
}

/// Everything that autopilot knows, and why it did or did not act.
pub(crate) async fn state(app: Arc<App>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let (autopilot, state) = current(&app)?;
    let rules = rules(&app);
    let policies = rules.policies();
    let mut body = AutopilotState {
        redundancy_zones: policies.zones(&state).into_iter().map(|(name, it)| (name, it.into())).collect(),
        upgrade: policies.upgrade(&state).map(|info| Upgrade::new(info, |id| zone_of(&policies, &state, id))),
        notes: notes(&app, &state),
        ..AutopilotState::new(&state, &autopilot.last_plan(), autopilot.now())
    };
    for server in state.servers.values() {
        if let Some(shown) = body.servers.get_mut(server.id.as_str()) {
            shown.upgrade_version = rules.version(server).unwrap_or_default().to_owned();
            shown.redundancy_zone = rules.zone(server).unwrap_or_default().to_owned();
        }
    }
    Ok(Reply::json(&call, &body))
}

/// What decides who votes.
fn rules(app: &App) -> Rules {
    Rules::in_force(&app.store, app.config.promoter)
}

/// The zone of a member, where there are zones.
fn zone_of(policies: &Policies, state: &State, id: &ServerId) -> Option<String> {
    policies.zones.as_ref()?.zone(state.server(id)?).map(str::to_owned)
}

/// Returns what needs an operator's attention, most urgent first.
fn notes(app: &App, state: &State) -> Vec<Reason> {
    let many = many_voters::note(state.voters.len()).map(|text| Reason::new("many-voters", &text));
    let fewer = app.shrunk.lock().clone().map(|text| Reason::new("fewer-voters", &text));
    let warnings = rules(app).warnings(state);
    let warnings = warnings.iter().map(|(code, text)| Reason::new(code, text));
    let ends = watch::notes(app).into_iter().map(|text| Reason::new("certificate-ends", &text));
    let findings = reported::findings(app).into_iter().map(|it| Reason::new(&it.code, &it.text));
    let weaker: Vec<_> =
        app.lock.weaker.lock().iter().map(|text| Reason::new("less-secured", text)).collect();
    findings.chain(weaker).chain(many).chain(fewer).chain(warnings).chain(ends).collect()
}
