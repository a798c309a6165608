//! A handle that does not keep the server running.

use std::fmt;
use std::sync::{Arc, Weak};

use super::handle::{Inner, Raft};

/// A handle that does not keep the server running, and can be upgraded while a [`Raft`] exists. Use it in
/// components that must stop with the server, such as a control loop or a transport. Cheap to clone and
/// usable from any task.
#[derive(Clone)]
pub struct WeakRaft {
    inner: Weak<Inner>,
}

/// # Hold a weak handle
impl Raft {
    /// Returns a handle that does not keep the server running.
    #[must_use]
    pub fn downgrade(&self) -> WeakRaft {
        WeakRaft { inner: Arc::downgrade(&self.inner) }
    }

    /// Whether this is the last [`Raft`] handle, so that dropping it stops the server.
    #[must_use]
    pub fn is_only_handle(&self) -> bool {
        Arc::strong_count(&self.inner) == 1
    }
}

impl WeakRaft {
    /// Returns a handle that keeps the server running, or `None` if the last [`Raft`] was dropped.
    #[must_use]
    pub fn upgrade(&self) -> Option<Raft> {
        self.inner.upgrade().map(|inner| Raft { inner })
    }
}

impl fmt::Debug for WeakRaft {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let id = self.upgrade().map(|raft| raft.id().clone());
        f.debug_struct("WeakRaft").field("id", &id).finish_non_exhaustive()
    }
}
