//! Stage 6: runs rounds, and keeps what lasts between them.
//!
//! `round` takes one through the earlier stages, and `loops` orders the operations around it. `run` is what a leader
//! carries from round to round, and `ledger` what it passes to the next leader. `dry_run` and `replay` run rounds whose
//! steps are not taken.

mod capacity;
pub(crate) mod clock;
pub(crate) mod dry_run;
mod fast_repair;
pub(crate) mod ledger;
mod life_cycle;
pub(crate) mod loops;
mod measurements;
pub(crate) mod replay;
pub(crate) mod round;
pub(crate) mod run;
mod stop_holds;
