//! Releases the stop holds of servers that have restarted and are healthy.
//!
//! Health alone is not enough, because the server is also healthy between the approval and its stop. A restart shows in
//! its incarnation. If it did not respond when it was approved, it may have restarted just before, and its stop may still
//! be to come. Its hold then lasts until it expires, unless the request came from the server itself.
//!
//! If the application reports no incarnations, a loss of contact shows the restart. A hold also ends when its server is
//! uncordoned, undrained, moved, or added again after it was gone. While it lasts, the server counts as cordoned, and no cleanup
//! removes it (`leaving`) unless it has left.

use std::collections::BTreeMap;

use raft_types::{ServerId, Time};

use crate::core::input::inputs::KnownServers;
use crate::model::{HealthReason, Overrides, State};

/// Stands for the incarnation of a server that did not respond when it was approved. No restart exceeds it, so the next
/// leader keeps the hold too, whatever its release.
const UNCONFIRMED: u64 = u64::MAX;

/// What this leader has observed of each server under a stop hold.
#[derive(Clone, Debug, Default)]
pub(super) struct StopHolds(BTreeMap<ServerId, Hold>);

#[derive(Clone, Copy, Debug)]
struct Hold {
    /// When the hold expires. This also identifies it, because another approval starts a new one.
    until: Time,
    /// The server's incarnation when the hold was first observed.
    incarnation: Option<u64>,
    was_down: bool,
}

impl StopHolds {
    /// Returns the incarnations that were approved to stop, so that the next leader recognizes a restart too.
    pub(super) fn export(&self, overrides: &Overrides) -> BTreeMap<ServerId, u64> {
        let current = self.0.iter().filter(|(id, hold)| overrides.leaving.get(*id) == Some(&hold.until));
        current.filter_map(|(id, hold)| Some((id.clone(), hold.incarnation?))).collect()
    }

    pub(super) fn import(incarnations: &BTreeMap<ServerId, u64>, overrides: &Overrides) -> Self {
        let hold = |id, until| Hold { until, incarnation: incarnations.get(id).copied(), was_down: false };
        Self(overrides.leaving.iter().map(|(id, until)| (id.clone(), hold(id, *until))).collect())
    }

    /// Records that the server did not respond when it was approved. If it made the request itself, that named its
    /// incarnation.
    pub(super) fn mark_unheard(&mut self, id: &ServerId, own_incarnation: Option<u64>) {
        if let Some(hold) = self.0.get_mut(id) {
            hold.incarnation = Some(own_incarnation.unwrap_or(UNCONFIRMED));
        }
    }

    pub(super) fn lasts_until_expiry(&self, id: &ServerId) -> bool {
        self.0.get(id).is_some_and(|hold| hold.incarnation == Some(UNCONFIRMED))
    }

    /// Removes the holds that are over, and returns their servers.
    pub(super) fn end(
        &mut self,
        overrides: &mut Overrides,
        state: &State,
        known: &KnownServers,
    ) -> Vec<ServerId> {
        self.0.retain(|id, hold| overrides.leaving.get(id) == Some(&hold.until));
        let mut ended = Vec::new();
        for (id, &until) in overrides.leaving.iter() {
            let Some(health) = state.server(id).map(|server| &server.health) else { continue };
            let incarnation = known.servers.get(id).and_then(|server| server.incarnation);
            let Some(hold) = self.0.get_mut(id) else {
                self.0.insert(id.clone(), Hold { until, incarnation, was_down: false });
                continue;
            };
            if hold.incarnation == Some(UNCONFIRMED) {
                continue;
            }
            hold.incarnation = hold.incarnation.or(incarnation);
            let is_lost_contact = |reason: &HealthReason| matches!(reason, HealthReason::LastContact { .. });
            hold.was_down |= health.reasons.iter().any(is_lost_contact);
            // Lost contact may be a network fault, so it only counts if the application reports no incarnations.
            let restarted =
                if incarnation.is_some() { incarnation > hold.incarnation } else { hold.was_down };
            if restarted && health.healthy && !health.is_suspect() {
                ended.push(id.clone());
            }
        }
        ended.retain(|id| overrides.release_stop_hold(id));
        ended
    }
}
