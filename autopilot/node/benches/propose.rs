//! Compares `Node::propose` with `Raft::propose` on one cluster of three nodes with real sockets and disks.

#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "a benchmark reads the clock")]

use std::time::{Duration, Instant};

use autopilot_node::testing::TestCluster;
use autopilot_node::{Node, Replicated};
use tokio::task::JoinSet;

const CLIENTS: usize = 64;
const ROUNDS: usize = 7;
/// The lengths of the text in a command. The project's other benchmarks use 256 bytes.
const LENGTHS: [usize; 2] = [0, 256];
const ROUND_DURATION: Duration = Duration::from_millis(500);

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Counter(u64);

impl Replicated for Counter {
    type Command = String;
    type Response = u64;

    fn apply(&mut self, _: String) -> u64 {
        self.0 += 1;
        self.0
    }
}

/// Returns the commits per second, through `Raft::propose` if `raft_only` is set.
async fn measure(node: &Node<Counter>, raft_only: bool, length: usize) -> f64 {
    let (start, mut clients) = (Instant::now(), JoinSet::new());
    for _ in 0..CLIENTS {
        let (node, command) = (node.clone(), "x".repeat(length));
        clients.spawn(async move {
            let mut commits = 0_u32;
            while start.elapsed() < ROUND_DURATION {
                if raft_only {
                    node.raft()
                        .propose(rmp_serde::to_vec(&command).expect("a string"))
                        .await
                        .expect("committed");
                } else {
                    node.propose(&command).await.expect("committed");
                }
                commits += 1;
            }
            commits
        });
    }
    f64::from(clients.join_all().await.into_iter().sum::<u32>()) / start.elapsed().as_secs_f64()
}

#[tokio::main]
async fn main() {
    let cluster = TestCluster::start(3, || Node::builder("counter", Counter::default())).await;
    let leader = cluster.leader().await;
    let (leader, follower) = (cluster.node(leader), cluster.node((leader + 1) % 3));
    for length in LENGTHS {
        println!("commands with {length} bytes of text");
        let mut rounds = Vec::new();
        for _ in 0..ROUNDS {
            rounds.push([
                measure(leader, true, length).await,
                measure(leader, false, length).await,
                measure(follower, false, length).await,
            ]);
        }
        report(&rounds);
    }
    cluster.shutdown().await;
}

fn report(rounds: &[[f64; 3]]) {
    let median = |value: &dyn Fn(&[f64; 3]) -> f64| {
        let mut values: Vec<f64> = rounds.iter().map(value).collect();
        values.sort_by(f64::total_cmp);
        values[ROUNDS / 2]
    };
    for (column, name) in ["Raft::propose", "Node::propose on the leader", "Node::propose on a follower"]
        .into_iter()
        .enumerate()
    {
        println!(
            "{name:<28} {:>8.0} commits/s {:>5.2} x",
            median(&|round| round[column]),
            median(&|round| round[column] / round[0])
        );
    }
}
