//! Server maintenance: drains a server, waits until it is safe to stop, returns it to service, and reads the audit log.

use std::error::Error;
use std::time::Duration;

use autopilot::overrides::Actor;
use autopilot::testing::{FakeApplication, FakeCluster, runtime_clock};
use autopilot::{Autopilot, EventKind, Server, Term};

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn main() -> Result<(), Box<dyn Error>> {
    let voter = |id: &str| Server::voter(id, format!("{id}.test:8300"));
    let standby = Server::nonvoter("n4", "n4.test:8300");
    let cluster = FakeCluster::new(vec![voter("n1"), voter("n2"), voter("n3"), standby]);
    cluster.atomic(true); // a Raft implementation that changes two members in one step
    let application = FakeApplication::knowing(&["n1", "n2", "n3", "n4"]);
    let builder = Autopilot::builder(cluster.clone(), application);
    let autopilot = builder.clock(runtime_clock()).start(Term(1)).await;
    autopilot.cordon("n4", "new hardware, not trusted yet").await?;
    tokio::time::sleep(Duration::from_secs(21)).await;
    println!("voters: {:?}", cluster.voters());

    let alice = autopilot.acting_as(Actor::named("alice"));
    let mut events = autopilot.events();
    alice.drain("n3", "replace a disk").await?;
    alice.uncordon("n4").await?;
    println!("safe before the drain completes: {}", alice.safe_to_stop("n3").await?.safe);
    while events.recv().await?.what != EventKind::DrainDone {}
    println!("voters: {:?}", cluster.voters());
    let response = alice.safe_to_stop("n3").await?;
    println!("safe now: {}, then {} may fail", response.safe, response.failure_tolerance);

    alice.undrain("n3").await?;
    for event in autopilot.audit().await? {
        println!("{} {}: {} by {}: {}", event.sequence, event.server, event.what, event.actor, event.reason);
    }
    autopilot.stop().await;
    Ok(())
}
