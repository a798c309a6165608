//! Shows each server's health, and why a server is unhealthy or not yet a voter. Reading the state never blocks.

use std::time::Duration;

use autopilot::testing::{FakeApplication, FakeCluster, runtime_clock};
use autopilot::{Autopilot, Server, Term};

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn main() {
    let servers = ["n1", "n2", "n3"].map(|id| Server::voter(id, format!("{id}:8300")));
    let cluster = FakeCluster::new(servers.into_iter().chain([Server::nonvoter("n4", "n4:8300")]).collect());
    cluster.silent("n3", Duration::from_secs(3));
    let application = FakeApplication::knowing(&["n1", "n2", "n3", "n4"]);
    let autopilot = Autopilot::builder(cluster, application).clock(runtime_clock()).start(Term(1)).await;

    let state = autopilot.state();
    println!(
        "healthy: {}, severity: {}, tolerance: {}",
        state.healthy, state.severity, state.failure_tolerance
    );
    for server in state.servers.values() {
        let stable_for = autopilot.now().since(server.health.stable_since);
        println!("{} is a {}, health unchanged for {stable_for:?}", server.id, server.raft_state);
        for reason in &server.health.reasons {
            println!("  unhealthy, {}: {reason}", reason.code());
        }
        if let Some(blocked) = &server.blocked_by {
            println!("  not promoted, {}: {blocked}", blocked.code());
        }
    }
    assert_eq!(state.servers[&"n3".into()].health.reasons[0].code(), "last-contact");
    autopilot.stop().await;
}
