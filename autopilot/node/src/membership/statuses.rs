//! What this server, as the leader, has concluded from the members' builds and formats.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use raft::ServerId;

#[derive(Debug, Default)]
pub(crate) struct Statuses {
    /// Whether all responding members run this build, so that they need not be asked if they can decode a command.
    pub(crate) all_same_build: AtomicBool,
    /// Whether this leader has tried to replicate the application's initial state.
    pub(crate) initial_state_proposed: AtomicBool,
    /// The new servers for which this leader has compacted its log, so that they start from a snapshot, each with its
    /// generation.
    pub(crate) compacted_for: Mutex<BTreeMap<ServerId, u64>>,
    /// Why the cluster has not switched to this program's format yet.
    pub(crate) pending_format_warning: Mutex<Option<String>>,
}

impl Statuses {
    /// Call this when leadership changes.
    pub(super) fn clear(&self) {
        self.all_same_build.store(false, Ordering::Release);
        self.initial_state_proposed.store(false, Ordering::Release);
        self.compacted_for.lock().clear();
        *self.pending_format_warning.lock() = None;
    }
}
