//! Requests that are refused because their sender has no cluster id.

use raft::ClusterId;
use raft::core::{Request, Sequence};

use super::{Event, World};
use crate::server::Received;

impl World {
    /// Reports the cluster id to a sender that is ignored for having none or that campaigns, as the driver does. Other refusals
    /// change nothing in the sender's core, so they are left to time out.
    pub(super) fn report_cluster_id(&mut self, node: usize, received: &Received) {
        let Received { from, epoch, sequence, regard, .. } = *received;
        let Some(core) = &self.servers[node].core else { return };
        let campaigns = matches!(received.request, Request::PreVote { .. } | Request::Vote { .. });
        let refuses = regard.is_some_and(|regard| regard.epoch == 0 || campaigns)
            && !core.accepts_peer(&self.servers[from].peer, regard);
        let Some(cluster) = core.cluster().filter(|_| refuses) else { return };
        for delay in self.network.route(node, from) {
            self.schedule(delay, Event::Refused { node: from, epoch, sequence, cluster });
        }
    }

    pub(super) fn refused(&mut self, node: usize, epoch: u64, sequence: Sequence, cluster: ClusterId) {
        if !self.is_current(node, epoch) {
            return;
        }
        let Some(by) = self.servers[node].sent.get(&sequence) else { return };
        let by = self.servers[*by].peer.id.clone();
        self.trace(|| format!("{} is refused by {by} of cluster {cluster}", self.servers[node].peer.id));
        if self.servers[node].core.as_mut().is_some_and(|core| core.learn_from_refusal(&by, Some(cluster))) {
            self.cover("clusters: ids learned from a refusal");
        }
        self.give_up(node, epoch, sequence);
    }
}
