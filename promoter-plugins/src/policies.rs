//! The combined, serializable policy settings.

use autopilot::ServerState;
use serde::{Deserialize, Serialize};

use crate::{LeaderPreference, ReadReplicas, Upgrade, Zones};

/// The enabled policies, combined into one that selects the voters. With none enabled it promotes every stable server,
/// like [`StablePromoter`](autopilot::StablePromoter).
///
/// The policies together choose one set of voters, and autopilot makes the fewest changes that reach it. If
/// policies conflict, an earlier field takes precedence over a later one.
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
    /// How the cluster is upgraded to a new version.
    pub upgrade: Option<Upgrade>,
    /// The target number of voters. An even number is rounded up, because it tolerates no more failures than
    /// the odd number below it. While there are fewer servers, all of them vote, or all but one.
    pub target: Option<usize>,
    /// One voter in each redundancy zone.
    pub zones: Option<Zones>,
    /// Spreads voters so that the cluster keeps quorum if one failure domain is lost.
    pub spread: Option<Spread>,
    /// Which servers should lead.
    pub leader: Option<LeaderPreference>,
}

/// Spreads voters over failure domains so that the loss of one domain leaves a quorum, if that is possible,
/// with as few changes as needed. Without a [target](Policies::target) or zones, five servers vote.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct Spread {
    /// The metadata keys of the failure domains, largest first, such as region, zone, rack and host.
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
    /// Whether a policy sets the number of voters.
    pub(crate) const fn sets_voter_count(&self) -> bool {
        self.target.is_some() || self.zones.is_some() || self.spread.is_some()
    }

    /// The server's redundancy zone, if there are zones and it names one.
    pub(crate) fn zone<'a>(&self, server: &'a ServerState) -> Option<&'a str> {
        self.zones.as_ref()?.zone(server)
    }

    /// The metadata keys to spread the voters over, largest first.
    pub(crate) fn levels(&self) -> impl Iterator<Item = &str> {
        self.spread.iter().flat_map(|spread| &spread.levels).map(String::as_str)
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
