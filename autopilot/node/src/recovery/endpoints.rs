//! `/v1/operator/raft/recover`: recovers from quorum loss by sending a step to each surviving server.
//!
//! The survivor with the most complete log (the source) bootstraps the new cluster, and the others copy its snapshot.

use std::sync::Arc;
use std::time::Duration;

use autopilot_operator::http::{ApiError, Call, Endpoint, Permission, Place, Reply, Routes};
use axum::http::Method;
use futures_util::future::join_all;
use raft::{Configuration, EntryId, RepairError, ServerAddress, ServerId};
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::plan::{self, Plan};
use super::report::{self, Report};
use crate::membership::Membership;
use crate::peer_client::Peer;
use crate::repair::events::{Events, Repair};
use crate::repair::old_data;
use crate::repair::rebuild::Rebuilder;
use crate::repair::transfer::{self, SnapshotKind};

const PATH: &str = "/v1/operator/raft/recover";
/// How long a step waits for a busy server, and the recovery for the first leader.
const TIMEOUT: Duration = Duration::from_secs(15);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// An instruction to one survivor, which is valid only while its log ends at `expected`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Step {
    id: ServerId,
    expected: EntryId,
    by: String,
    action: Action,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
enum Action {
    /// Start a new cluster with these members. Its serde name means "to found".
    #[serde(rename = "Found")]
    Bootstrap(Configuration),
    /// Copy the state of the source, and join its cluster.
    Join {
        source: ServerId,
        address: ServerAddress,
        /// Whether this server is in the new cluster's first configuration. That cluster has no leader yet, so the
        /// source sends its stored snapshot instead of its current state.
        #[serde(rename = "is_founder")]
        is_initial_member: bool,
    },
}

pub(crate) struct Recoverer {
    /// This server's id, settings, Raft handle and clients for its peers.
    membership: Arc<Membership>,
    /// Replaces this server's state if it has diverged from the other replicas.
    rebuilder: Arc<Rebuilder>,
    events: Events,
    /// Held while this server coordinates a recovery.
    running: Mutex<()>,
    /// Held while this server executes a step.
    stepping: Mutex<()>,
}

/// Returns the routes. There is no leader, so the receiving server (`Place::Local`) handles each request (`Call`).
pub(crate) fn all(membership: Arc<Membership>, rebuilder: Arc<Rebuilder>, events: Events) -> Vec<Endpoint> {
    let recoverer =
        Recoverer { membership, rebuilder, events, running: Mutex::default(), stepping: Mutex::default() };
    let show =
        async |it: Arc<Recoverer>, call: Arc<Call>| Ok(Reply::json(&call, &it.plan(&call).await?.summary));
    let report =
        async |it: Arc<Recoverer>, call: Arc<Call>| Ok(Reply::json(&call, &report::own(&it.membership)));
    Routes::new(Arc::new(recoverer))
        .route(Method::GET, PATH, Place::Local, Permission::Operate, show)
        .route(Method::POST, PATH, Place::Local, Permission::Operate, |it: Arc<Recoverer>, call| {
            detached(it.recover(call))
        })
        .route(Method::GET, report::PATH, Place::Local, Permission::Server, report)
        .route(Method::PUT, report::PATH, Place::Local, Permission::Server, |it: Arc<Recoverer>, call| {
            detached(it.serve_step(call))
        })
        .finish()
}

/// A client that disconnects must not interrupt the work.
async fn detached(
    work: impl Future<Output = Result<Reply, ApiError>> + Send + 'static,
) -> Result<Reply, ApiError> {
    tokio::spawn(work).await.map_err(|error| ApiError::OutcomeUnknown(error.to_string()))?
}

fn refused(reason: &str) -> ApiError {
    ApiError::Conflict(format!("nothing was changed: {reason}"))
}

impl Recoverer {
    /// Plans a recovery from each server's `Report` on its log and leader. The parameter `lost` names the servers that
    /// the operator declares lost.
    async fn plan(&self, call: &Call) -> Result<Plan, ApiError> {
        let declared_lost: Vec<&str> = call.params.all("lost").collect();
        plan::decide(&self.membership.id, &report::collect(&self.membership).await, &declared_lost)
            .map_err(|reason| refused(&reason))
    }

