//! The command line: subcommands, flags and output.
//!
//! Names, output and exit codes follow Consul where it has the same subcommand. Additional subcommands also support
//! `--format json`. A subcommand turns arguments and a [`client::Client`] into an [`outcome::Outcome`], which
//! [`crate::command_line`] prints.
//!
//! Exit codes: 0 for success, 1 for any error, 2 for a usage error. `members` also exits with 2 if nothing matches (as
//! in Consul), `operator autopilot health` if the cluster is unhealthy, `apply` if a step could not be performed, and
//! `replay` if a round would have acted differently. `safe-to-stop` exits with 1 if the server must not be stopped.

pub(crate) mod about;
mod access;
pub(crate) mod args;
mod child;
pub(crate) mod client;
pub(crate) mod cluster;
mod data;
mod failover;
#[cfg(test)]
pub(crate) mod fake_server;
pub(crate) mod interrupt;
pub(crate) mod keygen;
pub(crate) mod kv;
mod kv_json;
pub(crate) mod lock;
pub(crate) mod members;
mod names;
pub(crate) mod operator;
pub(crate) mod outcome;
pub(crate) mod output;
mod progress;
pub(crate) mod quorum;
mod refusal;
pub(crate) mod reload;
pub(crate) mod render;
pub(crate) mod security;
pub(crate) mod snapshot;
mod spellings;
pub(crate) mod watch;
