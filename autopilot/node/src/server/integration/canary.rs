//! Watches the canary of an upgrade. Its failure is recorded in the replicated configuration, so that the upgrade stays
//! halted after the canary restarts or is removed, and under the next leader.

use autopilot::Autopilot;
use tokio::sync::watch;

use crate::machine::control::Control;

/// Checks the canary as soon as autopilot publishes a state, so that a failover cannot lose a halt that has been shown
/// for a while. The next check retries a failed write.
pub(crate) async fn run(control: Control, mut running_autopilot: watch::Receiver<Option<Autopilot>>) {
    loop {
        let current = running_autopilot.borrow_and_update().clone();
        let check = async {
            let Some(autopilot) = current else { return };
            let mut states = autopilot.state_changes();
            record_failure(&control, &autopilot).await;
            while states.changed().await.is_ok() {
                record_failure(&control, &autopilot).await;
            }
        };
        let changed = tokio::select! {
            () = check => running_autopilot.changed().await,
            changed = running_autopilot.changed() => changed,
        };
        if changed.is_err() {
            return;
        }
    }
}

/// Sets `Policy.Upgrade.HaltedVersion` if a canary has failed.
async fn record_failure(control: &Control, autopilot: &Autopilot) {
    // Read the modify index before the rules, so that the compare-and-set covers them too.
    let Some(stored) = control.state().autopilot else { return };
    let mut rules = control.rules();
    if rules.policy.upgrade.canary.is_none() {
        return;
    }
    let Some(info) = rules.policies().upgrade(&autopilot.state()) else { return };
    let (Some(canary), Some(version)) = (info.failed_canary, info.target_version) else { return };
    rules.policy.upgrade.halted_version = Some(version.clone());
    let stopped_on_purpose = autopilot.last_overrides().is_blocked(&canary, autopilot.now());
    if stopped_on_purpose || rules.policy.validate().is_err() {
        return;
    }
    match control.configure(stored.value.clone(), rules.policy, stored.modify_index).await {
        Ok(true) => {
            tracing::warn!(%canary, %version, "the canary failed, so the upgrade is halted");
        }
        result => tracing::debug!(?result, "the failed canary is not recorded yet"),
    }
}
