//! The state of the in-memory network, for both versions.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use autopilot::Server;
use parking_lot::Mutex;

/// Longer than two default reconcile intervals.
pub(crate) const SNAPSHOT_TRANSFER: Duration = Duration::from_secs(25);

#[derive(Clone, Default)]
pub(crate) struct Links {
    cut_off: Arc<Mutex<BTreeSet<u64>>>,
}

impl Links {
    pub(crate) fn cut_off(&self, id: u64) {
        self.cut_off.lock().insert(id);
    }

    pub(crate) fn reconnect(&self) {
        self.cut_off.lock().clear();
    }

    pub(crate) fn connects(&self, from: u64, to: u64) -> bool {
        self.cut_off.lock().iter().all(|id| ![from, to].contains(id))
    }
}

pub(crate) fn node(server: &Server) -> u64 {
    server.id.as_str().parse().unwrap()
}
