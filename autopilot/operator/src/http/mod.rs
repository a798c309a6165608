//! Requests, responses and endpoints in the style of Consul's HTTP API.
//!
//! A [`Call`] holds a whole request, so that a [`Gateway`] can repeat it or forward it to the leader.

pub mod params;

mod call;
mod error;
mod reply;
mod routes;
mod streaming;

#[doc(hidden)]
pub use call::is_rebinding_safe;
pub use call::{Call, DRAIN_BYTES_MAX, SMALL_BYTES};
pub use error::{ApiError, CommandOutcome, MAY_HAVE_BEEN_MADE};
pub use reply::{NOT_APPLIED, OUTCOME, Reply, ResponseBudget, SharedReply};
pub use routes::{Access, Direct, Endpoint, Gateway, Permission, Place, Routes, not_found, router, run_on};
pub use streaming::{PIECE_BYTES, Source};
