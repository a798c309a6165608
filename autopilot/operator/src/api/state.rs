//! Converts autopilot's state to its API form.

use std::time::Duration;

use autopilot::health::NodeType;
use autopilot::plan::Plan;
use autopilot::{HealthReason, State, Time};

use super::Reason;
use super::autopilot::{AutopilotState, Decision, Domain, DomainTolerance, ServerState};
use crate::clock::date;
use crate::duration::GoDuration;

impl AutopilotState {
    /// Converts the state. The operator warnings and the zone and upgrade information are left empty.
    pub fn new(state: &State, plan: &Plan, now: Time) -> Self {
        let decisions = plan.decisions.iter().map(|decision| Decision {
            server: decision.server.to_string(),
            action: decision.action.to_string(),
            verdict: decision.verdict.to_string(),
            reason: Reason::new(decision.reason.code(), &decision.reason),
        });
        let replicas = state.servers.values().filter(|server| server.node_type == NodeType::READ_REPLICA);
        Self {
            healthy: state.healthy,
            failure_tolerance: state.failure_tolerance,
            optimistic_failure_tolerance: state.optimistic_failure_tolerance,
            servers: state
                .servers
                .iter()
                .map(|(id, server)| (id.to_string(), server_state(state, server, now)))
                .collect(),
            leader: state.leader.as_ref().map_or_else(String::new, ToString::to_string),
            voters: state.voters.iter().map(ToString::to_string).collect(),
            read_replicas: replicas.map(|server| server.id.to_string()).collect(),
            domain_tolerance: state.domain_tolerance.as_ref().map(domain_tolerance),
            severity: state.severity.as_str().to_owned(),
            quorum: state.quorum,
            promoter: state.promoter.clone(),
            configuration_index: state.configuration_index.0,
            decisions: decisions.collect(),
            ..Self::default()
        }
    }
}

fn domain_tolerance(tolerance: &autopilot::health::DomainTolerance) -> DomainTolerance {
    let domain = |domain: &autopilot::health::DomainState| Domain {
        voters: domain.voters,
        healthy_voters: domain.healthy_voters,
        standbys: domain.standbys,
        expendable: domain.expendable,
    };
    DomainTolerance {
        worst: tolerance.worst,
        best: tolerance.best,
        domains: tolerance.domains.iter().map(|(name, state)| (name.clone(), domain(state))).collect(),
    }
}

pub(crate) fn reasons(reasons: &[HealthReason]) -> Vec<Reason> {
    reasons.iter().map(|reason| Reason::new(reason.code(), reason)).collect()
}

/// Returns how long a server has been silent. A new leader has never heard from a server that died before its election,
/// so it counts from when the server became unhealthy.
pub(crate) fn last_contact(state: &State, server: &autopilot::ServerState) -> GoDuration {
    GoDuration(match server.stats.last_contact {
        Some(contact) => contact.saturating_add(state.at.since(server.stats_at.unwrap_or(state.at))),
        None if server.health.healthy => Duration::ZERO,
        None => state.at.since(server.health.stable_since),
    })
}

fn server_state(state: &State, server: &autopilot::ServerState, now: Time) -> ServerState {
    let healthy = server.health.healthy;
    let stable_for = now.since(server.health.stable_since);
    ServerState {
        id: server.id.to_string(),
        name: server.name.to_string(),
        address: server.address.to_string(),
        node_status: server.node_status.as_str().to_owned(),
        version: server.version.to_string(),
        last_contact: last_contact(state, server),
        last_term: server.stats.last_term.0,
        last_index: server.stats.last_index.0,
        healthy,
        stable_since: date(server.health.stable_since, now, false),
        upgrade_version: String::new(),
        redundancy_zone: String::new(),
        read_replica: server.node_type == NodeType::READ_REPLICA,
        status: server.raft_state.as_str().to_owned(),
        meta: (*server.meta).clone(),
        node_type: server.node_type.to_string(),
        sync_time: server.latency().sync_time.map(GoDuration),
        round_trip: server.latency().round_trip.map(GoDuration),
        outlier: server.is_outlier(),
        stable_for: healthy.then(|| GoDuration::of_millis(stable_for)),
        joining_for: server.joining_for(now).map(GoDuration::of_millis),
        reasons: reasons(&server.health.reasons),
        doubts: reasons(&server.health.doubts),
        blocked_by: server.blocked_by.as_ref().map(|blocked| Reason::new(blocked.code(), blocked)),
    }
}
