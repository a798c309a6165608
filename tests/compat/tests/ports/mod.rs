//! A cluster on stores, a transport, an engine, an application and a policy of its own, each written for a release without help
//! from what the crates bring along.

mod autopilot;
mod raft;

use std::time::Duration;

use ::autopilot::{Autopilot, supervise};
use ::raft::core::Role;
use ::raft::{Config, Configuration, Raft, Server};

use self::autopilot::{Engine, Everybody, Pulse, Registry};
use self::raft::{Journal, Network, Shelf, Sum};

async fn start(id: &str, network: &Network) -> Raft {
    let config = Config {
        election_timeout: Duration::from_secs(1),
        disk_stall_limit: Duration::from_secs(10),
        trailing_logs: 0,
        ..Config::default()
    };
    let builder = Raft::builder(id, Sum::default()).config(config).log_store(Journal::default());
    let builder = builder.snapshots(Shelf::default()).transport(network.line(id));
    builder.start().await.expect("it starts")
}

async fn story() {
    let network = Network::default();
    let first = start("a", &network).await;
    let second = start("b", &network).await;
    let third = start("c", &network).await;
    let founders = [&first, &second].map(|raft| Server::voter(raft.id().clone(), raft.address().clone()));
    first.bootstrap(Configuration::new(founders.to_vec())).await.expect("it is empty");
    let mut metrics = first.metrics();
    let leads = metrics.wait_for(|metrics| metrics.role == Role::Leader && metrics.ready);
    leads.await.expect("the founder, whom nobody disturbs, leads");
    assert_eq!(first.propose("40").await.expect("a quorum").response, "40");
    // The newcomer needs it.
    first.snapshot().await.expect("there is something new");
    assert_eq!(first.propose("2").await.expect("a quorum").response, "42");

    let registry = Registry::of(&[&first, &second, &third]);
    let builder = Autopilot::builder(Engine(first.clone()), registry).promoter(Everybody);
    let builder = builder.update_interval(Duration::from_millis(50));
    let supervisor =
        supervise(Pulse(first.leadership()), builder.reconcile_interval(Duration::from_millis(50)));
    let mut runs = supervisor.changes();
    let run = runs.wait_for(Option::is_some).await.expect("it runs").clone().expect("it runs");
    run.add_server(third.id().clone(), third.address().clone()).await.expect("it is alive");
    let mut states = run.state_changes();
    states.wait_for(|state| state.voters.len() == 3).await.expect("the newcomer votes");
    supervisor.stop().await;
    assert_eq!(first.propose("1").await.expect("a quorum").response, "43");
    let through = first.stats().applied_index;
    third.metrics().wait_for(|metrics| metrics.applied_index >= through).await.expect("it follows");
    assert!(third.stats().last_snapshot.index.0 > 0, "it took the snapshot");
    for raft in [first, second, third] {
        raft.shutdown().await;
    }
}

#[test]
fn a_program_with_parts_of_its_own_runs() {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    runtime.block_on(async { tokio::time::timeout(live_tests::PATIENCE, story()).await.expect("it ends") });
}
