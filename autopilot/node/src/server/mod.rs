//! Starts the parts of one server in order, and stops them together.

pub(crate) mod reload;

mod cluster_name;
mod data_dir;
mod endpoints;
mod error;
mod maintenance;
mod raft_port;
mod report;
mod routes;
mod running;
mod runtime;
mod start;
mod start_probes;
mod start_raft;

pub use error::StartError;
pub(crate) use running::Server;
pub(crate) use start::{Machine, ServerSpec, start};
