//! Lets `Raft` handles reuse the latest lease read, so that most reads need no round trip through the actor.
//!
//! A shared read is what the core would grant at that moment: its index is the commit index and is applied, and the
//! lease covers it. After a step of the core that changes any of this, the actor withdraws the read before it performs
//! that step's effects, such as sending messages. So no client or peer learns of a later commit or a leadership
//! transfer while the read is shared.

use std::sync::{Arc, PoisonError, RwLock};

use raft_types::{LogIndex, Time};

use super::reads::LeaseRead;
use crate::core::RaftCore;

/// The handle's side.
#[derive(Clone, Default)]
pub(super) struct SharedLease(Arc<RwLock<Option<LeaseRead>>>);

impl SharedLease {
    /// Returns the shared read during the first half of its lease, which leaves the caller time to use it.
    pub(super) fn get(&self) -> Option<LeaseRead> {
        let read = self.0.read().unwrap_or_else(PoisonError::into_inner).clone()?;
        let lease = read.lease.as_ref()?;
        let half = lease.since + lease.until.since(lease.since) / 2;
        (lease.since..half).contains(&lease.clock.now()).then_some(read)
    }

    fn set(&self, read: Option<LeaseRead>) {
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = read;
    }
}

/// The actor's side. Dropping it withdraws the read.
#[derive(Default)]
pub(super) struct LeasePublisher {
    shared: SharedLease,
    /// The index and expiry of the shared read.
    current: Option<(LogIndex, Time)>,
}

impl LeasePublisher {
    pub(super) fn subscribe(&self) -> SharedLease {
        self.shared.clone()
    }

    /// Shares a read that the core has granted, unless it must wait for the state machine.
    pub(super) fn publish(&mut self, read: &LeaseRead, core: &RaftCore) {
        if let Some(lease) = &read.lease
            && is_current(read.index, lease.until, core)
        {
            self.current = Some((read.index, lease.until));
            self.shared.set(Some(read.clone()));
        }
    }

    pub(super) fn withdraw(&mut self) {
        self.current = None;
        self.shared.set(None);
    }

    /// Withdraws the read if the core would no longer grant it. Must follow every step.
    pub(super) fn withdraw_if_stale(&mut self, core: &RaftCore) {
        if self.current.take_if(|(index, until)| !is_current(*index, *until, core)).is_some() {
            self.shared.set(None);
        }
    }
}

impl Drop for LeasePublisher {
    fn drop(&mut self) {
        self.shared.set(None);
    }
}

fn is_current(index: LogIndex, until: Time, core: &RaftCore) -> bool {
    core.commit_index() == index && core.applied_index() == index && core.lease() >= Some(until)
}
