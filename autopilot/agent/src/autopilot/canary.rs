//! Records a failed canary in the shared configuration, so that the upgrade stays halted after the canary restarts or is
//! removed, and under the next leader.

use autopilot::Autopilot;

use super::policy::Rules;
use crate::app::{App, replicate};
use crate::kv::Outcome;
use crate::kv::command::set_autopilot;

/// Sets `Policy.Upgrade.HaltedVersion` if a canary has failed. The leader calls this periodically, which retries a failed write.
pub(crate) async fn record_failure(app: &App, autopilot: &Autopilot) {
    // Read before the rules, so that the compare-and-set covers them too.
    let Some(stored) = app.store.autopilot() else { return };
    let mut rules = Rules::in_force(&app.store, app.config.promoter);
    if rules.policy.upgrade.canary.is_none() {
        return;
    }
    let Some(info) = rules.policies().upgrade(&autopilot.state()) else { return };
    let (Some(canary), Some(version)) = (info.failed_canary, info.target_version) else { return };
    rules.policy.upgrade.halted_version = Some(version.clone());
    let stopped_on_purpose = autopilot.hand().holds_back(&canary, autopilot.now());
    if stopped_on_purpose || rules.policy.validate().is_err() {
        return;
    }
    match replicate(&app.raft, set_autopilot(stored.value, &rules.policy, Some(stored.modify_index))).await {
        Ok(outcome) if Outcome::decode(&outcome) == Outcome::Applied => {
            tracing::warn!(%canary, %version, "the canary failed, so the upgrade is halted");
        }
        result => tracing::debug!(?result, "the failed canary is not recorded yet"),
    }
}
