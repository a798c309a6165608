//! The pure decision logic of the control loop. Each round maps [`Inputs`] to a [`Round`]. This module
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
//! Start with [`Round::decide`]. [`Round::pass_on`] prepares the next round, and [`replay`] repeats recorded ones.

pub(crate) mod autoscaling;
pub(crate) mod control;
pub(crate) mod explain;
pub(crate) mod input;
pub(crate) mod reconcile;
pub(crate) mod requests;
pub(crate) mod safety;
pub(crate) mod update;

pub(crate) use control::dry_run::{DryRunPlan, Preview};
pub(crate) use control::loops::{Operation, Outcome, Published, Sequence};
pub use control::replay::{Record, RecordedRound, Replay, ReplayedRound, replay};
pub use control::round::Round;
pub(crate) use control::run::{Gathered, Run, Trigger, expected};
pub(crate) use explain::conditions::Conditions;
pub use explain::events::RoundEvent;
pub(crate) use explain::server::Explanation;
pub(crate) use explain::server::explain;
pub use input::evidence::Evidence;
pub use input::inputs::{CoolDown, CoolDownCause, Inputs, KnownServers, Mode, UnresponsivePromoter};
pub use input::reuse::RoundBuffers;
pub(crate) use safety::gate::Purpose;
pub(crate) use safety::probe::Probe;
pub(crate) use safety::probing::Probing;

pub use crate::model::{CopyOnWrite, History, InputsHash, Performed, Refusal, ServerHistory, Suspension};
