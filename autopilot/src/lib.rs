//! Automatic membership management for Raft clusters. Servers join as non-voters, are promoted once they are
//! stable, and are removed when they are dead. No change puts quorum at risk, and every decision has a reason.
//!
//! | to | use |
//! |---|---|
//! | run a whole server, with requests that work on any server | [`ManagedRaft`] |
//! | start on leadership gain | [`supervise`], [`Supervisor`], [`Autopilot`], [`RaftApplication`], [`ledger::LedgerStateMachine`] |
//! | plug in a promoter | [`Promoter`], [`PromoterInput`], [`Changes`] |
//! | query health | [`State`], [`ServerState`] |
//! | remove dead servers | [`Autopilot::remove_dead_servers`], [`PruneReport`] |
//!
//! Start with [`ManagedRaft`]. `examples/follow_leadership.rs` is a complete server on it, with a disk, TCP and TLS, and
//! `docs/guides/library.md` in the repository is the guide. The examples below show the full API beneath it, and take a
//! running `raft::Raft`.
//!
//! [`RaftApplication`] needs no gossip or registry. If you have one, implement [`ApplicationIntegration`] in its place,
//! and report each server as a [`KnownServer`]. Include `store_ledger` and `load_ledger`, so that operator overrides
//! survive a failover.
//!
//! # Start autopilot when this server leads
//!
//! Call [`supervise`] once on every server. It starts autopilot when the server gains leadership, and stops it when the
//! server loses leadership.
//!
//! ```
//! # #[cfg(feature = "raft")] {
//! use std::time::Duration;
//! use autopilot::{Autopilot, RaftApplication, Supervisor, supervise};
//!
//! fn start(raft: &raft::Raft) -> Supervisor {
//!     // A member counts as failed after 30 s without a response.
//!     let application = RaftApplication::new(raft, Duration::from_secs(30));
//!     supervise(raft.leadership(), Autopilot::builder(raft.clone(), application))
//! }
//! # mod fixture { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/front_page.rs")); }
//! # fixture::run(async |leader, follower| {
//! #     let (leading, following) = (start(leader), start(follower));
//! #     assert_eq!(fixture::running(&leading).await.voters_count().await.unwrap(), 3);
//! #     assert!(following.current().is_none());
//! # });
//! # }
//! ```
//!
//! On the leader, [`Supervisor::current`] returns the [`Autopilot`] handle, and [`Autopilot::add_server`] adds a server.
//! On any server, [`Supervisor::leader`] says where such a request must go. To keep operator overrides and tombstones
//! across a failover, add [`RaftApplication::ledger`].
//!
//! Without a [`ManagedRaft`], you forward requests to the leader yourself. `Raft::propose_to_leader` and
//! `Raft::call_leader` do that over Raft's transport.
//!
//! Consul's pattern, with one run on every server, works too: start it with [`Builder::reconciliation`] off. Call
//! [`Autopilot::enable_reconciliation`] when the server gains leadership, and [`Autopilot::disable_reconciliation`]
//! when it loses leadership.
//!
//! # Plug in a custom promoter
//!
//! A [`Promoter`] proposes which servers vote, and autopilot makes the changes that are safe. The default is
//! [`StablePromoter`].
//!
//! ```
//! # #[cfg(feature = "raft")] {
//! use std::time::Duration;
//! use autopilot::{Autopilot, RaftApplication, Supervisor, supervise};
//! use autopilot::{Changes, Promoter, PromoterInput};
//!
//! struct ThreeVoters;
//!
//! impl Promoter for ThreeVoters {
//!     fn name(&self) -> &str {
//!         "three-voters"
//!     }
//!
//!     fn changes(&self, input: &PromoterInput<'_>) -> Changes {
//!         let voters = input.reliable_voters().chain(input.candidates()).take(3);
//!         input.changes_to(voters, "three servers vote")
//!     }
//! }
//!
//! fn start(raft: &raft::Raft) -> Supervisor {
//!     let application = RaftApplication::new(raft, Duration::from_secs(30));
//!     let builder = Autopilot::builder(raft.clone(), application).promoter(ThreeVoters);
//!     supervise(raft.leadership(), builder)
//! }
//! # mod fixture { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/front_page.rs")); }
//! # autopilot::testing::Conformance::new().check(&ThreeVoters);
//! # fixture::run(async |leader, _| drop(fixture::running(&start(leader)).await));
//! # }
//! ```
//!
//! To adjust an existing promoter instead, use [`PromoterExt`]. To test one without a cluster, see [`testing`].
//!
//! # Query server health
//!
//! [`Autopilot::state`] returns the result of the last round without waiting.
//!
//! ```
//! # #[cfg(feature = "raft")] {
//! fn print_health(supervisor: &autopilot::Supervisor) {
//!     let Some(autopilot) = supervisor.current() else {
//!         return println!("this server is not the leader");
//!     };
//!     let state = autopilot.state();
//!     println!("healthy: {}, failure tolerance: {}", state.healthy, state.failure_tolerance);
//!     for server in state.servers.values() {
//!         for reason in &server.health.reasons {
//!             println!("{}: {reason}", server.id);
//!         }
//!     }
//! #   assert_eq!((state.healthy, state.failure_tolerance), (false, 0));
//! }
//! # mod fixture { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/front_page.rs")); }
//! # fixture::run(async |leader, follower| print_health(&fixture::after_failure(leader, follower).await));
//! # }
//! ```
//!
//! [`Autopilot::explain`] says why a server has not been promoted or removed. On a follower without the leader's
//! statistics, and while `known_servers` keeps failing, [`State::is_health_known`] and [`State::healthy`] are false.
//! `examples/query_health.rs` is a complete program.
//!
//! # Remove dead servers now
//!
//! Autopilot removes dead servers by itself if [`Config::cleanup_dead_servers`] is set. [`Autopilot::remove_dead_servers`]
//! waits neither for the grace period nor for a replacement, but keeps the quorum and [`Config::min_quorum`]. It
//! would remove a dead voter of three, and the finding `few-voters` would then report the remaining two.
//!
//! ```
//! # #[cfg(feature = "raft")] {
//! use autopilot::{Autopilot, error::PruneError};
//!
//! async fn remove_dead(autopilot: &Autopilot) -> Result<(), PruneError> {
//!     let report = autopilot.remove_dead_servers().await?;
//!     for removed in &report.removed {
//!         println!("removed {}", removed.id);
//!     }
//!     for kept in &report.kept {
//!         println!("kept {}: {}", kept.id, kept.reason);
//!     }
//! #   assert_eq!(report.removed.len(), 1, "{report:?}");
//!     Ok(())
//! }
//! # mod fixture { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/front_page.rs")); }
//! # fixture::run(async |leader, follower| {
//! #     remove_dead(&fixture::after_failure(leader, follower).await.current().unwrap()).await.unwrap();
//! # });
//! # }
//! ```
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
//! Read the source in this order: model, promoter, core, ports, driver.
#![cfg_attr(
    not(feature = "raft"),
    allow(rustdoc::broken_intra_doc_links, reason = "the overview links to the items of every feature")
)]

