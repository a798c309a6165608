//! The names, functions and data forms of earlier releases. No other module knows how those forms are encoded.
//!
//! * `codes`, `keys`, `modes`, `reasons`, `refusal` and `ledger` translate plain values. The model and the core call them where they read or
//!   write such a value.
//! * `departures`, `evidence`, `functions` and `deprecated` wrap the current API. The core never calls them.

pub(crate) mod codes;
pub(crate) mod departures;
pub(crate) mod deprecated;
mod evidence;
pub(crate) mod functions;
pub(crate) mod keys;
pub(crate) mod ledger;
pub(crate) mod modes;
#[cfg(feature = "raft")]
pub(crate) mod reasons;
mod refusal;
