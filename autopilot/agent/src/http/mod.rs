//! The HTTP endpoints of the key-value store. The node serves all others.

pub(crate) mod entry;
mod kv;
mod kv_list;
mod txn;

use std::sync::Arc;
use std::time::Duration;

use autopilot_node::{Controlled, Node};
use autopilot_operator::http::{ApiError, Endpoint, Permission, Place, Routes};
use axum::http::Method;
use bytes::Bytes;
use raft::ProposeError;

pub use crate::duration;
use crate::kv::command::VALUE_BYTES_MAX;
use crate::kv::{Command, KvStore, Outcome};

/// After this time the outcome of a proposal counts as unknown.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// With 404, Consul's client libraries would let every candidate believe that it holds the lock.
const NO_SESSIONS: ApiError = ApiError::NotImplemented(
    "there are no sessions and no locks here, so nobody holds one: whoever asks for one must not take itself for the leader; cas is supported",
);

/// What the handlers work with.
struct Service {
    node: Node<Controlled<KvStore>>,
    store: KvStore,
}

impl Service {
    /// Replicates a command and returns the state machine's response.
    async fn propose(&self, command: &Command) -> Result<Bytes, ProposeError> {
        let bytes = command.encode();
        // In the log it would stop every server.
        if let Err(error) = Command::decode(&bytes) {
            tracing::error!(%error, "a command that cannot be decoded is not replicated");
            return Ok(Outcome::Unknown.encode());
        }
        let applied = tokio::time::timeout(PROPOSE_TIMEOUT, self.node.raft().propose(bytes)).await;
        Ok(applied.map_err(|_| ProposeError::OutcomeUnknown)??.response)
    }
}

pub(crate) fn endpoints(node: Node<Controlled<KvStore>>) -> Vec<Endpoint> {
    let keys = Permission::Resources(kv::touched);
    let mut routes = Routes::new(Arc::new(Service { store: node.store(), node }))
        .route(Method::PUT, "/v1/txn", Place::Leader, Permission::Resources(txn::touched), txn::run)
        .body_limit(Some(txn::BODY_BYTES_MAX));
    for path in ["/v1/kv", "/v1/kv/", "/v1/kv/{*key}"] {
        routes = routes
            .route(Method::GET, path, Place::Anywhere, keys, kv::read)
            .route(Method::PUT, path, Place::Leader, keys, kv::put)
            .body_limit(Some(VALUE_BYTES_MAX))
            .route(Method::DELETE, path, Place::Leader, keys, kv::delete);
    }
    for method in [Method::GET, Method::PUT, Method::POST, Method::DELETE] {
        routes = routes.route(method, "/v1/session/{*what}", Place::Local, Permission::None, async |_, _| {
            Err(NO_SESSIONS)
        });
    }
    routes.finish()
}
