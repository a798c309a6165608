//! The job queue example, and its upgrade to a second version, which raises the format.

#[path = "../../examples/jobs.rs"]
#[allow(dead_code, reason = "the example's `main` is unused here")]
mod v1;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use autopilot_node::{Builder, Context, Error, Node, Replicated};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use v1::{Lease, Outcome};

use crate::{PROPOSAL_DEADLINE, assert_conflict, http, start, start_with_elections, wait_until};

/// Format 2 adds priorities, counts attempts, and leases the newest job among those of the highest priority.
#[derive(Default, Serialize, Deserialize)]
struct Queue {
    jobs: BTreeMap<u64, Job>,
}

#[derive(Serialize, Deserialize)]
struct Job {
    payload: String,
    lease: Option<Lease>,
    #[serde(default)]
    priority: u8,
    #[serde(default)]
    attempts: u32,
}

#[derive(Serialize, Deserialize)]
enum Command {
    Enqueue {
        payload: String,
        #[serde(default)]
        priority: u8,
    },
    Claim {
        lease_ms: u32,
    },
    Expire,
}

impl Replicated for Queue {
    type Command = Command;
    type Response = Outcome;

    fn apply_with(&mut self, command: Command, context: &Context) -> Outcome {
        let index = context.index.get();
        match command {
            Command::Enqueue { payload, priority } => {
                self.jobs.insert(index, Job { payload, lease: None, priority, attempts: 0 });
                Outcome::Enqueued { id: index }
            }
            Command::Claim { lease_ms } => {
                let mut free = self.jobs.iter_mut().filter(|(_, job)| job.lease.is_none());
                let next =
                    if context.format >= 2 { free.max_by_key(|(_, job)| job.priority) } else { free.next() };
                let Some((&id, job)) = next else { return Outcome::Empty };
                job.attempts += u32::from(context.format >= 2);
                job.lease = Some(Lease {
                    token: index,
                    until: context.time + Duration::from_millis(lease_ms.into()),
                });
                Outcome::Claimed { id, token: index, payload: job.payload.clone() }
            }
            Command::Expire => {
                for job in self.jobs.values_mut() {
                    job.lease.take_if(|lease| lease.until <= context.time);
                }
                Outcome::Done
            }
        }
    }

    fn required_format(command: &Command) -> u32 {
        if matches!(command, Command::Enqueue { priority: 1.., .. }) { 2 } else { 1 }
    }
}

fn v2_builder() -> Builder<Queue> {
    Node::builder("jobs", Queue::default()).version("2.0.0").format(2).leader_task(async |node| {
        loop {
            tokio::time::sleep(Duration::from_millis(500)).await;
            node.propose(&Command::Expire).await?;
        }
    })
}

fn enqueue(priority: u8) -> Command {
    Command::Enqueue { payload: "second".to_owned(), priority }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn job_is_leased_expires_and_is_completed() {
    let cluster = start(2, v1::builder).await;
    let call = |server: usize, request: String, body: &'static [u8]| {
        let node = cluster.node(server).clone();
        async move { serde_json::from_slice::<Value>(&http(&node, &request, body).await.1).expect("JSON") }
    };
    let claim = |lease_ms: u32, wait_ms: u32| {
        call(1, format!("POST /claims?lease_ms={lease_ms}&wait_ms={wait_ms}"), b"")
    };
    assert_eq!(claim(1, 10).await, json!("Empty"));
    let poll = tokio::spawn(claim(1, 60_000));
    let id = call(0, "POST /jobs".to_owned(), b"resize").await["Enqueued"]["id"].clone();
    let expired = poll.await.expect("the poll finishes");
    let current = claim(600_000, 60_000).await;
    for (lease, outcome) in [(expired, "NotLeased"), (current, "Done")] {
        let lease = &lease["Claimed"];
        assert_eq!((&lease["id"], &lease["payload"]), (&id, &json!("resize")));
        assert_eq!(call(0, format!("DELETE /jobs/{id}?token={}", lease["token"]), b"").await, json!(outcome));
    }
    cluster.shutdown().await;
}

#[derive(Clone)]
enum Server {
    V1(Node<v1::Queue>),
    V2(Node<Queue>),
}

impl Server {
    /// Adds a job and leases one, and returns the id of the new job.
    async fn write(&self) -> Result<u64, Error> {
        let (added, _) = match self {
            Self::V1(node) => (
                node.propose(&v1::Command::Enqueue { payload: "first".to_owned() }).await?,
                node.propose(&v1::Command::Claim { lease_ms: 50 }).await,
            ),
            Self::V2(node) => {
                (node.propose(&enqueue(0)).await?, node.propose(&Command::Claim { lease_ms: 50 }).await)
            }
        };
        let Outcome::Enqueued { id } = added else { panic!("{added:?}") };
        Ok(id)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn queue_upgrades_under_writes_with_a_crash() {
    let mut cluster = start_with_elections(3, v1::builder).await;
    let servers = Arc::new(Mutex::new(cluster.running().cloned().map(Server::V1).collect::<Vec<_>>()));
    let acknowledged = Arc::new(Mutex::new(vec![Vec::new(); 3]));
    let is_done = Arc::new(AtomicBool::new(false));
    let writers = [0, 1, 2].map(|index| {
        let (servers, acknowledged, is_done) =
            (Arc::clone(&servers), Arc::clone(&acknowledged), Arc::clone(&is_done));
        tokio::spawn(async move {
            while !is_done.load(Ordering::SeqCst) {
                let server = servers.lock()[index].clone();
                let started = Instant::now();
                match server.write().await {
                    Ok(id) => acknowledged.lock()[index].push(id),
                    Err(_) if started.elapsed() >= PROPOSAL_DEADLINE => {}
                    Err(error) => {
                        assert!(error.to_string().contains("this server has stopped"), "n{index}: {error}");
                    }
                }
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        })
    });
    let writes_through_every_server = async || {
        let before: Vec<usize> = acknowledged.lock().iter().map(Vec::len).collect();
        let has_more = |(ids, before): (&Vec<u64>, &usize)| ids.len() >= before + 5;
        wait_until("every server writes", async || acknowledged.lock().iter().zip(&before).all(has_more))
            .await;
    };

    for index in 0..3 {
        writes_through_every_server().await;
        if index == 1 {
            // It replays the commands of format 1 with the second version.
            cluster.crash(index).await;
            assert_conflict(&cluster.node_as::<Queue>(0).propose(&enqueue(9)).await);
        }
        cluster.upgrade(index, v2_builder).await;
        servers.lock()[index] = Server::V2(cluster.node_as(index).clone());
    }
    let node = cluster.node_as::<Queue>(1);
    wait_until("format 2 is in force", async || node.format() == 2).await;
    writes_through_every_server().await;
    is_done.store(true, Ordering::SeqCst);
    for writer in writers {
        writer.await.expect("only a stopped server fails a write");
    }
    let Ok(Outcome::Enqueued { id: urgent }) = node.propose(&enqueue(9)).await else { panic!("format 2") };
    node.propose(&enqueue(0)).await.expect("a write");
    let claimed = node.propose(&Command::Claim { lease_ms: 600_000 }).await;
    assert!(matches!(claimed, Ok(Outcome::Claimed { id, .. }) if id == urgent), "{claimed:?}");

    cluster.assert_replicas_agree().await;
    let acknowledged: BTreeSet<u64> = acknowledged.lock().concat().into_iter().collect();
    assert_eq!(node.read(|queue| acknowledged.iter().all(|id| queue.jobs.contains_key(id))).await, Ok(true));
    cluster.shutdown().await;
}
