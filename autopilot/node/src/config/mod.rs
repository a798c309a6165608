//! Server configuration: defaults, overridden by the embedding program, then by the TOML file, then by flags.
//!
//! `Settings` is parsed from both the file and the flags, so a flag and its key always share a name (`raft_addr` and
//! `--raft-addr`, `[autopilot] min_quorum` and `--autopilot-min-quorum`). [`AgentConfig`] is the validated result.

#![cfg_attr(not(feature = "cli"), allow(dead_code, reason = "the parsers of flags"))]

pub(crate) mod application;

mod agent;
pub(crate) mod api;
mod backup;
pub(crate) mod error;
mod exposure;
mod extra;
mod gossip;
#[cfg(feature = "cli")]
mod help;
mod layers;
mod modes;
mod name;
mod security;
mod server;
pub(crate) mod settings;
mod setup;

pub use agent::{AgentConfig, RaftTls};
pub(crate) use api::ApiArgs;
pub use autopilot_operator::settings::PromoterKind;
pub(crate) use backup::BackupConfig;
pub use error::ConfigError;
#[cfg(feature = "cli")]
pub(crate) use error::redact_usage_error;
pub(crate) use layers::Layer;
#[cfg(feature = "cli")]
pub(crate) use layers::SetupArgs;
pub(crate) use modes::Mode;
pub(crate) use security::SecurityConfig;
pub(crate) use server::ServerConfig;
pub use settings::LogLevel;
pub use setup::Setup;
