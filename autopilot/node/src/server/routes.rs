//! Refuses an application's route that no request could reach, because the node serves its path.

use autopilot_operator::http::Endpoint;
use axum::Router;
use axum::body::Body;
use axum::extract::{MatchedPath, Request};
use axum::middleware::{Next, from_fn};
use axum::response::{IntoResponse, Response};
use tower_service::Service;

use crate::config::ConfigError;

/// The pages of the web UI, which are not in the list of endpoints.
const PAGES: [&str; 2] = ["/ui", "/ui/"];

fn conflict(message: String) -> Result<(), ConfigError> {
    Err(ConfigError::Value { key: "routes", message })
}

/// Returns the path without the names of its parameters.
fn pattern(path: &str) -> Vec<&str> {
    let parameter = |segment: &str| ["{*", "{"].into_iter().find(|start| segment.starts_with(start));
    path.split('/').map(|segment| parameter(segment).unwrap_or(segment)).collect()
}

/// `endpoints` are those of the node and of the application.
pub(super) async fn check(endpoints: &[Endpoint], routes: Option<&Router>) -> Result<(), ConfigError> {
    for (position, endpoint) in endpoints.iter().enumerate() {
        let is_same = |other: &Endpoint| {
            other.method == endpoint.method && pattern(other.path) == pattern(endpoint.path)
        };
        if endpoints[..position].iter().any(is_same) {
            return conflict(format!("the endpoint {endpoint:?} exists already; choose another path"));
        }
    }
    let Some(routes) = routes.filter(|routes| routes.has_routes()) else { return Ok(()) };
    // Axum does not list routes. This copy names the route that matches a request, and runs no handler.
    let name_route = async |request: Request, _: Next| {
        let mut response = ().into_response();
        response.extensions_mut().insert(request.extensions().get::<MatchedPath>().cloned());
        response
    };
    let mut probe = routes.clone().layer(from_fn(name_route));
    for path in endpoints.iter().map(|endpoint| endpoint.path).chain(PAGES) {
        let Ok(request) = Request::get(path.replace(['{', '*', '}'], "")).body(Body::empty()) else {
            continue;
        };
        let response: Response = probe.call(request).await.into_response();
        let Some(Some(route)) = response.extensions().get::<Option<MatchedPath>>() else { continue };
        if pattern(route.as_str()) == pattern(path) {
            let route = route.as_str();
            return conflict(format!(
                "the node serves {path}, so the route {route} would get no request; choose another path"
            ));
        }
    }
    Ok(())
}
