//! Basic Raft types, shared and re-exported by `raft` and `autopilot`. The crate has no dependencies unless a
//! feature is enabled. The `clock` feature adds a clock for drivers.
//!
//! Reading order: ids, configuration, history, time.

#[cfg(feature = "clock")]
mod clock;
mod cluster;
mod compat;
mod configuration;
mod history;
mod ids;
#[doc(hidden)]
pub mod input;
#[doc(hidden)]
pub mod redact;
mod time;
mod writes;

#[cfg(feature = "clock")]
pub use clock::Clock;
pub use cluster::ClusterId;
pub use compat::*;
pub use configuration::{
    Configuration, ConfigurationChange, ConfigurationError, NAME_BYTES_MAX, Server, Suffrage, is_valid_name,
};
pub use history::{Fork, History, Relation};
pub use ids::{EntryId, Incarnation, LogIndex, ServerAddress, ServerId, Term};
pub use time::Time;
#[doc(hidden)]
pub use writes::ClientWrites;
