//! The complete startup configuration of a server, for the `autopilot` binary and for embedders.

use std::sync::Arc;

use raft::storage::DataDirectory;
use serde::Serialize;

use super::agent::AgentConfig;
use super::error::ConfigError;
use super::extra::ExtraFile;
use super::layers::{self, Layer, SetupArgs};
use super::server::ServerConfig;
use super::settings::{self, AgentArgs, Settings};
use crate::network::gossip::Keyring;
use crate::network::security::certificates;

/// All server settings: an [`AgentConfig`] plus certificates, tokens, limits, gossip keys and the initial policy.
///
/// Build it from flags, from a value with the keys of the configuration file, or from an [`AgentConfig`].
#[derive(Clone, Debug)]
pub struct Setup {
    /// The settings that callers may modify; validated again at startup.
    pub config: AgentConfig,
    /// The sources, kept for merges and reloads.
    sources: Vec<Layer>,
    /// The settings before the caller changed `config`.
    loaded: Arc<ServerConfig>,
}

impl Setup {
    /// Parses the arguments of `autopilot agent`, including `--config`. Key and token files are read now,
    /// certificates at startup. `PUT /v1/agent/reload` rereads the same arguments and files.
    ///
    /// # Errors
    /// [`ConfigError::Arguments`], including for `--help`, and the validation errors of [`AgentConfig::load`].
    #[cfg(feature = "cli")]
    pub fn from_args<T: Into<std::ffi::OsString> + Clone>(
        args: impl IntoIterator<Item = T>,
    ) -> Result<Self, ConfigError> {
        use clap::{Args, Command, FromArgMatches};

        let command = SetupArgs::augment_args(Command::new("agent").no_binary_name(true));
        let matches = command.try_get_matches_from(args).map_err(super::error::redact_usage_error)?;
        Self::load(vec![Layer::Arguments(SetupArgs::from_arg_matches(&matches)?.into())])
    }

    /// Loads settings from a map or struct with the same keys and values as the configuration file.
    ///
    /// # Errors
    /// As [`Setup::from_args`].
    pub fn from_settings(settings: &impl Serialize) -> Result<Self, ConfigError> {
        Self::load(vec![Layer::Values(settings::read_value(settings)?.into())])
    }

    /// Reads a configuration file. A reload reads it again.
    ///
    /// # Errors
    /// As [`AgentConfig::load`].
    pub fn from_file(path: impl Into<std::path::PathBuf>) -> Result<Self, ConfigError> {
        let agent = AgentArgs { config: Some(path.into()), ..AgentArgs::default() };
        Self::load(vec![Layer::Arguments(SetupArgs { agent, ..SetupArgs::default() }.into())])
    }

    /// Lets the server listen beyond loopback without authentication, like the setting `insecure`.
    #[must_use]
    pub fn insecure(mut self) -> Self {
        let mut file = ExtraFile::default();
        file.security.insecure = Some(true);
        self.sources.push(Layer::Values((Settings::default(), file).into()));
        Arc::make_mut(&mut self.loaded).security.insecure = true;
        self
    }

    /// Reads the files of these sources, merges them and validates the result.
    pub(crate) fn load(sources: Vec<Layer>) -> Result<Self, ConfigError> {
        let mut loaded = layers::merge(&sources)?;
        loaded.base = loaded.base.finish()?;
        Ok(Self { config: loaded.base.clone(), loaded: loaded.into(), sources })
    }

    /// Returns all settings, with the caller's changes.
    pub(crate) fn resolve(&self) -> ServerConfig {
        ServerConfig { base: self.config.clone(), ..(*self.loaded).clone() }
    }

    /// Returns the sources in ascending precedence, followed by the caller's changes to `config`.
    pub(crate) fn layers(&self) -> Vec<Layer> {
        let changes = Layer::Changes(Arc::new((self.loaded.base.clone(), self.config.clone())));
        self.sources.iter().cloned().chain([changes]).collect()
    }

    /// Merges these settings with `lower`, which they override. The result is validated only at startup, because more
    /// settings may follow.
    pub(crate) fn over(self, lower: &Self) -> Result<Self, ConfigError> {
        // Without anything to merge, no file needs to be read again.
        if lower.sources.is_empty() && format!("{:?}", lower.config) == format!("{:?}", lower.loaded.base) {
            return Ok(self);
        }
        let sources = [lower.layers(), self.layers()].concat();
        let loaded = layers::merge(&sources)?;
        Ok(Self { config: loaded.base.clone(), loaded: loaded.into(), sources })
    }

    /// Describes the settings that are valid, but unlikely to do what was meant. A server logs them when it starts.
    #[must_use]
    pub fn warnings(&self) -> Vec<String> {
        let settings = self.resolve();
        settings.warnings().into_iter().chain(settings.needless_insecure()).collect()
    }

    /// Runs the startup checks on open ports, tokens and certificates. Returns `false` if the certificate could not be checked
    /// against the server's id because the id is not known yet.
    ///
    /// # Errors
    /// The first failed check.
    pub fn check_security(&self) -> Result<bool, ConfigError> {
        let config = &self.config;
        let security = &self.loaded.security;
        self.resolve().check_exposure()?;
        security.check_server_identity(config.expects_peers())?;
        let id = match &config.node_id {
            Some(id) => Ok(Some(id.as_str().into())),
            None => DataDirectory::owner(&config.data_dir),
        };
        let is_id_unknown = matches!(id, Ok(None)) && security.tls.is_some();
        // A user who may not read the data directory can still check the rest.
        let id = id.ok().flatten();
        for tls in config.raft_tls_config()?.into_iter().chain(security.tls.clone()) {
            certificates::read(tls, id.as_ref())?;
        }
        Ok(!is_id_unknown)
    }
}

