//! Automatic membership management for Raft clusters. Servers join as non-voters, are promoted once they are
//! stable, and are removed when they are dead. No change puts quorum at risk, and every decision has a reason.
//!
//! ```text
//!   application ── who should be there, who is alive ──┐
//!                                                      ├─▶ gather ─▶ round (pure) ─▶ state
//!   engine ──── members, terms, logs, contact ─────────┘                 │
//!      ▲                                                                 ▼
//!      └─────── one step, on the configuration it was decided on ◀── plan: at most one step, and why
//! ```
//!
//! * [`core`] computes one round as a pure function from its inputs to a [`State`] and a [`plan::Plan`].
//! * A [`Promoter`] selects the voters. [`StablePromoter`] is the default.
//! * [`Cluster`] connects the engine, and [`ApplicationIntegration`] the application. `RaftApplication` (feature
//!   `raft`) is a ready-made one.
//! * `Autopilot` (feature `tokio`) runs the rounds. `supervise` runs it while this server is the leader.
//!
//! `docs/guides/library.md` in the repository is the guide. Read the source in this order: model, promoter, core,
//! ports, driver.
//!
//! # Start when this server leads
//!
//! ```
//! # #[cfg(feature = "tokio")]
//! # #[tokio::main(flavor = "current_thread", start_paused = true)]
//! # async fn main() {
//! use autopilot::testing::{FakeApplication, FakeCluster};
//! use autopilot::{Autopilot, Leadership, Server, Term, WatchedLeadership, supervise};
//!
//! // Fakes for your Raft implementation, and for an application that reports n1 as alive.
//! let cluster = FakeCluster::new(vec![Server::voter("n1", "10.0.0.1:8300")]);
//! let application = FakeApplication::knowing(&["n1"]);
//! let (leadership, watched) = tokio::sync::watch::channel(Leadership::Follower);
//!
//! let builder = Autopilot::builder(cluster, application);
//! let supervisor = supervise(WatchedLeadership::from(watched), builder);
//! leadership.send_replace(Leadership::Leader { term: Term(1) });
//! let mut changes = supervisor.changes();
//! changes.wait_for(Option::is_some).await.unwrap();
//! assert!(supervisor.current().unwrap().state().healthy);
//!
//! leadership.send_replace(Leadership::Follower); // stops autopilot
//! changes.wait_for(Option::is_none).await.unwrap();
//! supervisor.stop().await;
//! # }
//! # #[cfg(not(feature = "tokio"))]
//! # fn main() {}
//! ```
//!
//! # Write a custom policy
//!
//! [`testing::Situation`] is a fixture that describes a cluster, and runs a round on it.
//!
//! ```
//! use autopilot::testing::{Conformance, Situation};
//! use autopilot::{Changes, Promoter, PromoterInput, Step};
//!
//! /// At most three voters.
//! struct Three;
//!
//! impl Promoter for Three {
//!     fn name(&self) -> &str {
//!         "three"
//!     }
//!
//!     fn changes(&self, input: &PromoterInput<'_>) -> Changes {
//!         input.changes_to(input.reliable_voters().chain(input.candidates()).take(3), "three servers vote")
//!     }
//! }
//!
//! Conformance::new().check(&Three);
//! let round = Situation::new("n1").voter("n2").nonvoter("n3").nonvoter("n4").round(&Three);
//! assert_eq!(round.plan.step.unwrap().step, Step::Promote { id: "n3".into(), address: "n3.test:8300".into() });
//! ```
//!
//! # Query health and its reasons
//!
//! ```
//! # #[cfg(feature = "tokio")]
//! # #[tokio::main(flavor = "current_thread", start_paused = true)]
//! # async fn main() {
//! use autopilot::testing::{FakeApplication, FakeCluster};
//! use autopilot::{Autopilot, NodeStatus, Server, Term};
//!
//! # let servers = ["n1", "n2", "n3"].map(|id| Server::voter(id, format!("{id}:8300")));
//! # let cluster = FakeCluster::new(servers.to_vec());
//! # let application = FakeApplication::knowing(&["n1", "n2", "n3"]);
//! # application.status("n3", NodeStatus::Failed);
//! let autopilot = Autopilot::builder(cluster, application).start(Term(1)).await;
//! let state = autopilot.state(); // no lock, no await
//! assert_eq!((state.healthy, state.failure_tolerance), (false, 0));
//! let n3 = state.server(&"n3".into()).unwrap();
//! assert_eq!(n3.health.reasons[0].code(), "not-alive");
//! let explanation = autopilot.explain(&"n3".into()).unwrap();
//! println!("{explanation}"); // Not removed: would leave 2 voters instead of 3, ...
//! assert!(explanation.facts.iter().any(|fact| fact.reason.code() == "floor"));
//! # autopilot.stop().await;
//! # }
//! # #[cfg(not(feature = "tokio"))]
//! # fn main() {}
//! ```
//!
//! # Remove dead servers now
//!
//! ```
//! # #[cfg(feature = "tokio")]
//! # #[tokio::main(flavor = "current_thread", start_paused = true)]
//! # async fn main() -> Result<(), autopilot::error::PruneError> {
//! # use autopilot::testing::{FakeApplication, FakeCluster};
//! # use autopilot::{Autopilot, NodeStatus, Server, Term};
//! # let servers = ["n1", "n2", "n3"].map(|id| Server::voter(id, format!("{id}:8300")));
//! # let application = FakeApplication::knowing(&["n1", "n2", "n3"]);
//! # application.status("n3", NodeStatus::Failed);
//! # let autopilot = Autopilot::builder(FakeCluster::new(servers.to_vec()), application).start(Term(1)).await;
//! let report = autopilot.remove_dead_servers().await?;
//! for removed in &report.removed {
//!     println!("removed {} at index {}", removed.id, removed.index);
//! }
//! for kept in &report.kept {
//!     println!("kept {}: {}", kept.id, kept.reason);
//! }
//! # assert_eq!(report.removed.len(), 1);
//! # autopilot.stop().await;
//! # Ok(())
//! # }
//! # #[cfg(not(feature = "tokio"))]
//! # fn main() {}
//! ```
//!
//! # With `raft` and your own HTTP server
//!
//! Any HTTP server works. Its handlers share the `Raft` handle, which is cheap to clone, and your state machine's
//! data.
//!
//! ```
//! # #[cfg(all(feature = "raft", feature = "tokio"))] {
//! use std::io::{self, Read, Write};
//! use std::sync::{Arc, Mutex};
//!
//! use autopilot::{ApplicationIntegration, Autopilot, Supervisor, supervise};
//! use bytes::Bytes;
//! use raft::core::Entry;
//! use raft::{ProposeError, Raft, SnapshotWriter, StateMachine};
//!
//! /// The data: one note.
//! #[derive(Clone, Default)]
//! struct Note(Arc<Mutex<Bytes>>);
//!
//! impl StateMachine for Note {
//!     fn apply(&mut self, commands: &[Entry]) -> Vec<Bytes> {
//!         let mut note = self.0.lock().unwrap();
//!         commands.iter().map(|command| std::mem::replace(&mut *note, command.data.clone())).collect()
//!     }
//!
//!     fn snapshot(&self) -> SnapshotWriter {
//!         let note = self.0.lock().unwrap().clone();
//!         Box::new(move |out: &mut dyn Write| out.write_all(&note))
//!     }
//!
//!     fn restore(&mut self, state: &mut dyn Read) -> io::Result<()> {
//!         let note = io::read_to_string(state)?;
//!         *self.0.lock().unwrap() = note.into();
//!         Ok(())
//!     }
//! }
//!
//! /// PUT /note
//! async fn put(raft: &Raft, body: Bytes) -> (u16, String) {
//!     match raft.propose(body).await {
//!         Ok(applied) => (200, format!("stored at index {}", applied.id.index)),
//!         // Forward the request to the leader, or redirect the client.
//!         Err(ProposeError::NotLeader { leader }) => (503, format!("the leader is {leader:?}")),
//!         Err(error) if error.may_be_applied() => (500, format!("{error}; read before you try again")),
//!         Err(error) => (503, error.to_string()),
//!     }
//! }
//!
//! /// GET /note, fresh on every server
//! async fn get(raft: &Raft, note: &Note) -> (u16, Bytes) {
//!     match raft.linearizable_read().await {
//!         Ok(_) => (200, note.0.lock().unwrap().clone()),
//!         Err(error) => (503, error.to_string().into()),
//!     }
//! }
//!
//! /// GET /health
//! fn health(supervisor: &Supervisor) -> (u16, String) {
//!     let Some(autopilot) = supervisor.current() else { return (503, "ask the leader".into()) };
//!     let state = autopilot.state();
//!     (if state.healthy { 200 } else { 429 }, format!("{} more may fail", state.failure_tolerance))
//! }
//!
//! /// Call this once, after the start. `application` reports the known servers and their liveness.
//! fn keep_healthy(raft: &Raft, application: impl ApplicationIntegration) -> Supervisor {
//!     supervise(raft.leadership(), Autopilot::builder(raft.clone(), application))
//! }
//!
//! // One server in memory, as in a test. `raft/examples/three_servers.rs` has disks and sockets.
//! use autopilot::testing::FakeApplication;
//! use raft::storage::{MemoryLog, MemorySnapshots};
//! use raft::{Configuration, Server, transport::MemoryNetwork};
//!
//! tokio::runtime::Runtime::new().unwrap().block_on(async {
//!     let note = Note::default();
//!     let builder = Raft::builder("n1", note.clone()).log_store(MemoryLog::new());
//!     let builder = builder.snapshots(MemorySnapshots::default());
//!     let raft = builder.transport(MemoryNetwork::new().transport("n1:8300")).start().await.unwrap();
//!     let supervisor = keep_healthy(&raft, FakeApplication::knowing(&["n1"]));
//!     raft.bootstrap(Configuration::new(vec![Server::voter("n1", "n1:8300")])).await.unwrap();
//!     let autopilot = supervisor.changes().wait_for(Option::is_some).await.unwrap().clone().unwrap();
//!     autopilot.state_changes().wait_for(|state| state.healthy).await.unwrap();
//!
//!     assert_eq!(put(&raft, "milk".into()).await.0, 200);
//!     assert_eq!(get(&raft, &note).await, (200, "milk".into()));
//!     assert_eq!(health(&supervisor), (200, "0 more may fail".into()));
//! });
//! # }
//! ```

