//! What this project's own packages and tests share. It has no stable API: any release may change it.

pub use crate::cluster::read;
pub use crate::config::api::ApiArgs;
#[cfg(feature = "cli")]
pub use crate::config::error::redact_usage_error;
pub use crate::config::settings::{AgentArgs, AutopilotSection, RaftSection, Settings};
pub use crate::machine::control;
pub use crate::maintenance::backup::unpack::unpack;
pub use crate::network::{address, headers, security};
pub use crate::node::watches::Watches;
pub use crate::server::http::ApiServer;

#[cfg(feature = "testing")]
pub mod support {
    pub use crate::testing::support::*;
}
