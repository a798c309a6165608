//! The HTTP server: connections, TLS, authorization and forwarding. Each module defines its own endpoints.

mod accept;
mod access;
mod admission;
mod connection_limit;
mod gateway;
mod server;
mod standalone;
mod unsupported;
mod watch_guard;

pub(crate) use admission::reserve_result;
pub(crate) use gateway::NodeGateway;
pub(crate) use server::serve;
pub use standalone::ApiServer;
