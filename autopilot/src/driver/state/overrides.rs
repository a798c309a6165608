//! Ends operator overrides and safe-to-stop holds that no longer apply.

use std::collections::BTreeMap;

use raft_types::ServerId;

use super::context::Task;
use crate::model::{EventKind, Override, Reason, State, Tombstone};

impl Task {
    /// Removes expired overrides, and emits an event if a pause has expired.
    pub(crate) fn expire_overrides(&mut self) {
        let now = self.now();
        let pause = self.overrides.paused.clone();
        self.overrides.expire(now);
        if let (Some(pause), None) = (pause, &self.overrides.paused) {
            let left = pause.until.since(now);
            let Override { by, why, .. } = pause.order;
            let reason = Reason::Paused { by, why, left };
            let server = self.leader();
            self.emit(self.new_event(EventKind::Resumed, server, reason));
        }
        self.publish_overrides();
    }

    /// Drops the overrides of removed servers whose tombstones were evicted by later removals. Otherwise, in a cluster
    /// whose replacement servers get new ids, they would accumulate up to the limit on overrides. `old_tombstones` are
    /// those from before the last removal.
    pub(crate) fn drop_orphaned_overrides(&mut self, old_tombstones: &BTreeMap<ServerId, Tombstone>) {
        let (state, tombstones) = (self.shared.state.borrow().clone(), &self.loop_state.history().tombstones);
        let orphaned =
            old_tombstones.keys().filter(|id| !tombstones.contains_key(*id) && state.server(id).is_none());
        for id in orphaned.cloned().collect::<Vec<_>>() {
            let cordon = self.overrides.cordoned.remove(&id).map(|_| EventKind::Uncordoned);
            let drain = self.overrides.drained.remove(&id).map(|_| EventKind::Undrained);
            for kind in cordon.into_iter().chain(drain) {
                self.emit(self.new_event(kind, id.clone(), Reason::NotMember));
            }
        }
        self.publish_overrides();
    }

    /// Ends the holds of servers that have restarted and are healthy again.
    pub(crate) fn end_stop_holds(&mut self, state: &State) {
        for server in self.loop_state.end_holds(&mut self.overrides, state) {
            tracing::info!(%server, "the server is back and healthy; its safe-to-stop hold has ended");
            self.publish_overrides();
            // The next leader would not know of the restart. The next reconciliation stores the updated overrides.
            self.overrides_dirty = true;
            self.reconcile_soon();
        }
    }
}
