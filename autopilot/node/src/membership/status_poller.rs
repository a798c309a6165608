//! Polls each member for its [`Status`], such as which executable it runs, once per second while this server leads.
//!
//! `membership.members` is the gossip member list, and `membership.statuses` holds the results of the polls. A build id
//! is the checksum of an executable.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use raft::ServerId;
use serde_json::Value;

use super::Membership;
use super::statuses::Status;
use crate::gossip::{Liveness, MemberView};
use crate::peer_client::cluster_of;

const INTERVAL: Duration = Duration::from_secs(1);
pub(crate) const TIMEOUT: Duration = Duration::from_secs(2);

/// Returns `None` if the server does not respond.
pub(super) async fn fetch_status(membership: &Membership, id: &ServerId) -> Option<Status> {
    let peer = membership.leader.http_of(&membership.members.member(id.as_str())?)?;
    let body =
        membership.peers.get_ok(cluster_of(&membership.raft), &peer, "/v1/agent/self", TIMEOUT).await?;
    let description: Value = serde_json::from_slice(&body).ok()?;
    (description["Config"]["NodeID"] == id.as_str()).then(|| Status::parse(&description))
}

fn live_members(membership: &Membership) -> Vec<(ServerId, MemberView)> {
    let metrics = membership.raft.current_metrics();
    let others = metrics.configuration.all_servers().filter(|server| server.id != membership.id);
    let members = others.filter_map(|it| Some((it.id.clone(), membership.members.member(it.id.as_str())?)));
    members.filter(|(_, member)| member.liveness == Liveness::Alive).collect()
}

/// Returns the members that run another executable (build), or have not been polled since their start. Each start
/// raises a member's generation.
pub(crate) fn other_builds(membership: &Membership) -> Vec<(ServerId, MemberView)> {
    let (mut members, own) = (live_members(membership), membership.application.build_id);
    let statuses = membership.statuses.members.lock();
    members.retain(|(id, member)| match statuses.get(id) {
        Some((generation, status)) if *generation == member.generation() => {
            status.as_ref().and_then(|status| status.build_id).is_some_and(|build_id| build_id != own)
        }
        _ => true,
    });
    members
}

/// Must be called after the members have changed.
pub(super) fn update_all_same_build(membership: &Membership) {
    membership.statuses.all_same_build.store(other_builds(membership).is_empty(), Ordering::Release);
}

async fn refresh(membership: &Membership) {
    let requests = live_members(membership).into_iter().map(async |(id, member)| {
        let status = fetch_status(membership, &id).await;
        (id, (member.generation(), status))
    });
    let statuses = join_all(requests).await.into_iter().collect();
    *membership.statuses.members.lock() = statuses;
    update_all_same_build(membership);
}

/// Runs while this server leads.
pub(super) async fn run(membership: &Membership) {
    let poll = async {
        loop {
            refresh(membership).await;
            tokio::time::sleep(INTERVAL).await;
        }
    };
    let follow_gossip = async {
        let mut list = membership.members.watch();
        while list.changed().await.is_ok() {
            update_all_same_build(membership);
        }
    };
    tokio::join!(poll, follow_gossip);
}

/// Forgets the statuses and what this server did about them as leader, because it no longer leads.
pub(super) fn clear(membership: &Membership) {
    let statuses = &membership.statuses;
    statuses.all_same_build.store(false, Ordering::Release);
    statuses.initial_state_proposed.store(false, Ordering::Release);
    statuses.members.lock().clear();
    // The new servers for which this leader has compacted its log.
    statuses.compacted_for.lock().clear();
    // The warning that some members do not support this server's version (format) of the application's commands yet.
    *statuses.pending_format_warning.lock() = None;
}
