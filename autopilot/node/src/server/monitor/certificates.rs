//! Watches the certificates: reloads changed files, and logs a warning in the last month before they expire.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::SecurityMonitor;
use crate::network::security::certificates::{
    Certificates, EXPIRY_WARNING_PERIOD, expiry_warning, time_until,
};
use crate::network::security::chain::date;
use crate::system::tasks::spawn_blocking;
use crate::system::ticks;

const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// How often the certificate files are checked for changes.
const FILE_INTERVAL: Duration = Duration::from_secs(2);
/// How often to log the warning.
const LOG_INTERVAL: Duration = Duration::from_secs(24 * 3600);

/// Runs until the server stops.
pub(crate) async fn run(monitor: Arc<SecurityMonitor>) {
    let mut last_log = None::<(u64, Instant)>;
    while let Some(expires) = monitor.security.expires() {
        let is_due = last_log.is_none_or(|(before, at)| before != expires || at.elapsed() >= LOG_INTERVAL);
        if time_until(expires) < EXPIRY_WARNING_PERIOD && is_due {
            tracing::warn!("{}", expiry_warning(&monitor.node_name, monitor.raft.id().as_str(), expires));
            last_log = Some((expires, Instant::now()));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Reloads the files once they have changed and stayed the same for two polls, which skips half-written ones.
pub(crate) async fn reload_changed_files(monitor: Arc<SecurityMonitor>, certificates: Arc<Certificates>) {
    let mut last_fingerprint = Vec::new();
    loop {
        ticks::next(FILE_INTERVAL).await;
        let _reloading = monitor.security.reloading.lock().await;
        let polled = Arc::clone(&certificates);
        let before = std::mem::take(&mut last_fingerprint);
        let has_peers = monitor.has_peers();
        let poll = spawn_blocking(move || {
            let config = polled.current().config.clone();
            let fingerprint = config.fingerprint();
            let prepared = (fingerprint == before).then(|| polled.prepare(config, has_peers));
            (fingerprint, prepared)
        });
        let Ok((fingerprint, prepared)) = poll.await else { return };
        last_fingerprint = fingerprint;
        let Some(prepared) = prepared else { continue };
        let last_error =
            std::mem::replace(&mut *certificates.rejected.lock(), prepared.as_ref().err().cloned());
        match prepared {
            Ok(None) => {}
            Ok(Some(loaded)) => {
                tracing::info!(
                    "reloaded the changed TLS files; the certificate expires on {}",
                    date(loaded.expires)
                );
                certificates.replace(loaded);
            }
            Err(error) if last_error.as_ref() == Some(&error) => {}
            Err(error) => {
                tracing::error!(
                    "the changed TLS files were rejected, and the previous ones stay in use: {error}"
                );
            }
        }
    }
}
