//! `/v1/operator/raft/recover`: recovers from quorum loss by sending a step to each surviving server.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use autopilot_operator::api::repair::RecoveryPlan;
use autopilot_operator::http::{ApiError, Call, Endpoint, Permission, Place, Reply, Routes};
use axum::http::Method;
use futures_util::future::join_all;
use raft::internals::Repairs;
use raft::internals::repair::plan::{self, Action, Plan, Report};
use raft::internals::repair::{Failure, PATIENCE_MAX};
use raft::{EntryId, History, RepairError, ServerAddress, ServerId};
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, MutexGuard};
use tokio::time::Instant;

use super::introduction::Introduction;
use super::other_sides::OtherSides;
use super::{meeting, report, set_aside, summary, survivors};
use crate::cluster::doubts;
use crate::cluster::peer_client::{Peer, cluster_of};
use crate::cluster::replica::Replica;
use crate::cluster::status;
use crate::maintenance::backup::archive;
use crate::maintenance::repair::download::Download;
use crate::maintenance::repair::events::{Events, Repair};
use crate::maintenance::repair::handle::{Repairer, Request};
use crate::maintenance::repair::old_state;
use crate::maintenance::repair::transfer::SnapshotKind;

const PATH: &str = "/v1/operator/raft/recover";
/// How long a step waits for a busy server, and the recovery for the first leader.
pub(super) const TIMEOUT: Duration = Duration::from_secs(15);
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// An instruction to one survivor, which is valid only while its log ends at `expected`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Step {
    pub(super) id: ServerId,
    pub(super) expected: EntryId,
    pub(super) by: String,
    pub(super) action: Action,
}

pub(crate) struct Recoverer {
    pub(super) replica: Arc<Replica>,
    pub(super) repairer: Repairer,
    pub(super) events: Events,
    pub(super) other_sides: Arc<OtherSides>,
    /// Held while this server coordinates a recovery, or changes or chooses a side.
    running: Mutex<()>,
    /// Held while this server executes a step.
    stepping: Mutex<()>,
    /// The history and the last entry that were last set aside, and where.
    saved: Mutex<Option<((History, EntryId), PathBuf)>>,
}

