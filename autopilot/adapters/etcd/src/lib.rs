//! Autopilot for an existing cluster of etcd 3.4 to 3.6, through etcd's JSON gateway.
//!
//! [`EtcdCluster`] is the engine for an [`Autopilot`](autopilot::Autopilot) of your own. [`Watcher`] is all
//! of `autopilot watch etcd` but its output: it follows etcd's leader, and agrees with other watchers on
//! which of them acts. `docs/engines.md` has the rules and a program.

#![allow(clippy::disallowed_methods, reason = "an adapter reads the clock")]

// From the network up.
mod error;
mod gateway;
mod options;
mod wire;

mod survey;
mod versions;

mod cluster;
mod guard;
mod lock;

mod advice;
mod application;
mod policy;
mod watcher;

pub use cluster::EtcdCluster;
pub use error::OptionsError;
pub use options::Options;
pub use versions::Note;
pub use watcher::{Duty, Report, Settings, Watcher};
