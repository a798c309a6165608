//! The TLS and token settings of an [`ApiServer`](crate::ApiServer).

use std::path::PathBuf;

use super::error::ConfigError;
use super::security::{SecurityConfig, TlsArgs};
use super::settings::read_file;

/// The TLS flags of `autopilot agent`, and a file with its `[tls]`, `[[token]]` and `[limits]` sections.
#[derive(Clone, Debug, Default)]
#[cfg_attr(feature = "cli", derive(clap::Args))]
pub struct ApiArgs {
    /// Read `[tls]`, `[[token]]` and `[limits]` for the API from this TOML file, as the agent does
    #[cfg_attr(feature = "cli", arg(long, value_name = "FILE"))]
    config: Option<PathBuf>,
    #[cfg_attr(feature = "cli", command(flatten))]
    tls: TlsArgs,
}

impl ApiArgs {
    /// Takes all settings from a file.
    pub fn from_file(path: impl Into<PathBuf>) -> Self {
        Self { config: Some(path.into()), tls: TlsArgs::default() }
    }

    pub(crate) fn load(&self) -> Result<SecurityConfig, ConfigError> {
        let (_, extra) = self.config.as_deref().map(read_file).transpose()?.unwrap_or_default();
        extra.security.overridden_by(self.tls.clone().into()).validate()
    }
}
