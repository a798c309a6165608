//! Starts the parts of one server in order, and stops them together. `http` serves their endpoints, and
//! `integration` connects them to autopilot and the operator API.

pub(crate) mod http;
pub(crate) mod log;
pub(crate) mod reload;

mod cluster_name;
mod data_dir;
mod drain;
mod endpoints;
mod error;
mod integration;
mod maintenance;
mod monitor;
mod raft_port;
mod report;
mod routes;
mod running;
mod start;
mod start_probes;
mod start_raft;

pub use error::StartError;
pub(crate) use running::Server;
pub(crate) use start::{Machine, ServerSpec, start};
