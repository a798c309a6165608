//! Everything that leaves the task: the values that handles read, events, and the audit log.

use std::sync::Arc;

use raft_types::ServerId;
use tokio::sync::watch;

use super::event_log::EventLog;
use crate::driver::calls::external::ExternalCalls;
use crate::driver::calls::faults::Faults;
use crate::driver::handle::autopilot::{Shared, Status};
use crate::model::one_line::OneLine;
use crate::model::{
    Actor, AuditEntry, Capacity, Event, EventKind, Finding, Overrides, Plan, Reason, State, Verdict,
};
use crate::telemetry::Telemetry;

/// The values that the task publishes to handles. Cleared when the task exits, even by a panic.
#[derive(Debug)]
pub(crate) struct Published {
    pub(crate) state: watch::Sender<Arc<State>>,
    pub(crate) plan: watch::Sender<Arc<Plan>>,
    pub(crate) status: watch::Sender<Status>,
    pub(crate) overrides: watch::Sender<Arc<Overrides>>,
    pub(crate) findings: watch::Sender<Arc<[Finding]>>,
    pub(crate) capacity: watch::Sender<Option<Arc<Capacity>>>,
}

impl Published {
    pub(crate) fn new() -> Self {
        Self {
            state: watch::Sender::new(Arc::default()),
            plan: watch::Sender::new(Arc::default()),
            status: watch::Sender::new(Status::Running),
            overrides: watch::Sender::new(Arc::default()),
            findings: watch::Sender::new(Arc::default()),
            capacity: watch::Sender::new(None),
        }
    }

    pub(crate) fn clear(&self) {
        self.state.send_replace(Arc::default());
        self.plan.send_replace(Arc::default());
        self.findings.send_replace(Arc::default());
        self.set_capacity(None);
    }

    /// Wakes the subscribers only if the value has changed.
    pub(crate) fn set_capacity(&self, capacity: Option<Capacity>) {
        if self.capacity.borrow().as_deref() != capacity.as_ref() {
            self.capacity.send_replace(capacity.map(Arc::new));
        }
    }
}

impl Drop for Published {
    fn drop(&mut self) {
        self.clear();
        self.overrides.send_replace(Arc::default());
        self.status.send_replace(Status::NotRunning);
    }
}

pub(crate) struct Publisher {
    shared: Arc<Shared>,
    pub(crate) published: Published,
    pub(crate) event_log: EventLog,
    /// The findings of the last round, without those about failed calls to the application.
    pub(crate) cluster_findings: Vec<Finding>,
    telemetry: Option<Telemetry>,
    /// Whether the application has yet to be notified of the latest state.
    notify_pending: bool,
}

impl Publisher {
    pub(crate) fn new(shared: Arc<Shared>, published: Published, telemetry: Option<Telemetry>) -> Self {
        Self {
            shared,
            published,
            event_log: EventLog::default(),
            cluster_findings: Vec::new(),
            telemetry,
            notify_pending: false,
        }
    }

    /// Publishes the result of a round, and returns the previous state.
    pub(crate) fn publish_round(&mut self, state: State, plan: Arc<Plan>) -> Arc<State> {
        self.notify_pending = true;
        if let Some(telemetry) = &self.telemetry {
            telemetry.report_state(Some(&state));
        }
        // Publish the plan first, so that a subscriber to the state sees the matching plan.
        self.published.plan.send_replace(plan);
        self.published.state.send_replace(Arc::new(state))
    }

    /// Marks the step of the published plan as deferred, with the reason.
    pub(crate) fn defer_step(&self, reason: &Reason) {
        self.published.plan.send_modify(|published| {
            let plan = Arc::make_mut(published);
            plan.step = None;
            let chosen = plan.decisions.iter_mut().filter(|decision| decision.verdict == Verdict::Chosen);
            chosen.for_each(|decision| {
                decision.verdict = Verdict::Deferred;
                decision.reason = reason.clone();
            });
        });
    }

    /// Publishes the findings and logs the new ones.
    pub(crate) fn publish_findings(&self, faults: &Faults) {
        let findings: Arc<[Finding]> =
            self.cluster_findings.iter().cloned().chain(faults.findings()).collect();
        let previous = self.published.findings.send_replace(findings.clone());
        for finding in findings.iter() {
            if !previous.iter().any(|old| old.code == finding.code && old.server == finding.server) {
                tracing::warn!(code = finding.code, "{}", OneLine(finding));
            }
        }
    }

