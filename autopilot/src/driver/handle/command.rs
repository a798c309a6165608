//! The requests that an `Autopilot` handle sends to the autopilot task.

use std::sync::Arc;

use raft_types::{ServerAddress, ServerId};
use tokio::sync::oneshot;

use crate::core::{DryRunPlan, Preview, RecordedRound};
use crate::model::{
    Actor, AddServerOutcome, ApplyReport, Config, Event, KnownServer, LeaveResponse, Ledger, OverrideRequest,
    Overrides, PruneReport, State, StopResponse, Tombstone,
};
use crate::model::{AddServerError, ApplyError, OverrideError, PruneError, RemoveServerError, RequestError};
use crate::promoter::Promoter;

pub(crate) type Reply<T, E> = oneshot::Sender<Result<T, E>>;

/// A request to add a server.
#[derive(Debug)]
pub(crate) struct Join {
    pub(crate) id: ServerId,
    pub(crate) address: ServerAddress,
    pub(crate) kind: JoinKind,
}

/// Who initiated a join.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum JoinKind {
    /// An explicit request, which overrides an earlier removal.
    Explicit,
    /// The server joins by itself.
    Automatic { incarnation: Option<u64> },
}

pub(crate) struct PreviewSettings {
    pub(crate) config: Config,
    /// `None` keeps the current promoter.
    pub(crate) promoter: Option<Arc<dyn Promoter>>,
}

impl std::fmt::Debug for PreviewSettings {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PreviewSettings").field("config", &self.config).finish_non_exhaustive()
    }
}

/// On whose behalf the task acts.
#[derive(Debug)]
pub(crate) struct Caller {
    pub(crate) by: Actor,
    /// Whether the request was forced, and so skips the gate.
    pub(crate) skip_safety_check: bool,
}

impl Caller {
    pub(crate) const AUTOPILOT: Self = Self { by: Actor::AUTOPILOT, skip_safety_check: false };
}

#[derive(Debug)]
pub(crate) struct Request {
    pub(crate) caller: Caller,
    pub(crate) command: Command,
}

/// An operation and its reply channel. The operation runs to completion even if the caller has gone.
#[derive(Debug)]
pub(crate) enum Command {
    AddServer { join: Join, reply: Reply<AddServerOutcome, AddServerError> },
    RemoveServer { id: ServerId, reply: Reply<raft_types::LogIndex, RemoveServerError> },
    CheckRemoval { id: ServerId, reply: Reply<(), RemoveServerError> },
    Transfer { to: Option<ServerId>, reply: Reply<ServerId, RequestError> },
    RemoveDead { reply: Reply<PruneReport, PruneError> },
    Override { request: OverrideRequest, reply: Reply<Arc<Overrides>, OverrideError> },
    SafeToStop { id: ServerId, reply: Reply<StopResponse, RequestError> },
    PrepareStop { id: ServerId, reply: Reply<StopResponse, RequestError> },
    Leave { id: ServerId, reply: Reply<LeaveResponse, RequestError> },
    CancelLeave { id: ServerId, reply: Reply<(), RequestError> },
    Overrides { reply: Reply<Arc<Overrides>, RequestError> },
    Tombstones { reply: Reply<Vec<Tombstone>, RequestError> },
    Audit { reply: Reply<Vec<Arc<Event>>, RequestError> },
    AddAuditEntry { kind: String, subject: Option<(ServerId, String)>, text: String },
    Ledger { reply: Reply<Ledger, RequestError> },
    ComputeState { reply: Reply<Arc<State>, RequestError> },
    Plan { reply: Reply<DryRunPlan, RequestError> },
    Preview { settings: Box<PreviewSettings>, reply: Reply<Preview, RequestError> },
    KnownServer { id: ServerId, reply: Reply<Option<KnownServer>, RequestError> },
    Apply { plan: Box<DryRunPlan>, reply: Reply<ApplyReport, ApplyError> },
    Records { reply: Reply<Vec<RecordedRound>, RequestError> },
    VotersCount { reply: Reply<usize, RequestError> },
}
