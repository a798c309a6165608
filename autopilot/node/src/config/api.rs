//! The TLS and token settings of an [`ApiServer`](crate::ApiServer).

use std::path::PathBuf;

use super::error::ConfigError;
use super::security::{ExposureArgs, KeyArgs, SecurityConfig, SecuritySections, TlsArgs};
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
    #[cfg_attr(feature = "cli", command(flatten))]
    exposure: ExposureArgs,
}

impl ApiArgs {
    /// Takes all settings from a file.
    pub fn from_file(path: impl Into<PathBuf>) -> Self {
        Self { config: Some(path.into()), ..Self::default() }
    }

    pub(crate) fn load(&self) -> Result<SecurityConfig, ConfigError> {
        let (_, extra) = self.config.as_deref().map(read_file).transpose()?.unwrap_or_default();
        if extra.security.cluster_key_file.is_some() {
            let message = "is only for the servers of a cluster; use [tls] here".to_owned();
            return Err(ConfigError::Value { key: "cluster_key_file", message });
        }
        let flags = SecuritySections::from_flags(KeyArgs::default(), self.exposure.clone(), self.tls.clone());
        extra.security.overridden_by(flags).validate()
    }
}