mod compat;
mod model;
mod notes;
pub mod promoter;

pub mod core;
mod ports;
#[cfg(feature = "tokio")]
pub mod telemetry;

#[cfg(feature = "raft")]
mod adapters;
#[cfg(feature = "tokio")]
mod driver;
#[cfg(feature = "raft")]
mod managed;
#[cfg(feature = "raft")]
mod raft_application;
pub mod testing;

pub use compat::deprecated::root::*;
#[cfg(feature = "tokio")]
pub use driver::{
    Autopilot, Builder, Leadership, LeadershipSource, Status, Supervisor, WatchedLeadership, supervise,
};
#[cfg(feature = "raft")]
pub use managed::{ClusterHealth, ManagedBuilder, ManagedRaft};
// Shared with `promoter-plugins`; not part of the API.
#[doc(hidden)]
pub use model::duration_text;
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
// Shared with the node and the adapters; not part of the API.
#[doc(hidden)]
pub use raft_types::{input, redact};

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
        BlockedBy, DomainState, DomainTolerance, Enforcement, Latency, Links, MemberReport, Metadata,
        NodeType, RaftState, ServerStats, SuspensionCause, Witnesses, server_order,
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
    pub use crate::core::{DryRunPlan, Explanation, Fact, Preview, ProposedStep, Topic};
    pub use crate::model::{Action, AppliedStep, ApplyReport, Decision, Plan, PlannedStep, Verdict};
}
