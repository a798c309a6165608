//! Raft consensus: a pure core, a durable log, the hashicorp/raft wire protocol, a tokio driver.
//!
//! | to | use |
//! |---|---|
//! | define the replicated state | [`StateMachine`], [`core::Entry`] |
//! | start a server | [`Raft::builder`], [`Config`], [`storage::DataDirectory`], [`transport::TcpTransport`] |
//! | create a cluster | [`Raft::bootstrap`], [`Configuration`] |
//! | write and read | [`Raft::propose`], [`Raft::linearizable_read`] |
//! | reach the leader from any server | [`Raft::propose_to_leader`], [`Raft::call_leader`], [`Service`] |
//! | follow leadership and progress | [`Raft::leadership`], [`Raft::metrics`] |
//!
//! The crate `autopilot` manages the members of such a cluster. [`Raft`] and [`transport`] need the default feature
//! `tokio`.
//!
//! # A single-server cluster on disk
//!
//! ```
//! # #[cfg(feature = "tokio")] mod example {
//! use raft::storage::{DataDirectory, LogOptions};
//! use raft::transport::{TcpOptions, TcpTransport};
//! use raft::{Configuration, Raft, Role, Server, StateMachine};
//! # use raft::core::Entry;
//! # struct Counter(usize);
//! # impl StateMachine for Counter {
//! #     fn apply(&mut self, commands: &[Entry]) -> Vec<bytes::Bytes> {
//! #         commands.iter().map(|_| { self.0 += 1; self.0.to_string().into() }).collect()
//! #     }
//! #     fn snapshot(&self) -> raft::SnapshotWriter { let n = self.0; Box::new(move |out| write!(out, "{n}")) }
//! #     fn restore(&mut self, state: &mut dyn std::io::Read) -> std::io::Result<()> {
//! #         self.0 = std::io::read_to_string(state)?.parse().map_err(std::io::Error::other)?; Ok(())
//! #     }
//! # }
//!
//! # pub async fn run(path: &std::path::Path) -> Result<(), Box<dyn std::error::Error>> {
//! let mut directory = DataDirectory::open(path)?;
//! let transport = TcpTransport::bind("127.0.0.1:0", TcpOptions::default()).await?;
//! let raft = Raft::builder("n1", Counter(0))
//!     .log_store(directory.log(LogOptions::default())?)
//!     .snapshots(directory.snapshots(2)?)
//!     .transport(transport)
//!     .start()
//!     .await?;
//! raft.bootstrap(Configuration::new(vec![Server::voter("n1", raft.address().clone())])).await?;
//! raft.metrics().wait_for(|metrics| metrics.role == Role::Leader).await?;
//!
//! let applied = raft.propose("count").await?;
//! assert_eq!(applied.response, "1");
//! raft.linearizable_read().await?; // after this, local reads are fresh
//! raft.shutdown().await;
//! # Ok(())
//! # }
//! # }
//! # #[cfg(feature = "tokio")] fn main() {
//! #     let directory = tempfile::tempdir().unwrap();
//! #     tokio::runtime::Runtime::new().unwrap().block_on(example::run(directory.path())).unwrap();
//! # }
//! # #[cfg(not(feature = "tokio"))] fn main() {}
//! ```
//!
//! `examples/three_servers.rs` runs three servers, and `examples/bare_core.rs` drives the core from a custom
//! loop.
//!
//! # The parts
//!
//! ```text
//!             propose, read, change members
//!                        │
//!   Transport ──▶ actor ─▼──────────────┐ ──▶ disk thread ──▶ LogStore
//!   (memory,      │  core::RaftCore     │
//!    TCP)    ◀──  │  step(now, input)   │ ──▶ apply thread ──▶ StateMachine
//!                 └─────────────────────┘
//! ```
//!
//! * [`core`] is the sans-I/O algorithm: no clock, no I/O, no threads. A simulator runs it unchanged.
//! * [`storage`] keeps term, vote, log and snapshots, in files that survive crashes or in memory.
//! * [`transport`] carries requests, over TCP as hashicorp/raft does, over TLS (feature `tls`) or in memory.
//! * [`recovery`] recovers a cluster from quorum loss; [`sessions`] apply a request exactly once.
//! * [`digest`] finds replicas whose state has diverged, and [`fence`] stops one side of a recovery.
//! * [`election`] is leader election alone, without a log.
//! * [`stream`] delivers committed commands to an application that owns its state.
//!
//! Reading order: [`core`], [`storage`], then the driver behind [`Raft`].
#![cfg_attr(
    not(feature = "tokio"),
    allow(rustdoc::broken_intra_doc_links, reason = "the overview links to the items of every feature"),
    allow(dead_code, unused_imports, reason = "parts of the core serve only the driver")
)]

#[cfg(feature = "tokio")]
pub mod compat;
pub mod core;
pub mod digest;
pub mod election;
pub mod fence;
#[doc(hidden)]
pub mod internals;
pub mod recovery;
pub mod sessions;
pub mod storage;
pub mod testing;

// With MinGW, the counter's thread-local storage allocates, and so recurses.
#[cfg(all(test, feature = "tokio", not(all(windows, target_env = "gnu"))))]
mod allocation_tests;
mod config;
#[cfg(feature = "tokio")]
mod driver;
#[cfg(feature = "tokio")]
mod error;
mod intercept;
mod repair;
mod state_machine;
#[cfg(feature = "tokio")]
pub mod stream;
#[cfg(feature = "tokio")]
pub mod telemetry;
#[cfg(feature = "tokio")]
pub mod transport;

pub use bytes::Bytes;
pub use config::{Config, ConfigError, ReloadableConfig, SnapshotSchedule};
pub use core::Role;
#[cfg(feature = "tokio")]
pub use driver::{
    Applied, Call, CallOptions, Calls, ConfigurationState, Executor, Leadership, LeadershipWatch, LeaseRead,
    Metrics, Observation, Observer, Operation, PeerMetrics, Proposal, Proposed, Raft, RaftBuilder, Service,
    StartFailure, Stats, WeakRaft,
};
#[cfg(feature = "tokio")]
pub use error::{
    BootstrapError, CallError, ChangeError, DigestError, EntryError, IdentifyError, ProposeError, ReadError,
    ReloadError, RepairError, RestoreError, SnapshotError, StartError, TransferError,
};
pub use intercept::InterceptStateMachine;
#[cfg(feature = "tokio")]
pub use raft_types::Clock;
pub use raft_types::{
    ClusterId, Configuration, ConfigurationChange, ConfigurationError, EntryId, Fork, History, Incarnation,
    LogIndex, Relation, Server, ServerAddress, ServerId, Suffrage, Term, Time,
};
pub use state_machine::{Checkpoint, Digester, SnapshotHeader, SnapshotWriter, StateMachine};
