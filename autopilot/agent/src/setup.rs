//! Everything that one server is told at its start, for the program `autopilot` and for programs that run servers themselves.

use std::ffi::OsString;

use clap::{Args, Command, FromArgMatches};
use serde::Serialize;

use crate::config::{AgentArgs, AgentConfig, Beside, BesideArgs, ConfigError};

/// What a server is told at its start, all of it: [`AgentConfig`], and the certificates, tokens, limits, gossip keys and
/// policy, for which that has no room.
///
/// It is made from what stands in a file of settings, or from an [`AgentConfig`] alone. [`Agent::start_with`](crate::Agent::start_with)
/// takes it.
#[derive(Clone, Debug)]
pub struct Setup {
    /// The part that programs may change; checked again at the start.
    pub config: AgentConfig,
    pub(crate) beside: Beside,
    /// The arguments that it was loaded from, for a reload.
    pub(crate) source: Option<SetupArgs>,
}

impl Setup {
    /// As `autopilot agent` with these arguments, among them `--config` with a file. Files of keys and tokens are read, those of
    /// certificates at the start. `PUT /v1/agent/reload` reads the same arguments and files again.
    ///
    /// # Errors
    /// [`ConfigError::Arguments`], also where they ask for `--help`; and whatever [`AgentConfig::load`] refuses.
    pub fn from_args<T: Into<OsString> + Clone>(
        args: impl IntoIterator<Item = T>,
    ) -> Result<Self, ConfigError> {
        let command = SetupArgs::augment_args(Command::new("agent").no_binary_name(true));
        let matches = command.try_get_matches_from(args)?;
        SetupArgs::from_arg_matches(&matches)?.load()
    }

    /// What a file with these settings says: a map, or a struct of your own, with the names and values of the file.
    ///
    /// # Errors
    /// As [`Setup::from_args`].
    pub fn from_settings(settings: &impl Serialize) -> Result<Self, ConfigError> {
        let (config, beside) = AgentConfig::of_settings(settings)?;
        Ok(Self { config, beside, source: None })
    }
}

impl From<AgentConfig> for Setup {
    fn from(config: AgentConfig) -> Self {
        Self { config, beside: Beside::default(), source: None }
    }
}

/// The arguments of `autopilot agent` that are settings.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct SetupArgs {
    #[command(flatten)]
    pub(crate) agent: AgentArgs,
    #[command(flatten)]
    pub(crate) beside: BesideArgs,
}

impl SetupArgs {
    /// Reads the file that they name, and lays them over it.
    pub(crate) fn load(&self) -> Result<Setup, ConfigError> {
        let (config, beside) = AgentConfig::load_with_beside(&self.agent, &self.beside)?;
        Ok(Setup { config, beside, source: Some(self.clone()) })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_program_says_all_that_a_file_and_arguments_say() {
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
        std::fs::write(&path, file).expect("written");
        let path = path.to_str().expect("a UTF-8 path");
        let loaded = Setup::from_args(["--config", path, "--tls-name", "raft.example"]).expect("valid");
        let said = Setup::from_settings(&json!({
            "node_id": "n1",
            "join": ["127.0.0.1:8401"],
            "autopilot": { "min_quorum": 3, "policy": { "target": 5, "leader": { "settle": "1h" } } },
            "gossip": { "keys": ["BwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwc="] },
            "tls": { "cert": "n1.pem", "key": "n1-key.pem", "ca": "ca.pem", "name": "raft.example" },
            "limits": { "connections": 7 },
            "token": [{ "name": "anonymous", "read": ["public/"] }],
            "meta": { "rack": "a \\ b" },
        }));
        let said = said.expect("valid");
        assert_eq!(format!("{said:?}"), format!("{:?}", Setup { source: None, ..loaded }));
        assert!(
            said.beside.gossip.locks() && said.beside.lock.tls.is_some() && said.beside.lock.tokens.locks()
        );
        assert_eq!((said.beside.policy.target, said.beside.lock.limits.connections), (Some(5), 7));
    }

    #[test]
    fn what_is_wrong_is_named_wherever_it_was_said() {
        let text = |error: ConfigError| error.to_string();
        let wrong = text(Setup::from_args(["--nod-id", "n1"]).expect_err("no such argument"));
        assert!(wrong.contains("--nod-id"), "{wrong}");
        let wrong = text(Setup::from_settings(&json!({ "tls": { "certt": 1 } })).expect_err("no such key"));
        assert!(wrong.contains("settings: ") && wrong.contains("certt"), "{wrong}");
        let wrong =
            text(Setup::from_settings(&json!({ "bootstrap_expect": "three" })).expect_err("no number"));
        assert!(wrong.contains("bootstrap_expect"), "{wrong}");
        assert!(Setup::from_settings(&json!("node_id = 'n1'")).is_err());
    }
}
