//! Reports `[autopilot]` settings that have no effect, because the cluster already has others.

use std::sync::Arc;
use std::time::Duration;

use autopilot_operator::api::configuration::AutopilotConfiguration;

use crate::cluster::membership::Membership;
use crate::cluster::status::Status;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Waits until this server has caught up, then logs the settings from its file or flags that the cluster does not use.
pub(crate) async fn warn_if_ignored(membership: Arc<Membership>) {
    let cluster = loop {
        let state = membership.replica.control.state();
        if let Some(stored) = state.autopilot.filter(|_| membership.status() == Status::Serving) {
            break AutopilotConfiguration::new(
                stored.value.clone(),
                state.policy.as_deref().cloned().unwrap_or_default(),
            );
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    let own =
        AutopilotConfiguration::new(membership.replica.config.autopilot.clone(), membership.policy.clone());
    let non_default = AutopilotConfiguration::default().changes_to(&own);
    let ignored = own
        .changes_to(&cluster)
        .into_iter()
        .filter(|change| non_default.iter().any(|it| it.key == change.key));
    let ignored: Vec<_> = ignored
        .map(|it| format!("{} is {} here and {} in the cluster", it.key, it.before, it.after))
        .collect();
    if !ignored.is_empty() {
        tracing::warn!(
            "this server's [autopilot] settings differ from the cluster's, which apply: {}; change them with: autopilot \
             operator autopilot set-config",
            ignored.join(", ")
        );
    }
}
