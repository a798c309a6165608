//! What a driver does for a request.

use std::collections::BTreeSet;

use raft_types::{LogIndex, ServerId};

use crate::core::input::inputs::{Inputs, Mode};
use crate::core::input::promoter::GuardedPromoter;
use crate::core::input::settings::Settings;
use crate::core::reconcile::standbys::wanted_without;
use crate::core::reconcile::successor::successors;
use crate::core::safety::checks::Safety;
use crate::core::safety::gate::{Permit, Purpose};
use crate::core::safety::probe::Probe;
use crate::model::{Actor, ClusterError, EventKind, Reason, State};
use crate::promoter::{Promoter, StablePromoter};

#[derive(Clone, Debug)]
pub enum Operation {
    /// Gather inputs, pass them to [`RequestSequence::prepare`](super::RequestSequence::prepare), run a round and publish it.
    Round(Mode),
    /// Call [`Question::ask`].
    Ask(Question),
    /// Run a probe to its end.
    Probe(Purpose),
    /// Submit the change, and pass its outcome to [`Run::record_outcome`](crate::core::Run::record_outcome).
    Perform(Permit),
    /// Have the application store the ledger. Unless that is required, wait only briefly.
    StoreLedger { is_required: bool },
    /// Emit an event.
    Report { kind: EventKind, by: Actor, server: ServerId, reason: Reason },
    /// Add the audit entry of a transfer to this server.
    AuditTransfer(ServerId, Reason),
    /// Report that the step of the latest plan is not taken.
    Defer(Reason),
}

/// The result of an [`Operation`].
#[derive(Clone, Debug)]
pub enum Outcome {
    /// It completed, and has no result. That includes a probe that could show nothing.
    Done,
    /// A round or a change failed, or a probe could not begin.
    Failed(ClusterError),
    Advised(Advice),
    Probed(Probe),
    /// With the index of the new configuration, unless the change was a transfer.
    Performed(Option<LogIndex>),
    NotStored(String),
}

/// A question for the promoter. The driver asks it, because a promoter may block.
#[derive(Clone, Debug)]
pub enum Question {
    /// Which voters may take over from the leader?
    Successors,
    /// Which standbys should vote once this server is gone?
    Standbys { departing: ServerId, except: BTreeSet<ServerId> },
}

/// The suitable servers, best first, or the obstacle of each candidate.
pub type Advice = Result<Vec<ServerId>, Vec<(ServerId, Reason)>>;

impl Question {
    /// Answers from the latest round. If the promoter has failed, a leader can still hand over, but no server is promoted.
    pub fn ask(&self, inputs: &Inputs, state: &State, promoter: Option<&dyn Promoter>) -> Advice {
        match (self, promoter) {
            (Self::Successors, _) => successors(inputs, state, promoter.unwrap_or(&StablePromoter)),
            (Self::Standbys { .. }, None) => Ok(Vec::new()),
            (Self::Standbys { departing, except }, Some(promoter)) => {
                let config = Settings::of(inputs);
                let safety = Safety::new(inputs, &config, state);
                let mut state = state.clone();
                state.servers.retain(|id, it| it.is_voter() || !except.contains(id));
                Ok(wanted_without(
                    departing,
                    inputs,
                    &config,
                    state,
                    &safety,
                    &mut GuardedPromoter::new(inputs, promoter),
                ))
            }
        }
    }
}
