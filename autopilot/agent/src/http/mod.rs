//! The HTTP endpoints of the key-value store and its sessions. The node serves all others.

mod blocking;
pub(crate) mod entry;
mod expiry;
mod format_guard;
mod kv;
mod kv_list;
mod service;
mod session;
mod session_body;
mod timers;
mod txn;

use std::sync::Arc;

use autopilot_node::{Controlled, Node};
use autopilot_operator::http::{Endpoint, Permission, Place, Routes};
use axum::http::Method;

use self::service::Service;
pub(crate) use self::session_body::TTL_MIN;
use crate::kv::command::VALUE_BYTES_MAX;
use crate::kv::{KvStore, Topic};
pub use autopilot_operator::duration;

/// Returns the endpoints, and starts the background tasks.
pub(crate) fn endpoints(node: Node<Controlled<KvStore>>) -> Vec<Endpoint> {
    let keys = Permission::Resources(kv::accessed_keys);
    let service = Arc::new(Service { store: node.store(), node, timers: parking_lot::Mutex::default() });
    tokio::spawn(expiry::run(Arc::clone(&service)));
    tokio::spawn(format_guard::run(Arc::clone(&service)));
    let mut routes = Routes::new(service)
        .route(Method::PUT, "/v1/session/create", Place::Leader, Permission::View, session::create)
        .route(Method::PUT, "/v1/session/renew/{id}", Place::Leader, Permission::View, session::renew)
        .route(Method::PUT, "/v1/session/destroy/{id}", Place::Leader, Permission::View, session::destroy)
        .route(Method::PUT, "/v1/txn", Place::Leader, Permission::Resources(txn::accessed_keys), txn::run)
        .body_limit(Some(txn::BODY_BYTES_MAX));
    for path in ["/v1/kv", "/v1/kv/", blocking::KEY_ROUTE] {
        routes = routes
            .route(Method::GET, path, Place::Watch, keys, kv::read)
            .watch_index(|service, call| service.store.try_index_of(&kv::topic(call).ok()?))
            .large_if(kv::is_large)
            .route(Method::PUT, path, Place::Leader, keys, kv::put)
            .body_limit(Some(VALUE_BYTES_MAX))
            .route(Method::DELETE, path, Place::Leader, keys, kv::delete);
    }
    for path in ["/v1/session/info/{id}", blocking::SESSION_LIST_ROUTE, "/v1/session/node/{name}"] {
        routes = routes
            .route(Method::GET, path, Place::Watch, Permission::View, session::list)
            .watch_index(|service, _| service.store.try_index_of(&Topic::Sessions))
            .large_if(session::is_large);
    }
    routes.finish()
}
