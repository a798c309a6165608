//! Detects servers of other clusters: reports each once, rejects their requests and never adds them as
//! members.
//!
//! A server is probed with a harmless request before it is added. If it belongs to another cluster, the
//! change is refused. If it does not respond in time, it is added anyway, because it may not be running yet.

use raft_types::{ClusterId, ConfigurationChange, ServerAddress, ServerId, Term};
use tracing::warn;

use super::observe::observers::Observation;
use super::requests::waiters::Waiter;
use super::state::Actor;
use super::state::foreign_peers::{PROBE_SEQUENCES, Probe};
use crate::core::{ExpectedPeer, Input, Peer, Request, RequestId, Role, Sequence};
use crate::error::{ChangeError, format_cluster_id};
use crate::transport::{Responder, SendError};

/// How many foreign servers are remembered, so that each is reported once.
const KNOWN_MAX: usize = 64;

impl Actor {
    /// Rejects a request from a server that is not of this cluster.
    pub(super) fn reject_foreign_peer(
        &mut self,
        from: Peer,
        expected_peer: Option<ExpectedPeer>,
        responder: Responder,
    ) {
        let peer_cluster =
            expected_peer.map(ExpectedPeer::raw_cluster_id).filter(|id| *id != 0).map(ClusterId);
        responder.refuse(self.core.cluster_for_refusal(peer_cluster));
        if self.core.fence().is_none() && (peer_cluster.is_some() || !self.is_learning_cluster_id(&from.id)) {
            self.report_foreign_peer(from, peer_cluster);
        }
    }

    /// Whether a member without a cluster id may still adopt ours from the rejection. It gets one election timeout,
    /// which the first call starts.
    fn is_learning_cluster_id(&mut self, server: &ServerId) -> bool {
        let now = self.now();
        let members = self.core.configuration();
        self.foreign_peers.learning.retain(|id, _| members.server(id).is_some());
        members.server(server).is_some() && {
            let since = *self.foreign_peers.learning.entry(server.clone()).or_insert(now);
            now < since + self.config.election_timeout
        }
    }

    /// Reports once that a server belongs to another cluster.
    fn report_foreign_peer(&mut self, server: Peer, peer_cluster: Option<ClusterId>) {
        if self.foreign_peers.known.get(&server.id) == Some(&peer_cluster) {
            return;
        }
        if self.foreign_peers.known.len() >= KNOWN_MAX {
            self.foreign_peers.known.pop_first();
        }
        self.foreign_peers.known.insert(server.id.clone(), peer_cluster);
        let local_cluster = self.core.cluster();
        warn!(
            // The module's former name, which existing log filters use.
            target: "raft::driver::strangers",
            server = %server.id,
            address = %server.address,
            own_cluster = %format_cluster_id(local_cluster),
            its_cluster = %format_cluster_id(peer_cluster),
            "peer belongs to another cluster, so requests are rejected in both directions: correct its \
                address, or stop the server that should join the other cluster and move its data directory aside"
        );
        self.observers.notify(Observation::OtherCluster { server, own: local_cluster, theirs: peer_cluster });
    }

    /// Handles a failed request. Returns true if it was a probe.
    pub(super) fn on_send_failed(&mut self, to: &ServerId, sequence: Sequence, reason: &SendError) -> bool {
        let foreign_cluster = match reason {
            SendError::OtherCluster { cluster } => Some(*cluster),
            _ => None,
        };
        let probe = self.foreign_peers.probes.remove(&sequence);
        if let Some(peer_cluster) = foreign_cluster
            && !self.core.learn_from_refusal(to, peer_cluster)
            && peer_cluster != self.core.cluster()
        {
            let member_address = self.core.configuration().server(to).map(|server| server.address.clone());
            let address =
                member_address.or_else(|| probe.as_ref().and_then(|probe| address_in(&probe.change, to)));
            self.report_foreign_peer(
                Peer { id: to.clone(), address: address.unwrap_or_else(|| "".into()) },
                peer_cluster,
            );
        }
        if let Some(probe) = probe {
            match foreign_cluster {
                Some(peer_cluster) => self.refuse_member(&probe, peer_cluster),
                None => self.probe_next(probe),
            }
        }
        sequence.0 >= PROBE_SEQUENCES
    }