/// There is no leader, so the receiving server handles each request.
pub(crate) fn all(recoverer: &Arc<Recoverer>) -> Vec<Endpoint> {
    let show = async |it: Arc<Recoverer>, call: Arc<Call>| Ok(Reply::json(&call, &it.plan(&call).await?.1));
    let report =
        async |it: Arc<Recoverer>, call: Arc<Call>| Ok(Reply::json(&call, &report::own(&it.replica)));
    Routes::new(Arc::clone(recoverer))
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
pub(super) async fn detached(
    work: impl Future<Output = Result<Reply, ApiError>> + Send + 'static,
) -> Result<Reply, ApiError> {
    tokio::spawn(work).await.map_err(|error| ApiError::OutcomeUnknown(error.to_string()))?
}

pub(super) fn refused(reason: &str) -> ApiError {
    ApiError::Conflict(format!("nothing was changed: {reason}"))
}

impl Recoverer {
    pub(crate) fn new(
        replica: Arc<Replica>,
        repairer: Repairer,
        events: Events,
        other_sides: Arc<OtherSides>,
    ) -> Arc<Self> {
        Arc::new(Self {
            saved: Mutex::default(),
            replica,
            repairer,
            events,
            other_sides,
            running: Mutex::default(),
            stepping: Mutex::default(),
        })
    }

    pub(super) async fn ask_all(&self, peers: Vec<Peer>) -> Vec<(Peer, Introduction)> {
        let calls =
            peers.into_iter().map(async |peer| meeting::ask(&self.replica, &peer).await.map(|it| (peer, it)));
        join_all(calls).await.into_iter().flatten().collect()
    }

    pub(super) fn begin(&self) -> Result<MutexGuard<'_, ()>, ApiError> {
        self.running
            .try_lock()
            .map_err(|_| ApiError::Busy("a recovery is running; nothing was changed".to_owned()))
    }

    /// The parameter `lost` names the servers that the operator declares lost.
    async fn plan(&self, call: &Call) -> Result<(Plan, RecoveryPlan), ApiError> {
        let declared_lost: Vec<&str> = call.params.all("lost").collect();
        let responses = survivors::collect(&self.replica).await;
        let plan = plan::decide(&self.replica.cluster.id, &responses, &declared_lost);
        let choice = self.replica.explain_choice().filter(|_| !plan.as_ref().is_ok_and(|plan| plan.resumes));
        if let Some(choice) = &choice
            && self.ask_all(self.other_sides.peers()).await.iter().any(|(_, it)| it.serves())
        {
            return Err(refused(&format!(
                "a recovery would add a third side; {}",
                choice.trim_end_matches(status::REPEAT)
            )));
        }
        let plan = plan.map_err(|reason| refused(&reason))?;
        let mut summary = summary::of(&plan, &responses);
        // If the source is of another cluster, that is the side that this server has met.
        if choice.is_some() && plan.source.configuration.cluster() == cluster_of(&self.replica.raft) {
            summary.warnings.push(
                "This server has met another side of its cluster, whose own writes will be missing."
                    .to_owned(),
            );
        }
        Ok((plan, summary))
    }

    async fn recover(self: Arc<Self>, call: Arc<Call>) -> Result<Reply, ApiError> {
        let by = call.actor()?.to_string();
        let confirmed = call.params.get("plan").ok_or_else(|| {
            ApiError::BadRequest(format!("Missing plan: confirm with the ID from GET {PATH}"))
        })?;
        let _running = self.begin()?;
        let (plan, summary) = self.plan(&call).await?;
        if summary.id != confirmed {
            return Err(refused("the plan is no longer the confirmed one; review it again"));
        }
        let result = self.replica.stopping.run_until_cancelled(self.run(&plan, &by)).await;
        result.unwrap_or_else(|| Err("this server is stopping".to_owned())).map_err(|error| {
            ApiError::OutcomeUnknown(format!("the recovery is incomplete, and changes may have been made: {error}; repeat it, which is safe"))
        })?;
        Ok(Reply::json(&call, &summary))
    }

    /// `by` names the operator for the audit log.
    async fn run(&self, plan @ Plan { source, .. }: &Plan, by: &str) -> Result<(), String> {
        for stage in plan.stages() {
            let steps = stage.into_iter().map(|(survivor, action)| self.send_step(survivor, by, action));
            join_all(steps).await.into_iter().collect::<Result<(), _>>()?;
        }
        let deadline = Instant::now() + TIMEOUT;
        while Instant::now() < deadline {
            let response = report::fetch(&self.replica, &source.id, Some(&source.address)).await;
            if response.report().is_some_and(|report| report.leader.is_some()) {
                return Ok(());
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        Err("the survivors have not elected a leader yet".to_owned())
    }

    fn peer(&self, id: &ServerId, address: &ServerAddress) -> Result<Peer, String> {
        report::peer(&self.replica, id, Some(address))
            .ok_or_else(|| format!("the HTTP address of {id} is unknown"))
    }

    async fn send_step(&self, survivor: &Report, by: &str, action: Action) -> Result<(), String> {
        let step = Step { id: survivor.id.clone(), expected: survivor.last, by: by.to_owned(), action };
        let result = if survivor.id == self.replica.cluster.id {
            self.take_step(step).await.map_err(|failure| failure.text)
        } else {
            let peer = self.peer(&survivor.id, &survivor.address)?;
            self.replica
                .cluster
                .peers
                .call::<bool>(None, &peer, Method::PUT, report::PATH, &step)
                .await
                .map(drop)
        };
        result.map_err(|error| format!("{}: {error}", self.replica.cluster.name(&survivor.id)))
    }

    async fn serve_step(self: Arc<Self>, call: Arc<Call>) -> Result<Reply, ApiError> {
        let step = serde_json::from_slice(&call.body)
            .map_err(|error| ApiError::BadRequest(format!("Failed to parse the step: {error}")))?;
        self.take_step(step).await.map_err(|failure| ApiError::Failed(failure.text))?;
        Ok(Reply::json(&call, &true))
    }

    pub(super) async fn take_step(&self, Step { id, expected, by, action }: Step) -> Result<(), Failure> {
        let replica = &*self.replica;
        let _stepping = self.stepping.try_lock().map_err(|_| "it is still taking a step of a recovery")?;
        if id != replica.cluster.id || replica.raft.side().await?.has_leader {
            return Err("it is not the leaderless server of the plan".into());
        }
        let text = match &action {
            Action::Bootstrap(members) => {
                self.prepare_bootstrap().await?;
                let names: Vec<_> =
                    members.servers().iter().map(|server| replica.cluster.name(&server.id)).collect();
                format!(
                    "its log up to index {} is kept, and the members are now {}",
                    expected.index,
                    names.join(", ")
                )
            }
            Action::Join { source, address, .. } => {
                let saved_state = self.save_before_join(&self.peer(source, address)?).await?;
                format!("it took the recovered state of {}; {saved_state}", replica.cluster.name(source))
            }
        };
        let deadline = Instant::now() + TIMEOUT;
        loop {
            match self.attempt(expected, &action).await? {
                Err(RepairError::Busy) if Instant::now() < deadline => tokio::time::sleep(RETRY_PAUSE).await,
                result => break result?,
            }
        }
        self.repairer.send(Request::Recovered).await;
        self.events.report_as(Repair::Recovered, &by, &text);
        Ok(())
    }

    /// Says where the old data is. Entries that the source lacks may exist nowhere else, so they must be kept.
    async fn save_before_join(&self, source: &Peer) -> Result<String, Failure> {
        let source = meeting::ask(&self.replica, source).await.ok_or("the source does not respond")?;
        let _alone = self.replica.progress.results.decide_alone();
        if !self.replica.raft.side().await?.may_have_unique_writes(&source.side) {
            return Ok(old_state::save(&self.replica).await);
        }
        Ok(format!("its old data is in {}", self.set_data_aside().await?.display()))
    }

    /// A repeated attempt reuses its copy, because the first may have failed for lack of space.
    pub(super) async fn set_data_aside(&self) -> Result<PathBuf, Failure> {
        let mut saved = self.saved.lock().await;
        let data = (self.replica.raft.side().await?.history, self.replica.raft.current_metrics().last);
        let path = match saved.take() {
            Some((same, path)) if same == data && path.exists() => path,
            _ => set_aside::save(&self.replica).await?,
        };
        *saved = Some((data, path.clone()));
        *self.other_sides.set_aside.lock() = Some(path.clone());
        Ok(path)
    }

    /// Checks that the recovered snapshot fits, because a failure to store it stops the server.
    async fn prepare_bootstrap(&self) -> Result<(), Failure> {
        let Replica { application, budget, raft, .. } = &*self.replica;
        // Without a quorum, no tentative result would ever be confirmed.
        let _alone = self.replica.progress.results.decide_alone();
        doubts::check_not_waiting(&self.replica).await?;
        // A state machine on disk needs a snapshot to return to after a crash. One also makes the estimate exact.
        let is_in_memory = application.is_typed_in_memory() || application.is_builtin_kv_store();
        if budget.make_room_for_own().await.is_err() || !is_in_memory {
            archive::take_snapshot(raft).await?;
        }
        Ok(budget.make_room_for_own().await?)
    }

    async fn attempt(&self, expected: EntryId, action: &Action) -> Result<Result<(), RepairError>, Failure> {
        let Replica { raft, budget, .. } = &*self.replica;
        let peers = &self.replica.cluster.peers;
        match action {
            Action::Bootstrap(members) => {
                let _alone = self.replica.progress.decide_alone();
                Ok(Repairs(raft).recover(expected, members.clone()).await)
            }
            Action::Join { source, address, is_initial_member } => {
                let kind = if *is_initial_member { SnapshotKind::Stored } else { SnapshotKind::Current };
                // There is no other source to turn to.
                let download = Download {
                    budget: Arc::clone(budget),
                    peers: peers.clone(),
                    cluster: None,
                    from: self.peer(source, address)?,
                    patience: PATIENCE_MAX / 8,
                };
                let store = async |meta, state| {
                    Ok(Repairs(raft).join_recovered(expected, meta, state, *is_initial_member).await)
                };
                download.run(kind, store).await
            }
        }
    }
}
