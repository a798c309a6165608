//! Watches the certificates: reloads changed files, and reports the expiry as a metric and, in the last month, as a
//! warning. Each server reports an approaching expiry to the leader, which keeps the reports in
//! `SecurityMonitor::expiring`. `SecurityMonitor::leader` is an HTTP client for the current leader.

use std::sync::Arc;
use std::time::{Duration, Instant};

use autopilot_operator::http::{ApiError, Call, Endpoint, Permission, Place, Reply, Routes, params};
use axum::http::Method;

use super::SecurityMonitor;
use crate::security::certificates::{Certificates, EXPIRY_WARNING_PERIOD, time_until};
use crate::security::chain::date;

/// The route on which a server reports to the leader when its certificate expires ("ends").
const PATH: &str = "/v1/agent/certificate-ends";
/// The poll interval, short so that a renewal soon clears the warning.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// How often the certificate files are checked for changes.
const FILE_INTERVAL: Duration = Duration::from_secs(2);
/// How often to repeat the report, because the leader ignores old ones.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);
/// How often to log the warning.
const LOG_INTERVAL: Duration = Duration::from_secs(24 * 3600);

/// Runs until the server stops.
pub(crate) async fn run(monitor: Arc<SecurityMonitor>) {
    let (mut last_report, mut last_log) = (None::<(u64, Instant)>, None::<(u64, Instant)>);
    let is_due = |last: &Option<(u64, Instant)>, expires: u64, interval: Duration| {
        last.is_none_or(|(before, at)| before != expires || at.elapsed() >= interval)
    };
    while let Some(expires) = monitor.security.expires() {
        let remaining = time_until(expires);
        if remaining < EXPIRY_WARNING_PERIOD && is_due(&last_log, expires, LOG_INTERVAL) {
            tracing::warn!("{}", warning(&monitor.node_name, monitor.raft.id().as_str(), expires));
            last_log = Some((expires, Instant::now()));
        }
        // After a renewal, report once more, so that the leader clears its warning.
        if (remaining < EXPIRY_WARNING_PERIOD || last_report.is_some())
            && is_due(&last_report, expires, REPORT_INTERVAL)
        {
            let query = format!("id={}&ends={expires}", params::encode(monitor.raft.id().as_str(), ""));
            if monitor.leader.call_ok(Method::PUT, PATH, &query).await.is_ok() {
                last_report = Some((expires, Instant::now())).filter(|_| remaining < EXPIRY_WARNING_PERIOD);
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Reloads the files once they have changed and stayed the same for two polls, which skips half-written ones.
pub(crate) async fn reload_changed_files(monitor: Arc<SecurityMonitor>, certificates: Arc<Certificates>) {
    let (mut last_fingerprint, mut last_error) = (Vec::new(), None);
    loop {
        tokio::time::sleep(FILE_INTERVAL).await;
        let _reloading = monitor.security.reloading.lock().await;
        let (polled, before, has_peers) =
            (Arc::clone(&certificates), std::mem::take(&mut last_fingerprint), monitor.has_peers());
        let poll = tokio::task::spawn_blocking(move || {
            let config = polled.current().config.clone();
            let fingerprint = config.fingerprint();
            let prepared = if fingerprint == before { polled.prepare(config, has_peers) } else { Ok(None) };
            (fingerprint, prepared)
        });
        let Ok((fingerprint, prepared)) = poll.await else { return };
        last_fingerprint = fingerprint;
        match prepared {
            Ok(None) => last_error = None,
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
                last_error = Some(error);
            }
        }
    }
}

/// Returns the warning, with the remedy.
fn warning(name: &str, id: &str, expires: u64) -> String {
    format!(
        "the certificate of {name} expires on {}, or a CA in its chain does: replace the files, for example with \
         those from \"autopilot tls init {id}\"",
        date(expires)
    )
}

/// Returns the leader's warnings about certificates that expire soon.
pub(crate) fn warnings(monitor: &SecurityMonitor) -> Vec<String> {
    let expiring = monitor.expiring.lock();
    let recent = expiring.iter().filter(|(_, (_, at))| at.elapsed() < 3 * REPORT_INTERVAL);
    recent
        .map(|(id, (expires, _))| {
            warning(&monitor.members.name(id).unwrap_or_else(|| id.clone()), id, *expires)
        })
        .collect()
}

/// Returns the route for those reports. `Place::Leader` forwards each request (`Call`) to the leader.
pub(crate) fn endpoints(monitor: &Arc<SecurityMonitor>) -> Vec<Endpoint> {
    Routes::new(Arc::clone(monitor))
        .route(Method::PUT, PATH, Place::Leader, Permission::Server, report)
        .finish()
}

/// Records when a server's certificate expires. A distant expiry deletes the record.
async fn report(monitor: Arc<SecurityMonitor>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let id = call.params.get("id").ok_or_else(|| ApiError::BadRequest("Missing id".to_owned()))?;
    let expires =
        call.params.number("ends")?.ok_or_else(|| ApiError::BadRequest("Missing ends".to_owned()))?;
    // Only members count, which also bounds the map.
    if time_until(expires) < EXPIRY_WARNING_PERIOD
        && monitor.raft.configuration().configuration.server(&id.into()).is_some()
    {
        monitor.expiring.lock().insert(id.to_owned(), (expires, Instant::now()));
    } else {
        monitor.expiring.lock().remove(id);
    }
    Ok(Reply::empty())
}
