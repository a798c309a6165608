//! Enough of the agent's key-value API for the same clients to work.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::{FromRequest, Query};
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse, Response};

use crate::state::{Command, State};

pub(crate) enum Request {
    Read(Read),
    Write(Command),
}

pub(crate) struct Read {
    pub(crate) key: String,
    pub(crate) stale: bool,
    lists_keys: bool,
}

impl<S: Send + Sync> FromRequest<S> for Request {
    type Rejection = Response;

    async fn from_request(request: axum::extract::Request, state: &S) -> Result<Self, Response> {
        let key = request.uri().path().trim_start_matches("/v1/kv/").to_owned();
        let Query(parameters) = Query::<BTreeMap<String, String>>::try_from_uri(request.uri())
            .map_err(IntoResponse::into_response)?;
        let has = |name: &str| parameters.contains_key(name);
        let method = request.method().clone();
        Ok(match method {
            Method::PUT => {
                let expected = parameters.get("cas").map(|revision| revision.parse()).transpose();
                let expected = expected
                    .map_err(|error| (StatusCode::BAD_REQUEST, format!("cas: {error}")).into_response())?;
                let value =
                    String::from_request(request, state).await.map_err(IntoResponse::into_response)?;
                Self::Write(Command::Put { key, value, expected })
            }
            Method::DELETE => Self::Write(Command::Delete { key, recurse: has("recurse") }),
            Method::POST => Self::Write(Command::Increment { key }),
            _ => Self::Read(Read { key, stale: has("stale"), lists_keys: has("keys") }),
        })
    }
}

impl Read {
    pub(crate) fn respond(&self, state: &State) -> Response {
        match &*self.key {
            prefix if self.lists_keys => Json(state.keys(prefix)).into_response(),
            "" => Json(state.listing()).into_response(),
            "sentinel" => Json(&state.meta.sentinel).into_response(),
            key => match state.entries.get(key) {
                Some((value, revision)) => ([("x-consul-index", *revision)], value.clone()).into_response(),
                None => StatusCode::NOT_FOUND.into_response(),
            },
        }
    }
}
