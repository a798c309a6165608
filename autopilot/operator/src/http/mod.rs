//! Requests, responses and endpoints in the style of Consul's HTTP API.
//!
//! A [`Call`] holds a whole request, so that a [`Gateway`] can repeat it or forward it to the leader.

pub mod params;

pub(crate) mod call;
pub(crate) mod error;
pub(crate) mod reply;
pub(crate) mod routes;
pub(crate) mod streaming;

pub use call::Call;
pub use error::{ApiError, CommandOutcome};
pub use reply::Reply;
pub use routes::{Access, Direct, Endpoint, Gateway, Permission, Place, Routes, router};
pub use streaming::Source;
