//! Deprecated aliases for the names of earlier releases. They keep old code compiling and are hidden from rustdoc. Each
//! deprecation note gives the current name, which documents the item.
//!
//! Rust ignores `#[deprecated]` on a re-export, so only aliases warn. An enum stays a re-export, because `use Old::Variant`
//! fails for an alias. So does a moved item, because its alias would conflict with it in glob imports.

#[cfg(feature = "tokio")]
use std::sync::Arc;

use raft_types::{ServerId, Time};

use crate::core::Run;
#[cfg(feature = "tokio")]
use crate::driver::Autopilot;
use crate::model::{
    Actor, Config, InvalidOverride, KnownServer, OverrideRequest, Overrides, Reason, Step, Tombstone,
};
#[cfg(feature = "tokio")]
use crate::model::{OverrideError, RequestError};
use crate::testing::Situation;

pub(crate) mod root {
    #[doc(hidden)]
    #[deprecated = "moved to `autopilot::config`"]
    pub use crate::config::{ChangePolicy, ConfigError, HealthPolicy, RemovalPolicy};
    #[cfg(feature = "tokio")]
    #[doc(hidden)]
    #[deprecated = "moved to `autopilot::config`"]
    pub use crate::config::{Clock, Intervals};
    #[doc(hidden)]
    #[deprecated = "moved to `autopilot::core`"]
    pub use crate::core::{
        CoolDown, CopyOnWrite, History, Inputs, InputsHash, KnownServers, Mode, Performed, Record,
        RecordedRound, Refusal, Replay, ReplayedRound, Round, RoundBuffers, RoundEvent, ServerHistory,
        Suspension, Takeover, UnresponsivePromoter, explain, replay, safe_to_stop,
    };
    #[cfg(feature = "tokio")]
    #[doc(hidden)]
    #[deprecated = "moved to `autopilot::error`"]
    pub use crate::error::{AddServerError, ApplyError, OverrideError, PruneError, RemoveServerError};
    #[doc(hidden)]
    #[deprecated = "moved to `autopilot::health`"]
    pub use crate::health::{
        BlockedBy, DomainState, DomainTolerance, Latency, Links, Metadata, NodeType, RaftState, ServerStats,
        SuspensionCause, Witnesses, server_order,
    };
    #[doc(hidden)]
    #[deprecated = "moved to `autopilot::ledger`"]
    pub use crate::ledger::{Ledger, LedgerError, StoredLedger};
    #[doc(hidden)]
    #[deprecated = "moved to `autopilot::membership`"]
    pub use crate::membership::{
        AddServerOutcome, Configuration, ConfigurationChange, ConfigurationError, DeadClass, EntryId,
        KeptServer, RemovedServer, Suffrage, Tombstone,
    };
    #[doc(hidden)]
    #[deprecated = "moved to `autopilot::overrides`"]
    pub use crate::overrides::{
        Actor, InvalidOverride, LeaveResponse, MaintenanceWindow, Override, OverrideRequest, Pause,
        StopResponse,
    };
    #[doc(hidden)]
    #[deprecated = "moved to `autopilot::plan`"]
    pub use crate::plan::{
        Action, AppliedStep, ApplyReport, Decision, DryRunPlan, Explanation, Fact, Plan, PlannedStep,
        Preview, ProposedStep, Topic, Verdict,
    };
    #[doc(hidden)]
    #[deprecated = "moved to `autopilot::promoter`"]
    pub use crate::promoter::{DeadServers, Description, ProposedChange};

