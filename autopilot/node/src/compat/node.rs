//! Keeps the programs working that were written for earlier releases.

#![cfg_attr(not(feature = "cli"), allow(dead_code, reason = "only a process checks its data directory"))]

use std::path::Path;

use crate::config::application::Application;
use crate::config::{AgentConfig, ConfigError};
use crate::machine::Replicated;
use crate::node::Node;

impl<S: Replicated> Node<S> {
    /// Like [`Node::try_read_stale`], but also returns a state that is known to be wrong.
    #[doc(hidden)]
    #[deprecated = "use `try_read_stale`, which fails on a quarantined server"]
    pub fn read_stale<T>(&self, query: impl FnOnce(&S) -> T) -> T {
        query(&self.state.read())
    }
}

/// In release 0.1.0, `Builder::run` ignored the builder's data directory, so the data may be in the default one. A
/// server must not start empty next to its own data.
pub(crate) fn check_builder_data_dir(application: &str, chosen: &Path) -> Result<(), ConfigError> {
    let default = AgentConfig::default().data_dir;
    let holds_data =
        |path: &Path| Application::owner(path, false).ok().flatten().as_deref() == Some(application);
    if holds_data(&default) && !holds_data(chosen) {
        let message = format!(
            "the program sets {}, but its data is in {}; move the data, or choose with --data-dir",
            chosen.display(),
            default.display()
        );
        return Err(ConfigError::Value { key: "data_dir", message });
    }
    Ok(())
}
