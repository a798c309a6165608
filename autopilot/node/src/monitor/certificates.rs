//! Watches the certificates: reloads changed files, and reports the expiry as a metric and, in the last month, as a
//! warning.

use std::sync::Arc;
use std::time::{Duration, Instant};

use autopilot_operator::http::{ApiError, Call, Endpoint, Permission, Place, Reply, Routes, params};
use axum::http::Method;

use super::SecurityMonitor;
use crate::security::certificates::{Certificates, WARNED_BEFORE, left};
use crate::security::chain::date;

const PATH: &str = "/v1/agent/certificate-ends";
/// The poll interval, short so that a renewal soon clears the warning.
const LOOK_INTERVAL: Duration = Duration::from_secs(5);
/// How often the files are read.
const FILE_INTERVAL: Duration = Duration::from_secs(2);
/// How often to report to the leader, where reports expire.
const TELL_INTERVAL: Duration = Duration::from_secs(60);
/// How often to log the warning.
const SAY_INTERVAL: Duration = Duration::from_secs(24 * 3600);

/// Runs until the server stops.
pub(crate) async fn run(monitor: Arc<SecurityMonitor>) {
    let (mut told, mut said) = (None::<(u64, Instant)>, None::<(u64, Instant)>);
    let is_due = |last: &Option<(u64, Instant)>, ends: u64, interval: Duration| {
        last.is_none_or(|(before, at)| before != ends || at.elapsed() >= interval)
    };
    while let Some(ends) = monitor.security.expires() {
        let left = left(ends);
        if left < WARNED_BEFORE && is_due(&said, ends, SAY_INTERVAL) {
            tracing::warn!("{}", text(&monitor.node_name, monitor.raft.id().as_str(), ends));
            said = Some((ends, Instant::now()));
        }
        // Report a renewal once.
        if (left < WARNED_BEFORE || told.is_some()) && is_due(&told, ends, TELL_INTERVAL) {
            let query = format!("id={}&ends={ends}", params::encode(monitor.raft.id().as_str(), ""));
            if monitor.leader.expect(Method::PUT, PATH, &query).await.is_ok() {
                told = Some((ends, Instant::now())).filter(|_| left < WARNED_BEFORE);
            }
        }
        tokio::time::sleep(LOOK_INTERVAL).await;
    }
}

/// Reloads the files once they have changed and stayed the same for two polls, which skips half-written ones.
pub(crate) async fn reload_changed_files(monitor: Arc<SecurityMonitor>, certificates: Arc<Certificates>) {
    let (mut seen, mut refused) = (Vec::new(), None);
    loop {
        tokio::time::sleep(FILE_INTERVAL).await;
        let _reloading = monitor.security.reloading.lock().await;
        let (polled, before, has_peers) =
            (Arc::clone(&certificates), std::mem::take(&mut seen), monitor.has_peers());
        let poll = tokio::task::spawn_blocking(move || {
            let config = polled.current().config.clone();
            let now = config.fingerprint();
            let prepared = if now == before { polled.prepare(config, has_peers) } else { Ok(None) };
            (now, prepared)
        });
        let Ok((now, prepared)) = poll.await else { return };
        seen = now;
        match prepared {
            Ok(None) => refused = None,
            Ok(Some(loaded)) => {
                tracing::info!(
                    "reloaded the changed TLS files; the certificate expires on {}",
                    date(loaded.expires)
                );
                certificates.replace(loaded);
            }
            Err(error) if refused.as_ref() == Some(&error) => {}
            Err(error) => {
                tracing::error!(
                    "the changed TLS files were rejected, and the previous ones stay in use: {error}"
                );
                refused = Some(error);
            }
        }
    }
}

/// Returns the warning, with the remedy.
fn text(name: &str, id: &str, ends: u64) -> String {
    format!(
        "the certificate of {name} expires on {}, or a CA in its chain does: replace the files, for example with \
         those from \"autopilot tls init {id}\"",
        date(ends)
    )
}

/// Returns the leader's notes on certificates that expire soon.
pub(crate) fn notes(monitor: &SecurityMonitor) -> Vec<String> {
    let ending = monitor.expiring.lock();
    let heard = ending.iter().filter(|(_, (_, at))| at.elapsed() < 3 * TELL_INTERVAL);
    heard
        .map(|(id, (ends, _))| text(&monitor.members.name(id).unwrap_or_else(|| id.clone()), id, *ends))
        .collect()
}

pub(crate) fn endpoints(monitor: &Arc<SecurityMonitor>) -> Vec<Endpoint> {
    Routes::new(Arc::clone(monitor))
        .route(Method::PUT, PATH, Place::Leader, Permission::Server, report)
        .finish()
}

/// Records when a server's certificate expires. A distant expiry deletes the record.
async fn report(monitor: Arc<SecurityMonitor>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let id = call.params.get("id").ok_or_else(|| ApiError::BadRequest("Missing id".to_owned()))?;
    let ends = call.params.number("ends")?.ok_or_else(|| ApiError::BadRequest("Missing ends".to_owned()))?;
    // Only members count, which also bounds the map.
    if left(ends) < WARNED_BEFORE && monitor.raft.configuration().configuration.server(&id.into()).is_some() {
        monitor.expiring.lock().insert(id.to_owned(), (ends, Instant::now()));
    } else {
        monitor.expiring.lock().remove(id);
    }
    Ok(Reply::empty())
}
