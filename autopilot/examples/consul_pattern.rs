//! Consul's pattern: autopilot runs on every server from the start, and may change members only while that server
//! leads.

use autopilot::testing::{FakeApplication, FakeCluster};
use autopilot::{Autopilot, Leadership, LeadershipSource, Server, Term, WatchedLeadership};

/// With `raft::Raft`, `leadership` is `raft.leadership()`.
async fn reconcile_while_leading(autopilot: &Autopilot, mut leadership: impl LeadershipSource) {
    while let Some(change) = leadership.next().await {
        match change {
            Leadership::Leader { .. } => autopilot.enable_reconciliation(),
            Leadership::Follower => autopilot.disable_reconciliation(),
        }
    }
}

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn main() {
    let cluster = FakeCluster::new(vec![Server::voter("n1", "n1:8300"), Server::nonvoter("n2", "n2:8300")]);
    let builder = Autopilot::builder(cluster.clone(), FakeApplication::knowing(&["n1", "n2"]));
    let autopilot =
        builder.clock(autopilot::testing::runtime_clock()).reconciliation(false).start(Term(0)).await;

    let (leadership, watched) = tokio::sync::watch::channel(Leadership::Follower);
    let election = async {
        leadership.send_replace(Leadership::Leader { term: Term(1) });
        autopilot.state_changes().wait_for(|state| state.voters.len() == 2).await.expect("autopilot runs");
        drop(leadership);
    };
    tokio::join!(reconcile_while_leading(&autopilot, WatchedLeadership::from(watched)), election);
    println!("voters: {:?}", cluster.voters());
}
