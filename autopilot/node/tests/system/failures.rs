//! Faults of the application: values that do not survive their encoding, panics, and blocked threads.

use std::io;
use std::sync::mpsc;
use std::time::Duration;

use autopilot_node::raft::core::Entry;
use autopilot_node::raft::{SnapshotWriter, StateMachine};
use autopilot_node::{Context, Error, Node, Replicated, RunError};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{
    Command, Counter, assert_error, counter, http, make_leader, start, start_with_elections, text,
    wait_for_note, wait_for_status, wait_until,
};

#[derive(Debug, Default, Serialize, Deserialize)]
struct Tags(Vec<Tagged>);

#[derive(Debug, Serialize, Deserialize)]
struct Tagged {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    tags: Vec<u8>,
}

impl Replicated for Tags {
    type Command = Option<Option<u8>>;
    type Response = Option<()>;

    /// `None` adds an entry without tags, and any other command removes all entries.
    fn apply(&mut self, command: Self::Command) -> Option<()> {
        match command {
            None => self.0.push(Tagged { tags: Vec::new() }),
            Some(_) => self.0.clear(),
        }
        command.map(drop)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lossy_command_or_response_is_an_error() {
    let cluster = start(1, || Node::builder("tags", Tags::default())).await;
    let node = cluster.node(0);
    assert_eq!(node.propose(&None).await, Ok(None));
    let refused = node.propose(&Some(None)).await;
    assert!(matches!(&refused, Err(Error::BadRequest(text)) if text.contains("Option<u8>")), "{refused:?}");
    assert_eq!(node.read(|tags| tags.0.len()).await, Ok(1));
    let lost = node.propose(&Some(Some(1))).await;
    assert_eq!(lost.as_ref().unwrap_err().outcome(), autopilot_node::CommandOutcome::Applied);
    assert_error(lost, "Option<()>");
    assert_eq!(node.read(|tags| tags.0.len()).await, Ok(0));
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn undecodable_snapshot_keeps_log_and_is_reported() {
    let mut cluster = start(2, || Node::builder("tags", Tags::default())).await;
    let follower = 1 - cluster.leader().await;
    assert_eq!(cluster.node(0).propose(&None).await, Ok(None));
    let node = cluster.node(follower);
    node.linearizable_read().await.expect("the follower catches up");
    assert_error(node.raft().snapshot().await, "Tags at [0]: missing field `tags`");
    wait_for_note(node, "snapshots-fail", &format!("n{follower}")).await;
    let metrics =
        async |node: &Node<Tags>| text(&http(node, "GET /v1/agent/metrics?format=prometheus", b"").await.1);
    assert!(metrics(node).await.contains("\nautopilot_snapshot_failing 1\n"));
    let (status, body) = http(node, "GET /v1/snapshot", b"").await;
    assert!(status == 500 && text(&body).contains("missing field `tags`"), "{}", text(&body));

    cluster.restart(follower).await;
    let node = cluster.node(follower);
    assert_eq!(node.read(|tags| tags.0.len()).await, Ok(1));
    assert!(node.raft().snapshot().await.is_err() && node.propose(&Some(Some(1))).await.is_err());
    node.linearizable_read().await.expect("the follower catches up");
    node.raft().snapshot().await.expect("the state can be decoded again");
    assert!(metrics(node).await.contains("\nautopilot_snapshot_failing 0\n"));
    cluster.shutdown().await;
}

/// The sum of 100 divided by each command. The fixed version ignores 0.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Shares<const FIXED: bool>(u64);

impl<const FIXED: bool> Replicated for Shares<FIXED> {
    type Command = u64;
    type Response = u64;

    fn apply_with(&mut self, workers: u64, _: &Context) -> u64 {
        if workers > 0 || !FIXED {
            self.0 += 100 / workers;
        }
        self.0
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn apply_panic_is_reported_and_fixed_version_recovers() {
    let mut cluster = start_with_elections(3, || Node::builder("shares", Shares::<false>(0))).await;
    let leader = cluster.node(cluster.leader().await).clone();
    let (_, before) = leader.propose_with_index(&4).await.expect("a write");
    let poll = tokio::spawn({
        let leader = leader.clone();
        async move { leader.wait_for(|_| None::<()>).await }
    });
    assert!(matches!(leader.propose(&0).await, Err(Error::OutcomeUnknown(_))));
    wait_for_status(&leader, "the state machine has failed", "start a version that handles the data").await;
    let Err(RunError::ApplicationFailed(reason)) = leader.run_until(std::future::pending()).await else {
        panic!("expected ApplicationFailed");
    };
    let index =
        reason.split("log index ").nth(1).and_then(|rest| rest.split(':').next()?.parse::<u64>().ok());
    assert!(index > Some(before.log_index().0) && reason.contains("attempt to divide by zero"), "{reason}");
    assert_error(poll.await.expect("the poll finishes"), &reason);
    assert_error(leader.ready().await, &reason);
    assert_error(leader.read(|_| ()).await, &reason);
    assert_error(leader.propose(&1).await, &reason);

    for index in 0..3 {
        cluster.upgrade(index, || Node::builder("shares", Shares::<true>(0))).await;
    }
    assert_eq!(cluster.node_as::<Shares<true>>(0).propose(&2).await, Ok(75));
    cluster.assert_replicas_agree().await;
    cluster.shutdown().await;
}

struct Panics;

impl StateMachine for Panics {
    fn apply(&mut self, _: &[Entry]) -> Vec<Bytes> {
        panic!("out of stock")
    }

    fn snapshot(&self) -> SnapshotWriter {
        Box::new(|out| out.write_all(b"state"))
    }

    fn restore(&mut self, _: &mut dyn io::Read) -> io::Result<()> {
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn raw_machine_reports_bad_snapshot_and_panic() {
    let builder = || {
        Node::raw_builder("raw", |_| Ok((Panics, ()))).check_snapshot(|_| Err(io::Error::other("bad row")))
    };
    let cluster = start(1, builder).await;
    let node = cluster.node(0);
    let (status, body) = http(node, "GET /v1/snapshot", b"").await;
    assert!(status == 500 && text(&body).contains("bad row"), "{}", text(&body));
    assert!(node.propose("take").await.is_err());
    let result = node.run_until(std::future::pending()).await;
    assert!(
        matches!(&result, Err(RunError::ApplicationFailed(text)) if text.contains("out of stock")),
        "{result:?}"
    );
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn server_that_has_left_serves_again_after_a_start() {
    let mut cluster = start(3, counter).await;
    let index = (cluster.leader().await + 1) % 3;
    // The departure waits for the leader.
    cluster.partition(&[index]);
    let node = cluster.node(index).clone();
    let departure = tokio::spawn(async move { node.leave().await });
    wait_for_status(cluster.node(index), "shutting down", "start it again").await;
    cluster.heal();
    departure.await.expect("no panic");
    cluster.restart(index).await;
    wait_until("readiness", async || http(cluster.node(index), "GET /readyz", b"").await.0 == 200).await;
    cluster.shutdown().await;
}

/// Blocks a node's state machine with a read, until the result is dropped.
fn lock_state(node: &Node<Counter>) -> mpsc::Sender<()> {
    let node = node.clone();
    let (release, released) = mpsc::channel();
    let (hold, held) = mpsc::channel();
    std::thread::spawn(move || node.try_read_stale(|_| (hold.send(()), released.recv())));
    held.recv().expect("the read has begun");
    release
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_with_locked_state_transfers_leadership() {
    let cluster = start(3, counter).await;
    let index = cluster.leader().await;
    let (leader, follower) = (cluster.node(index), cluster.node((index + 1) % 3));
    let lock = lock_state(leader);
    wait_until("a write is applied", async || follower.propose(&Command::Add).await.is_ok()).await;
    assert_ne!(cluster.leader().await, index);
    wait_for_status(leader, "the state machine applies no commands", "it ends with its cause").await;
    wait_for_note(follower, "application-stalled", &format!("n{index}")).await;
    drop(lock);
    wait_until("the old leader is ready again", async || http(leader, "GET /readyz", b"").await.0 == 200)
        .await;
    cluster.assert_replicas_agree().await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn errors_of_a_stalled_sole_voter_name_its_status() {
    let cluster = start(1, counter).await;
    let node = cluster.node(0);
    let lock = lock_state(node);
    let status = "the state machine applies no commands";
    let read = async {
        wait_for_status(node, status, "it ends with its cause").await;
        node.linearizable_read().await
    };
    let (write, read) = tokio::join!(node.propose(&Command::Add), read);
    drop(lock);
    assert_error(read, status);
    assert_error(write, status);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_with_locked_state_is_not_counted() {
    let cluster = start(3, counter).await;
    let index = cluster.leader().await;
    let (leader, follower) = (cluster.node(index), cluster.node((index + 1) % 3));
    let has_tolerance = async |count| leader.health().await.is_ok_and(|it| it.failure_tolerance == count);
    wait_until("one server may fail", async || has_tolerance(1).await).await;
    let lock = lock_state(follower);
    leader.propose(&Command::Add).await.expect("a quorum replicates");
    let request = format!("GET /v1/operator/autopilot/restart?server=n{}", (index + 1) % 3);
    wait_until("a rolling restart sees that it persists but does not apply", async || {
        let body = http(leader, &request, b"").await.1;
        let status: serde_json::Value = serde_json::from_slice(&body).unwrap_or_default();
        (Some(1)..status["LastIndex"].as_u64()).contains(&status["AppliedIndex"].as_u64())
    })
    .await;
    wait_until("no server may fail", async || has_tolerance(0).await).await;
    wait_for_note(leader, "application-stalled", "applies no commands").await;
    drop(lock);
    wait_until("one server may fail again", async || has_tolerance(1).await).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn step_down_of_a_hung_leader_reaches_the_next_leaders_audit_log() {
    let cluster = start(3, counter).await;
    let index = cluster.leader().await;
    let (leader, follower) = (cluster.node(index), cluster.node((index + 1) % 3));
    let hung = follower.raft().id().clone();
    let lock = lock_state(follower);
    leader.propose(&Command::Add).await.expect("a quorum replicates");
    make_leader(&cluster, (index + 1) % 3).await;
    wait_until("the next leader has the cause", async || {
        let is_replaced = leader.raft().current_metrics().leader.as_ref().is_some_and(|it| it.id != hung);
        let audit = http(leader, "GET /v1/agent/autopilot/events?audit", b"").await.1;
        is_replaced && text(&audit).contains("stepped-down")
    })
    .await;
    drop(lock);
    cluster.shutdown().await;
}

#[test]
fn leader_with_blocked_runtime_serves_probes_and_steps_down() {
    let runtime = || {
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a runtime")
    };
    let test = runtime();
    let application = runtime();
    let mut cluster = test.block_on(start(3, counter));
    // A node runs the application's tasks on the runtime that started it.
    application.block_on(cluster.restart(2));
    let node = cluster.node(2);
    test.block_on(async {
        make_leader(&cluster, 2).await;
        let (_release, released) = mpsc::channel::<()>();
        application.spawn(async move { released.recv() });
        assert_eq!(cluster.node(0).propose(&Command::Add).await, Ok(1));
        wait_until("the leader steps down", async || !node.is_leader()).await;
        assert_eq!(http(node, "GET /readyz", b"").await.0, 503);
        assert_eq!(http(node, "GET /v1/agent/members", b"").await.0, 200);
        wait_for_note(cluster.node(0), "application-stalled", "runtime is blocked").await;
    });

    // A server ends with its application's runtime.
    drop(application);
    test.block_on(node.stopping());
    test.block_on(cluster.shutdown());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_server_stays_ready() {
    let cluster = start(1, counter).await;
    assert_eq!(cluster.node(0).propose(&Command::Add).await, Ok(1));
    tokio::time::sleep(Duration::from_secs(7)).await;
    assert_eq!(http(cluster.node(0), "GET /readyz", b"").await.0, 200);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn missing_apply_fails_only_the_proposal() {
    #[derive(Serialize, Deserialize)]
    struct Empty(u8);

    impl Replicated for Empty {
        type Command = u8;
        type Response = ();
    }

    let cluster = start(1, || Node::builder("empty", Empty(7))).await;
    assert_error(cluster.node(0).propose(&1).await, "must implement `apply`");
    assert_eq!(cluster.node(0).read(|state| state.0).await, Ok(7));
    cluster.shutdown().await;
}
