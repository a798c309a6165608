//! The handle of the task that owns the repair state.

use std::sync::Arc;
use std::time::Duration;

use autopilot_operator::http::{ApiError, Call, Endpoint, Permission, Place, Reply, Routes};
use axum::http::Method;
use raft::internals::repair::{Builds, Repair, Verdict};
use raft::{LogIndex, Raft};
use tokio::sync::{mpsc, oneshot, watch};

use super::record;
use crate::cluster::replica::Replica;
use crate::maintenance::backup::archive;

pub(super) const VERDICT_PATH: &str = "/v1/agent/rebuild";
const QUEUED_MAX: usize = 4;
const CHECKS_PER_COMPARISON: u32 = 10;

pub(crate) enum Request {
    Verdict(Verdict),
    /// A recovery has made this server's state the cluster's.
    Recovered,
}

/// The task's end of the handle. The response to a request is whether it was accepted.
pub(crate) struct Inbox {
    pub(super) requests: mpsc::Receiver<(Request, oneshot::Sender<bool>)>,
    pub(super) published: watch::Sender<Repair>,
}

#[derive(Clone)]
pub(crate) struct Repairer {
    raft: Raft,
    requests: mpsc::Sender<(Request, oneshot::Sender<bool>)>,
    pub(super) state: watch::Receiver<Repair>,
}

impl Repairer {
    pub(crate) fn new(
        Replica { application, config, raft, .. }: &Replica,
        check_interval: Duration,
    ) -> (Self, Inbox) {
        let mut repair = Repair::new(
            check_interval * CHECKS_PER_COMPARISON,
            record::load(&config.data_dir),
            archive::newest_snapshot(raft),
        );
        repair.started(application.compute_build_id(), raft.current_metrics().start_index > LogIndex::ZERO);
        let (sender, requests) = mpsc::channel(QUEUED_MAX);
        let (published, state) = watch::channel(repair);
        (Self { raft: raft.clone(), requests: sender, state }, Inbox { requests, published })
    }

    /// Describes the quarantine, if there is one.
    pub(crate) fn quarantine(&self) -> Option<String> {
        let state = self.state.borrow();
        let (Verdict { index, digest, .. }, obstacle) = state.quarantine()?;
        let next = obstacle.unwrap_or("it is being rebuilt");
        let problem = if *digest == Verdict::UNREADABLE {
            "had a damaged database"
        } else {
            "differed from the majority"
        };
        Some(format!("{problem} at index {index} and serves no requests; {next}"))
    }

    pub(crate) fn is_copy(&self) -> bool {
        self.state.borrow().is_copy(self.raft.current_metrics().restored_index)
    }

    pub(crate) fn builds(&self) -> Builds {
        self.state.borrow().builds().clone()
    }

    /// Returns whether the request was accepted, once it has taken effect.
    pub(crate) async fn send(&self, request: Request) -> bool {
        let (reply, accepted) = oneshot::channel();
        self.requests.send((request, reply)).await.is_ok() && accepted.await == Ok(true)
    }

    pub(crate) fn endpoints(&self) -> Vec<Endpoint> {
        let accept = async |repairer: Arc<Self>, call: Arc<Call>| {
            let verdict = serde_json::from_slice(&call.body)
                .map_err(|error| ApiError::BadRequest(format!("Failed to parse the verdict: {error}")))?;
            match repairer.send(Request::Verdict(verdict)).await {
                true => Ok(Reply::json(&call, &true)),
                false => Err(ApiError::Conflict("this verdict is out of date".to_owned())),
            }
        };
        Routes::new(Arc::new(self.clone()))
            .route(Method::PUT, VERDICT_PATH, Place::Local, Permission::Server, accept)
            .finish()
    }
}
