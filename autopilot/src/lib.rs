//! A Raft cluster that heals itself. Servers join as non-voters, are promoted once they are stable, and are replaced when they
//! fail. No change puts the quorum at risk, and every decision has a reason.
//!
//! # A whole server
//!
//! Run this three times, with the arguments `n1 127.0.0.1:7001` and so on. Then kill any of them, and start `n4 127.0.0.1:7004`,
//! which takes its place. `docs/guides/library.md` in the repository is the guide, and adds TLS.
//!
//! ```no_run
//! # fn main() {}
//! # #[cfg(feature = "raft")] mod example {
//! use autopilot::{ManagedRaft, StablePromoter};
//! use raft::storage::DataDirectory;
//! use raft::transport::{TcpOptions, TcpTransport};
//!
//! const FOUNDERS: [(&str, &str); 3] =
//!     [("n1", "127.0.0.1:7001"), ("n2", "127.0.0.1:7002"), ("n3", "127.0.0.1:7003")];
//!
//! #[tokio::main]
//! async fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let [_, id, address] = &Vec::from_iter(std::env::args())[..] else {
//!         return Err("give an id and an address".into());
//!     };
//!     let parts = raft::Raft::builder(id.as_str(), Counter(0))
//!         .data_directory(DataDirectory::open(format!("data/{id}"))?)
//!         .transport(TcpTransport::bind(address, TcpOptions::default()).await?);
//!     let server = ManagedRaft::start(parts, StablePromoter).await?;
//!     server.form_or_join(FOUNDERS, &[]).await?; // creates the cluster, or joins it
//!     loop {
//!         println!("{:?}", server.propose("count").await.map(|applied| applied.response));
//!         tokio::time::sleep(std::time::Duration::from_secs(1)).await;
//!     }
//! }
//!
//! struct Counter(u64);
//!
//! impl raft::StateMachine for Counter {
//!     fn apply(&mut self, commands: &[raft::core::Entry]) -> Vec<raft::Bytes> {
//!         commands.iter().map(|_| { self.0 += 1; self.0.to_string().into() }).collect()
//!     }
//!     fn snapshot(&self) -> raft::SnapshotWriter {
//!         let count = self.0;
//!         Box::new(move |out| write!(out, "{count}"))
//!     }
//!     fn restore(&mut self, state: &mut dyn std::io::Read) -> std::io::Result<()> {
//!         self.0 = std::io::read_to_string(state)?.parse().map_err(std::io::Error::other)?;
//!         Ok(())
//!     }
//! }
//! # }
//! ```
//!
//! # Start autopilot on leadership gain
//!
//! [`ManagedRaft`] starts autopilot when its server gains leadership, and stops it when the server loses it. Its methods work on
//! every server, because they reach the leader over Raft's own transport. [`ManagedRaft::builder`] takes the settings.
//!
//! # Plug in a custom promoter
//!
//! A [`Promoter`] names the voters, and autopilot finds a safe way there. The default is [`StablePromoter`], and
//! `promoter-plugins` has more. To adjust one, use [`PromoterExt`].
//!
//! ```
//! # #[cfg(feature = "raft")] {
//! struct ThreeVoters;
//!
//! impl autopilot::Promoter for ThreeVoters {
//!     fn name(&self) -> &str { "three-voters" }
//!     fn changes(&self, input: &autopilot::PromoterInput<'_>) -> autopilot::Changes {
//!         let voters = input.reliable_voters().chain(input.candidates()).take(3);
//!         input.changes_to(voters, "three servers vote")
//!     }
//! }
//!
//! async fn start(parts: raft::RaftBuilder) -> Result<autopilot::ManagedRaft, raft::StartError> {
//!     autopilot::ManagedRaft::start(parts, ThreeVoters).await
//! }
//! # mod fixture { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/front_page.rs")); }
//! # autopilot::testing::Conformance::new().check(&ThreeVoters);
//! # fixture::after_failure(start, async |server| assert_eq!(server.health().await.unwrap().state.voters.len(), 3));
//! # }
//! ```
//!
//! # Query server health
//!
//! ```
//! # #[cfg(feature = "raft")] {
//! async fn report(server: &autopilot::ManagedRaft) -> Result<(), autopilot::error::ManagedError> {
//!     let state = server.health().await?.state;
//!     println!("healthy: {}, may lose {} servers", state.healthy, state.failure_tolerance);
//!     for member in state.servers.values() {
//!         for reason in &member.health.reasons {
//!             println!("{} is unhealthy: {reason}", member.id);
//!         }
//!     }
//! #   assert_eq!((state.healthy, state.failure_tolerance), (false, 0));
//!     Ok(())
//! }
//! # mod fixture { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/front_page.rs")); }
//! # fixture::after_failure(fixture::start, async |server| report(server).await.unwrap());
//! # }
//! ```
//!
//! # Trigger dead-server removal
//!
//! Autopilot removes dead servers by itself if [`Config::cleanup_dead_servers`] is set. [`ManagedRaft::remove_dead_servers`]
//! waits neither for the grace period nor for a replacement, but keeps the quorum and [`Config::min_quorum`]. It
//! would remove a dead voter of three, and the finding `few-voters` would then report the remaining two.
//!
//! ```
//! # #[cfg(feature = "raft")] {
//! async fn clean_up(server: &autopilot::ManagedRaft) -> Result<(), autopilot::error::ManagedError> {
//!     let report = server.remove_dead_servers().await?;
//!     for kept in &report.kept {
//!         println!("kept {}: {}", kept.id, kept.reason);
//!     }
//! #   assert_eq!(report.removed.len(), 1, "{report:?}");
//!     Ok(())
//! }
//! # mod fixture { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/front_page.rs")); }
//! # fixture::after_failure(fixture::start, async |server| clean_up(server).await.unwrap());
//! # }
//! ```
//!
//! # Choose a layer
//!
//! | you have | use | you supply |
//! |---|---|---|
//! | a state machine | [`ManagedRaft`] | a directory and a transport |
//! | a state machine, and want gossip, backups, an HTTP API and a command line too | the crate `autopilot-node` | typed commands |
//! | a running engine: `raft::Raft`, openraft or another [`Cluster`] | [`supervise`], which runs autopilot whenever the server leads | [`RaftApplication`] or your own [`ApplicationIntegration`], and forwarding to the leader |
//! | your own handling of leadership | [`Autopilot::builder`], for one run | its start and stop too |
//!
//! On the leader, every layer has the [`Autopilot`] handle, with operator overrides, plans, events and [`Autopilot::explain`].
//!
//! # Features
//!
//! Both are on by default, and an item that requires one says so. Without them, the crate has the promoters, the pure
//! [`core`], and the traits for engines and applications.
//!
//! | feature | adds |
//! |---|---|
//! | `tokio` | the driver: [`Autopilot`], [`supervise`], and the conformance suites for engines |
//! | `raft` | [`ManagedRaft`], [`RaftApplication`], its replicated ledger, and [`Cluster`] for `raft::Raft`; implies `tokio` |
//!
//! # For authors of engines and drivers
//!
//! A program that uses the `raft` crate or a ready-made adapter can skip this section.
//!
//! ```text
//!   application ── who should be there, who is alive ──┐
//!                                                      ├─▶ gather ─▶ round (pure) ─▶ state
//!   engine ──── members, terms, logs, contact ─────────┘                 │
//!      ▲                                                                 ▼
//!      └─────── one step, on the configuration it was decided on ◀── plan, with reasons
//! ```
//!
//! * **Another Raft engine** implements [`Cluster`], with [`ClusterView`], [`Capabilities`] and [`ClusterError`]. It
//!   reports [`Leadership`] through a [`LeadershipSource`]; [`WatchedLeadership`] has an example. Check it with
//!   [`testing::cluster_conformance`] and [`testing::fault_conformance`].
//! * **Another driver**, for a different runtime or a simulator, builds on [`core`]. That module computes each round as
//!   a pure function from its inputs to a [`State`] and a [`plan::Plan`].
//!
//! [`testing`] checks a promoter without a cluster.
//!
//! Read the source in this order: model, promoter, core, ports, driver.
#![cfg_attr(
    not(feature = "raft"),
    allow(rustdoc::broken_intra_doc_links, reason = "the overview links to the items of every feature")
)]
#![cfg_attr(not(feature = "tokio"), allow(unused_imports, reason = "some short paths serve only the driver"))]

