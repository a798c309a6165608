//! The requests that an `Autopilot` handle sends to the autopilot task.

use std::sync::Arc;

use raft_types::ServerId;
use tokio::sync::oneshot;

use crate::core::requests::{Caller, Request, Response};
use crate::core::{DryRunPlan, Preview, RecordedRound};
use crate::model::{Actor, Config, Event, KnownServer, Ledger, Overrides, RequestError, State, Tombstone};
use crate::promoter::Promoter;

pub(crate) type Reply<T> = oneshot::Sender<Result<T, RequestError>>;

pub(crate) struct PreviewSettings {
    /// `None` for the current one.
    pub(crate) capacity: Option<crate::model::CapacityConfig>,
    pub(crate) config: Config,
    /// `None` keeps the current promoter.
    pub(crate) promoter: Option<Arc<dyn Promoter>>,
}

impl std::fmt::Debug for PreviewSettings {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PreviewSettings").field("config", &self.config).finish_non_exhaustive()
    }
}

/// An operation and its reply channel. The operation runs to completion even if the caller has gone. Only a
/// `Request`, which the core decides, may change the cluster.
#[derive(Debug)]
pub(crate) enum Command {
    Request { request: Request, caller: Caller, reply: Reply<Response> },
    Overrides { reply: Reply<Arc<Overrides>> },
    Tombstones { reply: Reply<Vec<Tombstone>> },
    Audit { reply: Reply<Vec<Arc<Event>>> },
    AddAuditEntry { by: Actor, kind: String, subject: Option<(ServerId, String)>, text: String },
    Ledger { reply: Reply<Ledger> },
    ComputeState { reply: Reply<Arc<State>> },
    Plan { reply: Reply<DryRunPlan> },
    Preview { settings: Box<PreviewSettings>, reply: Reply<Preview> },
    KnownServer { id: ServerId, reply: Reply<Option<KnownServer>> },
    Records { reply: Reply<Vec<RecordedRound>> },
    VotersCount { reply: Reply<usize> },
}
