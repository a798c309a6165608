//! The stored form of a policy. The replicas' digest covers its bytes, so they must not change.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::Policy;
use crate::duration::GoDuration;

/// Earlier versions reject unknown keys, so the newer upgrade settings are stored as an extra entry of the list
/// `Leader.Avoided`, with this prefix. Those versions keep the entry and match no server with it, because a metadata
/// name cannot contain a space.
const UPGRADE_EXTENSION: &str = "upgrade settings=";
/// The prefix of the `Leader.Avoided` entry that stores [`Policy::promoter`], in the same way.
const PROMOTER_EXTENSION: &str = "promoter settings=";
/// Likewise for [`Policy::wanted_servers`] and [`Policy::missing_after`], as a JSON array.
const CAPACITY_EXTENSION: &str = "capacity settings=";
/// The value of `Upgrade.Canary` that earlier versions read while [`UPGRADE_EXTENSION`] is in use. It stalls
/// upgrades under their leaders, which would otherwise undo a rollback.
const FOREVER: Duration = Duration::from_secs(100 * 365 * 86_400);

/// The content of the [`UPGRADE_EXTENSION`] entry.
#[derive(Serialize, Deserialize)]
struct Extension {
    target: Option<String>,
    halted: Option<String>,
    canary: Option<GoDuration>,
}

impl Policy {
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
        let capacity = (stored.wanted_servers.take(), stored.missing_after.take());
        if capacity != (None, None) {
            stored.leader.avoided.push(format!("{CAPACITY_EXTENSION}{}", serde_json::json!(capacity)));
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
        self.leader.avoided.retain(|entry| {
            let settings =
                entry.strip_prefix(CAPACITY_EXTENSION).and_then(|json| serde_json::from_str(json).ok());
            settings.map(|settings| (self.wanted_servers, self.missing_after) = settings).is_none()
        });
        let upgrade = &mut self.upgrade;
        self.leader.avoided.retain(|entry| {
            let extension =
                entry.strip_prefix(UPGRADE_EXTENSION).and_then(|json| serde_json::from_str(json).ok());
            let Some(Extension { target, halted, canary }) = extension else { return true };
            upgrade.target_version = target;
            upgrade.halted_version = halted;
            // Any other value was set through a leader of an earlier version.
            if upgrade.canary == Some(GoDuration(FOREVER)) {
                upgrade.canary = canary;
            }
            false
        });
        self
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn stored_form_is_readable_by_earlier_versions() {
        let upgrade = json!({"Canary": "1h", "TargetVersion": "1.3", "HaltedVersion": "1.4"});
        let policy = Policy::deserialize(
            json!({"Upgrade": upgrade, "Leader": {"Avoided": ["n1"]}, "Promoter": {"voters": 5}, "WantedServers": 4}),
        )
        .expect("a policy");
        let stored: Value = serde_json::from_slice(&policy.json()).expect("JSON");
        assert_eq!(stored["Upgrade"], json!({"Mode": null, "Canary": "876000h0m0s", "Tolerance": 0}));
        assert_eq!((stored.get("Promoter"), stored.get("WantedServers")), (None, None));
        assert_eq!(Policy::deserialize(stored).expect("a policy").unpacked(), policy);
    }
}
