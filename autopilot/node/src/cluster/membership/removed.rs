//! Detects this server's removal from its cluster. Raft itself just stops contacting it, so it asks the leader for its
//! tombstone.

use std::mem::replace;
use std::sync::Arc;
use std::time::Duration;

use super::admission::is_requested;
use super::departure::Stage;
use super::{Membership, requests};
use crate::cluster::status::Status;
use crate::system::ticks;

/// How often a server without a leader, or outside its own configuration, asks whether it was removed.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Runs until the server stops.
pub(crate) async fn watch(membership: Arc<Membership>) {
    while membership.replica.stopping.run_until_cancelled(ticks::next(POLL_INTERVAL)).await.is_some() {
        let metrics = membership.cluster.raft.current_metrics();
        let is_member = metrics.configuration.server(&membership.cluster.id).is_some();
        let is_outside = membership.status() == Status::NotMember;
        membership.diagnostics.is_outside.send_if_modified(|known| replace(known, is_outside) != is_outside);
        if is_member && metrics.leader.is_some() {
            *membership.diagnostics.removal_reason.lock() = None;
            continue;
        }
        let Some(Ok(removal)) =
            membership.replica.stopping.run_until_cancelled(requests::tombstone(&membership)).await
        else {
            continue;
        };
        // A server that is leaving has asked for its removal.
        let is_staying = membership.departure.stage() == Stage::Staying;
        let own_generation = membership
            .cluster
            .members
            .member(membership.cluster.id.as_str())
            .map(|member| member.generation());
        // Any generation but the removed one is admitted again.
        let removal =
            removal.filter(|removal| removal.incarnation.is_none() || own_generation == removal.incarnation);
        let was_requested =
            removal.as_ref().is_some_and(|removal| is_requested(&removal.reason.code, &removal.by));
        let text = removal.map(|removal| {
            format!("removed by {} at {}: {}", removal.by, removal.since, removal.reason.text)
        });
        let mut known = membership.diagnostics.removal_reason.lock();
        if let Some(text) = text.as_ref().filter(|text| is_staying && known.as_ref() != Some(text)) {
            if was_requested {
                tracing::error!(
                    "this server is no longer a cluster member: {text}; to rejoin, restart it or run: autopilot \
                     operator autopilot readmit {}",
                    membership.cluster.id
                );
            } else {
                tracing::warn!(
                    "this server is currently not a cluster member: {text}; the leader adds it back once it is \
                     reachable"
                );
            }
        }
        *known = text;
    }
}
