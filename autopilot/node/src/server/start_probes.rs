//! Serves the HTTP port during a slow start. Loading or repairing a large state can take longer than any supervisor
//! waits for `/livez`, and a server that is killed for it has to start over.

use std::io;
use std::os::fd::AsFd;
use std::sync::{Arc, Weak};
use std::time::Duration;

use autopilot_operator::http::Reply;
use autopilot_operator::internals::NOT_APPLIED;
use axum::Router;
use axum::http::{HeaderMap, StatusCode, Uri};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::network::headers::INTERNAL;
use crate::network::security::Security;
use crate::server::http;

/// During a shorter start, connections wait in the listen queue and then get their regular response.
const QUICK_START: Duration = Duration::from_secs(2);

/// Holds the HTTP port until the server can serve it.
pub(super) struct StartProbes {
    listener: Arc<TcpListener>,
    task: JoinHandle<()>,
    stop: DropGuard,
}

impl StartProbes {
    pub(super) fn serve(listener: TcpListener, security: &Arc<Security>) -> Self {
        let listener = Arc::new(listener);
        let stop = CancellationToken::new();
        // The reference is weak, so that a start that fails quickly frees the port at once.
        let task = tokio::spawn(run(Arc::downgrade(&listener), Arc::clone(security), stop.clone()));
        Self { listener, task, stop: stop.drop_guard() }
    }

    pub(super) async fn finish(self) -> TcpListener {
        drop(self.stop);
        let _ = self.task.await;
        Arc::into_inner(self.listener).expect("the task has ended")
    }
}

async fn run(listener: Weak<TcpListener>, security: Arc<Security>, stop: CancellationToken) {
    if tokio::time::timeout(QUICK_START, stop.cancelled()).await.is_ok() {
        return;
    }
    match listener.upgrade().map(|listener| duplicate(&listener)) {
        Some(Ok(listener)) => {
            http::serve(listener, router(stop.clone()), security, http::Stop::new(&stop, &stop)).await;
        }
        Some(Err(error)) => tracing::warn!(%error, "cannot serve /livez until the server has started"),
        None => {}
    }
}

fn duplicate(listener: &TcpListener) -> io::Result<TcpListener> {
    TcpListener::from_std(listener.as_fd().try_clone_to_owned()?.into())
}

fn router(started: CancellationToken) -> Router {
    Router::new().fallback(async move |uri: Uri, headers: HeaderMap| {
        // Other servers take any response for a sign that this one works.
        if headers.contains_key(INTERNAL) {
            started.cancelled().await;
        }
        let unavailable = |text: &'static str| Reply::text(StatusCode::SERVICE_UNAVAILABLE, text);
        let reply = match uri.path() {
            "/livez" => Reply::text(StatusCode::OK, "ok\n"),
            "/readyz" => unavailable("not ready: starting\n"),
            _ => {
                unavailable("this server is loading or repairing its data; retry later or use another server")
                    .with_header(NOT_APPLIED, 1)
                    .with_header("retry-after", 1)
            }
        };
        // A kept connection would be closed without notice when the start ends.
        reply.with_header("connection", "close")
    })
}
