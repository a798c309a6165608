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
//! * [`core`] computes one round as a pure function from [`Inputs`] to a [`State`] and a [`Plan`].
//! * A [`Promoter`] is the policy that selects the voters. [`StablePromoter`] is the default.
//! * [`Cluster`] connects the consensus engine, and [`ApplicationIntegration`] connects the application.
//! * `Autopilot` (feature `tokio`) runs the rounds. `supervise` runs it while this server is the leader.
//!
//! Suggested reading order for the source: model, promoter, core, ports, driver.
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
//! // An engine and an application of yours; with the feature `raft`, a `raft::Raft` is an engine.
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
//! leadership.send_replace(Leadership::Follower); // stops, and waits until it has
//! changes.wait_for(Option::is_none).await.unwrap();
//! supervisor.stop().await;
//! # }
//! # #[cfg(not(feature = "tokio"))]
//! # fn main() {}
//! ```
//!
//! # Write a custom policy
//!
//! ```
//! use autopilot::testing::{Situation, promoter_conformance};
//! use autopilot::{Changes, Promoter, PromoterInput};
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
//!         let mut changes = Changes::default();
//!         let missing = 3_usize.saturating_sub(input.state.voters.len());
//!         let fit = input.state.servers.values().filter(|server| server.is_promotable(input.now));
//!         for server in fit.take(missing) {
//!             changes.promote(&server.id, "fewer than three vote");
//!         }
//!         changes // a wish: safety decides what is allowed
//!     }
//! }
//!
//! promoter_conformance(&Three);
//! let round = Situation::new("n1").voter("n2").nonvoter("n3").nonvoter("n4").round(&Three);
//! assert_eq!(round.plan.step.unwrap().step.to_string(), "promote server n3 at n3.test:8300");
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
//! let explained = autopilot.explain(&"n3".into()).unwrap().to_string();
//! assert!(explained.contains("Not removed: would leave 2 voters instead of 3"));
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
//! # async fn main() -> Result<(), autopilot::PruneError> {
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

mod model;
mod promoter;

pub mod core;
mod ports;

#[cfg(feature = "raft")]
mod adapters;
#[cfg(feature = "tokio")]
mod driver;
pub mod testing;

pub use core::{
    CoolDown, Explanation, Fact, Inputs, KnownServers, Mode, News, Preview, Proposal, ProposedStep, Record,
    RecordedRound, Replay, ReplayedRound, Round, SilentPromoter, Spare, Takeover, Topic, explain, replay,
    safe_to_stop,
};
#[cfg(feature = "tokio")]
pub use driver::{
    AddServerError, ApplyError, Autopilot, Builder, Intervals, Leadership, LeadershipSource, OrderError,
    PruneError, RemoveServerError, RequestError, Status, Supervisor, WatchedLeadership, supervise,
};
pub use model::{
    Action, Actor, AddServerOutcome, AppliedStep, ApplyReport, BlockedBy, Capabilities, ChangePolicy,
    ClusterError, ClusterView, Config, ConfigError, CopyOnWrite, DeadClass, Decision, DomainState,
    DomainTolerance, Event, EventKind, Finding, Hand, HandError, HealthPolicy, HealthReason, InputsHash,
    Instruction, KeptServer, KnownServer, Latency, LeaveAnswer, Ledger, LedgerError, Links, Memory, Metadata,
    NodeStatus, NodeType, Order, Pause, Performed, Plan, PlannedStep, PruneReport, RaftState, Reason,
    Refusal, RemovalPolicy, RemovedServer, ServerHealth, ServerMemory, ServerState, ServerStats, Severity,
    State, Step, StopAnswer, Suspension, SuspensionCause, Tombstone, Verdict, Window, Witnesses,
    server_order,
};
pub use ports::{ApplicationError, ApplicationIntegration, Cluster, StoredLedger};
pub use promoter::{Changes, DeadServers, Description, Promoter, PromoterInput, StablePromoter, Wish};
#[cfg(feature = "tokio")]
pub use raft_types::Clock;
pub use raft_types::{
    Configuration, ConfigurationChange, ConfigurationError, EntryId, LogIndex, Server, ServerAddress,
    ServerId, Suffrage, Term, Time,
};