    /// Handles a response. Returns true if it was to a probe.
    pub(super) fn on_cluster_id_probe_response(&mut self, sequence: Sequence) -> bool {
        if let Some(probe) = self.foreign_peers.probes.remove(&sequence) {
            self.probe_next(probe);
        }
        sequence.0 >= PROBE_SEQUENCES
    }

    /// Continues the changes whose probes timed out.
    pub(super) fn expire_cluster_id_probes(&mut self) {
        let now = self.now();
        while let Some((sequence, _)) = self.foreign_peers.probes.iter().find(|(_, probe)| probe.until <= now)
        {
            let sequence = *sequence;
            if let Some(probe) = self.foreign_peers.probes.remove(&sequence) {
                self.probe_next(probe);
            }
        }
    }

    /// Passes a membership change to the core after probing each new server for its cluster.
    pub(super) fn change_members(&mut self, change: Input) {
        let until = self.now() + self.config.election_timeout;
        self.probe_next(Probe { until, change, to: "".into(), probed: Vec::new() });
    }

    fn probe_next(&mut self, mut probe: Probe) {
        let can_probe = self.core.role() == Role::Leader && probe.until > self.now();
        let members = self.core.configuration();
        let is_new =
            |(id, _): &(ServerId, ServerAddress)| members.server(id).is_none() && !probe.probed.contains(id);
        let Some((id, address)) = added_by(&probe.change).into_iter().find(is_new).filter(|_| can_probe)
        else {
            self.step(probe.change);
            return self.drain_effects();
        };
        let expected_peer = ExpectedPeer::in_cluster(members.raw_cluster_id());
        let sequence = Sequence(PROBE_SEQUENCES | self.allocate_id());
        // A pre-vote for term 0 changes nothing, and hashicorp/raft supports it since 1.7.0.
        let pre_vote = Request::PreVote { term: Term(0), last: raft_types::EntryId::default() };
        probe.probed.push(id.clone());
        probe.to = id.clone();
        self.foreign_peers.probes.insert(sequence, probe);
        self.transport.send(&Peer { id, address }, sequence, pre_vote, expected_peer);
    }

    fn refuse_member(&mut self, probe: &Probe, peer_cluster: Option<ClusterId>) {
        let Some(Waiter::Change(reply)) =
            request_of(&probe.change).and_then(|request| self.waiters.remove(&request))
        else {
            return;
        };
        let server = probe.to.clone();
        let local_cluster = self.core.cluster();
        let _ =
            reply.send(Err(ChangeError::OtherCluster { server, own: local_cluster, theirs: peer_cluster }));
    }
}

/// Returns the servers that a change adds, unless they are already members.
fn added_by(change: &Input) -> Vec<(ServerId, ServerAddress)> {
    let added = |change: &ConfigurationChange| match change {
        ConfigurationChange::AddVoter { id, address } | ConfigurationChange::AddNonvoter { id, address } => {
            Some((id.clone(), address.clone()))
        }
        ConfigurationChange::DemoteVoter { .. } | ConfigurationChange::RemoveServer { .. } => None,
    };
    match change {
        Input::AddVoter { id, address, .. } => vec![(id.clone(), address.clone())],
        Input::Change { change, .. } => added(change).into_iter().collect(),
        Input::ChangeMembership { changes, .. } => changes.iter().filter_map(added).collect(),
        _ => Vec::new(),
    }
}

fn address_in(change: &Input, id: &ServerId) -> Option<ServerAddress> {
    added_by(change).into_iter().find(|(added_id, _)| added_id == id).map(|(_, address)| address)
}

const fn request_of(change: &Input) -> Option<RequestId> {
    match change {
        Input::AddVoter { request, .. }
        | Input::Change { request, .. }
        | Input::ChangeMembership { request, .. } => Some(*request),
        _ => None,
    }
}
