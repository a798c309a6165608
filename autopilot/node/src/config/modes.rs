//! `[modes]`: explicit choices of what other settings would imply.

use autopilot::config::{HealthRules, VoterFloor};
use raft::SnapshotSchedule;
use serde::Deserialize;

use super::error::ConfigError;

/// A mode, with the names that its values have in the configuration and in reports.
pub(crate) trait Mode: Copy + PartialEq + 'static {
    const NAMES: &[(&str, Self)];

    fn name(self) -> String {
        Self::NAMES.iter().find(|(_, mode)| *mode == self).map_or("unknown", |(name, _)| name).to_owned()
    }
}

impl Mode for HealthRules {
    const NAMES: &[(&str, Self)] = &[("full", Self::Full), ("hashicorp", Self::Hashicorp)];
}

impl Mode for VoterFloor {
    const NAMES: &[(&str, Self)] =
        &[("stable-size", Self::StableSize), ("min-quorum", Self::MinQuorum), ("three", Self::Three)];
}

impl Mode for SnapshotSchedule {
    const NAMES: &[(&str, Self)] = &[
        ("adaptive", Self::Adaptive),
        ("exact", Self::Exact),
        ("exact-entries", Self::ExactEntries),
        ("exact-bytes", Self::ExactBytes),
    ];
}

/// The validated choices.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ModesConfig {
    pub(crate) health_rules: Option<HealthRules>,
    pub(crate) voter_floor: Option<VoterFloor>,
    pub(crate) transfer_limit: Option<bool>,
    pub(crate) snapshot_schedule: Option<SnapshotSchedule>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct ModesSection {
    health_rules: Option<String>,
    voter_floor: Option<String>,
    transfer_limit: Option<bool>,
    snapshot_schedule: Option<String>,
}

impl ModesSection {
    pub(super) fn overridden_by(self, higher: Self) -> Self {
        Self {
            health_rules: higher.health_rules.or(self.health_rules),
            voter_floor: higher.voter_floor.or(self.voter_floor),
            transfer_limit: higher.transfer_limit.or(self.transfer_limit),
            snapshot_schedule: higher.snapshot_schedule.or(self.snapshot_schedule),
        }
    }

    pub(super) fn validate(self) -> Result<ModesConfig, ConfigError> {
        Ok(ModesConfig {
            health_rules: parse("modes.health_rules", self.health_rules)?,
            voter_floor: parse("modes.voter_floor", self.voter_floor)?,
            transfer_limit: self.transfer_limit,
            snapshot_schedule: parse("modes.snapshot_schedule", self.snapshot_schedule)?,
        })
    }
}

fn parse<M: Mode>(key: &'static str, text: Option<String>) -> Result<Option<M>, ConfigError> {
    let Some(text) = text else { return Ok(None) };
    M::NAMES.iter().find(|(name, _)| *name == text).map(|(_, mode)| Some(*mode)).ok_or_else(|| {
        let names: Vec<_> = M::NAMES.iter().map(|(name, _)| *name).collect();
        ConfigError::Value { key, message: format!("must be one of {}, not {text:?}", names.join(", ")) }
    })
}
