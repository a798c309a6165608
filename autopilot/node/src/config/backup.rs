//! `[backup]`: the settings of scheduled backups.

use std::path::PathBuf;
use std::time::Duration;

use autopilot_operator::duration::Span;
use serde::Deserialize;

use super::error::ConfigError;

const RETAIN: usize = 30;

/// The validated settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BackupConfig {
    pub(crate) interval: Duration,
    pub(crate) dir: PathBuf,
    pub(crate) retain: usize,
    pub(crate) command: Option<String>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[cfg_attr(feature = "cli", derive(clap::Args))]
#[serde(deny_unknown_fields, default)]
pub(super) struct BackupSection {
    /// Time between scheduled backups; requires --backup-dir [default: no backups]
    #[cfg_attr(
        feature = "cli",
        arg(long = "backup-interval", value_name = "DURATION", id = "backup_interval")
    )]
    interval: Option<Span>,
    /// Directory for scheduled backups
    #[cfg_attr(feature = "cli", arg(long = "backup-dir", value_name = "DIR", id = "backup_dir"))]
    dir: Option<PathBuf>,
    /// Number of this cluster's backups to keep in that directory [default: 30]
    #[cfg_attr(feature = "cli", arg(long = "backup-retain", value_name = "N", id = "backup_retain"))]
    retain: Option<usize>,
    /// Shell command that receives each backup, with its path in $1 and its content on standard input
    #[cfg_attr(feature = "cli", arg(long = "backup-command", value_name = "COMMAND", id = "backup_command"))]
    command: Option<String>,
}

impl BackupSection {
    pub(super) fn overridden_by(self, higher: Self) -> Self {
        Self {
            interval: higher.interval.or(self.interval),
            dir: higher.dir.or(self.dir),
            retain: higher.retain.or(self.retain),
            command: higher.command.or(self.command),
        }
    }

    pub(super) fn validate(self) -> Result<Option<BackupConfig>, ConfigError> {
        let invalid = |key, message: &str| Err(ConfigError::Value { key, message: message.to_owned() });
        match self {
            Self { interval: None, dir: None, retain: None, command: None } => Ok(None),
            Self { interval: None, .. } => {
                invalid("backup.interval", "is required with the other backup settings")
            }
            Self { interval: Some(Span(interval)), .. } if interval < Duration::from_secs(1) => invalid(
                "backup.interval",
                "must be at least 1s; to take no backups, remove all backup settings",
            ),
            Self { retain: Some(0), .. } => invalid("backup.retain", "must be at least 1"),
            Self { command: Some(command), .. } if command.trim().is_empty() => {
                invalid("backup.command", "is empty")
            }
            Self { dir: Some(dir), .. } if dir.to_string_lossy().contains("://") => invalid(
                "backup.dir",
                "must be a local directory; to upload each backup, set backup.command, which gets its path in $1",
            ),
            Self { dir: Some(dir), .. } if dir.to_string_lossy().starts_with(['~', '$']) => {
                invalid("backup.dir", "is not expanded by a shell; write the full path")
            }
            Self { interval: Some(Span(interval)), dir: Some(dir), retain, command }
                if !dir.as_os_str().is_empty() =>
            {
                Ok(Some(BackupConfig { interval, dir, retain: retain.unwrap_or(RETAIN), command }))
            }
            Self { .. } => invalid("backup.dir", "is required with backup.interval"),
        }
    }
}
