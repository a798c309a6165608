//! Tracks problems that the per-server health checks do not cover, and reports them to the operator as [`Finding`]s:
//! alarms of the Raft implementation, an unfinished joint configuration, and slow disks. A disk counts as slow if it is
//! late to persist a [`Probe`].

use std::collections::BTreeSet;
use std::time::Duration;

use raft_types::{LogIndex, ServerId, Time};

use super::low_tolerance;
use crate::core::safety::probe::Probe;
use crate::model::duration_text::short;
use crate::model::{ClusterView, Config, Finding, HealthReason, Plan, Reason, ServerState, Severity, State};
use crate::notes;

/// The known alarms and slow disks. The driver updates it in each round and after each probe.
#[derive(Clone, Debug, Default)]
pub struct Conditions {
    alarms: Vec<Finding>,
    /// The joint configuration in force, and when it was first seen.
    joint: Option<(LogIndex, Time)>,
    slow: BTreeSet<ServerId>,
}

impl Conditions {
    /// Records the latest view and alarms of the Raft implementation.
    pub fn observe(&mut self, now: Time, view: &ClusterView, alarms: Vec<Finding>) {
        self.alarms = alarms;
        self.slow.retain(|id| view.configuration.server(id).is_some());
        let index = view.configuration_index;
        let same = self.joint.filter(|(joint_index, _)| *joint_index == index);
        self.joint = view.configuration.is_joint().then(|| same.unwrap_or((index, now)));
        if self.joint_for(now) >= Config::STALL_TIMEOUT_MIN {
            let text = format!(
                "the membership change at index {index} is unfinished, so writes need a quorum of both the old \
                 and the new voters; bring back any voter that is down"
            );
            self.alarms.push(Finding::new(notes::JOINT_CONFIGURATION, text));
        }
    }

    /// Records which servers a probe found slow or fast.
    pub fn probed(&mut self, probe: &Probe, state: &State) {
        for id in state.servers.keys() {
            match probe.is_slow(id) {
                Some(true) => self.slow.insert(id.clone()),
                Some(false) => self.slow.remove(id),
                None => continue,
            };
        }
    }

    /// Returns how long the same joint configuration has been in force; zero without one.
    #[must_use]
    pub fn joint_for(&self, now: Time) -> Duration {
        self.joint.map_or(Duration::ZERO, |(_, since)| now.since(since))
    }

    /// Returns the first alarm, as the reason for a refusal.
    #[must_use]
    pub fn alarm(&self) -> Option<Reason> {
        self.alarms.first().map(|alarm| Reason::Alarm { alarm: alarm.code.clone(), text: alarm.text.clone() })
    }

    /// Marks the cluster unhealthy while there is an alarm.
    pub fn apply(&self, state: &mut State) {
        if self.alarms.is_empty() {
            return;
        }
        state.healthy = false;
        state.severity = Severity::QuorumAtRisk;
        state.failure_tolerance = 0;
        state.optimistic_failure_tolerance = 0;
        if let Some(tolerance) = &mut state.domain_tolerance {
            tolerance.worst = 0;
            tolerance.best = 0;
            tolerance.domains.values_mut().for_each(|domain| domain.expendable = false);
        }
    }

    /// Returns the alarms, or else the causes of a low failure tolerance, followed by the slow disks, distant
    /// servers and problems with the promoter.
    #[must_use]
    pub fn findings(&self, state: &State, plan: &Plan) -> Vec<Finding> {
        let mut findings = match self.alarms.is_empty() {
            true => low_tolerance::findings(state, plan),
            false => self.alarms.clone(),
        };
        let is_unmeasured = |it: &ServerState| it.health.reasons.contains(&HealthReason::OnFollower);
        if let Some(leader) = state.leader.as_ref().filter(|_| state.servers.values().any(is_unmeasured)) {
            let leader = state.server(leader).map_or(leader.as_str(), ServerState::label);
            let text =
                format!("health is unknown, because this server is a follower; ask the leader, {leader}");
            findings.push(Finding::new(notes::HEALTH_UNKNOWN, text));
        }
        let slow = self.slow.iter().filter_map(|id| state.server(id));
        for server in slow.filter(|server| !server.is_down()) {
            let name = server.label();
            let limit = short(Probe::SLOW);
            let text =
                format!("{name} is slow: it took more than {limit} to persist an entry; check its disk");
            findings.push(Finding::new(notes::SLOW_DISK, text).about(server.id.clone()));
        }
        findings.extend(state.servers.values().filter_map(too_distant));
        findings.extend(plan.promoter_fault(state).map(|fault| {
            let text = format!(
                "promoter {} is faulty, so failed voters may not be replaced: {fault}",
                state.promoter
            );
            Finding::new(notes::PROMOTER_FAULT, text)
        }));
        findings.extend(too_few_eligible(state, plan));
        findings
    }
}

/// Describes the conflict if an idle server would fail its health check between two heartbeats.
#[cfg(feature = "tokio")]
pub(crate) fn heartbeat_conflict(heartbeat_interval: Duration, config: &Config) -> Option<String> {
    (heartbeat_interval > config.last_contact_threshold).then(|| {
        format!(
            "heartbeat_interval ({}) is above last_contact_threshold ({}), so running servers count as unhealthy, and failed \
             voters may not be replaced; set last_contact_threshold to {} or more",
            short(heartbeat_interval),
            short(config.last_contact_threshold),
            short(heartbeat_interval.saturating_mul(2)),
        )
    })
}

/// Reports the ineligible servers that keep their votes, unless a replacement is on its way.
fn too_few_eligible(state: &State, plan: &Plan) -> Option<Finding> {
    let kept = || plan.decisions.iter().filter(|it| matches!(it.reason, Reason::TooFewEligible { .. }));
    let reason = &kept().next()?.reason;
    let mut waits = state.servers.values().filter_map(|server| server.blocked_by.as_ref());
    if waits.any(|it| matches!(it.reason, Reason::Probation { .. } | Reason::NextRound)) {
        return None;
    }
    let names: Vec<_> = kept().filter_map(|it| Some(state.server(&it.server)?.label())).collect();
    let text = format!(
        "not demoting {}: {reason}; add eligible servers, relax the rule, or drain these voters",
        names.join(", ")
    );
    Some(Finding::new(notes::TOO_FEW_ELIGIBLE, text))
}

/// Reports a server that responds steadily, but whose round trip is too long for `last_contact_threshold`.
fn too_distant(server: &ServerState) -> Option<Finding> {
    let (last_contact, limit) = server.health.reasons.iter().find_map(|reason| match reason {
        HealthReason::LastContact { last_contact, limit } => Some((*last_contact, *limit)),
        _ => None,
    })?;
    let margin = Config::default().last_contact_threshold;
    let round_trip =
        server.latency().round_trip.filter(|time| *time > limit / 2 && last_contact <= *time + margin)?;
    let name = server.label();
    let needed = short(round_trip * 2 + margin);
    let text = format!(
        "{name} responds, but counts as unhealthy because its round trip is {}; set last_contact_threshold to {needed} or more",
        short(round_trip)
    );
    Some(Finding::new(notes::DISTANT_SERVER, text).about(server.id.clone()))
}
