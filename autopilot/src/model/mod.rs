//! Plain data types: the inputs and results of the control loop.
//!
//! This module reads no clock and does no I/O. Each [`Time`](raft_types::Time) is on the clock of the autopilot
//! instance that computed it; `Autopilot::now` reads that clock.
//!
//! Read in this order: `config`, `cluster`, `server`, `health`, `reason`, `state`, `decision`, `overrides`, `report`,
//! `history`, and `ledger`.

pub mod duration_text;

mod apply_lag;
mod audit;
mod capacity;
mod change;
mod cluster;
mod cluster_error;
mod config;
mod copy_on_write;
mod decision;
mod finding;
mod health;
mod history;
mod latency;
mod latency_keys;
mod ledger;
mod member_report;
#[cfg(feature = "tokio")]
pub(crate) mod one_line;
mod overrides;
mod promoter_memory;
mod reason;
mod report;
mod request_error;
mod roster;
mod server;
mod state;
mod tolerance;
mod tombstone;

pub use apply_lag::ApplyLag;
pub use audit::AuditEntry;
pub use capacity::{Capacity, CapacityConfig, Machine, MissingServer, TerminableServer, TerminationCause};
pub use change::Change;
pub use cluster::{Capabilities, ClusterView};
pub use cluster_error::ClusterError;
pub(crate) use config::ChosenModes;
pub use config::{
    ChangePolicy, Config, ConfigError, HealthPolicy, HealthRules, Modes, RemovalPolicy, VoterFloor,
};
pub use copy_on_write::CopyOnWrite;
pub use decision::{Action, DeadClass, Decision, Plan, PlannedStep, Step, Verdict};
pub use finding::{Finding, Remedy};
pub use health::{HealthReason, ServerHealth, Severity};
pub use history::{History, Performed, Refusal, ServerHistory, Suspension};
pub use latency::LatencyStats;
pub use latency::{Latency, Links};
pub(crate) use ledger::{ExportInfo, StoredHistory};
pub use ledger::{Ledger, LedgerError};
pub use member_report::{Enforcement, MemberReport};
pub use overrides::{
    Actor, InvalidOverride, LeaveResponse, MaintenanceWindow, Override, OverrideRequest, Overrides, Pause,
    StopResponse,
};
pub(crate) use promoter_memory::MemoryEntries;
pub use promoter_memory::PromoterMemory;
pub use reason::{BlockedBy, Reason, SuspensionCause};
pub use report::{
    AddServerOutcome, AppliedStep, ApplyReport, Event, EventKind, InputsHash, KeptServer, PruneReport,
    RemovedServer,
};
pub use request_error::{
    AddServerError, ApplyError, OverrideError, PruneError, RemoveServerError, RequestError,
};
pub(crate) use roster::{Listing, Listings, Phase, Roster, RosterEntry, Slot, UniqueWrites};
pub use server::{KnownServer, Metadata, NodeStatus, NodeType, RaftState, ServerStats, Witnesses};
pub(crate) use state::candidate_order;
pub use state::{ServerState, State, server_order};
pub use tolerance::{DomainState, DomainTolerance};
pub use tombstone::Tombstone;

/// How many membership changes are remembered for rate limits. No limit can be set higher than this.
pub(crate) const CHANGES_REMEMBERED_MAX: usize = 256;
