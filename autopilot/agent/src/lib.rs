//! The `autopilot` program: a replicated key-value store on [`autopilot_node`], the command line and the demo.
//!
//! [`kv`] is the state machine, [`http`] its endpoints, and [`Agent`] a running server.
//!
//! A program can embed an agent. Settings use the same names as in the configuration file:
//!
//! ```no_run
//! use autopilot_agent::{Agent, Setup};
//! use serde_json::json;
//!
//! # async fn example(hash: &str) -> Result<(), Box<dyn std::error::Error>> {
//! let mut setup = Setup::from_settings(&json!({
//!     "node_id": "n1",
//!     "tls": { "cert": "n1.pem", "key": "n1-key.pem", "ca": "ca.pem" },
//!     "token": [{ "name": "ops", "hash": hash, "write": [""], "operate": true }],
//! }))?;
//! setup.config.bootstrap_expect = 3;
//! let agent = Agent::start_with(setup).await?;
//! # Ok(())
//! # }
//! ```
//!
//! [`Setup::from_args`] takes the arguments of `autopilot agent` instead, including `--config`. [`run_with`] runs the
//! server until it is asked to stop.

#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "the agent is a driver: it reads clocks and starts tasks"
)]

pub mod http;
pub mod kv;

mod agent;
mod cli;
mod dev;
mod dispatch;
mod notes;

#[cfg(test)]
mod tests;

pub use agent::{Agent, log_to_stderr, run, run_with, run_with_reloads};
pub use autopilot_node::gossip as members;
pub use autopilot_node::internals::address;
pub use autopilot_node::{Addresses, Setup, StartError, config, gossip};
pub use autopilot_operator::{duration, internals};
pub use dispatch::command_line;
