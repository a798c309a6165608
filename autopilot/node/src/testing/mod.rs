//! A cluster in one process, for an application's tests. It uses real sockets on the loopback interface and real files.
//!
//! ```
//! # use autopilot_node::{Node, Replicated};
//! # #[derive(Default, serde::Serialize, serde::Deserialize)]
//! # struct Counter(u64);
//! # impl Replicated for Counter {
//! #     type Command = u64;
//! #     type Response = u64;
//! #     fn apply(&mut self, amount: u64) -> u64 { self.0 += amount; self.0 }
//! # }
//! use autopilot_node::testing::TestCluster;
//!
//! # #[tokio::main]
//! # async fn main() {
//! let mut cluster = TestCluster::start(3, || Node::builder("counter", Counter::default())).await;
//! let leader = cluster.leader().await;
//! cluster.stop(leader).await;
//! assert_eq!(cluster.node((leader + 1) % 3).propose(&5).await, Ok(5));
//! cluster.restart(leader).await;
//! assert_eq!(cluster.node(leader).read(|counter| counter.0).await, Ok(5));
//! cluster.assert_replicas_agree().await;
//! cluster.shutdown().await;
//! # }
//! ```
//!
//! Every method panics if a node does not start, or if a wait takes longer than a minute.

#![allow(clippy::missing_panics_doc, reason = "the module's documentation says when")]

pub mod fuzz;
pub(crate) mod support;

mod cluster;
mod replicas;

pub use cluster::TestCluster;
pub use replicas::Comparable;
