//! Standalone leader election, with no log and no storage. The application provides the transport.
//!
//! [`ElectionCore`] is the state machine and `Election` (feature `tokio`) drives it. It uses the messages of
//! the `election` package of [mailgun/holster](https://github.com/mailgun/holster); that compatibility is
//! tested only against a model of holster. During a network partition there may be two leaders, by default
//! for up to six seconds. `docs/guides/election.md` explains the assumptions behind that bound, and when you need
//! [`Raft`](crate) instead.
//!
//! Reading order: [`Request`] and [`Response`], [`ElectionConfig`], [`ElectionCore`], `Election`.

mod config;
mod core;
#[cfg(feature = "tokio")]
mod driver;
mod message;
#[cfg(test)]
mod tests;

pub use config::{ElectionConfig, ElectionError};
pub use core::{Effect, ElectionCore, Input};
#[cfg(feature = "tokio")]
pub use driver::{Election, ElectionRpc, ElectionWatch};
pub use message::{Request, Response, Role, State};
