//! The state that the actor (the task that runs the Raft core) publishes for the `Raft` handle.

use tokio::sync::watch;

use super::observers::ObservationSource;
use super::watchers::MetricsSubscribers;
use crate::config::ReloadableConfig;
use crate::driver::apply::ReentryGuard;
use crate::driver::digest_worker::LatestDigest;
use crate::driver::metrics::Leadership;
use crate::driver::shared_lease::SharedLease;

/// The state that the handle reads without a request to the actor.
pub(in crate::driver) struct Views {
    pub(in crate::driver) metrics: MetricsSubscribers,
    pub(in crate::driver) leadership: watch::Receiver<Option<Leadership>>,
    /// The settings that can change at run time.
    pub(in crate::driver) reloadable: watch::Receiver<ReloadableConfig>,
    /// Subscribes observers to the server's events.
    pub(in crate::driver) observations: ObservationSource,
    /// The latest lease read, which handles can reuse.
    pub(in crate::driver) lease: SharedLease,
    /// The latest hash of the state machine.
    pub(in crate::driver) digests: watch::Receiver<LatestDigest>,
    /// Detects calls from the server's own state machine, which would deadlock.
    pub(in crate::driver) reentry_guard: ReentryGuard,
}