mod model;
mod notes;
pub mod promoter;

pub mod core;
mod ports;
#[cfg(feature = "tokio")]
pub mod telemetry;

#[cfg(feature = "tokio")]
mod driver;
#[cfg(feature = "raft")]
mod managed;
#[cfg(feature = "raft")]
mod raft_application;
#[cfg(feature = "raft")]
mod raft_cluster;
pub mod testing;

#[doc(hidden)]
pub mod internals;

#[cfg(feature = "tokio")]
pub use driver::{
    Autopilot, Builder, Leadership, LeadershipSource, Status, Supervisor, WatchedLeadership, supervise,
};
#[cfg(feature = "raft")]
pub use managed::{ClusterHealth, ManagedBuilder, ManagedRaft};
pub use model::{
    Capabilities, ClusterError, ClusterView, Config, Event, EventKind, Finding, HealthReason, KnownServer,
    NodeStatus, Overrides, PruneReport, Reason, RequestError, ServerHealth, ServerState, Severity, State,
    Step,
};
pub use ports::{ApplicationError, ApplicationIntegration, Cluster, Host};
#[doc(inline)]
pub use promoter::{Changes, Eligibility, Promoter, PromoterExt, PromoterInput, StablePromoter};
#[cfg(feature = "raft")]
pub use raft_application::{Leader, RaftApplication};
pub use raft_types::{LogIndex, Server, ServerAddress, ServerId, Term, Time};