    #[doc(hidden)]
    #[deprecated = "renamed to `Overrides`"]
    pub type Hand = crate::Overrides;
    #[doc(hidden)]
    #[deprecated = "renamed to `History`"]
    pub type Memory = History;
    #[doc(hidden)]
    #[deprecated = "renamed to `RoundBuffers`"]
    pub type Spare = RoundBuffers;
    #[doc(hidden)]
    #[deprecated = "renamed to `RoundEvent`"]
    pub type News = RoundEvent;
    #[doc(hidden)]
    #[deprecated = "renamed to `ServerHistory`"]
    pub type ServerMemory = ServerHistory;
    #[doc(hidden)]
    #[deprecated = "renamed to `UnresponsivePromoter`"]
    pub type SilentPromoter = UnresponsivePromoter;
    #[cfg(feature = "tokio")]
    #[doc(hidden)]
    #[deprecated = "renamed to `OverrideError`"]
    pub use crate::error::OverrideError as OrderError;
    #[doc(hidden)]
    #[deprecated = "renamed to `InvalidOverride`"]
    pub use crate::overrides::InvalidOverride as HandError;
    #[doc(hidden)]
    #[deprecated = "renamed to `LeaveResponse`"]
    pub use crate::overrides::LeaveResponse as LeaveAnswer;
    #[doc(hidden)]
    #[deprecated = "renamed to `MaintenanceWindow`"]
    pub type Window = MaintenanceWindow;
    #[doc(hidden)]
    #[deprecated = "renamed to `Override`"]
    pub type Order = Override;
    #[doc(hidden)]
    #[deprecated = "renamed to `OverrideRequest`"]
    pub use crate::overrides::OverrideRequest as Instruction;
    #[doc(hidden)]
    #[deprecated = "renamed to `StopResponse`"]
    pub type StopAnswer = StopResponse;
    #[doc(hidden)]
    #[deprecated = "renamed to `DryRunPlan`"]
    pub type Proposal = DryRunPlan;
    #[doc(hidden)]
    #[deprecated = "renamed to `ProposedChange`"]
    pub type Wish = ProposedChange;
}

pub(crate) mod core {
    #[doc(hidden)]
    #[allow(
        deprecated,
        reason = "the same aliases, so that glob imports of both modules do not conflict"
    )]
    pub use super::root::{News, Proposal, SilentPromoter, Spare};

    #[doc(hidden)]
    #[deprecated = "renamed to `all_responded`"]
    #[must_use]
    pub fn everybody_answered(state: &crate::State) -> bool {
        crate::core::all_responded(state)
    }
}

impl Step {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `demoted_or_removed`")]
    #[must_use]
    pub const fn loser(&self) -> Option<&ServerId> {
        self.demoted_or_removed()
    }
}

impl Tombstone {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `is_for_unresponsive`")]
    #[must_use]
    pub fn is_for_silence(&self) -> bool {
        self.is_for_unresponsive()
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `applies_to`")]
    #[must_use]
    pub fn holds(&self, incarnation: Option<u64>) -> bool {
        self.applies_to(incarnation)
    }
}

impl Overrides {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `apply`")]
    pub fn follow(
        &mut self,
        instruction: OverrideRequest,
        by: &Actor,
        now: Time,
    ) -> Result<bool, InvalidOverride> {
        self.apply(instruction, by, now)
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `is_blocked`")]
    #[must_use]
    pub fn holds_back(&self, server: &ServerId, now: Time) -> bool {
        self.is_blocked(server, now)
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `blocked_by`")]
    #[must_use]
    pub fn held_back(&self, server: &ServerId, now: Time) -> Option<Reason> {
        self.blocked_by(server, now)
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `OVERRIDES_MAX`")]
    pub const ORDERS_MAX: usize = Self::OVERRIDES_MAX;
}

impl Run {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `record_responses`")]
    pub fn heard(
        &mut self,
        now: Time,
        config: Option<Option<Config>>,
        known: Result<Vec<KnownServer>, String>,
    ) {
        self.record_responses(now, config, known);
    }
}

impl Situation {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `apply_override`")]
    pub fn order(&mut self, instruction: OverrideRequest) {
        self.apply_override(instruction);
    }
}

#[cfg(feature = "tokio")]
impl Autopilot {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `cancel_leave`")]
    pub async fn stay(&self, server: impl Into<ServerId>) -> Result<(), RequestError> {
        self.cancel_leave(server).await
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `apply_override`")]
    pub async fn order(&self, instruction: OverrideRequest) -> Result<Arc<Overrides>, OverrideError> {
        self.apply_override(instruction).await
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `overrides`")]
    pub async fn orders(&self) -> Result<Arc<Overrides>, RequestError> {
        self.overrides().await
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `last_overrides`")]
    #[must_use]
    pub fn hand(&self) -> Arc<Overrides> {
        self.last_overrides()
    }
}
