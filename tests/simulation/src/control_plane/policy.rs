//! The promotion policies that the simulator runs autopilot with.

use std::collections::BTreeSet;
use std::sync::Arc;

use autopilot::{Changes, KnownServer, Promoter, PromoterInput, ServerState, StablePromoter};
use promoter_plugins::ReadReplicas;

use super::builtin_policies::BuiltinPolicies;

/// The policy that selects voters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Policy {
    /// Every stable server votes.
    Stable,
    /// Every stable server votes, except read replicas. Every fourth server is a read replica.
    ReadReplicas,
    /// Proposes unsafe changes; see [`UnsafePromoter`].
    Unsafe,
    /// The built-in policies of `promoter_plugins`.
    Builtin(Arc<BuiltinPolicies>),
}

impl Policy {
    /// Creates the promoter that implements this policy.
    #[must_use]
    pub fn promoter(&self) -> Box<dyn Promoter> {
        match self {
            Self::Stable => Box::new(StablePromoter),
            Self::ReadReplicas => Box::new(ReadReplicas::default()),
            Self::Unsafe => Box::new(UnsafePromoter),
            Self::Builtin(builtin) => Box::new(builtin.policies.clone()),
        }
    }

    /// The built-in policies, if they are in use.
    #[must_use]
    pub fn builtin(&self) -> Option<&BuiltinPolicies> {
        if let Self::Builtin(builtin) = self { Some(builtin) } else { None }
    }

    /// Adds the metadata that the policy needs to a server.
    pub fn add_metadata(&self, node: usize, server: &mut KnownServer) {
        match self {
            Self::ReadReplicas if self.is_read_replica(node) => {
                server.meta = Arc::new([(ReadReplicas::META_KEY.to_owned(), "true".to_owned())].into());
            }
            Self::Builtin(builtin) => builtin.add_metadata(node, server),
            Self::Stable | Self::ReadReplicas | Self::Unsafe => {}
        }
    }

    /// The target number of voters, rounded up to an odd number; `None` if all servers should vote. `placements` has
    /// one number per server, which determines its zone.
    #[must_use]
    pub fn target_voters(&self, placements: impl Iterator<Item = usize>) -> Option<usize> {
        let Some(builtin) = self.builtin() else {
            return (*self == Self::Unsafe).then_some(UnsafePromoter::VOTERS);
        };
        let zones: BTreeSet<usize> = placements.map(|placement| placement % builtin.zones).collect();
        let zoned = builtin.policies.zones.as_ref().map(|_| zones.len().max(3));
        let spread = builtin.policies.spread.as_ref().map(|_| 5);
        builtin.policies.target.or(zoned).or(spread).map(|voters| voters | 1)
    }

    /// Whether it may leave a healthy server other than a read replica as a non-voter.
    #[must_use]
    pub const fn may_limit_voters(&self) -> bool {
        matches!(self, Self::Unsafe | Self::Builtin(_))
    }

    /// Whether this server is a read replica.
    #[must_use]
    pub fn is_read_replica(&self, node: usize) -> bool {
        match self {
            Self::ReadReplicas => node % 4 == 1,
            Self::Builtin(builtin) => builtin.is_read_replica(node),
            Self::Stable | Self::Unsafe => false,
        }
    }
}

/// A policy that proposes unsafe changes, which autopilot must block. It wants three voters, and the lowest id as
/// leader regardless of health. To reduce the voters it demotes the leader first.
#[derive(Clone, Copy, Debug)]
pub struct UnsafePromoter;

impl UnsafePromoter {
    /// The target number of voters.
    pub const VOTERS: usize = 3;
}

impl Promoter for UnsafePromoter {
    fn name(&self) -> &str {
        "unsafe"
    }

    fn changes(&self, input: &PromoterInput<'_>) -> Changes {
        let mut changes = Changes::default();
        let state = input.state;
        let servers = || state.servers.values();
        if state.voters.len() < Self::VOTERS {
            // Propose all candidates, because an operator may have barred the first from promotion. Only one is
            // promoted.
            let candidates = servers().filter(|server| server.is_promotable(input.now));
            candidates.for_each(|next| changes.promote(&next.id, "too few voters"));
        }
        if state.voters.len() > Self::VOTERS {
            let leader = servers().find(|server| server.is_leader());
            let last = servers().rfind(|server| server.is_voter() && !server.is_leader());
            leader.into_iter().chain(last).for_each(|server| changes.demote(&server.id, "too many voters"));
        }
        if let Some(first) = servers().next().filter(|first: &&ServerState| !first.is_leader()) {
            changes.transfer_to(&first.id, "the smallest id leads");
        }
        changes
    }
}