    async fn recover(self: Arc<Self>, call: Arc<Call>) -> Result<Reply, ApiError> {
        let by = call.actor()?.to_string();
        let confirmed = call.params.get("plan").ok_or_else(|| {
            ApiError::BadRequest(format!("Missing plan: confirm with the ID from GET {PATH}"))
        })?;
        let _running = self
            .running
            .try_lock()
            .map_err(|_| ApiError::Busy("a recovery is running; nothing was changed".to_owned()))?;
        let plan = self.plan(&call).await?;
        if plan.summary.id != confirmed {
            return Err(refused("the plan is no longer the confirmed one; review it again"));
        }
        let result = self.membership.stopping.run_until_cancelled(self.run(&plan, &by)).await;
        result.unwrap_or_else(|| Err("this server is stopping".to_owned())).map_err(|error| {
            ApiError::OutcomeUnknown(format!("the recovery is incomplete, and changes may have been made: {error}; repeat it, which is safe"))
        })?;
        Ok(Reply::json(&call, &plan.summary))
    }

    /// Executes a plan. `forced` is the configuration to force on the source, or `None` if the source has already been
    /// recovered. `by` names the operator for the audit log.
    async fn run(&self, Plan { source, forced, joining, .. }: &Plan, by: &str) -> Result<(), String> {
        if let Some(configuration) = forced {
            self.send_step(source, by, Action::Bootstrap(configuration.clone())).await?;
        }
        let join = Action::Join {
            source: source.id.clone(),
            address: source.address.clone(),
            is_initial_member: forced.is_some(),
        };
        join_all(joining.iter().map(|survivor| self.send_step(survivor, by, join.clone())))
            .await
            .into_iter()
            .collect::<Result<(), _>>()?;
        let deadline = Instant::now() + TIMEOUT;
        while Instant::now() < deadline {
            let response = report::fetch(&self.membership, &source.id, Some(&source.address)).await;
            if response.report().is_some_and(|report| report.leader.is_some()) {
                return Ok(());
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        Err("the survivors have not elected a leader yet".to_owned())
    }

    fn peer(&self, id: &ServerId, address: &ServerAddress) -> Result<Peer, String> {
        report::peer(&self.membership, id, Some(address))
            .ok_or_else(|| format!("the HTTP address of {id} is unknown"))
    }

    async fn send_step(&self, survivor: &Report, by: &str, action: Action) -> Result<(), String> {
        let step = Step { id: survivor.id.clone(), expected: survivor.last, by: by.to_owned(), action };
        let result = if survivor.id == self.membership.id {
            self.take_step(step).await
        } else {
            let peer = self.peer(&survivor.id, &survivor.address)?;
            self.membership.peers.call::<bool>(None, &peer, Method::PUT, report::PATH, &step).await.map(drop)
        };
        result.map_err(|error| format!("{}: {error}", self.membership.name(&survivor.id)))
    }

    async fn serve_step(self: Arc<Self>, call: Arc<Call>) -> Result<Reply, ApiError> {
        let step = serde_json::from_slice(&call.body)
            .map_err(|error| ApiError::BadRequest(format!("Failed to parse the step: {error}")))?;
        self.take_step(step).await.map_err(ApiError::Failed)?;
        Ok(Reply::json(&call, &true))
    }

    async fn take_step(&self, Step { id, expected, by, action }: Step) -> Result<(), String> {
        let Membership { raft, peers, config, id: own, .. } = &*self.membership;
        let _stepping = self.stepping.try_lock().map_err(|_| "it is still taking a step of a recovery")?;
        if id != *own || raft.current_metrics().leader.is_some() {
            return Err("it is not the leaderless server of the plan".to_owned());
        }
        // The snapshot also lets a durable state machine return to this state after a crash.
        let saved_state = old_data::save_state(&self.membership).await;
        let deadline = Instant::now() + TIMEOUT;
        let text = loop {
            let (result, text) = match &action {
                Action::Bootstrap(members) => {
                    let names: Vec<_> =
                        members.servers().iter().map(|server| self.membership.name(&server.id)).collect();
                    let text = format!(
                        "its log up to index {} is kept, and the members are now {}",
                        expected.index,
                        names.join(", ")
                    );
                    (raft.recover(expected, members.clone()).await, text)
                }
                Action::Join { source, address, is_initial_member } => {
                    let kind = if *is_initial_member { SnapshotKind::Stored } else { SnapshotKind::Current };
                    let (meta, state) =
                        transfer::fetch(peers, None, &self.peer(source, address)?, kind, &config.data_dir)
                            .await?;
                    let text = format!("it took the recovered state of {}", self.membership.name(source));
                    (raft.join_recovered(expected, meta, state, *is_initial_member).await, text)
                }
            };
            match result {
                Err(RepairError::Busy) if Instant::now() < deadline => tokio::time::sleep(RETRY_PAUSE).await,
                result => break result.map(|()| text).map_err(|error| error.to_string())?,
            }
        };
        // If this server was excluded from serving because its state had diverged, that no longer applies.
        self.rebuilder.clear_quarantine().await;
        self.events.report_as(Repair::Recovered, &by, &format!("{text}; {saved_state}"));
        Ok(())
    }
}
