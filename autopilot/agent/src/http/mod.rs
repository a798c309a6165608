//! The HTTP endpoints of the key-value store. The node serves all others.

pub(crate) mod entry;
mod kv;
mod kv_list;
mod service;
mod txn;

use std::sync::Arc;

use autopilot_node::{Controlled, Node};
use autopilot_operator::http::{Endpoint, Permission, Place, Routes};
use axum::http::Method;

use self::service::{NO_SESSIONS, Service};
use crate::kv::KvStore;
use crate::kv::command::VALUE_BYTES_MAX;
pub use autopilot_operator::duration;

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
