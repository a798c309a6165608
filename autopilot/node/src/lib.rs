//! A self-healing Raft cluster for any state machine.
//!
//! A [`Node`] is one server of such a cluster. It finds its peers by gossip, bootstraps or joins, runs autopilot while
//! it leads, and serves the operator API, the web UI, metrics and backups behind TLS and tokens. The application
//! supplies the state machine:
//!
//! ```no_run
//! use autopilot_node::{Node, Replicated, Setup};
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
//!     .setup(Setup::from_file("security.toml")?) // cluster_key_file, and the clients' tokens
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
//!
//! # Files and names
//! A node keeps these files in its data directory, beside Raft's. `application` is the application's name and a newline; the
//! agent has no such file. Each of the others is a line of JSON and then its CRC-32, and a damaged one is ignored.
//!
//! | file | content |
//! |---|---|
//! | `identity-copy` | a copy of the identity files, which have no checksum |
//! | `cluster-name` | the `cluster_name` with which the directory last ran |
//! | `rebuilds` | the state of repairs |
//! | `last-backup` | the last scheduled backup |
//! | `leaders` | the leaders of the last 64 terms |
//! | `old-leader` | the last term in which this server led while a member supported a later format |
//! | `results` | a hash of the responses of each recent log entry, against which another build is checked |
//! | `applied-by` | for each build, the last log index that it has applied, or may have applied before a crash |
//! | `edited-scripts` | for each `replaces` line without `with`: the script's number, the replaced checksum and that of the text |
//!
//! The application's name also keeps its servers and backups apart from those of others. In gossip, the datacenter is
//! `DATACENTER/NAME`. In a backup, `Product` in `meta.json` is `autopilot/NAME`.

#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "a driver reads clocks and starts tasks"
)]

// Each module uses only those before it:
// * `system`: files, disk space, memory, runtimes, shell commands, the checksums of scripts, and the codes of findings;
// * `network`: how servers find and trust each other, with addresses, discovery, gossip, certificates and tokens;
// * `config`: the settings, and the application's name and version;
// * `machine`: the replicated state, which is the application's state machine, its codec, and the control state;
// * `cluster`: a member's work, such as reads, proposals, forwarding, reports, joining and leaving;
// * `maintenance`: backups, repair, and recovery from quorum loss;
// * `server`: starts and stops the parts, serves HTTP, and connects autopilot and the operator API;
// * `node`: what an application calls;
// * `testing`: clusters for an application's tests;
// * `internals`: what the agent and this project's tests need beyond the API.
mod cluster;
pub mod config;
mod machine;
mod maintenance;
mod network;
mod node;
mod server;
mod system;

#[doc(hidden)]
pub mod internals;
#[cfg(feature = "testing")]
pub mod testing;
#[cfg(test)]
mod tests;

pub use self::maintenance::backup;
pub use self::network::gossip;
#[cfg(feature = "cli")]
pub use self::node::process;

pub use autopilot_operator as operator;
pub use autopilot_operator::http::{ApiError as Error, CommandOutcome};
pub use {autopilot, axum, raft};

pub use self::cluster::proposer::COMMAND_BYTES_MAX;
pub use self::config::Setup;
pub use self::config::application::Application;
pub use self::machine::{
    CommandIndex, Context, Controlled, DatabaseResult, Durable, FailureKind, OnDisk, Raw, Rejection,
    Replicated, TypedState,
};
pub use self::maintenance::recovery::detach::{DetachError, DetachRequest};
pub use self::network::address::Addresses;
pub use self::node::builder::Builder;
pub use self::node::{Node, RunError};
pub use self::server::StartError;
