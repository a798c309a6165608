//! Watches the certificates: reloads changed files, and reports the expiry as a metric and, in the last month, as a warning.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::certificates::{Certificates, WARNED_BEFORE, left};
use super::chain::date;
use crate::app::App;
use crate::http::ask;
use crate::telemetry::certificates_end_in;

/// How often to look: a certificate that was renewed should not be warned about for long.
const LOOK_INTERVAL: Duration = Duration::from_secs(5);
/// How often the files are read.
const FILE_INTERVAL: Duration = Duration::from_secs(2);
/// How often the leader is told, which forgets it otherwise.
const TELL_INTERVAL: Duration = Duration::from_secs(60);
/// How often the log says it.
const SAY_INTERVAL: Duration = Duration::from_secs(24 * 3600);

/// Runs for as long as the server does.
pub(crate) async fn run(app: Arc<App>) {
    let (mut told, mut said) = (None::<(u64, Instant)>, None::<(u64, Instant)>);
    let is_due = |last: &Option<(u64, Instant)>, ends: u64, interval: Duration| {
        last.is_none_or(|(before, at)| before != ends || at.elapsed() >= interval)
    };
    while let Some(ends) = app.lock.expires() {
        let left = left(ends);
        certificates_end_in(left);
        if left < WARNED_BEFORE && is_due(&said, ends, SAY_INTERVAL) {
            tracing::warn!("{}", text(&app.config.node_name, app.id.as_str(), ends));
            said = Some((ends, Instant::now()));
        }
        // That it was renewed is told once.
        if (left < WARNED_BEFORE || told.is_some()) && is_due(&told, ends, TELL_INTERVAL) {
            let heard = app.stopping.run_until_cancelled(ask::to_note_end(&app, ends)).await;
            if let Some(Ok(())) = heard {
                told = Some((ends, Instant::now())).filter(|_| left < WARNED_BEFORE);
            }
        }
        if app.stopping.run_until_cancelled(tokio::time::sleep(LOOK_INTERVAL)).await.is_none() {
            return;
        }
    }
}

/// Reloads the files once they have changed and stayed the same for two polls, which skips half-written ones.
pub(crate) async fn reload_changed_files(app: Arc<App>, certificates: Arc<Certificates>) {
    let (mut seen, mut refused) = (Vec::new(), None);
    while app.stopping.run_until_cancelled(tokio::time::sleep(FILE_INTERVAL)).await.is_some() {
        let _reloading = app.lock.reloading.lock().await;
        let (polled, before, has_peers) =
            (Arc::clone(&certificates), std::mem::take(&mut seen), app.has_peers());
        let poll = tokio::task::spawn_blocking(move || {
            let config = polled.current().config.clone();
            let now = config.fingerprint();
            let prepared = if now == before { polled.prepare(config, has_peers) } else { Ok(None) };
            (now, prepared)
        });
        let Some(Ok((now, prepared))) = app.stopping.run_until_cancelled(poll).await else { return };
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
                    "the changed TLS files were refused, and the previous ones stay in use: {error}"
                );
                refused = Some(error);
            }
        }
    }
}

/// What somebody should know and do.
fn text(name: &str, id: &str, ends: u64) -> String {
    format!(
        "the certificate of {name} ends on {}, or a CA in its chain does: replace the files, for example with those from \"autopilot tls init {id}\"",
        date(ends)
    )
}

/// What the leader has heard about certificates that end soon.
pub(crate) fn notes(app: &App) -> Vec<String> {
    let ending = app.lock.ending.lock();
    let heard = ending.iter().filter(|(_, (_, at))| at.elapsed() < 3 * TELL_INTERVAL);
    heard
        .map(|(id, (ends, _))| text(&app.members.name(id).unwrap_or_else(|| id.clone()), id, *ends))
        .collect()
}
