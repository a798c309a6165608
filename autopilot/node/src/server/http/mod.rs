//! The HTTP server: connections, TLS, authorization and forwarding. Each module defines its own endpoints.

mod accept;
mod access;
mod admission;
mod connection_limit;
mod gateway;
mod server;
mod standalone;
mod unsupported;
mod watches;

pub(crate) use admission::Admission;
pub(crate) use gateway::NodeGateway;
pub(crate) use server::{Stop, serve};
pub use standalone::ApiServer;
pub(crate) use watches::{Source, Watch, index_at_leader};