impl AgentConfig {
    /// Merges the defaults, the file named by `args` and the flags in `args`.
    ///
    /// # Errors
    /// The file is unreadable, a key is unknown, or a value has the wrong type or is out of bounds. Also fails if the
    /// file sets a policy, a cluster key, `insecure`, gossip keys, `[backup]`, `cluster_name`, `[tls]` or tokens, which require
    /// [`Setup`].
    pub fn load(args: &AgentArgs) -> Result<Self, ConfigError> {
        let args = SetupArgs { agent: args.clone(), ..SetupArgs::default() };
        let Setup { config, loaded, .. } = Setup::load(vec![Layer::Arguments(args.into())])?;
        let unsupported = [
            ("cluster_key_file", loaded.security.cluster_key.is_some()),
            ("insecure", loaded.security.insecure),
            ("http_names", !loaded.security.http_names.is_empty()),
            ("autopilot.policy", !loaded.policy.is_default()),
            ("gossip", loaded.gossip != Keyring::default()),
            ("fast_repair", loaded.fast_repair.is_some()),
            ("check_interval", loaded.check_interval.is_some()),
            ("memory_budget_mib", loaded.memory_budget_mib.is_some()),
            ("modes", loaded.modes != Default::default()),
            ("backup", loaded.backup.is_some()),
            ("cluster_name", loaded.cluster_name.is_some()),
            ("tls", loaded.security.tls.is_some() || loaded.security.tokens.is_enabled()),
        ];
        let Some((key, _)) = unsupported.into_iter().find(|(_, is_set)| *is_set) else { return Ok(config) };
        let message = match key {
            "autopilot.policy" => "is not supported by AgentConfig; use Setup, or set it over HTTP",
            "tls" => "and tokens are not supported by AgentConfig; use Setup",
            _ => "is not supported by AgentConfig; use Setup",
        };
        Err(ConfigError::Value { key, message: message.to_owned() })
    }
}

impl From<AgentConfig> for Setup {
    fn from(config: AgentConfig) -> Self {
        Self { config, sources: Vec::new(), loaded: Arc::default() }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn settings_value_matches_file_and_flags() {
        // The values are arbitrary; the test only checks that both sources are parsed alike.
        let file = r#"
            node_id = "n1"
            join = ["127.0.0.1:8401"]
            [meta]
            rack = "a \\ b"
            [autopilot]
            min_quorum = 3
            policy = { target = 5, leader = { settle = "1h" } }
            [gossip]
            keys = ["BwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwc="]
            [tls]
            cert = "n1.pem"
            key = "n1-key.pem"
            ca = "ca.pem"
            [limits]
            connections = 7
            [[token]]
            name = "anonymous"
            read = ["public/"]
        "#;
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("agent.toml");
        crate::network::security::ca::write(&path, file).expect("written");
        let path = path.to_str().expect("a UTF-8 path");
        let loaded = Setup::from_args(["--config", path, "--tls-name", "raft.example"]).expect("valid");
        let from_value = Setup::from_settings(&json!({
            "node_id": "n1",
            "join": ["127.0.0.1:8401"],
            "autopilot": { "min_quorum": 3, "policy": { "target": 5, "leader": { "settle": "1h" } } },
            "gossip": { "keys": ["BwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwc="] },
            "tls": { "cert": "n1.pem", "key": "n1-key.pem", "ca": "ca.pem", "name": "raft.example" },
            "limits": { "connections": 7 },
            "token": [{ "name": "anonymous", "read": ["public/"] }],
            "meta": { "rack": "a \\ b" },
        }));
        let from_value = from_value.expect("valid");
        assert_eq!(
            format!("{:?}", (&from_value.config, &from_value.loaded)),
            format!("{:?}", (loaded.config, loaded.loaded))
        );
        assert!(
            from_value.loaded.gossip.is_enabled()
                && from_value.loaded.security.tls.is_some()
                && from_value.loaded.security.tokens.is_enabled()
        );
        assert_eq!(
            (from_value.loaded.policy.target, from_value.loaded.security.limits.connections),
            (Some(5), 7)
        );
    }

    #[test]
    fn errors_name_the_invalid_setting() {
        let text = |error: ConfigError| error.to_string();
        let message = text(Setup::from_args(["--nod-id", "n1"]).expect_err("no such argument"));
        assert!(message.contains("--nod-id"), "{message}");
        let message = text(Setup::from_settings(&json!({ "tls": { "certt": 1 } })).expect_err("no such key"));
        assert!(message.contains("settings: ") && message.contains("certt"), "{message}");
        let message =
            text(Setup::from_settings(&json!({ "bootstrap_expect": "three" })).expect_err("no number"));
        assert!(message.contains("bootstrap_expect"), "{message}");
        assert!(Setup::from_settings(&json!("node_id = 'n1'")).is_err());
    }
}
