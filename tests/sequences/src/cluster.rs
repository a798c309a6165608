//! What a sequence can do to a cluster, and see of it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use autopilot::capacity::{Capacity, CapacityConfig};
use autopilot::health::MemberReport;
use autopilot::internals::requests::{Request, Response};
use autopilot::membership::Configuration;
use autopilot::plan::{Decision, DryRunPlan};
use autopilot::{Finding, Overrides, RequestError, ServerAddress, ServerId, State};

use crate::promoter::TestPromoter;
use crate::setup::{Setup, Shape};

/// The servers' ids. Each is also the server's first address.
pub(crate) const NAMES: [&str; 60] = [
    "n1", "n2", "n3", "n4", "n5", "n6", "n7", "n8", "n9", "n10", "n11", "n12", "n13", "n14", "n15", "n16",
    "n17", "n18", "n19", "n20", "n21", "n22", "n23", "n24", "n25", "n26", "n27", "n28", "n29", "n30", "n31",
    "n32", "n33", "n34", "n35", "n36", "n37", "n38", "n39", "n40", "n41", "n42", "n43", "n44", "n45", "n46",
    "n47", "n48", "n49", "n50", "n51", "n52", "n53", "n54", "n55", "n56", "n57", "n58", "n59", "n60",
];
pub(crate) const ZONES: [&str; 3] = ["a", "b", "c"];

pub(crate) fn number(id: &ServerId) -> usize {
    NAMES.iter().position(|name| *name == id.as_str()).expect("every id is listed")
}

pub(crate) fn zone(id: &ServerId) -> usize {
    number(id) % ZONES.len()
}

pub(crate) fn tags(id: &ServerId) -> [(String, String); 1] {
    [("zone".to_owned(), ZONES[zone(id)].to_owned())]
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
    /// Whether the server repeats its refused join by itself.
    pub(crate) keeps_asking: bool,
}

impl Reply {
    pub(crate) fn new(result: Result<Response, RequestError>) -> Self {
        Self { result, was_concurrent: false, has_shut_down: false, keeps_asking: false }
    }
}

/// Servers that run autopilot on their leader, in simulated time.
pub trait Cluster: Sized {
    /// The length of [`Gap::Expired`](crate::Gap::Expired).
    const EXPIRY: Duration;
    /// The shapes that the enumeration plays on it.
    const SHAPES: &[Shape];

    /// Starts the servers. The first one becomes the leader.
    fn new(setup: Setup, promoter: TestPromoter) -> Self;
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
    /// Cuts a running server off from all others, or connects it again.
    fn set_cut_off(&mut self, id: &ServerId, is_cut_off: bool);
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
    /// Returns the failure tolerance that the leader reports, or 0. No time passes, so a zone can fail at once.
    fn tolerance(&self) -> usize;
    /// Returns the default if there is no leader.
    fn report(&self) -> Report;
    /// Returns what the leader's latest round has decided, to explain a failure.
    fn decisions(&self) -> Vec<Decision>;
    /// Returns whether a write commits.
    fn write(&mut self) -> bool;
}
