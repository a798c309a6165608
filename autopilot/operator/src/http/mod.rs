//! Requests, responses and endpoints in the style of Consul's HTTP API.
//!
//! A [`Call`] holds a whole request, so that a [`Gateway`] (the middleware that authorizes requests) can repeat it or
//! forward it to the leader. An endpoint's [`Place`] says which server responds.

pub mod params;

mod call;
mod error;
mod reply;
mod routes;
mod streaming;

// `DRAIN_BYTES_MAX` limits how much of a refused request's body is read and discarded.
pub use call::{Call, DRAIN_BYTES_MAX};
// `MAY_HAVE_BEEN_MADE` is the phrase in the error message of a write whose outcome is unknown.
pub use error::{ApiError, CommandOutcome, MAY_HAVE_BEEN_MADE};
// `NOT_APPLIED` and `OUTCOME` are response headers that say whether a failed write may have been applied.
// `ResponseBudget` bounds the memory of responses that clients have not read yet.
pub use reply::{NOT_APPLIED, OUTCOME, Reply, ResponseBudget};
// `Permission` is what an endpoint requires of a token, and `Access` names a resource that a request touches. `Direct`
// is the gateway that permits everything and never forwards. `run_on` runs a handler on a given runtime.
pub use routes::{Access, Direct, Endpoint, Gateway, Permission, Place, Routes, not_found, router, run_on};
// A `Source` produces a response body in chunks of about `PIECE_BYTES`.
pub use streaming::{PIECE_BYTES, Source};
