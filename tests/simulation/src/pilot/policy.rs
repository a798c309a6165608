//! The promotion policies that the simulator runs autopilot with.

use std::collections::BTreeSet;
use std::sync::Arc;

use autopilot::{Changes, KnownServer, Promoter, PromoterInput, ServerState, StablePromoter};
use promoter_plugins::ReadReplicas;

use super::ready_made::ReadyMade;

/// The policy that selects voters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Policy {
    /// Every stable server votes.
    Stable,
    /// Every stable server votes, except read replicas. Every fourth server is a read replica.
    ReadReplicas,
    /// See [`Reckless`].
    Wilful,
    /// The built-in policies of `promoter_plugins`.
    ReadyMade(Arc<ReadyMade>),
}

impl Policy {
    /// The promoter.
    #[must_use]
    pub fn promoter(&self) -> Box<dyn Promoter> {
        match self {
            Self::Stable => Box::new(StablePromoter),
            Self::ReadReplicas => Box::new(ReadReplicas::default()),
            Self::Wilful => Box::new(Wilful),
            Self::ReadyMade(chosen) => Box::new(chosen.policies.clone()),
        }
    }

    /// The built-in policies, if they are in use.
    #[must_use]
    pub fn ready_made(&self) -> Option<&ReadyMade> {
        if let Self::ReadyMade(chosen) = self { Some(chosen) } else { None }
    }

    /// Adds the metadata that the policy needs to a server.
    pub fn describe(&self, node: usize, server: &mut KnownServer) {
        match self {
            Self::ReadReplicas if self.is_replica(node) => {
                server.meta = Arc::new([(ReadReplicas::META_KEY.to_owned(), "true".to_owned())].into());
            }
            Self::ReadyMade(chosen) => chosen.describe(node, server),
            Self::Stable | Self::ReadReplicas | Self::Wilful => {}
        }
    }

    /// The target number of voters when servers run in these slots; `None` if all should vote.
    #[must_use]
    pub fn voters(&self, slots: impl Iterator<Item = usize>) -> Option<usize> {
        let Some(chosen) = self.ready_made() else {
            return (*self == Self::Wilful).then_some(Wilful::VOTERS);
        };
        let zones: BTreeSet<usize> = slots.map(|slot| slot % chosen.zones).collect();
        let zoned = chosen.policies.zones.as_ref().map(|_| zones.len().max(3));
        let spread = chosen.policies.spread.as_ref().map(|_| 5);
        chosen.policies.target.or(zoned).or(spread).map(|voters| voters | 1)
    }

    /// Whether it may leave a healthy server other than a read replica as a non-voter.
    #[must_use]
    pub const fn is_choosy(&self) -> bool {
        matches!(self, Self::Wilful | Self::ReadyMade(_))
    }

    /// Whether this server is a read replica.
    #[must_use]
    pub fn is_replica(&self, node: usize) -> bool {
        match self {
            Self::ReadReplicas => node % 4 == 1,
            Self::ReadyMade(chosen) => chosen.is_replica(node),
            Self::Stable | Self::Wilful => false,
        }
    }
}

/// A policy that proposes unsafe changes, which autopilot must block. It wants three voters, and the lowest id as
/// leader regardless of health. To reduce the voters it demotes the leader first.
#[derive(Clone, Copy, Debug)]
pub struct Wilful;

impl Wilful {
    /// The target number of voters.
    pub const VOTERS: usize = 3;
}

impl Promoter for Wilful {
    fn name(&self) -> &str {
        "reckless"
    }

    fn changes(&self, input: &PromoterInput<'_>) -> Changes {
        let mut changes = Changes::default();
        let state = input.state;
        let servers = || state.servers.values();
        if state.voters.len() < Self::VOTERS {
            // Propose all candidates, because an override may block the first. Only one is promoted.
            let fit = servers().filter(|server| server.is_promotable(input.now));
            fit.for_each(|next| changes.promote(&next.id, "too few voters"));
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
