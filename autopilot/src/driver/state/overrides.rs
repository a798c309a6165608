//! The operator overrides in force.

use std::collections::BTreeMap;

use raft_types::{ServerId, Time};

use super::publisher::Publisher;
use crate::model::{
    Actor, EventKind, History, InvalidOverride, Override, OverrideRequest, Overrides, Reason, State,
    Tombstone,
};

#[derive(Default)]
pub(crate) struct ActiveOverrides {
    pub(crate) active: Overrides,
    /// Whether there are changes that the application has not stored yet.
    pub(crate) is_dirty: bool,
}

impl ActiveOverrides {
    /// Removes expired overrides, and emits an event if a pause has expired.
    pub(crate) fn expire(&mut self, now: Time, publisher: &mut Publisher) {
        let pause = self.active.paused.clone();
        self.active.expire(now);
        if let (Some(pause), None) = (pause, &self.active.paused) {
            let left = pause.until.since(now);
            let Override { by, why, .. } = pause.order;
            let reason = Reason::Paused { by, why, left };
            let server = publisher.leader();
            publisher.emit(EventKind::Resumed, server, reason);
        }
        publisher.publish_overrides(&self.active);
    }

    /// Drops the overrides of removed servers whose tombstones were evicted by later removals. Otherwise, in a cluster
    /// whose replacement servers get new ids, they would accumulate up to the limit on overrides. `old_tombstones` are
    /// those from before the last removal.
    pub(crate) fn drop_orphaned(
        &mut self,
        old_tombstones: &BTreeMap<ServerId, Tombstone>,
        history: &History,
        state: &State,
        publisher: &mut Publisher,
    ) {
        let orphaned = old_tombstones
            .keys()
            .filter(|id| !history.tombstones.contains_key(*id) && state.server(id).is_none());
        for id in orphaned {
            let cordon = self.active.cordoned.remove(id).map(|_| EventKind::Uncordoned);
            let drain = self.active.drained.remove(id).map(|_| EventKind::Undrained);
            for kind in cordon.into_iter().chain(drain) {
                publisher.emit(kind, id.clone(), Reason::NotMember);
            }
        }
        publisher.publish_overrides(&self.active);
    }

    /// Applies a request, and returns whether it changed anything.
    pub(crate) fn apply(
        &mut self,
        request: OverrideRequest,
        by: &Actor,
        now: Time,
        publisher: &mut Publisher,
    ) -> Result<bool, InvalidOverride> {
        let kind = request.event();
        let reason = request.reason(by);
        let subject = request.server().cloned();
        let is_changed = self.active.apply(request, by, now)?;
        if is_changed {
            publisher.emit_as(by, kind, subject.unwrap_or_else(|| publisher.leader()), reason);
            self.changed(publisher);
        }
        Ok(is_changed)
    }

    /// Publishes a change that the next leader must know of.
    pub(crate) fn changed(&mut self, publisher: &Publisher) {
        publisher.publish_overrides(&self.active);
        self.is_dirty = true;
    }
}
