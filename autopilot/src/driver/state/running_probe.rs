//! A probe in flight, with its write and its timer.

use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use crate::core::Probing;
use crate::model::ClusterError;

pub(crate) struct RunningProbe {
    pub(crate) probing: Probing,
    /// The write of the no-op, until it has returned.
    pub(crate) write: Option<AbortOnDropHandle<Result<(), ClusterError>>>,
    /// When to check the servers' replication progress again.
    pub(crate) next_poll: Instant,
}

impl RunningProbe {
    /// Waits until the next poll is due, or forever without a probe. Cancel safe.
    pub(crate) async fn due(running: Option<&mut Self>) {
        let Some(running) = running else { return std::future::pending().await };
        let Some(write) = &mut running.write else {
            return tokio::time::sleep_until(running.next_poll).await;
        };
        let Ok(written) = tokio::time::timeout_at(running.next_poll, write).await else { return };
        running.write = None;
        match written {
            Ok(Err(ClusterError::Unsupported { .. })) => running.probing.probe.without_noop(),
            // The probe can still succeed, because any other new entry proves the same.
            Ok(Err(error)) => tracing::debug!(%error, "failed to write the no-op of a probe"),
            Ok(Ok(())) | Err(_) => {}
        }
    }
}
