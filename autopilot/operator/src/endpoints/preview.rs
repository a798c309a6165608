//! `PUT /v1/operator/autopilot/preview`: a dry run of a configuration change.
//!
//! It is not a parameter of the configuration endpoint, because an older leader would ignore that and store the change.
//!
//! The dry run uses the promoter that the change would put in force: the one that the [`Rules`] describe, or the host's
//! own.

use std::sync::Arc;

use autopilot::Promoter;

use super::Context;
use super::state::{changed_promoter, requested, to_api_configuration, validated};
use crate::api::Reason;
use crate::api::autopilot::Preview;
use crate::http::{ApiError, Call, Reply};
use crate::notes;
use crate::settings::{ByRules, PromoterKind, Rules};

pub(crate) async fn preview(context: Arc<Context>, request: Arc<Call>) -> Result<Reply, ApiError> {
    let current = context.host.configuration(false).await?.map(to_api_configuration).unwrap_or_default();
    let proposed = requested(&context, &current, &request.body)?;
    let changes = current.changes_to(&proposed);
    let (settings, policy) = validated(proposed)?;
    // Whether the proposed configuration sets any voter selection rule, apart from the choice of promoter.
    let sets_rules =
        Rules::new(settings.clone(), policy.built_in_rules(), PromoterKind::default()) != Rules::default();
    let custom_promoter = changed_promoter(&context, &current, &policy)?.map(ByRules::custom);
    let capacity = policy.capacity();
    let (config, rules) = context.host.candidate(settings, policy);
    let promoter = rules
        .clone()
        .map(Rules::promoter)
        .or(custom_promoter)
        .map(|promoter| Arc::new(promoter) as Arc<dyn Promoter>);
    let autopilot = context.autopilot()?;
    let autopilot::plan::Preview { proposal, state, capacity, .. } =
        autopilot.preview_with_capacity(config, promoter, capacity).await?;
    let capacity = crate::capacity::for_clients(&capacity, &*context.host, &autopilot);

    let rule_warnings = rules.iter().flat_map(|rules| rules.warnings(&state));
    let mut warnings: Vec<_> = rule_warnings.map(|(code, text)| Reason::new(code, &text)).collect();
    let (before, after) = (proposal.failure_tolerance, state.failure_tolerance);
    if after < before {
        warnings.push(Reason::new(
            notes::TOLERANCE_DROPS,
            &format!("the failure tolerance drops from {before} to {after}"),
        ));
    }
    let current = autopilot.state();
    let is_healthy_now = |id| current.server(id).is_some_and(|server| server.health.healthy);
    for server in state.servers.values().filter(|server| is_healthy_now(&server.id)) {
        if let Some(reason) = server.health.reasons.first() {
            let name = server.label();
            warnings
                .push(Reason::new(notes::BECOMES_UNHEALTHY, &format!("{name} would be unhealthy: {reason}")));
        }
    }
    if sets_rules && rules.is_none() {
        warnings.push(Reason::new(
            notes::POLICY_IGNORED,
            &"this program has its own promoter, so policies have no effect",
        ));
    }
    if autopilot.last_overrides().paused.is_some() {
        warnings.push(Reason::new(notes::PAUSED, &"autopilot is paused, and takes no step until it resumes"));
    }
    let voters = state.voters.iter().map(ToString::to_string).collect();
    let named = current.servers.values().filter(|server| !server.name.is_empty());
    let names = named.map(|server| (server.id.to_string(), server.name.to_string())).collect();
    let leader = state.leader.map(|id| id.to_string()).unwrap_or_default();
    Ok(Reply::json(
        &request,
        &Preview {
            changes,
            plan: proposal,
            voters,
            leader,
            failure_tolerance: after,
            warnings,
            names,
            capacity,
        },
    ))
}
