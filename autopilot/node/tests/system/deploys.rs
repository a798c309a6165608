//! Deploys of a state in memory without a new format: what is acknowledged stays, and an unchanged `apply` needs no operator.

use std::collections::BTreeMap;

use autopilot_node::testing::TestCluster;
use autopilot_node::{Builder, Node, Replicated};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::{http, make_leader, start, start_with_elections, text, wait_until};

const OLD: u8 = 0;
/// Rejects a name without `@`.
const STRICT: u8 = 1;
/// Responds like the old build, but does not store such a name.
const FORGETFUL: u8 = 2;
/// Only its rejections have another text.
const SAME: u8 = 3;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct User {
    number: usize,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct LimitedUser {
    number: usize,
    #[serde(default = "hundred")]
    limit: u32,
}

const fn hundred() -> u32 {
    100
}

impl From<User> for LimitedUser {
    fn from(User { number }: User) -> Self {
        Self { number, limit: hundred() }
    }
}

#[derive(Debug, Serialize, Deserialize)]
struct Users<const BUILD: u8, U = User>(BTreeMap<String, U>);

impl<const BUILD: u8, U> Replicated for Users<BUILD, U>
where
    U: From<User> + Clone + Serialize + DeserializeOwned + Send + Sync + 'static,
{
    type Command = String;
    type Response = Result<U, String>;

    fn apply(&mut self, name: String) -> Result<U, String> {
        if self.0.contains_key(&name) || (BUILD == STRICT && !name.contains('@')) {
            return Err(format!("build {BUILD} refuses {name}"));
        }
        let user = U::from(User { number: name.len() });
        if BUILD != FORGETFUL || name.contains('@') {
            self.0.insert(name, user.clone());
        }
        Ok(user)
    }
}

fn users<const BUILD: u8, U>() -> Builder<Users<BUILD, U>>
where
    Users<BUILD, U>: Replicated,
{
    Node::builder("users", Users(BTreeMap::new()))
}

type Cluster = TestCluster<Users<OLD>>;

async fn add<const BUILD: u8>(node: &Node<Users<BUILD>>, name: &str) -> bool {
    node.propose(&name.to_owned()).await.unwrap().is_ok()
}

/// Waits until the server serves a read.
async fn names<const BUILD: u8, U>(node: &Node<Users<BUILD, U>>) -> Vec<String>
where
    Users<BUILD, U>: Replicated,
{
    let mut names = None;
    wait_until("a read", async || {
        names = node.read(|users| users.0.keys().cloned().collect()).await.ok();
        names.is_some()
    })
    .await;
    names.unwrap()
}

/// The last server leads, and still runs the old build.
async fn with_strict_servers(count: usize) -> Cluster {
    let mut cluster = start_with_elections(3, users::<OLD, User>).await;
    for index in 0..count {
        cluster.upgrade(index, users::<STRICT, User>).await;
        cluster.ready().await;
    }
    make_leader(&cluster, 2).await;
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn server_that_rejects_what_a_quorum_has_accepted_serves_no_read_without_it() {
    let cluster = with_strict_servers(1).await;
    assert!(add(cluster.node(2), "ada").await);
    assert_eq!(names(cluster.node_as::<Users<STRICT>>(0)).await, ["ada"]);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_leader_does_not_acknowledge_what_a_quorum_rejects() {
    let cluster = with_strict_servers(2).await;
    assert!(!add(cluster.node(2), "ada").await);
    assert!(add(cluster.node(2), "eve@").await);
    assert_eq!(names(cluster.node(2)).await, ["eve@"]);
    let files = std::fs::read_dir(cluster.data_dir(2)).unwrap();
    assert_eq!(files.filter(|it| it.as_ref().unwrap().path().join("backup.snap").exists()).count(), 1);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_builds_that_differ_do_not_wait_for_a_dead_server() {
    let mut cluster = with_strict_servers(1).await;
    cluster.crash(1).await;
    assert!(add(cluster.node(2), "ada").await);
    let strict = cluster.node_as::<Users<STRICT>>(0);
    assert_eq!(
        strict.try_read_stale(|users| users.0.len()),
        Ok(1),
        "a quorum has it when it is acknowledged"
    );
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_field_and_other_texts_block_no_server_even_after_a_crash_of_all() {
    type New = Users<SAME, LimitedUser>;
    let mut cluster = start_with_elections(3, users::<OLD, User>).await;
    assert!(add(cluster.node(0), "ada").await);
    cluster.crash(0).await;
    cluster.upgrade(0, users::<SAME, LimitedUser>).await;
    cluster.ready().await;
    assert_eq!([add(cluster.node(1), "ada").await, add(cluster.node(1), "eve").await], [false, true]);
    wait_until("agreement", async || {
        cluster.node(1).verify().await.is_ok_and(|it| it.result.code == "agree")
    })
    .await;
    for index in 0..3 {
        cluster.crash(index).await;
    }
    for index in 0..3 {
        cluster.upgrade(index, users::<SAME, LimitedUser>).await;
    }
    for index in 0..3 {
        let node = cluster.node_as::<New>(index);
        assert_eq!(names(node).await, ["ada", "eve"]);
        assert_eq!(node.raft().current_metrics().restored_index.0, 0, "n{index} has copied a state");
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replay_to_another_result_waits_for_the_old_build_or_the_operator() {
    for is_loss_accepted in [false, true] {
        let mut cluster = start(1, users::<OLD, User>).await;
        assert!(add(cluster.node(0), "ada").await);
        cluster.crash(0).await;
        cluster.upgrade(0, users::<STRICT, User>).await;
        let node = cluster.node_as::<Users<STRICT>>(0);
        let mut advice = String::new();
        wait_until("the advice", async || {
            advice = node.try_read_stale(|_| ()).err().map(|it| it.to_string()).unwrap_or_default();
            advice.contains("accept-loss --index ")
        })
        .await;
        if is_loss_accepted {
            let index = advice.split_once("--index ").unwrap().1.split_once('`').unwrap().0;
            let request = format!("POST /v1/operator/raft/accept-loss?index={index}");
            assert_eq!(http(node, &request, b"").await.0, 200);
            assert_eq!(names(node).await, [""; 0]);
        } else {
            cluster.upgrade(0, users::<OLD, User>).await;
            assert_eq!(names(cluster.node(0)).await, ["ada"]);
        }
        cluster.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replay_to_another_result_copies_the_state_of_a_peer() {
    let mut cluster = start_with_elections(3, users::<OLD, User>).await;
    assert!(add(cluster.node(0), "ada").await);
    names(cluster.node(0)).await;
    cluster.crash(0).await;
    cluster.upgrade(0, users::<STRICT, User>).await;
    assert_eq!(names(cluster.node_as::<Users<STRICT>>(0)).await, ["ada"]);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn last_server_of_a_build_leaves_only_if_another_has_its_state() {
    for (name, may_leave) in [("ada@", true), ("ada", false)] {
        let mut cluster = start_with_elections(1, users::<OLD, User>).await;
        cluster.add_with(users::<FORGETFUL, LimitedUser>).await;
        cluster.ready().await;
        assert!(add(cluster.node(0), name).await);
        let mut response = (0, String::new());
        wait_until("a verdict", async || {
            let (status, body) = http(cluster.node(0), "PUT /v1/agent/leave", b"").await;
            response = (status, text(&body));
            status == 200 || response.1.contains("last-with-state")
        })
        .await;
        assert_eq!(response.0 == 200, may_leave, "{}", response.1);
        cluster.shutdown().await;
    }
}
