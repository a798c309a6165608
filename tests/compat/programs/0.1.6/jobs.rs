//! A job queue with leases. It takes the flags of `autopilot agent`, and every route works on any server.
//!
//! * `POST /jobs` adds the body as a job.
//! * `POST /claims?lease_ms=N&wait_ms=N` waits for a job and leases it. When the lease ends, the job is free again.
//! * `DELETE /jobs/ID?token=N` completes a job with the token of its lease.

#![allow(missing_docs, unreachable_pub, clippy::disallowed_methods, reason = "a test includes this file")]

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::{Duration, SystemTime};

use autopilot_node::axum::extract::{Path, Query, State};
use autopilot_node::axum::routing::{delete, post};
use autopilot_node::axum::{Json, Router};
use autopilot_node::{Builder, Context, Error, Node, Replicated};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout_at};

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Queue {
    pub jobs: BTreeMap<u64, Job>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Job {
    pub payload: String,
    pub lease: Option<Lease>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Lease {
    pub token: u64,
    pub until: SystemTime,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Command {
    Enqueue { payload: String },
    Claim { lease_ms: u32 },
    Complete { id: u64, token: u64 },
    Expire,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    Enqueued { id: u64 },
    Claimed { id: u64, token: u64, payload: String },
    Done,
    Empty,
    NotLeased,
}

impl Replicated for Queue {
    type Command = Command;
    type Response = Outcome;

    // Ids and times come from the context, so they are the same on every server.
    fn apply_with(&mut self, command: Command, context: &Context) -> Outcome {
        let index = context.index.get();
        match command {
            Command::Enqueue { payload } => {
                self.jobs.insert(index, Job { payload, lease: None });
                Outcome::Enqueued { id: index }
            }
            Command::Claim { lease_ms } => match self.jobs.iter_mut().find(|(_, job)| job.lease.is_none()) {
                Some((&id, job)) => {
                    let until = context.time + Duration::from_millis(lease_ms.into());
                    job.lease = Some(Lease { token: index, until });
                    Outcome::Claimed { id, token: index, payload: job.payload.clone() }
                }
                None => Outcome::Empty,
            },
            Command::Complete { id, token } => match self.jobs.get(&id).and_then(|job| job.lease.as_ref()) {
                Some(lease) if lease.token == token => {
                    self.jobs.remove(&id);
                    Outcome::Done
                }
                _ => Outcome::NotLeased,
            },
            Command::Expire => {
                for job in self.jobs.values_mut() {
                    job.lease.take_if(|lease| lease.until <= context.time);
                }
                Outcome::Done
            }
        }
    }
}

/// Runs on the leader only.
async fn expire_leases(node: Node<Queue>) -> Result<(), Error> {
    loop {
        sleep(Duration::from_millis(100)).await;
        let has_ended = |job: &Job| job.lease.as_ref().is_some_and(|lease| lease.until <= SystemTime::now());
        if node.try_read_stale(|queue| queue.jobs.values().any(has_ended))? {
            node.propose(&Command::Expire).await?;
        }
    }
}

type Reply = Result<Json<Outcome>, Error>;

#[derive(Deserialize)]
struct Claim {
    lease_ms: u32,
    wait_ms: u32,
}

#[derive(Deserialize)]
struct Token {
    token: u64,
}

async fn enqueue(State(node): State<Node<Queue>>, payload: String) -> Reply {
    node.propose(&Command::Enqueue { payload }).await.map(Json)
}

async fn claim(State(node): State<Node<Queue>>, Query(Claim { lease_ms, wait_ms }): Query<Claim>) -> Reply {
    let deadline = Instant::now() + Duration::from_millis(wait_ms.into());
    let has_free_job = |queue: &Queue| queue.jobs.values().any(|job| job.lease.is_none()).then_some(());
    loop {
        let outcome = node.propose(&Command::Claim { lease_ms }).await?;
        if outcome != Outcome::Empty {
            return Ok(Json(outcome));
        }
        let Ok(waited) = timeout_at(deadline, node.wait_for(has_free_job)).await else {
            return Ok(Json(outcome));
        };
        waited?;
    }
}

async fn complete(State(node): State<Node<Queue>>, Path(id): Path<u64>, Query(lease): Query<Token>) -> Reply {
    node.propose(&Command::Complete { id, token: lease.token }).await.map(Json)
}

pub fn builder() -> Builder<Queue> {
    let routes = Router::new()
        .route("/jobs", post(enqueue))
        .route("/jobs/{id}", delete(complete))
        .route("/claims", post(claim));
    // `format` versions the commands and the behaviour of `apply`. Increment it in a release that changes either.
    let builder = Node::builder("jobs", Queue::default()).version("1.0.0").format(1);
    builder.leader_task(expire_leases).routes(|node| routes.with_state(node))
}

fn main() -> ExitCode {
    builder().main()
}
