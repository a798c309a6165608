//! What a sequence can do to a cluster, and see of it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use autopilot::capacity::{Capacity, CapacityConfig};
use autopilot::config::RemovalPolicy;
use autopilot::core::requests::{Request, Response};
use autopilot::health::MemberReport;
use autopilot::membership::Configuration;
use autopilot::plan::DryRunPlan;
use autopilot::{Config, Finding, Overrides, RequestError, Server, ServerAddress, ServerId, State};
use promoter_plugins::{Policies, Zones};

use crate::promoter::{Defect, TestPromoter};

/// The servers' ids. Each is also the server's first address.
pub(crate) const NAMES: [&str; 30] = [
    "n1", "n2", "n3", "n4", "n5", "n6", "n7", "n8", "n9", "n10", "n11", "n12", "n13", "n14", "n15", "n16",
    "n17", "n18", "n19", "n20", "n21", "n22", "n23", "n24", "n25", "n26", "n27", "n28", "n29", "n30",
];
/// After how much silence the application reports a server as failed.
pub(crate) const DEAD_AFTER: Duration = Duration::from_secs(5);

/// The cluster with which a sequence begins.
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
    /// Three voters under the default promoter.
    Stable,
    /// Four voters under the default promoter.
    Four,
    /// Five voters under the default promoter, of which three may remain.
    MinQuorum,
    /// Three servers without a voter target, so that every server votes.
    Plain,
    /// Like `Plain`, with the node's settings: a dead voter is removed if three remain.
    Node,
    /// Like `Standby`, with an application that stores no ledger.
    NoLedger,
    /// Like `Standby`, with an application that forgets removed servers, and so does not let them return.
    Forgetful,
}

impl Shape {
    pub(crate) fn voters(self) -> usize {
        match self {
            Self::Five | Self::MinQuorum => 5,
            Self::Four => 4,
            _ => 3,
        }
    }

    pub(crate) fn members(self) -> Vec<Server> {
        let servers = match self {
            Self::Standby | Self::NoLedger | Self::Forgetful => 4,
            Self::Zones => 6,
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
        !matches!(self, Self::Plain | Self::Node) && !self.has_default_promoter()
    }

    fn has_default_promoter(self) -> bool {
        matches!(self, Self::Stable | Self::Four | Self::MinQuorum)
    }

    pub(crate) fn config(self) -> Config {
        let mut config = Config::default();
        if self == Self::Node {
            config.removal = RemovalPolicy {
                floor_from_size: false,
                voter_after: None,
                nonvoter_after: None,
                ..config.removal
            };
        }
        if self == Self::MinQuorum {
            config.min_quorum = 3;
        }
        config
    }

    pub(crate) fn promoter(self, target: usize, defect: Option<Defect>) -> TestPromoter {
        let mut policies = Policies::default();
        policies.target = self.has_target().then_some(target);
        policies.zones = (self == Self::Zones).then(|| Zones::by("zone"));
        TestPromoter { policies: (!self.has_default_promoter()).then_some(policies), defect }
    }
}

pub(crate) fn number(id: &ServerId) -> usize {
    NAMES.iter().position(|name| *name == id.as_str()).expect("every id is listed")
}

pub(crate) fn tags(id: &ServerId) -> [(String, String); 1] {
    [("zone".to_owned(), ["a", "b", "c"][number(id) % 3].to_owned())]
}

/// What the application tells autopilot about machines.
#[derive(Clone, Debug, Default)]
pub struct Statements {
    pub(crate) capacity: CapacityConfig,
    pub(crate) reports: BTreeMap<ServerId, MemberReport>,
}

/// What the leader's autopilot tells its users.
#[derive(Clone, Debug, Default)]
pub struct Report {
    pub(crate) tolerance: usize,
    pub(crate) findings: Vec<Finding>,
    /// The overrides and the servers that are kept out, once the ledger is read.
    pub(crate) ledger: Option<(Overrides, BTreeSet<ServerId>)>,
}

/// The outcome of a request.
#[derive(Clone, Debug)]
pub struct Reply {
    pub(crate) result: Result<Response, RequestError>,
    /// Whether autopilot changed something by itself meanwhile.
    pub(crate) was_concurrent: bool,
    /// Whether the call has also shut down the server that asked to stop or to leave.
    pub(crate) has_shut_down: bool,
}

impl Reply {
    pub(crate) fn new(result: Result<Response, RequestError>) -> Self {
        Self { result, was_concurrent: false, has_shut_down: false }
    }
}

/// Servers that run autopilot on their leader, in simulated time.
pub trait Cluster: Sized {
    /// The length of [`Gap::Expired`](crate::Gap::Expired).
    const EXPIRY: Duration;
    /// The shapes that it supports.
    const SHAPES: &[Shape];

    /// Starts the servers. The first one becomes the leader.
    fn new(shape: Shape, promoter: TestPromoter) -> Self;
    /// Returns an independent copy, if that is possible.
    fn copy(&self) -> Option<Self>;
    /// Returns the time since the start.
    fn now(&self) -> Duration;
    /// Lets time pass.
    fn wait(&mut self, time: Duration);
    /// Starts a server, with its data if it has run before.
    fn start(&mut self, id: &ServerId, address: &ServerAddress);
    /// Names a server before it first starts. Its name is otherwise its id.
    fn set_name(&mut self, id: &ServerId, name: &str);
    /// Stops a server without notice.
    fn stop(&mut self, id: &ServerId);
    /// Moves leadership without asking autopilot. The ledger cannot be read for this long.
    fn elect(&mut self, id: &ServerId, ledger_delay: Duration);
    /// Changes the promoter.
    fn set_promoter(&mut self, promoter: TestPromoter);
    /// Changes what the application says about machines.
    fn state(&mut self, statements: Statements);
    /// Returns the leader's advice about machines, and the state on which it rests.
    fn capacity(&self) -> Option<(Arc<Capacity>, Arc<State>)>;
    /// Sends a request to the leader.
    fn request(&mut self, request: Request) -> Reply;
    /// Sends the leader every request that only reads, and returns its plan.
    fn query(&mut self) -> Option<DryRunPlan>;
    /// Returns the leader and its configuration, according to Raft, once autopilot runs there.
    fn leader(&self) -> Option<(ServerId, Configuration)>;
    /// Returns the default if there is no leader.
    fn report(&self) -> Report;
    /// Returns whether a write commits.
    fn write(&mut self) -> bool;
}
