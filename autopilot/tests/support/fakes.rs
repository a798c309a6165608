//! Fixtures for running autopilot on a fake Raft implementation and a fake application, with time paused.

use autopilot::testing::{FakeApplication, FakeCluster, runtime_clock};
use autopilot::{ApplicationIntegration, Autopilot, Builder, Cluster, Server, Term};

/// The initial term of a `FakeCluster`.
pub(crate) const TERM: Term = Term(1);

/// A builder that uses the runtime's clock, which the test pauses.
pub(crate) fn autopilot_for(cluster: impl Cluster, application: impl ApplicationIntegration) -> Builder {
    Autopilot::builder(cluster, application).clock(runtime_clock())
}

/// A fake Raft cluster whose first voter is the leader. Each server has the address `ID.test:8300`.
pub(crate) fn fake_cluster(voters: &[&str], nonvoters: &[&str]) -> FakeCluster {
    let address = |id: &str| format!("{id}.test:8300");
    let voters = voters.iter().map(|id| Server::voter(*id, address(id)));
    let nonvoters = nonvoters.iter().map(|id| Server::nonvoter(*id, address(id)));
    FakeCluster::new(voters.chain(nonvoters).collect())
}

/// A fake application that reports these servers as alive. Each has the address `ID.test:8300`.
pub(crate) fn fake_application(alive: &[&str]) -> FakeApplication {
    FakeApplication::knowing(alive)
}
