//! Upgrades of an application: changed rules, changed fields and rollbacks.

use autopilot_node::testing::TestCluster;
use autopilot_node::{Builder, Context, Error, Node, Replicated, RunError};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::{
    assert_conflict, assert_error, http, make_leader, start, start_alone, start_with_elections, text,
    wait_for_note, wait_until,
};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Old {
    name: String,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct New {
    name: String,
    #[serde(default = "three")]
    retries: u8,
}

const fn three() -> u8 {
    3
}

fn old() -> Old {
    Old { name: "old".to_owned() }
}

fn new(retries: u8) -> New {
    New { name: "new".to_owned(), retries }
}

/// A list that takes at most `LIMIT` jobs.
#[derive(Debug, Serialize, Deserialize)]
struct Jobs<J, const LIMIT: usize = 1000>(Vec<J>);

impl<J: Serialize + DeserializeOwned + Send + Sync + 'static, const LIMIT: usize> Replicated
    for Jobs<J, LIMIT>
{
    type Command = J;
    type Response = usize;

    fn apply(&mut self, job: J) -> usize {
        self.0.extend((self.0.len() < LIMIT).then_some(job));
        self.0.len()
    }
}

fn jobs<J, const LIMIT: usize>() -> Builder<Jobs<J, LIMIT>>
where
    Jobs<J, LIMIT>: Replicated,
{
    Node::builder("jobs", Jobs(Vec::new()))
}

/// Records the format of each command. A command is the format that it requires.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Formats(Vec<u32>);

impl Replicated for Formats {
    type Command = u32;
    type Response = u32;

    fn apply_with(&mut self, _: u32, context: &Context) -> u32 {
        self.0.push(context.format);
        context.format
    }

    fn required_format(command: &u32) -> u32 {
        *command
    }
}

fn formats(format: u32) -> impl Fn() -> Builder<Formats> {
    move || Node::builder("formats", Formats::default()).format(format)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changed_rule_keeps_acknowledged_commands() {
    let mut cluster = start(3, jobs::<Old, 1000>).await;
    for count in 1..=5 {
        assert_eq!(cluster.node(1).propose(&old()).await, Ok(count));
    }
    // One server joins before the others are upgraded, and one afterwards.
    cluster.add_with(jobs::<Old, 2>).await;
    for index in 0..3 {
        cluster.ready().await;
        cluster.upgrade(index, jobs::<Old, 2>).await;
    }
    cluster.add_with(jobs::<Old, 2>).await;
    cluster.ready().await;
    for index in 0..5 {
        assert_eq!(cluster.node_as::<Jobs<Old, 2>>(index).read(|jobs| jobs.0.len()).await, Ok(5), "n{index}");
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replacement_after_upgrade_replays_no_old_command() {
    let mut cluster = start_with_elections(1, jobs::<Old, 1000>).await;
    for count in 1..=5 {
        assert_eq!(cluster.node(0).propose(&old()).await, Ok(count));
    }
    cluster.upgrade(0, jobs::<Old, 2>).await;
    let added = cluster.add_with(jobs::<Old, 2>).await;
    cluster.ready().await;
    assert_eq!(cluster.node_as::<Jobs<Old, 2>>(added).read(|jobs| jobs.0.len()).await, Ok(5));
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn initial_state_survives_crash_and_new_initial_value() {
    let with = |count| move || Node::builder("jobs", Jobs::<Old>(vec![old(); count]));
    let mut cluster = start_with_elections(1, with(2)).await;
    assert_eq!(cluster.node(0).propose(&old()).await, Ok(3));
    cluster.crash(0).await;
    cluster.upgrade(0, with(40)).await;
    let added = cluster.add_with(with(50)).await;
    assert_eq!(cluster.node(added).propose(&old()).await, Ok(4));
    cluster.assert_replicas_agree().await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_field_is_rejected_until_all_servers_upgrade() {
    let mut cluster = start_with_elections(3, jobs::<Old, 1000>).await;
    let mut count = 0;
    // The old servers go from a majority to one follower, and an old one leads at first.
    let first = (cluster.leader().await + 1) % 3;
    for index in [first, (first + 2) % 3] {
        cluster.upgrade(index, jobs::<New, 1000>).await;
        cluster.ready().await;
        let upgraded = cluster.node_as::<Jobs<New>>(index);
        if index != first {
            wait_until("a new server leads", async || {
                for node in cluster.running() {
                    let _ = node.raft().transfer_leadership(None).await;
                }
                upgraded.linearizable_read().await.is_ok() && !cluster.running().any(Node::is_leader)
            })
            .await;
        }
        let result = upgraded.propose(&new(0)).await;
        assert!(matches!(result, Err(Error::BadRequest(_))), "{result:?}");
        assert_error(result, "`retries`");
        assert_eq!(upgraded.propose(&new(3)).await, Ok(count + 1));
        assert_eq!(cluster.node((first + 1) % 3).propose(&old()).await, Ok(count + 2));
        count += 2;
        cluster.assert_replicas_agree().await;
    }
    cluster.upgrade((first + 1) % 3, jobs::<New, 1000>).await;
    cluster.ready().await;
    assert_eq!(cluster.node_as::<Jobs<New>>(first).propose(&new(0)).await, Ok(count + 1));
    cluster.assert_replicas_agree().await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rollback_starts_only_if_lossless() {
    let directory = tempfile::tempdir().expect("a directory");
    let start_new = || start_alone(jobs::<New, 1000>(), directory.path());
    let start_old = || start_alone(jobs::<Old, 1000>(), directory.path());
    let node = start_new().await.expect("the node starts");
    assert_eq!(node.propose(&new(3)).await, Ok(1));
    node.stop().await;
    let node = start_old().await.expect("the new field has its default");
    assert_eq!(node.propose(&old()).await, Ok(2));
    node.stop().await;

    let node = start_new().await.expect("the node starts");
    assert_eq!(node.propose(&new(0)).await, Ok(3));
    node.stop().await;
    assert_error(start_old().await, "`retries`");
    let node = start_new().await.expect("the node starts");
    assert_eq!(node.read(|jobs| jobs.0[2].clone()).await, Ok(new(0)));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn outdated_server_stops_at_unknown_field() {
    let mut cluster = start(1, jobs::<New, 1000>).await;
    let old = cluster.add_with(jobs::<Old, 1000>).await;
    cluster.add().await;
    let voters = async || cluster.node(0).raft().configuration().configuration.voters_count() >= 3;
    wait_until("the cluster has three voters", voters).await;
    cluster.ready().await;
    cluster.stop(old).await;
    assert_eq!(cluster.node(0).propose(&new(0)).await, Ok(1));
    cluster.restart(old).await;
    let stopped = cluster.node_as::<Jobs<Old>>(old);
    assert_error(stopped.ready().await, "`retries`");
    let result = stopped.run_until(std::future::pending()).await;
    assert!(matches!(result, Err(RunError::ApplicationFailed(_))), "{result:?}");
    cluster.upgrade(old, jobs::<New, 1000>).await;
    assert_eq!(cluster.node(old).read(|jobs| jobs.0.clone()).await, Ok(vec![new(0)]));
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn format_rises_once_every_member_supports_it() {
    let mut cluster = start_with_elections(3, formats(1)).await;
    assert_eq!(cluster.node(0).propose(&0).await, Ok(1));
    for index in 0..2 {
        cluster.upgrade(index, formats(2)).await;
        cluster.ready().await;
    }
    cluster.crash(2).await;
    wait_for_note(cluster.node(0), "format-pending", "n2").await;
    assert_eq!(cluster.node(0).propose(&1).await, Ok(1));
    assert_conflict(&cluster.node(0).propose(&2).await);

    cluster.upgrade(2, formats(2)).await;
    wait_until("format 2 is in force", async || cluster.node(1).format() == 2).await;
    assert_eq!(cluster.node(0).propose(&2).await, Ok(2));
    // The server that crashed has replayed its log.
    assert_eq!(cluster.node(2).read(|formats| formats.0.clone()).await, Ok(vec![1, 1, 2]));

    let late = cluster.add_with(formats(1)).await;
    let is_locked_out = async || {
        let health = cluster.node(0).health().await;
        health.is_ok_and(|health| {
            health.locked_out.iter().any(|it| it.name == format!("n{late}") && it.reason.contains("upgrade"))
        })
    };
    wait_until("the old version is locked out", is_locked_out).await;
    cluster.stop(late).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn older_format_rejects_newer_data_dir_and_backup() {
    let directory = tempfile::tempdir().expect("a directory");
    let start_format = |format| start_alone(formats(format)(), directory.path());
    let node = start_format(2).await.expect("the node starts");
    assert_eq!(node.propose(&2).await, Ok(2));
    let (_, new_backup) = http(&node, "GET /v1/snapshot", b"").await;

    let older = start(1, formats(1)).await;
    assert_eq!(older.node(0).propose(&1).await, Ok(1));
    let (status, refusal) = http(older.node(0), "PUT /v1/snapshot", &new_backup).await;
    assert!(status == 409 && text(&refusal).contains("format 2"), "{}", text(&refusal));
    let (_, old_backup) = http(older.node(0), "GET /v1/snapshot", b"").await;
    older.shutdown().await;

    assert_eq!(http(&node, "PUT /v1/snapshot", &old_backup).await.0, 200);
    assert_eq!(node.propose(&2).await, Ok(2));
    assert_eq!(node.read(|formats| formats.0.clone()).await, Ok(vec![1, 2]));
    node.stop().await;
    assert_error(start_format(1).await, "format 2");
}

/// Like [`Formats`], but every command requires format 2.
#[derive(Debug, Default, Serialize, Deserialize)]
struct OnlyFormatTwo(Vec<u32>);

impl Replicated for OnlyFormatTwo {
    type Command = u32;
    type Response = u32;

    fn apply(&mut self, _: u32) -> u32 {
        2
    }

    fn required_format(_: &u32) -> u32 {
        2
    }
}

/// Returns a cluster of two voters, and its leader. Only the follower has format 2.
async fn with_upgraded_follower() -> (TestCluster<Formats>, usize) {
    let mut cluster = start(2, formats(1)).await;
    let leader = cluster.leader().await;
    cluster.upgrade(1 - leader, || Node::builder("formats", OnlyFormatTwo::default()).format(2)).await;
    cluster.ready().await;
    make_leader(&cluster, leader).await;
    (cluster, leader)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn command_that_no_quorum_can_apply_is_refused_without_retries() {
    let (cluster, leader) = with_upgraded_follower().await;
    let error = cluster.node(leader).propose(&1).await.expect_err("a refusal");
    assert!(error.may_be_retried(), "{error}");
    // The end of the retries has another text.
    assert_error(Err::<(), _>(error), "nothing was changed: repeat it after the upgrade");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_of_the_old_build_reports_the_pending_format() {
    let (cluster, leader) = with_upgraded_follower().await;
    wait_for_note(cluster.node(leader), "format-pending", &format!("format 2: upgrade n{leader}")).await;
    cluster.shutdown().await;
}
