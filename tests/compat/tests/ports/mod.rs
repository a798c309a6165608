//! Runs a cluster on custom implementations of the libraries' traits: the stores, the transport, the Raft adapter, the
//! application and the promoter. Each is written against a release, without the implementations that the crates
//! provide.

mod autopilot;
mod raft;

use std::time::Duration;

use ::autopilot::{Autopilot, Intervals, supervise};
use ::raft::core::Role;
use ::raft::{Config, Configuration, Raft, Server};

use self::autopilot::{LeadershipFeed, PromoteAll, RaftAdapter, Registry};
use self::raft::{MapSnapshots, Network, Sum, VecLog};

async fn start(id: &str, network: &Network) -> Raft {
    let config = Config {
        election_timeout: Duration::from_secs(1),
        disk_stall_limit: Duration::from_secs(10),
        trailing_logs: 0,
        ..Config::default()
    };
    let builder = Raft::builder(id, Sum::default()).config(config).log_store(VecLog::default());
    let builder = builder.snapshots(MapSnapshots::default()).transport(network.transport(id));
    builder.start().await.expect("failed to start")
}

async fn scenario() {
    let network = Network::default();
    let first = start("a", &network).await;
    let second = start("b", &network).await;
    let third = start("c", &network).await;
    let voters = [&first, &second].map(|raft| Server::voter(raft.id().clone(), raft.address().clone()));
    first.bootstrap(Configuration::new(voters.to_vec())).await.expect("an empty server");
    let mut metrics = first.metrics();
    let elected = metrics.wait_for(|metrics| metrics.role == Role::Leader && metrics.ready);
    elected.await.expect("the bootstrapping server to be elected");
    assert_eq!(first.propose("40").await.expect("a quorum").response, "40");
    // The new server will need this snapshot.
    first.snapshot().await.expect("new entries to snapshot");
    assert_eq!(first.propose("2").await.expect("a quorum").response, "42");

    let registry = Registry::of(&[&first, &second, &third]);
    let builder = Autopilot::builder(RaftAdapter(first.clone()), registry).promoter(PromoteAll);
    let (interval, timeout) = (Duration::from_millis(50), Duration::from_secs(10));
    let builder = builder.update_interval(interval).reconcile_interval(interval);
    // `update_interval` also sets the query timeout to half of it, which a busy machine exceeds.
    let intervals = Intervals { update: interval, reconcile: interval, query: timeout, change: timeout };
    let supervisor = supervise(LeadershipFeed(first.leadership()), builder.intervals(intervals));
    let mut instances = supervisor.changes();
    let instance = instances
        .wait_for(Option::is_some)
        .await
        .expect("a running supervisor")
        .clone()
        .expect("an instance");
    instance.add_server(third.id().clone(), third.address().clone()).await.expect("failed to add the server");
    let mut states = instance.state_changes();
    states.wait_for(|state| state.voters.len() == 3).await.expect("the new server to be promoted");
    supervisor.stop().await;
    assert_eq!(first.propose("1").await.expect("a quorum").response, "43");
    let applied = first.stats().applied_index;
    third
        .metrics()
        .wait_for(|metrics| metrics.applied_index >= applied)
        .await
        .expect("the new server to catch up");
    assert!(third.stats().last_snapshot.index.0 > 0, "the new server must have installed the snapshot");
    for raft in [first, second, third] {
        raft.shutdown().await;
    }
}

#[test]
fn program_with_custom_trait_implementations_runs() {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    runtime.block_on(async {
        tokio::time::timeout(live_tests::TIMEOUT, scenario()).await.expect("the scenario timed out");
    });
}
