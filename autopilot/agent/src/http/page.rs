//! `/ui/`: the page for people, three files that are part of the binary. It asks the endpoints that everybody else asks.

use std::sync::Arc;

use axum::Router;
use axum::http::header;
use axum::response::Redirect;
use axum::routing::{MethodRouter, get};

use super::call::{Call, Reply};
use super::error::ApiError;
use crate::app::App;

/// Nothing but these files is loaded or run, whatever gets into the page, and no other page can put this one into a frame.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src data:; \
     base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

pub(super) fn files() -> Router<Arc<App>> {
    Router::new()
        .route("/ui", get(async || Redirect::permanent("ui/")))
        .route("/ui/", file("text/html; charset=utf-8", include_str!("../ui/index.html")))
        .route("/ui/page.css", file("text/css; charset=utf-8", include_str!("../ui/page.css")))
        .route("/ui/page.js", file("text/javascript; charset=utf-8", include_str!("../ui/page.js")))
}

fn file(content_type: &'static str, text: &'static str) -> MethodRouter<Arc<App>> {
    let headers = [
        (header::CONTENT_TYPE, content_type),
        (header::CONTENT_SECURITY_POLICY, CONTENT_SECURITY_POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
        // After an upgrade the next visit gets the new one.
        (header::CACHE_CONTROL, "no-cache"),
    ];
    get(async move || (headers, text))
}

/// What the page plots: the last hour as the leader saw it.
pub(super) async fn history(app: Arc<App>, call: Arc<Call>) -> Result<Reply, ApiError> {
    Ok(Reply::json(&call, &app.history.samples()))
}
