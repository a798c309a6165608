//! The modes: choices between sets of rules, which are no field of the configuration.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Config, HealthPolicy};

/// The modes in effect. Each is chosen with the method of `Builder` that has its name. Otherwise other settings imply it.
///
/// `Autopilot::modes` returns them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Modes {
    /// Implied: `Hashicorp` if the health settings equal [`HealthPolicy::reference`](super::HealthPolicy::reference), apart
    /// from `witnesses`.
    pub health_rules: HealthRules,
    /// Implied: `MinQuorum` if `min_quorum` is above 0, and else `StableSize` if `removal.floor_from_size` is set. With
    /// neither, `Builder::fallback_voter_floor` decides: its default is `MinQuorum`, and the node passes `Three`.
    ///
    /// `removal.only_when_replaced` selects `StableSize` whatever is chosen, and also keeps an even number of voters.
    pub voter_floor: VoterFloor,
    /// Whether optional leadership transfers are limited to two in 20 minutes. Implied: unless `changes.max` is 0.
    pub transfer_limit: bool,
    /// Whether each step runs when it is due, ahead of the reconcile interval. On unless it is turned off.
    pub fast_repair: bool,
}

/// The rules that apply beyond the health settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum HealthRules {
    /// Detects stalls and broken links, allows for distance, and replaces hung and slow voters. The promoter cannot demote
    /// below three voters after a failure.
    Full,
    /// None of that, as in hashicorp/raft-autopilot. A server that is reported as having left is removed even if it runs.
    /// A failed voter keeps its vote until the promoter or a removal takes it.
    Hashicorp,
}

/// How many voters the automatic removal of dead servers must leave.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum VoterFloor {
    /// The number that should vote, and `min_quorum`. A dead voter stays until it is replaced.
    StableSize,
    /// Like `StableSize`, up to three voters. Two tolerate no more failures than three with one dead, and a removed voter
    /// cannot help when it returns.
    Three,
    /// Only `min_quorum`.
    MinQuorum,
}

/// The explicit choices on which a round depends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ChosenModes {
    pub(crate) health_rules: Option<HealthRules>,
    pub(crate) voter_floor: Option<VoterFloor>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) fallback_voter_floor: Option<VoterFloor>,
    pub(crate) transfer_limit: Option<bool>,
}

impl ChosenModes {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// The modes that the settings imply, where none is chosen.
impl Config {
    pub(crate) fn implied_health_rules(&self) -> HealthRules {
        let reference = HealthPolicy { witnesses: self.health.witnesses, ..HealthPolicy::reference() };
        if self.health == reference { HealthRules::Hashicorp } else { HealthRules::Full }
    }

    pub(crate) fn implied_voter_floor(&self, fallback: Option<VoterFloor>) -> VoterFloor {
        if self.removal.floor_from_size && self.min_quorum == 0 {
            VoterFloor::StableSize
        } else {
            fallback.filter(|_| self.min_quorum == 0).unwrap_or(VoterFloor::MinQuorum)
        }
    }

    /// Returns how long a server may be behind without persisting anything, which is also how long a probe waits:
    /// [`Config::STALL_TIMEOUT_MIN`], or `last_contact_threshold` if that is longer, up to a minute.
    ///
    /// Returns `None` if the settings imply [`HealthRules::Hashicorp`], which has no stall detection.
    #[must_use]
    pub fn stall_timeout(&self) -> Option<Duration> {
        (self.implied_health_rules() == HealthRules::Full).then(|| self.probe_timeout())
    }
}
