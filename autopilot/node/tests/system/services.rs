//! The building blocks of a service: a command's `Context`, waiting for a state, tasks that run only on the leader,
//! HTTP routes, and the determinism checks of `TestCluster`.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use autopilot_node::axum::Router;
use autopilot_node::axum::http::Method;
use autopilot_node::axum::routing::{get, post};
use autopilot_node::operator::http::{Permission, Place, Reply, Routes};
use autopilot_node::{Context, Node, Replicated, StartError};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;

use crate::{
    Command, Counter, assert_conflict, assert_error, counter, http, start, start_with_elections, wait_until,
    with_local_ports,
};

/// The index, term and time of each command.
#[derive(Default, Serialize, Deserialize)]
struct Contexts(Vec<(u64, u64, SystemTime)>);

impl Replicated for Contexts {
    type Command = ();
    type Response = (u64, u64, SystemTime);

    fn apply_with(&mut self, (): (), context: &Context) -> Self::Response {
        self.0.push((context.index.get(), context.term.0, context.time));
        self.0[self.0.len() - 1]
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn context_has_index_term_and_leader_time() {
    let mut cluster = start(3, || Node::builder("contexts", Contexts::default())).await;
    for server in 0..3 {
        let before = SystemTime::now() - Duration::from_millis(1);
        let ((index, term, time), returned) =
            cluster.node(server).propose_with_index(&()).await.expect("a write");
        assert!(index == returned.get() && term > 0 && (before..=SystemTime::now()).contains(&time));
        let other = cluster.node((server + 1) % 3);
        other.wait_for_index(returned).await.expect("the command is applied");
        assert_eq!(
            other.try_read_stale(|contexts| contexts.0.last().copied()).expect("a read"),
            Some((index, term, time))
        );
    }
    // Simulate a leader whose clock is behind: the time must not go backwards. The restart makes one server load the
    // time of the last command from a snapshot.
    let restarted = (cluster.leader().await + 1) % 3;
    cluster.restart(restarted).await;
    cluster.ready().await;
    // The entry's metadata: build id 1, a time of 5 ms since 1970, and the trailer's magic bytes.
    let early = [&1_u32.to_le_bytes()[..], &5_u64.to_le_bytes(), b"APt1"].concat();
    let leader = cluster.node(cluster.leader().await);
    // 0xc0 is the command `()` in MessagePack.
    leader.raft().propose_with(vec![0xc0], early.into()).await.expect("a write");
    let times =
        cluster.node(restarted).read(|contexts| (contexts.0[2].2, contexts.0[3].2)).await.expect("a read");
    assert_eq!(times.0, times.1);
    cluster.assert_replicas_agree().await;
    cluster.shutdown().await;
}

/// Concurrent commands may be packed into one log entry.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn packed_commands_have_distinct_indexes() {
    let cluster = start(3, || Node::builder("contexts", Contexts::default())).await;
    let proposals = (0..600).map(|client| cluster.node(client % 3).propose_with_index(&()));
    let mut entries = HashSet::new();
    for proposal in futures_util::future::join_all(proposals).await {
        let ((applied_index, ..), index) = proposal.expect("a write");
        assert_eq!(applied_index, index.get());
        entries.insert(index.log_index());
    }
    let is_increasing =
        |contexts: &Contexts| contexts.0.len() == 600 && contexts.0.is_sorted_by(|a, b| a.0 < b.0);
    assert_eq!(cluster.node(0).read(is_increasing).await, Ok(true));
    assert!(entries.len() < 600, "no entry is shared");
    cluster.assert_replicas_agree().await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn long_poll_ends_on_condition_or_partition() {
    let mut cluster = start_with_elections(3, counter).await;
    let leader = cluster.leader().await;
    let poll = |server: usize, count| {
        let node = cluster.node(server).clone();
        tokio::spawn(async move { node.wait_for(|counter| (counter.0 >= count).then_some(counter.0)).await })
    };
    let (second, isolated) = (poll((leader + 1) % 3, 2), poll(leader, 2));
    assert_eq!(cluster.node(leader).propose(&Command::Add).await, Ok(1));
    cluster.partition(&[leader]);
    assert_ne!(cluster.leader().await, leader);
    assert_eq!(cluster.node((leader + 2) % 3).propose(&Command::Add).await, Ok(2));
    assert_eq!(second.await.expect("the poll finishes"), Ok(2));
    assert!(isolated.await.expect("the poll finishes").is_err_and(|error| error.may_be_retried()));
    assert_eq!(cluster.node(leader).try_read_stale(|counter| counter.0).expect("a read"), 1);
    cluster.heal();
    cluster.ready().await;
    cluster.assert_replicas_agree().await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_task_is_cancelled_and_fenced_after_its_term() {
    let (started, mut starts) = mpsc::channel(16);
    let builder = move || {
        let started = started.clone();
        counter().leader_task(move |node| {
            let started = started.clone();
            async move {
                let (_running, cancelled) = tokio::sync::oneshot::channel::<()>();
                let _ = started
                    .send((node.try_read_stale(|counter| counter.0).expect("a read"), node, cancelled))
                    .await;
                std::future::pending().await
            }
        })
    };
    let cluster = start(2, builder).await;
    let (_, first, cancelled): (_, Node<Counter>, _) = starts.recv().await.expect("a task");
    assert_eq!(first.propose(&Command::Add).await, Ok(1));

    first.raft().transfer_leadership(None).await.expect("a transfer");
    assert!(cancelled.await.is_err());
    let (count, second, _) = starts.recv().await.expect("a task");
    assert!(count == 1 && second.id() != first.id());
    assert_conflict(&first.propose(&Command::Add).await);

    second.raft().transfer_leadership(None).await.expect("a transfer");
    let (_, third, _) = starts.recv().await.expect("a task");
    assert_eq!(third.id(), first.id());
    assert_conflict(&first.propose(&Command::Add).await);
    assert_eq!(third.propose(&Command::Add).await, Ok(2));
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_task_restarts_after_panic() {
    let task = async |node: Node<Counter>| {
        assert!(node.propose(&Command::Add).await? > 1, "the first run panics");
        Ok(())
    };
    let cluster = start(1, move || counter().leader_task(task)).await;
    wait_until("the task has run twice", async || {
        cluster.node(0).try_read_stale(|counter| counter.0).expect("a read") == 2
    })
    .await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn route_conflicting_with_node_path_is_rejected() {
    let directory = tempfile::tempdir().expect("a directory");
    let start_routes =
        |router: Router| with_local_ports(counter(), directory.path()).routes(|_| router).start();
    let assert_config_error = |result: Result<Node<Counter>, StartError>, path: &str| {
        assert!(matches!(result, Err(StartError::Config(_))), "{result:?}");
        assert_error(result, path);
    };
    let handler = async || "mine";
    for (router, path) in [
        (Router::new().route("/readyz", get(handler)), "/readyz"),
        (Router::new().nest("/v1", Router::new().route("/snapshot", post(handler))), "/v1/snapshot"),
        (Router::new().route("/ui", get(handler)), "/ui"),
        (Router::new().route("/v1/agent/autopilot/rounds/{file}", get(handler)), "rounds/{name}"),
    ] {
        assert_config_error(start_routes(router).await, path);
    }
    let livez = |_| {
        let handler = async |_, _| Ok(Reply::empty());
        Routes::new(Arc::new(()))
            .route(Method::GET, "/livez", Place::Local, Permission::None, handler)
            .finish()
    };
    assert_config_error(
        with_local_ports(counter(), directory.path()).endpoints(livez).start().await,
        "/livez",
    );

    let node = start_routes(Router::new().route("/{key}", get(handler)).fallback(handler))
        .await
        .expect("the node starts");
    assert_eq!(http(&node, "GET /key", b"").await, (200, b"mine".to_vec()));
    node.stop().await;
}

#[derive(Default, Serialize, Deserialize)]
struct Nondeterministic {
    workers: HashMap<u8, HashSet<u8>>,
    seconds: u64,
    order: Vec<u8>,
}

#[derive(Serialize, Deserialize)]
enum Step {
    Add,
    Pick,
    List,
    Stamp,
}

impl Replicated for Nondeterministic {
    type Command = Step;
    type Response = u8;

    fn apply(&mut self, step: Step) -> u8 {
        match step {
            Step::Add => self.workers.extend([(1, (0..20).collect()), (2, HashSet::new())]),
            Step::Pick => return self.workers.keys().next().copied().unwrap_or(0),
            Step::List => self.order = self.workers.keys().copied().collect(),
            Step::Stamp => self.seconds = SystemTime::UNIX_EPOCH.elapsed().map_or(0, |time| time.as_secs()),
        }
        0
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn test_cluster_detects_clocks_and_hash_order() {
    let checks = [
        (Step::Add, None),
        (Step::Pick, Some("another response")),
        (Step::List, Some(".order")),
        (Step::Stamp, Some(".seconds")),
    ];
    let checks = checks.map(async |(step, expected)| {
        let cluster = start(1, || Node::builder("nondeterministic", Nondeterministic::default())).await;
        for step in [Step::Add, step] {
            cluster.node(0).propose(&step).await.expect("a write");
        }
        let checked = tokio::spawn(async move { cluster.assert_replicas_agree().await }).await;
        match expected {
            Some(part) => assert_error(checked, part),
            None => checked.expect("hash maps and sets alone are deterministic"),
        }
    });
    futures_util::future::join_all(checks).await;
}

#[derive(Default, Serialize, Deserialize)]
struct Doubling(u64);

impl Replicated for Doubling {
    type Command = Command;
    type Response = u64;

    fn apply(&mut self, _: Command) -> u64 {
        self.0 += 2;
        // A server whose response differs would copy the state of the other.
        self.0 / 2
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn test_cluster_detects_disagreeing_versions() {
    let mut cluster = start(1, counter).await;
    cluster.add_with(|| Node::builder("counter", Doubling::default())).await;
    cluster.ready().await;
    cluster.node(0).propose(&Command::Add).await.expect("a write");
    assert_error(
        tokio::spawn(async move { cluster.assert_replicas_agree().await }).await,
        "n0 and n1 differ",
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_task_starts_again_after_a_restore() {
    let (started, mut starts) = mpsc::channel(16);
    let builder = move || {
        let started = started.clone();
        counter().leader_task(move |node| {
            let _ = started.try_send(node);
            std::future::pending()
        })
    };
    let cluster = start(1, builder).await;
    let before: Node<Counter> = starts.recv().await.expect("a task");
    let (_, backup) = http(&before, "GET /v1/snapshot", b"").await;
    assert_eq!(before.propose(&Command::Add).await, Ok(1));
    assert_eq!(http(&before, "PUT /v1/snapshot", &backup).await.0, 200);
    assert_conflict(&before.propose(&Command::Add).await);
    assert_eq!(starts.recv().await.expect("a task").propose(&Command::Add).await, Ok(1));
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stale_read_needs_the_state_of_a_cluster() {
    let directory = tempfile::tempdir().expect("a directory");
    let node = with_local_ports(counter(), directory.path()).start().await.expect("a start");
    assert_error(node.try_read_stale(|counter| counter.0), "does not have the cluster's state");
    super::bootstrap(&[&node]).await;
    node.propose(&Command::Add).await.expect("a write");
    assert_eq!(node.try_read_stale(|counter| counter.0), Ok(1));
    node.stop().await;
}
