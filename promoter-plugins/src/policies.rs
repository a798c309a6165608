//! Several policies as one, as plain data.

use serde::{Deserialize, Serialize};

use crate::{LeaderPreference, ReadReplicas, Upgrade, Zones};

/// Which policies are in force. It is a promoter itself; without any policy it is
/// [`StablePromoter`](autopilot::StablePromoter).
///
/// All of them together choose one set of servers that should vote, and autopilot changes as little as leads
/// there. Where they contradict, the first field wins over the next one.
///
/// ```
/// use promoter_plugins::{Policies, Zones};
///
/// let mut policies = Policies::from(Zones::by("zone"));
/// policies.read_replicas = true;
/// policies.target = Some(5);
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct Policies {
    /// Whether servers that declare themselves [read replicas](ReadReplicas) never vote.
    pub read_replicas: bool,
    /// How the cluster gets from one version to the next.
    pub upgrade: Option<Upgrade>,
    /// How many servers should vote. An even number counts as the next odd one, since the last voter of an
    /// even number adds nothing. As long as there are fewer servers, all of them vote, or all but one.
    pub target: Option<usize>,
    /// One voter in each redundancy zone.
    pub zones: Option<Zones>,
    /// No failure domain may hold so many voters that its loss stops the cluster.
    pub spread: Option<Spread>,
    /// Who should lead.
    pub leader: Option<LeaderPreference>,
}

/// Keeps the votes in so many failure domains that the loss of one leaves a quorum, where that is possible,
/// and moves no more of them than it takes. Without a [target](Policies::target) or zones, five servers vote.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct Spread {
    /// The metadata that names the domains of a server, the largest first, such as region, zone, rack and
    /// host.
    pub levels: Vec<String>,
}

impl Spread {
    /// Spreads over these levels, the largest first.
    #[must_use]
    pub fn over<T: Into<String>>(levels: impl IntoIterator<Item = T>) -> Self {
        Self { levels: levels.into_iter().map(Into::into).collect() }
    }
}

impl Policies {
    /// Whether one of them says how many servers vote.
    pub(crate) const fn is_sized(&self) -> bool {
        self.target.is_some() || self.zones.is_some() || self.spread.is_some()
    }
}

impl From<ReadReplicas> for Policies {
    fn from(_: ReadReplicas) -> Self {
        Self { read_replicas: true, ..Self::default() }
    }
}

impl From<Upgrade> for Policies {
    fn from(upgrade: Upgrade) -> Self {
        Self { upgrade: Some(upgrade), ..Self::default() }
    }
}

impl From<Zones> for Policies {
    fn from(zones: Zones) -> Self {
        Self { zones: Some(zones), ..Self::default() }
    }
}

impl From<Spread> for Policies {
    fn from(spread: Spread) -> Self {
        Self { spread: Some(spread), ..Self::default() }
    }
}

impl From<LeaderPreference> for Policies {
    fn from(leader: LeaderPreference) -> Self {
        Self { leader: Some(leader), ..Self::default() }
    }
}
