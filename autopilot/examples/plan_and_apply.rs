//! Requests a plan, reviews its steps and applies it. A plan is rejected if the cluster has changed since.

use autopilot::testing::{FakeApplication, FakeCluster};
use autopilot::{Autopilot, NodeStatus, Server, ServerId, Term};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let voters = ["n1", "n2", "n3"].map(|id| Server::voter(id, format!("{id}.test:8300")));
    let cluster = FakeCluster::new(voters.to_vec());
    let application = FakeApplication::knowing(&["n1", "n2", "n3"]);
    application.status("n3", NodeStatus::Left); // left gracefully, so no grace period applies
    // Only operators change this cluster.
    let builder = Autopilot::builder(cluster.clone(), application).reconciliation(false);
    let autopilot = builder.start(Term(1)).await;

    if let Some(explanation) = autopilot.explain(&ServerId::from("n3")) {
        println!("{explanation}");
    }
    let plan = autopilot.plan().await?;
    println!("{plan}");
    let report = autopilot.apply(plan.clone()).await?;
    println!("performed {} of {} steps", report.performed.len(), plan.steps.len());
    if let Err(error) = autopilot.apply(plan).await {
        println!("again: {error}");
    }
    autopilot.stop().await;
    Ok(())
}
