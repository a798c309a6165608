//! Consul-compatible sessions and locks on real servers.

mod api;
mod clients;
mod lifetime;
mod lock_command;
mod opentofu;
mod patroni;

use live_tests::http::Response;
use live_tests::{Agent, wait_for};
use serde_json::Value;

/// Sends a request until a server responds with anything but a temporary error.
fn request(agent: &Agent, method: &str, path: &str, body: &str) -> Response {
    wait_for(path, || match agent.request(method, &format!("/v1/{path}"), body.as_bytes())? {
        response if response.not_applied || response.outcome_unknown => Err(response.body),
        response => Ok(response),
    })
}

fn create_session(agent: &Agent, body: &str) -> String {
    let response = request(agent, "PUT", "session/create", body);
    response.json()["ID"].as_str().unwrap_or_else(|| panic!("{response:?}")).to_owned()
}

fn acquire(agent: &Agent, key: &str, session: &str) -> bool {
    let response = request(agent, "PUT", &format!("kv/{key}?acquire={session}"), "value");
    response.json().as_bool().unwrap_or_else(|| panic!("{response:?}"))
}

/// Returns a key's entry, or null.
fn kv_entry(agent: &Agent, key: &str) -> Value {
    request(agent, "GET", &format!("kv/{key}"), "").json()[0].clone()
}
