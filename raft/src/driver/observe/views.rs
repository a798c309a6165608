//! The state that the actor publishes for the `Raft` handle.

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
    pub(in crate::driver) reloadable: watch::Receiver<ReloadableConfig>,
    pub(in crate::driver) observations: ObservationSource,
    pub(in crate::driver) lease: SharedLease,
    pub(in crate::driver) digests: watch::Receiver<LatestDigest>,
    pub(in crate::driver) reentry_guard: ReentryGuard,
}