mod compat;
mod model;
mod notes;
pub mod promoter;

pub mod core;
mod ports;

#[cfg(feature = "raft")]
mod adapters;
#[cfg(feature = "tokio")]
mod driver;
#[cfg(feature = "raft")]
mod raft_application;
pub mod testing;

pub use compat::deprecated::root::*;
#[cfg(feature = "tokio")]
pub use driver::{
    Autopilot, Builder, Leadership, LeadershipSource, RequestError, Status, Supervisor, WatchedLeadership,
    supervise,
};
// Shared with `promoter-plugins`; not part of the API.
#[doc(hidden)]
pub use model::duration_text;
pub use model::{
    Capabilities, ClusterError, ClusterView, Config, Event, EventKind, Finding, HealthReason, KnownServer,
    NodeStatus, Overrides, PruneReport, Reason, ServerHealth, ServerState, Severity, State, Step,
};
pub use ports::{ApplicationError, ApplicationIntegration, Cluster};
#[doc(inline)]
pub use promoter::{Changes, Eligibility, Promoter, PromoterExt, PromoterInput, StablePromoter};
#[cfg(feature = "raft")]
pub use raft_application::RaftApplication;
pub use raft_types::{LogIndex, Server, ServerAddress, ServerId, Term, Time};
// Shared with the node and the adapters; not part of the API.
#[doc(hidden)]
pub use raft_types::{input, redact};

/// The machines that a cluster needs, for an autoscaler.
pub mod capacity {
    pub use crate::model::{Capacity, Machine, MissingServer, TerminableServer, TerminationCause};
}

/// The nested settings of [`Config`], and the intervals of the control loop.
pub mod config {
    #[cfg(feature = "tokio")]
    pub use crate::driver::Intervals;
    pub use crate::model::{ChangePolicy, ConfigError, HealthPolicy, RemovalPolicy};
    #[cfg(feature = "tokio")]
    pub use raft_types::Clock;
}

/// The errors of [`Autopilot`]'s requests.
#[cfg(feature = "tokio")]
pub mod error {
    pub use crate::driver::{AddServerError, ApplyError, OverrideError, PruneError, RemoveServerError};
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
