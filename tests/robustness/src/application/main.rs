//! The application that the robustness search runs besides the agent. It serves enough of the agent's key-value API for
//! the same clients to work. Its state is in memory, or on disk if `DURABLE` is set.

#![allow(clippy::disallowed_methods, reason = "an injected fault blocks `apply` on purpose")]

mod durable;
mod state;

use std::collections::BTreeMap;
use std::process::ExitCode;

use autopilot_node::axum::extract::{Query, State as Extract};
use autopilot_node::axum::http::{Method, Uri};
use autopilot_node::axum::response::{IntoResponse, Response};
use autopilot_node::axum::{Json, Router, routing::any};
use autopilot_node::{Error, Node, OnDisk};

use state::{Command, State};

type Parameters = BTreeMap<String, String>;

#[derive(Clone)]
enum Server {
    Typed(Node<State>),
    Durable(Node<OnDisk<durable::Store>>),
}

impl Server {
    fn routes(self) -> Router {
        Router::new().route("/v1/kv/", any(serve)).route("/v1/kv/{*key}", any(serve)).with_state(self)
    }

    async fn propose(&self, command: Command) -> Result<Response, Error> {
        let succeeded = match self {
            Self::Typed(node) => node.propose(&command).await?,
            Self::Durable(node) => node.propose(&command).await?,
        };
        Ok(succeeded.to_string().into_response())
    }

    async fn read(&self, key: &str, parameters: &Parameters) -> Result<Response, Error> {
        let (stale, respond) =
            (parameters.contains_key("stale"), |state: &State| get(state, key, parameters));
        let load = |view: &_| {
            respond(&durable::Store::read(view, key).map_err(|error| Error::Unavailable(error.to_string()))?)
        };
        match self {
            Self::Typed(node) if stale => node.try_read_stale(respond)?,
            Self::Typed(node) => node.read(respond).await?,
            Self::Durable(node) if stale => node.try_read_stale(load)?,
            Self::Durable(node) => node.read(load).await?,
        }
    }
}

async fn serve(
    Extract(server): Extract<Server>,
    method: Method,
    uri: Uri,
    Query(parameters): Query<Parameters>,
    value: String,
) -> Result<Response, Error> {
    let key = uri.path().trim_start_matches("/v1/kv/").to_owned();
    match method {
        Method::PUT => {
            let expected = parameters.get("cas").map(|revision| revision.parse()).transpose();
            let expected = expected.map_err(|error| Error::BadRequest(format!("cas: {error}")))?;
            server.propose(Command::Put { key, value, expected }).await
        }
        Method::DELETE => {
            server.propose(Command::Delete { key, recurse: parameters.contains_key("recurse") }).await
        }
        Method::POST => server.propose(Command::Increment { key }).await,
        _ => server.read(&key, &parameters).await,
    }
}

fn get(state: &State, key: &str, parameters: &Parameters) -> Result<Response, Error> {
    Ok(match key {
        _ if parameters.contains_key("keys") => Json(state.keys(key)).into_response(),
        "" => Json(state).into_response(),
        "sentinel" => Json(&state.meta.sentinel).into_response(),
        _ => {
            let (value, revision) = state.entries.get(key).ok_or_else(|| Error::NotFound(key.to_owned()))?;
            ([("x-consul-index", *revision)], value.clone()).into_response()
        }
    })
}

fn main() -> ExitCode {
    if std::env::var_os("DURABLE").is_some() {
        Node::durable_builder("durable", durable::Store::open)
            .routes(|node| Server::Durable(node).routes())
            .main()
    } else {
        Node::builder("typed", State::default()).routes(|node| Server::Typed(node).routes()).main()
    }
}
