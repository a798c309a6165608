//! Builds autopilot's view of the cluster (membership, replication progress, latencies and errors) from a simulated
//! server, as the production adapter does from `raft::Raft`.

use std::collections::BTreeMap;
use std::time::Duration;

use autopilot::health::{Latency, MemberReport, ServerStats};
use autopilot::{ClusterError, ClusterView, Config, ServerId};
use raft::core::{Outcome, Refusal, Role};

use super::World;

impl World {
    /// This server's view of the cluster, as the adapter for `raft::Raft` reports it.
    pub(super) fn view(&self, node: usize) -> Option<ClusterView> {
        let server = &self.servers[node];
        let core = server.core.as_ref().filter(|core| !core.storage_failed())?;
        let local = server.clock.local(self.now);
        let own = ServerStats {
            last_contact: Some(Duration::ZERO),
            last_term: core.last().term,
            last_index: core.durable_index(),
        };
        let is_leader = core.role() == Role::Leader;
        let others = core.configuration().all_servers().filter_map(|member| {
            let progress = core.follower(&member.id)?;
            let stats = ServerStats {
                last_contact: progress.heard.then(|| local.since(progress.contact)),
                last_term: progress.matched.term,
                last_index: progress.matched.index,
            };
            Some((member.id.clone(), stats))
        });
        let own = is_leader.then(|| (server.peer.id.clone(), own));
        Some(ClusterView {
            id: server.peer.id.clone(),
            term: core.term(),
            leader: core.leader().map(|peer| peer.id.clone()),
            is_leader,
            ready: core.is_ready(),
            configuration: core.configuration().clone(),
            configuration_index: core.configuration_index(),
            configuration_committed: core.configuration_index() <= core.commit_index(),
            last: core.last(),
            stats: others.chain(own).collect(),
            installing: core
                .configuration()
                .all_servers()
                .filter(|member| core.follower(&member.id).is_some_and(|progress| progress.snapshotting))
                .map(|member| member.id.clone())
                .collect(),
        })
    }

    pub(super) fn latencies(&self, node: usize) -> BTreeMap<ServerId, Latency> {
        let Some(core) = &self.servers[node].core else { return BTreeMap::new() };
        let followers = core.configuration().all_servers().filter_map(|member| {
            let progress = core.follower(&member.id)?;
            Some((member.id.clone(), Latency::new(progress.sync_time, progress.round_trip)))
        });
        followers
            .chain([(core.me().id.clone(), Latency::new(core.sync_time(), Some(Duration::ZERO)))])
            .collect()
    }

    /// The reports of the members that the leader can reach.
    pub(super) fn member_reports(&self, leader: usize) -> BTreeMap<ServerId, MemberReport> {
        let Some(core) = &self.servers[leader].core else { return BTreeMap::new() };
        let id = |node: usize| self.servers[node].id();
        let cuts = &self.network.cuts;
        let members: Vec<usize> =
            (0..self.servers.len()).filter(|node| core.configuration().server(id(*node)).is_some()).collect();
        let round_trip = |from: usize, to: usize| {
            let cut = cuts.contains(&(from, to))
                || cuts.contains(&(to, from))
                || self.network.undialable == Some(to)
                || self.network.small_mtu.is_some_and(|it| it == from || it == to);
            (self.servers[to].is_up() && !cut)
                .then(|| self.options.latency_profile.round_trip_between(from, to))
        };
        let report = |from: usize| {
            let others = members.iter().filter(|to| **to != from);
            let mut report =
                MemberReport::with_round_trips(others.map(|to| (id(*to).clone(), round_trip(from, *to))));
            let server = &self.servers[from];
            let is_stalled =
                server.applying && self.now.since(server.applying_since) >= Config::STALL_TIMEOUT_MIN;
            report.not_ready = is_stalled.then(|| "the state machine applies no commands".to_owned());
            (id(from).clone(), report)
        };
        let is_reached = |node: &usize| *node == leader || round_trip(leader, *node).is_some();
        members.iter().copied().filter(is_reached).map(report).collect()
    }
}

/// Maps an outcome to an error as the adapter for `raft::Raft` does; `None` for success.
pub(super) fn cluster_error(outcome: &Outcome) -> Option<ClusterError> {
    let Outcome::Refused(refusal) = outcome else { return None };
    Some(match refusal {
        Refusal::NotLeader { leader } => {
            ClusterError::NotLeader { leader: leader.as_ref().map(|peer| peer.id.clone()) }
        }
        Refusal::NotReady | Refusal::TransferInProgress => ClusterError::NotReady,
        Refusal::ChangeInProgress { index } => ClusterError::ChangeInProgress { index: *index },
        Refusal::ConfigurationMoved { index } => ClusterError::ConfigurationMoved { index: *index },
        Refusal::Invalid(error) => ClusterError::Invalid(error.clone()),
        Refusal::LeadershipLost | Refusal::TransferFailed => {
            ClusterError::OutcomeUnknown { reason: refusal.to_string() }
        }
        // A member does not support joint consensus.
        Refusal::NotSpoken { .. } => ClusterError::Unsupported { what: "change several members at once" },
        other => ClusterError::Refused { reason: other.to_string() },
    })
}
