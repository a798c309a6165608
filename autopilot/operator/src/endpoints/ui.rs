//! `/ui/`: the web UI, static files embedded in the binary. It uses the public API.

use std::sync::Arc;

use axum::Router;
use axum::http::header;
use axum::response::Redirect;
use axum::routing::{MethodRouter, get};

use super::Context;
use crate::http::{ApiError, Call, Reply};

/// Allows only these files to load or run, even if content is injected, and forbids framing.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src data:; \
     base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

const SCRIPTS: [(&str, &str); 8] = [
    ("/ui/actions.js", include_str!("../ui/actions.js")),
    ("/ui/api.js", include_str!("../ui/api.js")),
    ("/ui/format.js", include_str!("../ui/format.js")),
    ("/ui/local.js", include_str!("../ui/local.js")),
    ("/ui/page.js", include_str!("../ui/page.js")),
    ("/ui/plots.js", include_str!("../ui/plots.js")),
    ("/ui/servers.js", include_str!("../ui/servers.js")),
    ("/ui/status.js", include_str!("../ui/status.js")),
];

/// Returns the routes of the web UI, below `/ui/`.
pub fn web_ui() -> Router {
    let page = Router::new()
        .route("/ui", get(async || Redirect::permanent("ui/")))
        .route("/ui/", file("text/html; charset=utf-8", include_str!("../ui/index.html")))
        .route("/ui/page.css", file("text/css; charset=utf-8", include_str!("../ui/page.css")));
    SCRIPTS
        .into_iter()
        .fold(page, |router, (path, text)| router.route(path, file("text/javascript; charset=utf-8", text)))
}

fn file(content_type: &'static str, text: &'static str) -> MethodRouter {
    let headers = [
        (header::CONTENT_TYPE, content_type),
        (header::CONTENT_SECURITY_POLICY, CONTENT_SECURITY_POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
        // Browsers must fetch the new UI after an upgrade.
        (header::CACHE_CONTROL, "no-cache"),
    ];
    get(async move || (headers, text))
}

/// Returns the leader's samples of the last hour, for the charts.
pub(crate) async fn history(context: Arc<Context>, request: Arc<Call>) -> Result<Reply, ApiError> {
    Ok(Reply::json(&request, &context.history.samples()))
}
