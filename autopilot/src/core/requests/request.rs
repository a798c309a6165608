//! The requests that may change the cluster or promise something about it, and their responses.

use raft_types::{LogIndex, ServerAddress, ServerId};

use crate::core::control::dry_run::DryRunPlan;
use crate::model::{
    Actor, AddServerError, AddServerOutcome, ApplyError, ApplyReport, InvalidOverride, LeaveResponse,
    Machine, OverrideRequest, Overrides, PruneReport, RemoveServerError, StopResponse,
};

/// Who makes a request, and how.
#[derive(Clone, Debug)]
pub struct Caller {
    pub by: Actor,
    /// Whether the request skips the gate.
    pub is_forced: bool,
    /// Whether a stop or a leave is refused if no server has its id.
    pub refuses_unknown_ids: bool,
    /// The incarnation of the server that asks to stop, if that is the caller.
    pub incarnation: Option<u64>,
    /// Whether it has waited for the ledger for as long as it may.
    pub has_waited: bool,
}

impl Caller {
    #[must_use]
    pub const fn new(by: Actor) -> Self {
        Self { by, is_forced: false, refuses_unknown_ids: false, incarnation: None, has_waited: false }
    }
}

/// A request. Each but the last is documented at the method of `Autopilot` that has its name.
#[derive(Clone, Debug)]
pub enum Request {
    AddServer {
        id: ServerId,
        address: ServerAddress,
    },
    Admit {
        id: ServerId,
        address: ServerAddress,
        incarnation: Option<u64>,
    },
    RemoveServer(ServerId),
    CheckRemoval(ServerId),
    RemoveDeadServers,
    Leave(ServerId),
    CancelLeave(ServerId),
    SafeToStop(ServerId),
    PrepareStop(ServerId),
    TransferLeadership(Option<ServerId>),
    ApplyOverride(OverrideRequest),
    Apply(Box<DryRunPlan>),
    /// Autopilot's own request to add a server that was removed for silence, and has responded to a call.
    Readmit(Machine),
}

/// The result of a request that could be decided.
#[derive(Clone, Debug)]
pub enum Response {
    Addition(Result<AddServerOutcome, AddServerError>),
    Removal(Result<LogIndex, RemoveServerError>),
    Cleanup(PruneReport),
    Leave(LeaveResponse),
    Stop(StopResponse),
    Transfer(ServerId),
    Overrides(Result<Overrides, InvalidOverride>),
    Plan(Result<ApplyReport, ApplyError>),
}
