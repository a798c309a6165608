//! What every part of the task works with: its calls, its publisher, and what the last round found.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use raft_types::{ServerId, Term, Time};

use super::publisher::Publisher;
use super::records::RecentRounds;
use crate::core::{Conditions, Run};
use crate::driver::calls::external::ExternalCalls;
use crate::driver::handle::autopilot::Shared;
use crate::model::{
    ClusterError, ClusterView, EventKind, KnownServer, Overrides, Plan, Reason, State, Tombstone,
};

pub(crate) struct Context {
    pub(crate) external: ExternalCalls,
    pub(crate) shared: Arc<Shared>,
    pub(crate) publisher: Publisher,
    pub(crate) run: Run,
    pub(crate) overrides: Overrides,
    pub(crate) conditions: Conditions,
    pub(crate) recent_rounds: RecentRounds,
}

impl Context {
    pub(crate) fn new(external: ExternalCalls, shared: Arc<Shared>, publisher: Publisher) -> Self {
        Self {
            run: new_run(&external, &shared),
            publisher,
            external,
            shared,
            overrides: Overrides::default(),
            conditions: Conditions::default(),
            recent_rounds: RecentRounds::default(),
        }
    }

    /// Forgets what another leader may have changed.
    pub(crate) fn begin_term(&mut self, term: Term) {
        self.shared.term.store(term.0, Ordering::Relaxed);
        self.run = new_run(&self.external, &self.shared);
        self.overrides = Overrides::default();
        self.conditions = Conditions::default();
        self.publish_overrides();
    }

    pub(crate) fn now(&self) -> Time {
        self.shared.now()
    }

    /// Returns the published state. The next round reuses its allocations if nothing else refers to it by then.
    pub(crate) fn state(&self) -> Arc<State> {
        self.shared.state.borrow().clone()
    }

    pub(crate) fn plan(&self) -> Arc<Plan> {
        self.shared.plan.borrow().clone()
    }

    pub(crate) async fn leader_view(&self) -> Result<ClusterView, ClusterError> {
        let view = self.external.view().await?;
        if view.leads_in(self.shared.term()) {
            return Ok(view);
        }
        Err(ClusterError::NotLeader { leader: view.leader })
    }

    /// Handles a failed engine query. The last state stays published until it exceeds the maximum age of a measurement.
    pub(crate) fn on_view_error(&self, error: &ClusterError) {
        tracing::warn!(%error, "failed to get the cluster view from the engine");
        let published = self.state();
        if !published.is_empty() && self.now().since(published.at) > self.run.age_max() {
            self.publisher.published.clear();
        }
    }

    /// Records time spent in one of autopilot's own calls, capped at `limit`, so that it is not mistaken for a process
    /// pause.
    pub(crate) fn record_busy_time(&mut self, since: Time, limit: Duration) {
        self.run.was_busy(self.now().since(since).min(limit));
    }

    /// Returns what the application last reported about a server.
    pub(crate) fn known_server(&self, id: &ServerId) -> Option<KnownServer> {
        self.run.known().servers.get(id).cloned()
    }

    pub(crate) async fn notify_application(&mut self) {
        self.publisher.notify_application(&self.external).await;
    }

    pub(crate) fn publish_findings(&self) {
        self.publisher.publish_findings(&self.external.faults);
    }

    pub(crate) fn publish_overrides(&self) {
        self.publisher.publish_overrides(&self.overrides);
    }

    /// Removes expired overrides, and emits an event if a pause has expired.
    pub(crate) fn expire_overrides(&mut self) {
        let pause = self.overrides.paused.clone();
        self.overrides.expire(self.now());
        if let (Some(pause), None) = (pause, &self.overrides.paused) {
            let reason = Reason::Paused { by: pause.order.by, why: pause.order.why, left: Duration::ZERO };
            self.publisher.emit(EventKind::Resumed, self.publisher.leader(), reason);
        }
        self.publish_overrides();
    }

    /// Drops the overrides of removed servers whose tombstones were evicted by later removals. Otherwise, in a cluster
    /// whose replacement servers get new ids, they would accumulate up to the limit on overrides. `old_tombstones` are
    /// those from before the last removal.
    pub(crate) fn drop_orphaned_overrides(&mut self, old_tombstones: &BTreeMap<ServerId, Tombstone>) {
        let (state, tombstones) = (self.state(), &self.run.history.tombstones);
        for id in
            old_tombstones.keys().filter(|id| !tombstones.contains_key(*id) && state.server(id).is_none())
        {
            let cordon = self.overrides.cordoned.remove(id).map(|_| EventKind::Uncordoned);
            let drain = self.overrides.drained.remove(id).map(|_| EventKind::Undrained);
            for kind in cordon.into_iter().chain(drain) {
                self.publisher.emit(kind, id.clone(), Reason::NotMember);
            }
        }
    }
}

fn new_run(external: &ExternalCalls, shared: &Shared) -> Run {
    let mut run =
        Run::new(shared.term(), shared.now(), external.intervals.update, external.intervals.reconcile)
            .with_fast_repair(external.fast_repair);
    run.choose_modes(external.modes);
    run
}
