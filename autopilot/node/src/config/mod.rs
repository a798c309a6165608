//! Server configuration: defaults, overridden by the embedding program, then by the TOML file, then by flags.
//!
//! [`Settings`] is parsed from both the file and the flags, so a flag and its key always share a name (`raft_addr` and
//! `--raft-addr`, `[autopilot] min_quorum` and `--autopilot-min-quorum`). [`AgentConfig`] is the validated result. A
//! [`Span`] is a duration written as text, and a [`PromoterKind`] names a built-in policy for choosing voters.

#![cfg_attr(not(feature = "cli"), allow(dead_code, reason = "the parsers of flags"))]

mod agent; // The validated configuration of a server, which is called an agent as in Consul.
mod api; // The TLS and token settings of an `ApiServer`.
mod backup;
mod error;
mod extra; // Settings that cannot be added to the public, exhaustive structs.
mod gossip;
mod layers; // Merges the sources of settings by precedence.
mod name; // The rules for a name, id, zone or datacenter.
mod security;
mod settings; // Unvalidated settings from the file and the flags.
mod setup; // The complete startup configuration: `AgentConfig` and the extra settings.

pub use agent::{AgentConfig, RaftTls};
pub use api::ApiArgs;
pub use autopilot_operator::duration::Span;
pub use autopilot_operator::settings::PromoterKind;
pub(crate) use backup::BackupConfig;
pub use error::ConfigError;
pub(crate) use extra::ExtraConfig;
pub(crate) use layers::Layer;
#[cfg(feature = "cli")]
pub(crate) use layers::SetupArgs;
pub(crate) use security::SecurityConfig;
pub use settings::{AgentArgs, AutopilotSection, LogLevel, RaftSection, Settings};
pub use setup::Setup;
