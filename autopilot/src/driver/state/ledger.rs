//! Loads and stores the ledger. A new leader loads it from the application, and then passes each new version back to be
//! stored.

use std::sync::Arc;
use std::time::Duration;

use super::context::Task;
use crate::core::{Evidence, Inputs};
use crate::driver::handle::error::RequestError;
use crate::model::duration_text::short;
use crate::model::{
    Actor, AuditEntry, ClusterError, EventKind, Ledger, LedgerError, OverrideRequest, Overrides, Reason,
};
use crate::notes;

impl Task {
    /// Waits up to `timeout` until this server has applied everything that earlier leaders committed. Before
    /// that, an application that keeps its configuration and ledger in replicated state returns stale values.
    pub(crate) async fn catch_up(&mut self, timeout: Duration) -> Result<(), ClusterError> {
        if self.caught_up || timeout.is_zero() {
            return Ok(());
        }
        match self.leader_view().await {
            Ok(_) => {}
            // A follower makes no decisions and loads no ledger.
            Err(ClusterError::NotLeader { .. }) => return Ok(()),
            Err(error) => {
                self.on_view_error(&error);
                return Err(error);
            }
        }
        let started_at = self.now();
        let result = self.external.caught_up(timeout).await;
        self.record_busy_time(started_at, timeout);
        match result {
            Ok(()) => self.caught_up = true,
            Err(error) => {
                tracing::info!(%error, "entries from earlier terms are not applied yet");
                self.ledger_load_error =
                    Some(format!("entries from earlier terms are not applied yet: {error}"));
            }
        }
        Ok(())
    }

    /// Loads the previous leader's ledger, if there is one. Call it only on the leader, since another leader
    /// could still be updating the ledger. Until loading succeeds, autopilot must neither overwrite the ledger
    /// nor take a step that an override in it could forbid.
    pub(crate) async fn load_ledger(&mut self, inputs: &mut Inputs, evidence: &mut Evidence) {
        let stored = match self.external.load_ledger().await {
            Ok(stored) => stored,
            Err(error) => {
                tracing::warn!(error, "failed to load the ledger; retrying in the next round");
                self.ledger_load_error = Some(error);
                return;
            }
        };
        self.ledger_load_error = None;
        let Some(stored) = stored else { return };
        let imported = Ledger::decode(&stored.ledger).and_then(|ledger| {
            Ok((self.loop_state.import(&ledger, stored.age_min..=stored.age, inputs, evidence)?, ledger))
        });
        let refused = match imported {
            Ok((refused, ledger)) => {
                self.inherit_audit(ledger.audit(inputs.now, stored.age));
                self.audit_expired(&ledger.overrides, inputs.overrides(), stored.age_min);
                self.overrides.clone_from(inputs.overrides());
                self.publish_overrides();
                refused
            }
            Err(error) => Some(error),
        };
        let leader = inputs.view.leader.clone().unwrap_or_else(|| inputs.view.id.clone());
        match refused {
            None => {
                tracing::debug!("loaded the previous leader's ledger");
                let reason = Reason::LedgerTaken { age: stored.age };
                self.emit(self.new_event(EventKind::LedgerTaken, leader, reason));
            }
            Some(error) => {
                tracing::warn!(%error, code = error.code(), "rejected the previous leader's ledger");
                let reason = Reason::LedgerRefused { error: error.to_string() };
                self.emit(self.new_event(EventKind::LedgerRefused, leader, reason));
                if error.is_unreadable() {
                    self.pause_for_operator(inputs, &error);
                }
            }
        }
    }

    /// Continues the audit log of earlier leaders.
    fn inherit_audit(&mut self, inherited: Vec<AuditEntry>) {
        let term = self.shared.term();
        let local_entries =
            std::mem::replace(&mut self.event_log.audit_log, inherited.iter().cloned().collect());
        local_entries
            .into_iter()
            .filter(|entry| entry.term == term)
            .for_each(|entry| self.event_log.append_audit_entry(entry));
        *self.shared.inherited_audit.lock() = inherited.into();
    }

