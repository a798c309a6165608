//! Triggers dead-server removal and prints why any servers were kept.

use std::error::Error;
use std::time::Duration;

use autopilot::testing::{FakeApplication, FakeCluster, runtime_clock};
use autopilot::{Autopilot, Config, NodeStatus, Server, Term};

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn main() -> Result<(), Box<dyn Error>> {
    let voters = ["n1", "n2", "n3"].map(|id| Server::voter(id, format!("{id}:8300")));
    let cluster = FakeCluster::new(voters.into_iter().chain([Server::nonvoter("n4", "n4:8300")]).collect());
    let application = FakeApplication::knowing(&["n1", "n2", "n3"]); // n4 is no longer known
    application.set_config(Some(Config { min_quorum: 3, ..Config::reference() }));
    application.status("n3", NodeStatus::Failed);
    cluster.silent("n3", Duration::from_secs(60));
    let autopilot = Autopilot::builder(cluster, application).clock(runtime_clock()).start(Term(1)).await;

    let report = autopilot.remove_dead_servers().await?;
    for removed in &report.removed {
        println!("removed {} ({}) at index {}", removed.id, removed.class, removed.index);
    }
    for kept in &report.kept {
        println!("kept {}: {}", kept.id, kept.reason);
    }
    assert_eq!([report.removed[0].id.as_str(), report.kept[0].id.as_str()], ["n4", "n3"]);
    autopilot.stop().await;
    Ok(())
}
