//! Basic Raft types, shared and re-exported by `raft` and `autopilot`. The crate has no dependencies unless a
//! feature is enabled. The `clock` feature adds a clock for drivers.
//!
//! Reading order: ids, configuration, history, time.

#[cfg(feature = "clock")]
mod clock;
mod cluster;
mod configuration;
mod history;
mod ids;
mod time;
mod writes;

#[cfg(feature = "clock")]
pub use clock::Clock;
pub use cluster::ClusterId;
pub use configuration::{
    Configuration, ConfigurationChange, ConfigurationError, NAME_BYTES_MAX, Server, Suffrage, is_valid_name,
};
pub use history::{Fork, History, Relation};
pub use ids::{EntryId, Incarnation, LogIndex, ServerAddress, ServerId, Term};
pub use time::Time;

/// What the `raft` crate needs beyond the API. Any release may change it.
#[doc(hidden)]
pub mod internals {
    pub use crate::writes::ClientWrites;
}
