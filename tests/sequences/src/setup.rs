//! The servers and settings with which a sequence begins.

use std::time::Duration;

use autopilot::{Config, Server};
use promoter_plugins::{Policies, Zones};

use crate::cluster::NAMES;
use crate::promoter::{Defect, TestPromoter};

/// The servers and the promoter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shape {
    /// Three voters.
    Three,
    /// Three voters and a standby.
    Standby,
    /// Five voters.
    Five,
    /// Three zones, each with a voter and a standby.
    Zones,
    /// Five voters and a standby, in three zones of two.
    FiveAndStandby,
    /// Three zones of one server, without a voter target.
    OnePerZone,
    /// Three voters under the default promoter.
    Stable,
    /// Four voters under the default promoter.
    Four,
    /// Five voters under the default promoter, of which three may remain.
    MinQuorum,
    /// Three servers without a voter target, so that every server votes.
    Plain,
    /// Like `Plain`, with the node's settings.
    Node,
    /// Like `Standby`, with an application that stores no ledger.
    NoLedger,
    /// Like `Standby`, with an application that forgets removed servers, and so does not let them return.
    Forgetful,
}

impl Shape {
    pub(crate) fn voters(self) -> usize {
        match self {
            Self::Five | Self::FiveAndStandby | Self::MinQuorum => 5,
            Self::Four => 4,
            _ => 3,
        }
    }

    pub(crate) fn members(self) -> Vec<Server> {
        let servers = match self {
            Self::Standby | Self::NoLedger | Self::Forgetful => 4,
            Self::Zones | Self::FiveAndStandby => 6,
            _ => self.voters(),
        };
        let (voters, standbys) = NAMES[..servers].split_at(self.voters());
        voters
            .iter()
            .map(|id| Server::voter(*id, *id))
            .chain(standbys.iter().map(|id| Server::nonvoter(*id, *id)))
            .collect()
    }

    pub(crate) fn has_target(self) -> bool {
        !matches!(self, Self::Plain | Self::Node | Self::OnePerZone) && !self.has_default_promoter()
    }

    /// Whether the promoter defines zones. The servers always have them.
    pub(crate) fn has_zones(self) -> bool {
        matches!(self, Self::Zones | Self::FiveAndStandby | Self::OnePerZone)
    }

    fn has_default_promoter(self) -> bool {
        matches!(self, Self::Stable | Self::Four | Self::MinQuorum)
    }

    pub(crate) fn promoter(self, target: usize, defect: Option<Defect>) -> TestPromoter {
        let mut policies = Policies::default();
        policies.target = self.has_target().then_some(target);
        policies.zones = self.has_zones().then(|| Zones::by("zone"));
        TestPromoter { policies: (!self.has_default_promoter()).then_some(policies), defect }
    }
}

/// A shape, with its settings and its network. Converting a [`Shape`] gives the usual ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Setup {
    /// The servers and the promoter.
    pub shape: Shape,
    /// The setting of that name.
    pub min_quorum: usize,
    /// Whether the floor is three voters and the grace period 10 s, as in the node.
    pub has_node_floor: bool,
    /// The setting of that name.
    pub only_when_replaced: bool,
    /// After how much silence the application reports a server as failed.
    pub dead_after_seconds: u64,
    /// The round trip between any two servers.
    pub round_trip_millis: u64,
}

impl From<Shape> for Setup {
    fn from(shape: Shape) -> Self {
        Self {
            shape,
            min_quorum: if shape == Shape::MinQuorum { 3 } else { 0 },
            has_node_floor: shape == Shape::Node,
            only_when_replaced: false,
            dead_after_seconds: 5,
            round_trip_millis: 0,
        }
    }
}

impl Setup {
    pub(crate) fn config(self) -> Config {
        let mut config = Config { min_quorum: self.min_quorum, ..Config::default() };
        config.removal.only_when_replaced = self.only_when_replaced;
        if self.has_node_floor {
            config.removal.floor_from_size = false;
            config.removal.voter_after = None;
        }
        config
    }

    pub(crate) const fn dead_after(self) -> Duration {
        Duration::from_secs(self.dead_after_seconds)
    }

    pub(crate) const fn round_trip(self) -> Duration {
        Duration::from_millis(self.round_trip_millis)
    }

    /// Returns the most voters that the promoter allows under this target.
    pub(crate) fn voters_max(self, target: usize) -> usize {
        match self.shape.has_target() || self.shape.has_zones() {
            true => target.max(self.min_quorum) | 1,
            false => usize::MAX,
        }
    }

    /// Returns how many voters the manual says must remain when dead ones have no replacement, in a cluster that has had
    /// `size` voters.
    pub(crate) fn floor(self, size: usize, target: usize) -> usize {
        let size = if self.shape.has_target() { size.min(self.voters_max(target).max(3)) } else { size };
        if self.only_when_replaced {
            size.max(self.min_quorum)
        } else if self.min_quorum > 0 {
            self.min_quorum
        } else if self.has_node_floor {
            size.min(3)
        } else if !self.shape.has_target() && size > 2 && size.is_multiple_of(2) {
            // No setting asks for an even number.
            size - 1
        } else {
            size
        }
    }

    /// Returns the set-up as an expression for a test.
    pub(crate) fn expression(self) -> String {
        match self == self.shape.into() {
            true => format!("{:?}", self.shape),
            false => format!("{self:?}"),
        }
    }
}
