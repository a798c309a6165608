//! The policy and its stored form. It is JSON in the log, in snapshots, in the journal of autopilot's decisions and
//! over HTTP. The configuration file uses the same names in snake case.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::duration::GoDuration;

/// The size limit of a policy's JSON: a few hundred names.
pub const POLICY_BYTES_MAX: usize = 16 * 1024;

/// Earlier versions reject unknown keys, so the newer upgrade settings are stored as an extra entry of the list
/// `Leader.Avoided`, with this prefix. Those versions keep the entry and match no server with it, because a metadata
/// name cannot contain a space.
const UPGRADE_EXTENSION: &str = "upgrade settings=";
/// The prefix of the `Leader.Avoided` entry that stores [`Policy::promoter`], in the same way.
const PROMOTER_EXTENSION: &str = "promoter settings=";
/// The value of [`Upgrade::canary`] that earlier versions read while [`UPGRADE_EXTENSION`] is in use. It stalls
/// upgrades under their leaders, which would otherwise undo a rollback.
const FOREVER: Duration = Duration::from_secs(100 * 365 * 86_400);

/// The content of the [`UPGRADE_EXTENSION`] entry.
#[derive(Serialize, Deserialize)]
struct Extension {
    target: Option<String>,
    halted: Option<String>,
    canary: Option<GoDuration>,
}

/// The policy says which servers should vote, and which should lead. It is the `Policy` section of the autopilot
/// configuration, which all servers share. The default is no policy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default, deny_unknown_fields)]
#[non_exhaustive]
pub struct Policy {
    /// Whether servers that were started as read replicas never vote.
    #[serde(alias = "read_replicas")]
    pub read_replicas: bool,
    /// How many servers should vote.
    #[serde(alias = "target")]
    pub target: Option<usize>,
    /// The metadata keys of the failure domains over which to spread the voters, the largest domain first.
    #[serde(alias = "spread")]
    pub spread: Vec<String>,
    #[serde(alias = "leader")]
    /// Where the leader should run.
    pub leader: Leader,
    #[serde(alias = "upgrade")]
    /// How new versions replace old ones.
    pub upgrade: Upgrade,
    /// The settings of the program's own promoter, by field. An omitted field keeps the program's value.
    #[serde(alias = "promoter", skip_serializing_if = "Map::is_empty")]
    pub promoter: Map<String, Value>,
}

impl Policy {
    /// Returns whether nothing is set.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the policy without the settings of the program's own promoter.
    #[must_use]
    pub fn without_promoter(&self) -> Self {
        Self { promoter: Map::new(), ..self.clone() }
    }

    /// # Errors
    /// The policy is too long. Other problems depend on the servers and are reported in the state.
    pub fn validate(&self) -> Result<(), String> {
        let bytes = self.json().len();
        if bytes > POLICY_BYTES_MAX {
            return Err(format!("Policy has {bytes} bytes, the limit is {POLICY_BYTES_MAX}"));
        }
        Ok(())
    }

    /// Returns the stored form, which every version with policies can read.
    pub fn json(&self) -> Vec<u8> {
        let mut stored = self.clone();
        let (target, halted) = (stored.upgrade.target_version.take(), stored.upgrade.halted_version.take());
        if target.is_some() || halted.is_some() {
            let canary = stored.upgrade.canary.replace(GoDuration(FOREVER));
            let extension = serde_json::json!(Extension { target, halted, canary });
            stored.leader.avoided.push(format!("{UPGRADE_EXTENSION}{extension}"));
        }
        if !stored.promoter.is_empty() {
            let settings = Value::Object(std::mem::take(&mut stored.promoter));
            stored.leader.avoided.push(format!("{PROMOTER_EXTENSION}{settings}"));
        }
        serde_json::to_vec(&stored).expect("a policy serializes to JSON")
    }

    /// Converts the stored form back.
    pub fn unpacked(mut self) -> Self {
        self.leader.avoided.retain(|entry| {
            let settings =
                entry.strip_prefix(PROMOTER_EXTENSION).and_then(|json| serde_json::from_str(json).ok());
            settings.map(|settings| self.promoter = settings).is_none()
        });
        let upgrade = &mut self.upgrade;
        self.leader.avoided.retain(|entry| {
            let extension =
                entry.strip_prefix(UPGRADE_EXTENSION).and_then(|json| serde_json::from_str(json).ok());
            let Some(Extension { target, halted, canary }) = extension else { return true };
            (upgrade.target_version, upgrade.halted_version) = (target, halted);
            // Any other value was set through a leader of an earlier version.
            if upgrade.canary == Some(GoDuration(FOREVER)) {
                upgrade.canary = canary;
            }
            false
        });
        self
    }
}

/// Leader placement, by `KEY=VALUE` or by server id or name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default, deny_unknown_fields)]
#[non_exhaustive]
pub struct Leader {
    #[serde(alias = "preferred")]
    /// The preferred leaders, each a server or a `KEY=VALUE` selector on metadata.
    pub preferred: Vec<String>,
    #[serde(alias = "avoided")]
    /// The leaders to avoid, in the same form.
    pub avoided: Vec<String>,
    /// The minimum time that a leader keeps leadership.
    #[serde(alias = "settle")]
    pub settle: GoDuration,
}

impl Default for Leader {
    fn default() -> Self {
        Self { preferred: Vec::new(), avoided: Vec::new(), settle: GoDuration(Duration::from_secs(600)) }
    }
}

/// How a new version is rolled out.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default, deny_unknown_fields)]
#[non_exhaustive]
pub struct Upgrade {
    /// `None` means blue-green if `UpgradeVersionTag` is set; otherwise versions are ignored.
    #[serde(alias = "mode")]
    pub mode: Option<Mode>,
    /// How long the canary must be healthy before others follow.
    #[serde(alias = "canary")]
    pub canary: Option<GoDuration>,
    /// The failure tolerance to keep while a voter restarts.
    #[serde(alias = "tolerance")]
    pub tolerance: usize,
    /// The version to move to instead of the highest one.
    #[serde(alias = "target_version", skip_serializing_if = "Option::is_none")]
    pub target_version: Option<String>,
    /// The version whose canary failed. The leader sets it, and an operator clears it.
    #[serde(alias = "halted_version", skip_serializing_if = "Option::is_none")]
    pub halted_version: Option<String>,
}

/// How an upgrade proceeds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Mode {
    /// New servers join beside the old ones.
    BlueGreen,
    /// The same servers restart.
    Rolling,
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn stored_form_is_readable_by_earlier_versions() {
        let upgrade = json!({"Canary": "1h", "TargetVersion": "1.3", "HaltedVersion": "1.4"});
        let policy = Policy::deserialize(
            json!({"Upgrade": upgrade, "Leader": {"Avoided": ["n1"]}, "Promoter": {"voters": 5}}),
        )
        .expect("a policy");
        let stored: Value = serde_json::from_slice(&policy.json()).expect("JSON");
        assert_eq!(stored["Upgrade"], json!({"Mode": null, "Canary": "876000h0m0s", "Tolerance": 0}));
        assert_eq!(stored.get("Promoter"), None);
        assert_eq!(Policy::deserialize(stored).expect("a policy").unpacked(), policy);
    }
}
