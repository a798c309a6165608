//! Snapshots and digests of a state in memory, with and without a view.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use autopilot_node::testing::TestCluster;
use autopilot_node::{Node, Replicated};
use serde::{Deserialize, Serialize, Serializer};

use crate::{start_with_elections, wait_for_note, wait_until};

#[derive(Default)]
struct Gate {
    is_closed: AtomicBool,
    waiting: AtomicUsize,
}

/// A counter whose serialization waits at a gate.
#[derive(Clone, Deserialize)]
#[serde(transparent)]
struct Slow {
    count: u64,
    #[serde(skip)]
    gate: Arc<Gate>,
    #[serde(skip)]
    has_view: bool,
}

impl Serialize for Slow {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.gate.waiting.fetch_add(1, SeqCst);
        while self.gate.is_closed.load(SeqCst) {
            std::thread::sleep(Duration::from_millis(10));
        }
        self.gate.waiting.fetch_sub(1, SeqCst);
        self.count.serialize(serializer)
    }
}

impl Replicated for Slow {
    type Command = ();
    type Response = u64;

    fn apply(&mut self, (): ()) -> u64 {
        self.count += 1;
        self.count
    }

    fn read_view(&self) -> Option<Self> {
        self.has_view.then(|| self.clone())
    }
}

async fn start_with_closed_gate(has_view: bool) -> (TestCluster<Slow>, Arc<Gate>) {
    let gate = Arc::new(Gate::default());
    let state = Slow { count: 0, gate: Arc::clone(&gate), has_view };
    let cluster = start_with_elections(1, move || Node::builder("slow", state.clone())).await;
    assert_eq!(cluster.node(0).propose(&()).await, Ok(1));
    gate.is_closed.store(true, SeqCst);
    (cluster, gate)
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_continue_while_a_view_is_read() {
    let (mut cluster, gate) = start_with_closed_gate(true).await;
    let node = cluster.node(0);
    let (snapshot, digest, ()) = tokio::join!(node.raft().snapshot(), node.raft().request_digests(), async {
        wait_until("both scans", async || gate.waiting.load(SeqCst) == 2).await;
        assert_eq!(node.propose(&()).await, Ok(2));
        gate.is_closed.store(false, SeqCst);
    });
    assert!(snapshot.is_ok() && digest.is_ok());
    cluster.crash(0).await;
    cluster.restart(0).await;
    assert_eq!(cluster.node(0).read(|state| state.count).await, Ok(2));
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn long_pause_has_a_note() {
    let (cluster, gate) = start_with_closed_gate(false).await;
    let (snapshot, ()) = tokio::join!(cluster.node(0).raft().snapshot(), async {
        wait_until("the scan", async || gate.waiting.load(SeqCst) == 1).await;
        tokio::time::sleep(Duration::from_millis(1100)).await;
        gate.is_closed.store(false, SeqCst);
    });
    snapshot.unwrap();
    wait_for_note(cluster.node(0), "writes-pause", "Replicated::read_view").await;
    cluster.shutdown().await;
}
