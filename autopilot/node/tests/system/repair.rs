//! Tests the repair of diverged state and of damaged files.

use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, Ordering};

use autopilot_node::testing::TestCluster;
use autopilot_node::{Builder, Node, Replicated, StartError, raft};
use serde::{Deserialize, Serialize};

use crate::{Command, counter, http, make_leader, start, text, wait_for_note, wait_until, with_local_ports};

#[derive(Default, Serialize, Deserialize)]
struct Tags {
    tags: HashSet<u32>,
    order: Vec<u32>,
    /// Makes this replica apply the next command wrongly.
    #[serde(skip)]
    is_faulty: AtomicBool,
    /// Derived from `order`.
    #[serde(skip)]
    sum: u32,
}

impl Replicated for Tags {
    type Command = u32;
    type Response = ();

    fn apply(&mut self, tag: u32) {
        let is_faulty = std::mem::take(self.is_faulty.get_mut());
        self.tags.insert(if is_faulty { rand::random::<u32>() | 1 << 31 } else { tag });
        self.order.push(tag);
        self.sum += tag;
    }

    fn after_load(&mut self) {
        self.sum = self.order.iter().sum();
    }
}

fn tags() -> Builder<Tags> {
    Node::builder("tags", Tags::default())
}

async fn diverge(cluster: &TestCluster<Tags>, nodes: &[usize], tag: u32) {
    for node in nodes {
        cluster
            .node(*node)
            .read(|state| state.is_faulty.store(true, Ordering::Relaxed))
            .await
            .expect("a read");
    }
    cluster.node(cluster.leader().await).propose(&tag).await.expect("a write");
}

