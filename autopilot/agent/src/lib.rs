//! The autopilot server: one process that keeps a replicated key-value state, gossips with its peers, answers HTTP, and
//! runs autopilot while it leads.
//!
//! In reading order: [`config`] is what a server is told, [`kv`] the state, [`gossip`] who is there, `agent` how the
//! parts are started and stopped together ([`Agent`], [`run`]), `membership` how servers become members,
//! `autopilot` what autopilot asks, and [`http`] what clients ask.
//!
//! A program can run a server in itself. It says what can stand in the file of settings, under the names that it has there:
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
//! [`Setup::from_args`] takes the arguments of `autopilot agent` instead, among them `--config` with a file. [`run_with`] runs such a
//! server until it is told to stop.

#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "the agent is a driver: it reads clocks and starts tasks"
)]

pub mod address;
pub mod config;
pub mod duration;
pub mod gossip;
pub mod http;
pub mod kv;
pub mod typed;

mod agent;
mod api;
mod app;
mod archive;
mod autopilot;
mod cli;
mod clock;
mod dev;
mod history;
mod lock;
mod logging;
mod membership;
mod peers;
mod raft_runtime;
mod reload;
mod setup;
mod space;
mod telemetry;

#[cfg(test)]
mod tests;

pub use agent::{Agent, StartError, run, run_with, run_with_reloads};
pub use app::Addresses;
pub use cli::command_line;
pub use gossip as members;
pub use logging::log_to_stderr;
pub use setup::Setup;
