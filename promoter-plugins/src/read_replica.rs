//! Servers that serve reads and never vote.
//!
//! A server declares itself with the metadata `read_replica` = `true`. All other servers are left to an inner promoter.

use std::sync::Arc;

use autopilot::health::{NodeType, server_order};
use autopilot::promoter::{Description, Requirements, SettingsError};
use autopilot::{Changes, Promoter, PromoterInput, ServerId, ServerState, StablePromoter, State};

use crate::view::View;
use crate::zones::tag;

/// Never promotes a server that declares `read_replica`, and demotes one that votes.
///
/// An inner policy, [`StablePromoter`] unless chosen, decides about the others.
#[derive(Clone, Copy, Debug)]
pub struct ReadReplicas<P = StablePromoter> {
    inner: P,
}

impl Default for ReadReplicas {
    fn default() -> Self {
        Self::with_inner(StablePromoter)
    }
}

impl ReadReplicas {
    /// The metadata key with which a server declares itself.
    pub const META_KEY: &str = "read_replica";

    /// Whether this server declares itself a read replica: the value `true`, in any case. Anything else, also
    /// a missing value, means an ordinary server, so that a typo never demotes a voter.
    #[must_use]
    pub fn is_read_replica(server: &ServerState) -> bool {
        is_read_replica(server)
    }
}

impl<P: Promoter> ReadReplicas<P> {
    /// Leaves all servers that are not read replicas to `inner`.
    #[must_use]
    pub const fn with_inner(inner: P) -> Self {
        Self { inner }
    }

    /// Returns the best voter to take over from a leader that is a read replica.
    fn successor<'a>(input: &PromoterInput<'a>) -> Option<&'a ServerState> {
        let view = View::from(input);
        input
            .voters()
            .filter(|it| view.may_take_over(it) && !is_read_replica(it))
            .min_by(|a, b| server_order(a, b))
    }
}

impl<P: Promoter> Promoter for ReadReplicas<P> {
    fn name(&self) -> &str {
        "read-replicas"
    }

    fn changes(&self, input: &PromoterInput<'_>) -> Changes {
        let replica = |id: &ServerId| input.state.server(id).is_some_and(is_read_replica);
        let mut changes = self.inner.changes(input);
        changes.promotions.retain(|change| !replica(&change.server));
        changes.demotions.retain(|change| !replica(&change.server));
        changes.leader.take_if(|change| replica(&change.server));
        for server in input.state.servers.values().filter(|s| s.is_voter() && is_read_replica(s)) {
            if !server.is_leader() {
                changes.demote(&server.id, "read replicas never vote");
            } else if let Some(successor) = Self::successor(input) {
                // The leader cannot be demoted; it can be once another server leads.
                changes.transfer_to(&successor.id, format!("leader {} is a read replica", server.label()));
            }
        }
        changes
    }

    fn may_vote(&self, server: &ServerState) -> bool {
        !is_read_replica(server) && self.inner.may_vote(server)
    }

    fn node_type(&self, server: &ServerState, state: &State) -> NodeType {
        if is_read_replica(server) {
            return NodeType::READ_REPLICA;
        }
        self.inner.node_type(server, state)
    }

    fn requirements(&self) -> Requirements {
        self.inner.requirements().with_tag(ReadReplicas::META_KEY)
    }

    fn wrapped(&self) -> Option<&dyn Promoter> {
        Some(&self.inner)
    }

    fn describe(&self, state: &State, servers: &mut [Description]) {
        self.inner.describe(state, servers);
        for (server, description) in state.servers.values().zip(servers) {
            if is_read_replica(server) {
                description.node_type = NodeType::READ_REPLICA;
            }
        }
    }

    fn with_settings(&self, json: &str) -> Result<Arc<dyn Promoter>, SettingsError> {
        Ok(Arc::new(ReadReplicas::with_inner(self.inner.with_settings(json)?)))
    }
}

fn is_read_replica(server: &ServerState) -> bool {
    tag(server, ReadReplicas::META_KEY).is_some_and(|value| value.eq_ignore_ascii_case("true"))
}