/// Verifies until the result has this code, and returns the servers that diverged.
async fn wait_for_verification<S>(node: &Node<S>, code: &str) -> Vec<String> {
    let mut servers = None;
    wait_until(code, async || {
        servers = node.verify().await.ok().filter(|it| it.result.code == code).map(|it| it.servers);
        servers.is_some()
    })
    .await;
    servers.into_iter().flatten().filter(|server| server.diverged).map(|server| server.node).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn diverged_leader_is_rebuilt_and_keeps_its_vote() {
    let cluster = start(3, tags).await;
    for tag in 0..100 {
        cluster.node(0).propose(&tag).await.expect("a write");
    }
    wait_for_verification(cluster.node(0), "agree").await;
    let leader = cluster.leader().await;
    let node = cluster.node(leader);
    let before = cluster.node(leader).raft().current_metrics();
    diverge(&cluster, &[leader], 100).await;
    assert_eq!(wait_for_verification(node, "diverged").await, [format!("n{leader}")]);

    assert_eq!(node.read(|state| state.tags.contains(&100)).await, Ok(true), "no read sees the wrong state");
    assert_eq!(node.try_read_stale(|state| state.sum), Ok(5050));
    let after = node.raft().current_metrics();
    // A new incarnation would cost the server its vote.
    assert!(after.term > before.term && after.incarnation == before.incarnation);
    assert_eq!(after.configuration_index, before.configuration_index);
    cluster.assert_replicas_agree().await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recurring_divergence_stays_quarantined_until_a_new_version() {
    let mut cluster = start(3, tags).await;
    cluster.node(0).propose(&0).await.expect("a write");
    let faulty = (cluster.leader().await + 1) % 3;
    let healthy = cluster.node((faulty + 1) % 3).clone();
    for tag in 1..=4 {
        diverge(&cluster, &[faulty], tag).await;
        wait_for_verification(&healthy, "diverged").await;
    }
    for _ in 0..2 {
        wait_for_note(&healthy, "state-diverged", "not deterministic").await;
        let node = cluster.node(faulty);
        crate::wait_for_status(node, "its state differs from the cluster's", "start a fixed version").await;
        assert_eq!(node.raft().linearizable_read().await, Err(raft::ReadError::Quarantined));
        assert!(node.try_read_stale(|_| ()).is_err());
        let wait = tokio::time::timeout(std::time::Duration::ZERO, node.wait_for_index(0.into()));
        assert_ne!(wait.await, Ok(Ok(())));
        wait_until("the cluster is unhealthy", async || {
            healthy.health().await.is_ok_and(|health| !health.healthy)
        })
        .await;
        cluster.restart(faulty).await;
    }
    cluster.upgrade(faulty, || tags().version("2")).await;
    assert_eq!(
        cluster.node(faulty).read(|state| (0..=4).all(|tag| state.tags.contains(&tag))).await,
        Ok(true)
    );
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ambiguous_divergence_is_repaired_only_as_the_operator_decides() {
    let mut cluster = start(3, tags).await;
    let leader = cluster.leader().await;
    let node = cluster.node(leader).clone();
    let [second, third] = [1, 2].map(|offset| (leader + offset) % 3);
    node.propose(&0).await.expect("a write");
    cluster.upgrade(third, || tags().version("2")).await;
    diverge(&cluster, &[third], 1).await;
    wait_for_verification(&node, "differ-across-versions").await;
    diverge(&cluster, &[second], 2).await;
    cluster.stop(third).await;
    wait_for_verification(&node, "differ-incomplete").await;
    cluster.upgrade(third, tags).await;
    wait_for_verification(&node, "no-majority").await;
    wait_for_note(&node, "replicas-differ", "--keep").await;
    assert!(cluster.running().all(|node| !node.raft().current_metrics().quarantined));

    let kept = cluster.node(second).read(|state| state.tags.clone()).await;
    let keep =
        async |name: &str| http(&node, &format!("POST /v1/operator/raft/verify?keep={name}"), b"").await.0;
    assert_eq!(keep("nobody").await, 400);
    wait_until("every member has the choice", async || keep(&format!("n{second}")).await == 200).await;
    wait_for_verification(&node, "agree").await;
    assert_eq!(node.read(|state| state.tags.clone()).await, kept);
    cluster.shutdown().await;
}

/// [`Tags`] with a new field, which alone changes the digest.
#[derive(Default, Serialize, Deserialize)]
struct NamedTags {
    tags: HashSet<u32>,
    order: Vec<u32>,
    #[serde(default)]
    name: String,
}

impl Replicated for NamedTags {
    type Command = u32;
    type Response = ();

    fn apply(&mut self, tag: u32) {
        self.tags.insert(tag);
        self.order.push(tag);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_field_holds_no_server_back() {
    let mut cluster = start(1, tags).await;
    cluster.node(0).propose(&1).await.expect("a write");
    cluster.add_with(|| Node::builder("tags", NamedTags::default()).version("2")).await;
    cluster.ready().await;
    let new = cluster.node_as::<NamedTags>(1).clone();
    wait_for_verification(&new, "agree").await;
    wait_until("the leave", async || http(cluster.node(0), "PUT /v1/agent/leave", b"").await.0 == 200).await;
    assert_eq!(new.read(|state| state.order.clone()).await, Ok(vec![1]));
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn last_server_with_a_state_departs_only_by_force() {
    let cluster = start(2, tags).await;
    diverge(&cluster, &[0], 1).await;
    let sound = cluster.node(1).read(|state| state.tags.clone()).await;
    wait_for_verification(cluster.node(0), "no-majority").await;

    // A test cluster makes no comparison unasked, so the next leader has only what this one has stored.
    let next = 1 - cluster.leader().await;
    make_leader(&cluster, next).await;
    let (new, leaving) = (cluster.node(1).clone(), cluster.node(0));
    wait_until("the refusal", async || {
        let (status, body) = http(leaving, "PUT /v1/agent/leave", b"").await;
        assert_ne!(status, 200);
        status == 409 && text(&body).contains("last-with-state")
    })
    .await;
    wait_for_note(&new, "replicas-differ", "only by force").await;

    assert_eq!(http(leaving, "PUT /v1/agent/leave?force", b"").await.0, 200);
    wait_until("the end of the finding", async || {
        new.health().await.is_ok_and(|it| it.notes.iter().all(|it| it.code != "replicas-differ"))
    })
    .await;
    assert_eq!(new.read(|state| state.tags.clone()).await, sound);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn last_server_of_a_build_leaves_once_the_others_have_copied_its_state() {
    let mut cluster = start(3, || tags().version("2")).await;
    let old = cluster.add_with(|| tags().version("1")).await;
    cluster.ready().await;
    let node = cluster.node(0);
    wait_for_verification(node, "agree").await;
    diverge(&cluster, &[old], 1).await;
    let kept = cluster.node(old).read(|state| state.tags.clone()).await;
    wait_for_verification(node, "differ-across-versions").await;

    let (status, body) = http(node, "POST /v1/operator/raft/verify?keep=n3", b"").await;
    assert_ne!(status, 409, "{}", text(&body));
    wait_for_verification(node, "agree").await;
    assert_eq!(node.read(|state| state.tags.clone()).await, kept);
    wait_until("the leave", async || http(cluster.node(old), "PUT /v1/agent/leave", b"").await.0 == 200)
        .await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn upgrade_of_the_last_server_with_a_state_lets_no_majority_overrule_it() {
    let mut cluster = start(3, || tags().version("2")).await;
    let old = cluster.add_with(|| tags().version("1")).await;
    cluster.ready().await;
    wait_for_verification(cluster.node(0), "agree").await;
    diverge(&cluster, &[old], 1).await;
    let kept = cluster.node(old).read(|state| state.tags.clone()).await;
    wait_for_verification(cluster.node(0), "differ-across-versions").await;

    cluster.upgrade(old, || tags().version("2")).await;
    let node = cluster.node(0);
    wait_for_verification(node, "no-majority").await;
    let (status, body) = http(node, "POST /v1/operator/raft/verify?keep=n3", b"").await;
    assert_ne!(status, 409, "{}", text(&body));
    wait_for_verification(node, "agree").await;
    assert_eq!(node.read(|state| state.tags.clone()).await, kept);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copy_does_not_outvote_the_sound_replica() {
    let mut cluster = start(3, tags).await;
    let leader = cluster.leader().await;
    let (node, lagging) = (cluster.node(leader).clone(), (leader + 1) % 3);
    cluster.stop(lagging).await;
    diverge(&cluster, &[leader], 1).await;
    node.raft().snapshot().await.expect("a snapshot");
    node.raft().compact_log().await;
    for _ in 0..2 {
        cluster.restart(lagging).await;
        wait_for_verification(&node, "no-majority").await;
    }
    cluster.shutdown().await;
}

/// A state with a digest of its own.
#[derive(Default, Serialize, Deserialize)]
struct Queue {
    order: Vec<u32>,
    /// Makes this replica put the next command first.
    #[serde(skip)]
    is_faulty: AtomicBool,
    /// Makes its next digest fail.
    #[serde(skip)]
    fails_digest: AtomicBool,
}

impl Replicated for Queue {
    type Command = u32;
    type Response = ();

    fn apply(&mut self, tag: u32) {
        let position = if std::mem::take(self.is_faulty.get_mut()) { 0 } else { self.order.len() };
        self.order.insert(position, tag);
    }

    fn digest(&self) -> Option<u64> {
        assert!(!self.fails_digest.swap(false, Ordering::Relaxed), "an injected fault");
        Some(self.order.iter().fold(0, |hash, tag| hash * 31 + u64::from(*tag)))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn application_digest_detects_order_changes() {
    let cluster = start(3, || Node::builder("queue", Queue::default())).await;
    let node = cluster.node(0);
    node.propose(&1).await.expect("a write");
    node.read(|queue| queue.is_faulty.store(true, Ordering::Relaxed)).await.expect("a read");
    node.propose(&2).await.expect("a write");
    wait_for_verification(cluster.node(1), "diverged").await;
    assert_eq!(node.read(|queue| queue.order.clone()).await, Ok(vec![1, 2]));
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_log_fails_start_unless_repair_is_enabled() {
    let cluster = start(3, counter).await;
    let dir = tempfile::tempdir().expect("a directory");
    let builder = || with_local_ports(counter(), dir.path()).join([cluster.node(0).addresses().gossip]);
    let node = builder().start().await.expect("the node starts");
    node.propose(&Command::Add).await.expect("a write");
    node.ready().await.expect("a member");
    node.stop().await;
    let segment = dir.path().join("log/00000000000000000001.log");
    let mut bytes = std::fs::read(&segment).expect("the log");
    bytes[20] ^= 1;
    std::fs::write(&segment, &bytes).expect("written");

    let result = builder().start().await;
    assert!(
        matches!(&result, Err(StartError::Raft(raft::StartError::Storage(error))) if error.is_damage()),
        "{result:?}"
    );
    assert_eq!(std::fs::read(&segment).expect("the log"), bytes);
    let node = builder().repair_at_start(true).start().await.expect("the data is repaired");
    assert_eq!(node.read(|counter| counter.0).await, Ok(1));
    node.stop().await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keep_fails_if_a_running_member_misses_it() {
    let cluster = start(3, || Node::builder("queue", Queue::default())).await;
    cluster.node(0).propose(&1).await.expect("a write");
    wait_for_verification(cluster.node(0), "agree").await;
    cluster.node(2).read(|state| state.fails_digest.store(true, Ordering::Relaxed)).await.expect("a read");
    let keep = async || http(cluster.node(0), "POST /v1/operator/raft/verify?keep=n0", b"").await;
    let (status, body) = keep().await;
    assert!(status == 500 && text(&body).contains("n2"), "{status}");
    wait_until("the repeated command", async || keep().await.0 == 200).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn diverged_leader_without_a_successor_is_rebuilt() {
    let cluster = start(3, tags).await;
    let leader = cluster.leader().await;
    let node = cluster.node(leader);
    node.propose(&0).await.expect("a write");
    wait_for_verification(node, "agree").await;
    for follower in [1, 2].map(|offset| (leader + offset) % 3) {
        let cordon = format!("PUT /v1/operator/autopilot/cordon?server=n{follower}");
        wait_until("the cordon", async || http(node, &cordon, b"").await.0 == 200).await;
    }
    diverge(&cluster, &[leader], 1).await;
    wait_for_verification(node, "diverged").await;
    wait_until("the rebuild", async || node.read(|state| state.tags.contains(&1)).await == Ok(true)).await;
    node.propose(&2).await.expect("a write");
    wait_for_verification(node, "agree").await;
    cluster.shutdown().await;
}
