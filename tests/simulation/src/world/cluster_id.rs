//! Simulates the rejection of a request whose sender lacks the receiver's cluster id. The rejection carries that id, so
//! that the sender can learn it.

use raft::ClusterId;
use raft::core::{Request, Sequence};

use super::{Event, World};
use crate::server::ReceivedRequest;

impl World {
    /// If the receiver rejects a request, and the sender has no cluster id or is campaigning, sends the receiver's
    /// cluster id back, as the production Raft driver does. Other rejections would not change the sender's state, so
    /// those requests simply time out.
    pub(super) fn report_cluster_id(&mut self, node: usize, received: &ReceivedRequest) {
        let ReceivedRequest { from, generation, sequence, expected_peer, .. } = *received;
        let Some(core) = &self.servers[node].core else { return };
        let campaigns = matches!(received.request, Request::PreVote { .. } | Request::Vote { .. });
        let refuses = expected_peer.is_some_and(|expected_peer| expected_peer.epoch == 0 || campaigns)
            && !core.accepts_peer(&self.servers[from].peer, expected_peer);
        let Some(cluster) = core.cluster().filter(|_| refuses) else { return };
        for delay in self.network.route(node, from) {
            self.schedule(delay, Event::RequestRefused { node: from, generation, sequence, cluster });
        }
    }

    pub(super) fn on_request_refused(
        &mut self,
        node: usize,
        generation: u64,
        sequence: Sequence,
        cluster: ClusterId,
    ) {
        if !self.is_same_process(node, generation) {
            return;
        }
        let Some(refuser) = self.servers[node].sent.get(&sequence) else { return };
        let refuser = self.servers[*refuser].peer.id.clone();
        self.trace(|| format!("{} is refused by {refuser} of cluster {cluster}", self.servers[node].peer.id));
        if self.servers[node]
            .core
            .as_mut()
            .is_some_and(|core| core.learn_from_refusal(&refuser, Some(cluster)))
        {
            self.record_coverage("clusters: ids learned from a refusal");
        }
        self.fail_request(node, generation, sequence);
    }
}
