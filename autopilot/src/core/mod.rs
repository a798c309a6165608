//! The pure decision logic of the control loop. Each round maps [`Inputs`] and [`Evidence`] to a [`Round`]. This module
//! reads no clock and does no I/O. *For authors of drivers, and for replay.*
//!
//! The source has eight stages, each of which uses only the earlier ones:
//!
//! 1. `input`: what a round is given.
//! 2. `safety`: what may never happen.
//! 3. `update`: each server's health, and the state.
//! 4. `reconcile`: promotions, demotions, removals and leadership transfers.
//! 5. `autoscaling`: which machines to start and to terminate.
//! 6. `explain`: explanations, events and findings.
//! 7. `control`: runs rounds, and keeps what lasts between them.
//! 8. `requests`: decides the requests of operators and applications.
//!
//! Start with [`Round::decide`], and with [`Sequence`], which holds the update loop and the reconcile loop. [`Run`]
//! carries state between rounds. The driver only carries out the operations that a sequence returns.

pub(crate) mod autoscaling;
pub(crate) mod control;
pub(crate) mod explain;
pub(crate) mod input;
pub(crate) mod reconcile;
// Shared with the simulator; not part of the API.
#[doc(hidden)]
pub mod requests;
pub(crate) mod safety;
pub(crate) mod update;

pub use control::dry_run::{DryRunPlan, Preview, ProposedStep};
pub use control::ledger::Takeover;
pub use control::loops::{Operation, Outcome, Published, Sequence};
pub use control::replay::{Record, RecordedRound, Replay, ReplayedRound};
pub use control::round::Round;
pub use control::run::{Gathered, Run, Trigger, all_responded, expected};
pub use explain::conditions::Conditions;
pub use explain::events::RoundEvent;
pub use explain::server::{Explanation, Fact, Topic, explain};
pub use input::evidence::Evidence;
pub use input::inputs::{CoolDown, Inputs, KnownServers, Mode, UnresponsivePromoter};
pub use input::reuse::RoundBuffers;
pub use reconcile::add::{AddPlan, AddRefusal, check_evictions, plan_add};
pub use reconcile::departure::Departure;
pub use reconcile::successor::successors;
pub use safety::gate::Purpose;
pub use safety::probe::Probe;
pub use safety::probing::Probing;
pub use safety::safe_to_stop::safe_to_stop;

pub use crate::compat::departures::{Leave, make_room, plan_leave};
pub use crate::compat::deprecated::core::*;
pub use crate::compat::functions::{leave, may_evict, replay, successor};
pub use crate::model::{CopyOnWrite, History, InputsHash, Performed, Refusal, ServerHistory, Suspension};
