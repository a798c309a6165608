//! Stage 7: runs rounds, and keeps what lasts between them.
//!
//! `round` takes one through the earlier stages, and `loops` orders the operations around it. `wake` runs one
//! early. `run` is what a leader carries from round to round, and `ledger` what it passes to the next leader.
//! `life_cycle` and `unique_writes` keep the roster of servers. `dry_run` and `replay` run rounds whose steps are not taken.

pub(crate) mod clock;
mod cool_downs;
pub(crate) mod dry_run;
#[cfg(feature = "tokio")]
mod idle_ledger;
pub(crate) mod ledger;
mod life_cycle;
pub(crate) mod loops;
mod measurements;
pub(crate) mod replay;
pub(crate) mod round;
pub(crate) mod run;
mod stop_holds;
mod stored;
mod transfers;
mod unique_writes;
mod wake;

#[cfg(test)]
pub(super) mod tests;