    /// Records the pause and the maintenance windows that ended between two leaders. That rests on the application's
    /// estimate of the ledger's age, which a wrong clock can distort.
    fn audit_expired(&mut self, stored: &Overrides, active: &Overrides, age: Duration) {
        let count = |it: &Overrides| usize::from(it.paused.is_some()) + it.windows.len();
        let expired = count(stored).saturating_sub(count(active));
        if expired > 0 {
            let text = format!(
                "{expired} pause or maintenance window ended before this leader took over, because the ledger is at \
                 least {} old; if it is not, check the clocks",
                short(age)
            );
            tracing::warn!("{text}");
            self.append_audit_entry(
                "expired".to_owned(),
                &Actor::AUTOPILOT,
                &self.leader(),
                "ledger-taken",
                text,
            );
        }
    }

    /// Pauses automatic changes, because an undecodable ledger may have contained any override. An operator
    /// must reapply the overrides, if any, and resume. The pause is itself an override, so later leaders
    /// inherit it through the new ledger.
    fn pause_for_operator(&mut self, inputs: &mut Inputs, error: &LedgerError) {
        let why = format!("{error}; reapply any operator overrides, then resume");
        let why = why.chars().take(Overrides::TEXT_BYTES_MAX / 4).collect();
        let pause = OverrideRequest::Pause { lasts: Overrides::SPAN_MAX, why };
        let reason = pause.reason(&Actor::AUTOPILOT);
        if self.overrides.apply(pause, &Actor::AUTOPILOT, self.now()).is_ok() {
            let leader = inputs.view.leader.clone().unwrap_or_else(|| inputs.view.id.clone());
            self.emit(self.new_event(EventKind::Paused, leader, reason));
            self.publish_overrides();
        }
        inputs.overrides_mut().clone_from(&self.overrides);
    }

    pub(crate) fn export_ledger(&self) -> Ledger {
        let state = self.shared.state.borrow().clone();
        let ledger = self.loop_state.export(&state, &self.overrides, &self.config, self.now());
        Ledger { term: self.shared.term(), ..ledger }.with_audit(self.event_log.audit_log())
    }

    /// Has the application store the ledger. Fails unless this server is the leader, has observed the cluster
    /// and has loaded the previous ledger, since it would otherwise overwrite valid data.
    async fn store_ledger(&mut self, timeout: Duration) -> Result<(), String> {
        if self.ledger_load_error.is_some() || self.shared.state.borrow().is_empty() {
            return Err(String::from("the cluster state is not known yet"));
        }
        self.leader_view().await.map_err(|error| error.to_string())?;
        let started_at = self.now();
        let stored = self.external.store_ledger(Arc::new(self.export_ledger()), timeout).await;
        self.record_busy_time(started_at, timeout);
        let is_stored = stored?;
        self.overrides_dirty = false;
        self.loop_state.stored(started_at);
        if !is_stored && (!self.overrides.is_empty() || !self.loop_state.promoter_memory.is_empty()) {
            let text = "operator overrides and the promoter's memory will not survive a change of leader; implement \
                        `store_ledger` and `load_ledger`, or call `RaftApplication::ledger`";
            self.external.faults.set("ledger", notes::LEDGER_NOT_STORED, text.to_owned());
            self.publish_findings();
        }
        Ok(())
    }

    /// Stores the ledger, best effort. After a failure, the stored ledger is merely out of date until the next
    /// reconciliation.
    pub(crate) async fn try_store_ledger(&mut self) {
        let _ = self.store_ledger(self.external.intervals.query).await;
    }

    /// Stores the ledger so that tombstones survive failover. A failure does not affect the removals, and the
    /// next reconcile retries.
    pub(crate) async fn store_tombstones(&mut self) {
        let _ = self.store_ledger(self.external.intervals.change).await;
    }

    /// Stores the ledger if the overrides have changed since it was last stored successfully. An acknowledged override
    /// must survive failover.
    pub(crate) async fn store_overrides(&mut self) -> Result<(), RequestError> {
        if !self.overrides_dirty {
            return Ok(());
        }
        let stored = self.store_ledger(self.external.intervals.change).await;
        stored.map_err(|why| RequestError::NotStored { why })
    }
}
