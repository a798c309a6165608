//! Autopilot on a fake Raft implementation and a fake application, with time paused.

use std::time::Duration;

use autopilot::testing::{FakeApplication, FakeCluster, runtime_clock};
use autopilot::{
    ApplicationIntegration, Autopilot, Builder, Cluster, Config, KnownServer, NodeStatus, Server, Term,
};

/// The initial term of a `FakeCluster`.
pub(crate) const TERM: Term = Term(1);

pub(crate) fn address(id: &str) -> String {
    format!("{id}.test:8300")
}

pub(crate) fn alive(id: &str) -> KnownServer {
    KnownServer::alive(id, address(id))
}

/// The servers n1, n2 and so on. The voters come first.
pub(crate) fn members(voters: usize, nonvoters: usize) -> Vec<Server> {
    let member = |number| {
        let id = format!("n{number}");
        let address = address(&id);
        if number <= voters { Server::voter(id, address) } else { Server::nonvoter(id, address) }
    };
    (1..=voters + nonvoters).map(member).collect()
}

/// An application that reports the first `count` servers as alive.
pub(crate) fn application(count: usize) -> FakeApplication {
    let application = FakeApplication::default();
    members(count, 0).iter().for_each(|member| application.know(alive(member.id.as_str())));
    application
}

/// A builder that uses the runtime's clock, which the test pauses.
pub(crate) fn autopilot_for(cluster: impl Cluster, application: impl ApplicationIntegration) -> Builder {
    Autopilot::builder(cluster, application).clock(runtime_clock())
}

/// A cluster of [`members`] that n1 leads, an application that reports them as alive, and a builder for both.
pub(crate) fn fakes(voters: usize, nonvoters: usize) -> (FakeCluster, FakeApplication, Builder) {
    let cluster = FakeCluster::new(members(voters, nonvoters));
    let application = application(voters + nonvoters);
    (cluster.clone(), application.clone(), autopilot_for(cluster, application))
}

/// Like [`fakes`], under the rules of hashicorp/raft-autopilot.
pub(crate) fn reference_fakes(voters: usize, nonvoters: usize) -> (FakeCluster, FakeApplication, Builder) {
    let (cluster, application, builder) = fakes(voters, nonvoters);
    application.set_config(Some(Config::reference()));
    (cluster, application, builder)
}

/// Makes the application report the server as failed, after a minute without contact.
pub(crate) fn kill(cluster: &FakeCluster, application: &FakeApplication, id: &str) {
    application.status(id, NodeStatus::Failed);
    cluster.silent(id, Duration::from_secs(60));
}

/// Stops a run, and starts the run of the next term.
pub(crate) async fn fail_over(cluster: &FakeCluster, builder: &Builder, previous: &Autopilot) -> Autopilot {
    let term = Term(previous.term().0 + 1);
    previous.stop().await;
    cluster.edit(|view| view.term = term);
    builder.start(term).await
}
