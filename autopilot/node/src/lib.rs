//! A self-healing Raft cluster for any state machine.
//!
//! A [`Node`] is one server of such a cluster. It finds its peers by gossip, bootstraps or joins, runs autopilot while
//! it leads, and serves the operator API, the web UI, metrics and backups behind TLS and tokens. The application
//! supplies the state machine:
//!
//! ```no_run
//! use autopilot_node::{Node, Replicated};
//!
//! #[derive(Default, serde::Serialize, serde::Deserialize)]
//! struct Counter(u64);
//!
//! impl Replicated for Counter {
//!     type Command = u64;
//!     type Response = u64;
//!
//!     fn apply(&mut self, amount: u64) -> u64 {
//!         self.0 = self.0.saturating_add(amount);
//!         self.0
//!     }
//! }
//!
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let node = Node::builder("counter", Counter::default())
//!     .data_dir("counter-data")
//!     .bind("10.0.0.4")
//!     .join(["seed.internal"])
//!     .bootstrap_expect(3)
//!     .start()
//!     .await?;
//! node.ready().await?;
//! let after = node.propose(&1).await?;
//! assert!(node.read(|counter| counter.0).await? >= after);
//! # Ok(())
//! # }
//! ```
//!
//! [`Node::durable_builder`] keeps the state in a database instead. `docs/guides/node.md` is the guide.
//!
//! # Features
//! * `cli`: the flags of `autopilot agent`, signal handling and logging, in the module `process`.
//! * `testing`: a cluster in one process, in the module `testing`.

#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "a driver reads clocks and starts tasks"
)]

pub mod address;
pub mod backup;
pub mod config;
pub mod control;
pub mod gossip;
pub mod headers;
#[cfg(feature = "cli")]
pub mod process;
pub mod read;
pub mod security;
#[cfg(feature = "testing")]
pub mod testing;

mod application;
mod builder;
mod cluster_client;
mod codec;
mod deprecated;
mod discovery;
mod disk;
mod files;
mod formats;
mod http;
mod integration;
mod log;
mod machine;
mod membership;
mod memory;
mod monitor;
mod node;
mod notes;
mod partition;
mod peer_client;
mod proposer;
mod recovery;
mod repair;
mod replica;
mod reports;
mod server;
mod shell;
#[cfg(test)]
mod tests;
mod work;

pub use autopilot_operator as operator;
pub use autopilot_operator::http::{ApiError as Error, CommandOutcome};
pub use {autopilot, axum, raft};

pub use self::address::Addresses;
pub use self::application::Application;
pub use self::builder::Builder;
pub use self::config::Setup;
pub use self::http::ApiServer;
pub use self::machine::{
    CommandIndex, Context, Controlled, DatabaseResult, Durable, FailureKind, OnDisk, Raw, Replicated,
    TypedState,
};
pub use self::node::{Node, RunError};
pub use self::proposer::COMMAND_BYTES_MAX;
pub use self::recovery::detach::{DetachError, DetachRequest};
pub use self::server::StartError;