/// The machines that a cluster needs, for an autoscaler.
///
/// `Autopilot::capacity` returns how many servers the cluster should have (`wanted`), which
/// machines to start, with which tags and in whose place (`missing`), and which to terminate (`terminable`).
/// `Autopilot::capacity_changes` subscribes to it. The rules are those of `docs/operations/auto-scaling.md`, with
/// `remove_server` in place of `force-leave`.
///
/// * State the size with `RaftApplication::capacity(CapacityConfig::default().with_wanted_servers(5))`, or implement
///   `ApplicationIntegration::capacity_config`.
/// * Only a leader with a quorum returns a value. Do nothing on `None`.
/// * A server is missing until another has joined, so subtract the machines that are still booting.
/// * The tags of a missing machine are that of the promoter's `failure_domain`, and those that it names in
///   `requirements`.
/// * Terminate a machine within 15 minutes of seeing it listed. After that, the cluster may rely on its server again.
/// * A leader cannot see that a server is fenced or that its log conflicts (`Metrics::fence` and `Metrics::conflict` on
///   that server). Send that in `MemberReport::unique_writes`, so that its machine is kept. Only a stored ledger
///   carries that across a failover or a recovery.
pub mod capacity {
    pub use crate::model::{
        Capacity, CapacityConfig, Machine, MissingServer, TerminableServer, TerminationCause,
    };
}

/// The nested settings of [`Config`], the modes, and the intervals of the control loop.
pub mod config {
    #[cfg(feature = "tokio")]
    pub use crate::driver::Intervals;
    pub use crate::model::{
        ChangePolicy, ConfigError, HealthPolicy, HealthRules, Modes, RemovalPolicy, VoterFloor,
    };
    /// *Requires feature `tokio`.*
    #[cfg(feature = "tokio")]
    pub use raft_types::Clock;
}

/// The errors of the requests of [`Autopilot`] and [`ManagedRaft`].
pub mod error {
    #[cfg(feature = "raft")]
    pub use crate::managed::ManagedError;
    pub use crate::model::{AddServerError, ApplyError, OverrideError, PruneError, RemoveServerError};
}

/// The parts of a [`State`], and the measurements behind it.
pub mod health {
    pub use crate::model::{
        ApplyLag, BlockedBy, DomainState, DomainTolerance, Enforcement, Latency, LatencyStats, Links,
        MemberReport, Metadata, NodeType, RaftState, Remedy, ServerStats, SuspensionCause, Witnesses,
        server_order,
    };
}

/// The ledger, and the means to store it for the next leader.
pub mod ledger {
    pub use crate::model::{AuditEntry, Ledger, LedgerError};
    pub use crate::ports::StoredLedger;
    #[cfg(feature = "raft")]
    pub use crate::raft_application::{LedgerStateMachine, ReplicatedLedger, SetTagsError};
}

/// The Raft configuration, and the results of changing it.
pub mod membership {
    pub use crate::model::{AddServerOutcome, DeadClass, KeptServer, RemovedServer, Tombstone};
    pub use raft_types::{Configuration, ConfigurationChange, ConfigurationError, EntryId, Suffrage};
}

/// The types of operator [overrides](crate::overrides::Override).
pub mod overrides {
    pub use crate::model::{
        Actor, InvalidOverride, LeaveResponse, MaintenanceWindow, Override, OverrideRequest, Pause,
        StopResponse,
    };
}

/// Decisions, their explanations, and dry runs.
pub mod plan {
    pub use crate::core::control::dry_run::{DryRunPlan, Preview, ProposedStep};
    pub use crate::core::explain::server::{Explanation, Fact, Topic};
    pub use crate::model::{Action, AppliedStep, ApplyReport, Decision, Plan, PlannedStep, Verdict};
}
