//! The HTTP endpoints for members and the Raft configuration.

pub(crate) mod agent;
mod last_of_build;
mod leave;
mod raft;

use std::sync::Arc;

use autopilot_operator::Operator;
use autopilot_operator::http::{Endpoint, Permission, Place, Routes};
use axum::http::Method;

use super::{Membership, bootstrap_rpc, readiness, stopping};

pub(crate) fn all(membership: &Arc<Membership>, operator: &Arc<Operator>) -> Vec<Endpoint> {
    use Permission::{Operate, OperateOrServer, Server, View};
    use Place::{Leader, LeaderUnlessStale, Local};
    let membership_routes = Routes::new(Arc::clone(membership))
        .route(Method::GET, "/livez", Local, Permission::None, readiness::livez)
        .route(Method::GET, "/readyz", Local, Permission::None, readiness::readyz)
        .route(Method::GET, "/v1/status/leader", Local, Permission::None, raft::leader)
        .route(Method::GET, "/v1/status/peers", Local, View, raft::peers)
        .route(Method::GET, "/v1/operator/raft/configuration", LeaderUnlessStale, View, raft::configuration)
        .route(Method::GET, "/v1/agent/members", Local, View, agent::members)
        .route(Method::PUT, "/v1/agent/join/{address}", Local, Operate, agent::join)
        .route(Method::PUT, "/v1/agent/leave", Local, Operate, agent::leave_cluster)
        .route(Method::PUT, stopping::PATH, Local, Server, stopping::handle)
        .route(Method::PUT, "/v1/agent/founding", Local, Server, bootstrap_rpc::handle)
        .route(Method::DELETE, "/v1/agent/founding", Local, Server, bootstrap_rpc::handle);
    // These handlers also need the `Operator`, to look up a server by name.
    let lookup_routes = Routes::new(Arc::new((Arc::clone(membership), Arc::clone(operator))))
        .route(Method::DELETE, "/v1/operator/raft/peer", Leader, OperateOrServer, raft::remove_peer)
        .route(Method::POST, "/v1/operator/raft/transfer-leader", Leader, Operate, raft::transfer_leader)
        .route(Method::PUT, "/v1/agent/force-leave/{node}", Local, Operate, agent::force_leave)
        .route(Method::DELETE, "/v1/operator/autopilot/tombstones", Leader, Operate, agent::readmit);
    [membership_routes.finish(), operator.with_names(lookup_routes.finish())].concat()
}
