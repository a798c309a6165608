//! Leader election alone: no log, no disk, and the network is yours.
//!
//! Some servers agree which one of them leads. [`ElectionCore`] decides, `Election` (feature `tokio`) runs
//! it. It uses the messages of the `election` package of [mailgun/holster](https://github.com/mailgun/holster);
//! that compatibility is tested only against a model of holster.
//! While the network is broken, two servers may lead at the same time, by default for up to six seconds:
//! `docs/election.md` says on what that rests, and when you need [`Raft`](crate) instead.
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
