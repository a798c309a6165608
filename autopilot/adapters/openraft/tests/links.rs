//! The state of the in-memory network, for both versions.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use autopilot::Server;
use parking_lot::Mutex;

/// Longer than two default reconcile intervals.
pub(crate) const SNAPSHOT_TRANSFER_TIME: Duration = Duration::from_secs(25);

#[derive(Clone, Default)]
pub(crate) struct Links {
    isolated: Arc<Mutex<BTreeSet<u64>>>,
}

impl Links {
    pub(crate) fn isolate(&self, id: u64) {
        self.isolated.lock().insert(id);
    }

    pub(crate) fn reconnect(&self) {
        self.isolated.lock().clear();
    }

    pub(crate) fn is_connected(&self, from: u64, to: u64) -> bool {
        self.isolated.lock().iter().all(|id| ![from, to].contains(id))
    }
}

pub(crate) fn node_id(server: &Server) -> u64 {
    server.id.as_str().parse().unwrap()
}
