//! Starts the parts of one server in order, and stops them together.

pub(crate) mod reload;

mod data_dir;
// The table of all the node's HTTP endpoints.
mod endpoints;
mod error;
// The background tasks and endpoints for repairs and backups.
mod maintenance;
// The Raft transport: plain TCP or TLS.
mod raft_port;
// Rejects an application's route if the node itself serves that path.
mod report;
mod routes;
// The running server: its tasks, and how it stops.
mod running;
// The server's own tokio runtimes.
mod runtime;
// The startup sequence: storage, ports, Raft, gossip and autopilot.
mod start;
// The Raft part of the startup, including recovery from quorum loss or damaged data.
mod start_raft;

pub use error::StartError;
pub(crate) use running::Server;
pub(crate) use start::{Machine, ServerSpec, start};
