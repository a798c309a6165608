//! What the agent's blocking queries need of their server.

use autopilot_operator::http::{ApiError, Call, Reply};

use super::handle::Node;
use crate::cluster::peer_client::without_wait;
use crate::network::security::caller::client_address;
use crate::server::http::{Source, Watch, index_at_leader};

/// The watches of a node.
#[derive(Debug)]
pub struct Watches<'a, S>(pub &'a Node<S>);

impl<'a, S> Watches<'a, S> {
    /// Counts a blocking query against this server's limit, at least until the result is dropped.
    ///
    /// # Errors
    /// [`ApiError::Busy`] if the client has used its share; a retry is safe.
    pub fn admit_watch(&self, call: &Call) -> Result<impl Send + use<'a, S>, ApiError> {
        let capacity = &self.0.server.monitor.security.capacity;
        match Watch::of(call) {
            Some(watch) => watch.admit(capacity, call).map(|()| None),
            None => capacity.admit_watch(client_address(call)).map(Some),
        }
    }

    /// Builds the response to a change once for all watches with the same path and query, whatever their tokens. It
    /// returns the result of a `read` that one of them has started after `since`: pass the end of this watch's last
    /// consistent read. Only a response with a new `X-Consul-Index` is shared.
    ///
    /// # Errors
    /// Those of `read`.
    pub async fn share_reply<F: Future<Output = Result<Reply, ApiError>>>(
        &self,
        call: &Call,
        since: std::time::Instant,
        read: impl Fn() -> F,
    ) -> Result<Reply, ApiError> {
        match Watch::of(call) {
            Some(watch) => watch.share(&self.0.server.replica.memory, Source::Local, since, read).await,
            None => read().await,
        }
    }

    /// Returns the leader's current response to a blocking query, without waiting for a change.
    ///
    /// # Errors
    /// This server leads, or no leader responded. A retry is safe.
    pub async fn read_at_leader(&self, call: &Call) -> Result<Reply, ApiError> {
        Box::pin(self.0.server.cluster.leader.route(&without_wait(call), None)).await
    }

    /// Like [`Watches::read_at_leader`], but returns only the index that the endpoint at `route` gives. `None` if the leader
    /// does not tell.
    pub async fn index_at_leader(&self, route: &str, call: &Call) -> Option<u64> {
        let (leader, capacity) = (&self.0.server.cluster.leader, &self.0.server.monitor.security.capacity);
        Box::pin(index_at_leader(leader, capacity, route, call)).await
    }
}