    pub(crate) fn publish_overrides(&self, overrides: &Overrides) {
        let published = self.published.overrides.borrow().clone();
        if *published != *overrides {
            self.published.overrides.send_replace(Arc::new(overrides.clone()));
        }
    }

    /// If there is a new state, sends it and the pending events to the application.
    pub(crate) async fn notify_application(&mut self, external: &ExternalCalls) {
        if std::mem::take(&mut self.notify_pending) {
            let state = self.shared.state.borrow().clone();
            external.notify(state, self.event_log.take_undelivered()).await;
        }
    }

    /// Clears the published state, and tells the application.
    pub(crate) async fn close(&mut self, external: &ExternalCalls) {
        self.published.clear();
        if let Some(telemetry) = &self.telemetry {
            telemetry.report_state(None);
        }
        external.notify(Arc::default(), self.event_log.take_undelivered()).await;
    }

    /// Emits an event with autopilot as the actor.
    pub(crate) fn emit(&mut self, what: EventKind, server: ServerId, reason: Reason) {
        self.emit_event(self.new_event(what, server, reason));
    }

    pub(crate) fn emit_as(&mut self, by: &Actor, what: EventKind, server: ServerId, reason: Reason) {
        self.emit_event(Event { actor: by.clone(), ..self.new_event(what, server, reason) });
    }

    /// Creates an event with autopilot as the actor and without a configuration index.
    pub(crate) fn new_event(&self, what: EventKind, server: ServerId, reason: Reason) -> Event {
        Event {
            sequence: 0,
            at: self.shared.now(),
            term: self.shared.term(),
            actor: Actor::AUTOPILOT,
            what,
            server,
            reason,
            decided_on: None,
            index: None,
            inputs: None,
        }
    }

    /// Assigns the next sequence number, and logs and publishes the event. Callers do not log it again.
    pub(crate) fn emit_event(&mut self, event: Event) {
        self.event_log.sequence += 1;
        let event = Event { sequence: self.event_log.sequence, ..event };
        let Event { what, server, actor, reason, .. } = &event;
        let (server, actor, reason) = (OneLine(server), OneLine(actor), OneLine(reason));
        if *what == EventKind::Failed {
            tracing::warn!(%what, %server, by = %actor, %reason, "autopilot");
        } else {
            tracing::info!(%what, %server, by = %actor, %reason, "autopilot");
        }
        if let Some(telemetry) = &self.telemetry {
            telemetry.count_event(&event);
        }
        self.event_log.push(&event);
        // Having no subscribers is not an error.
        let _ = self.shared.events.send(event);
    }

    /// Returns the leader's id, which is the subject of cluster-wide events.
    pub(crate) fn leader(&self) -> ServerId {
        let leader = self.shared.state.borrow().leader.clone();
        leader.unwrap_or_else(|| ServerId::from(""))
    }

    /// Adds the entry of a leadership transfer that is about to be made. Store the ledger next, because this server
    /// cannot write afterwards.
    pub(crate) fn audit_transfer(&mut self, to: &ServerId, reason: &Reason, by: &Actor) {
        self.append_audit_entry("transferring".to_owned(), by, to, reason.code(), reason.to_string());
    }

    pub(crate) fn append_audit_entry(
        &mut self,
        kind: String,
        by: &Actor,
        server: &ServerId,
        code: &str,
        text: String,
    ) {
        self.event_log.append_audit_entry(AuditEntry {
            term: self.shared.term(),
            sequence: self.event_log.sequence,
            at: self.shared.now(),
            actor: by.to_string(),
            kind,
            server: server.to_string(),
            code: code.to_owned(),
            text,
            ..AuditEntry::default()
        });
    }

    /// Continues the audit log of earlier leaders.
    pub(crate) fn inherit_audit(&mut self, inherited: Vec<AuditEntry>) {
        let term = self.shared.term();
        let local_entries =
            std::mem::replace(&mut self.event_log.audit_log, inherited.iter().cloned().collect());
        local_entries
            .into_iter()
            .filter(|entry| entry.term == term)
            .for_each(|entry| self.event_log.append_audit_entry(entry));
        *self.shared.inherited_audit.lock() = inherited.into();
    }
}
