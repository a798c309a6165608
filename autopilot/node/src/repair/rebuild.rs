//! Rebuilds this server's state from a snapshot of the majority, when the leader finds that it has diverged.
//!
//! Until then the server is quarantined: it neither leads nor serves requests. It keeps its log and its vote
//! throughout, so the cluster's quorum is unaffected.

use std::sync::Arc;
use std::time::Duration;

use autopilot_operator::clock::unix_ms;
use autopilot_operator::http::{ApiError, Call, Endpoint, Permission, Place, Reply, Routes};
use axum::http::Method;
use parking_lot::Mutex;
use raft::{LogIndex, Role, ServerId};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use super::events::{Events, Repair};
use super::old_data;
use super::transfer::{self, SnapshotKind};
use crate::files;
use crate::membership::Membership;
use crate::peer_client::cluster_of;

pub(super) const PATH: &str = "/v1/agent/rebuild";
const BARRIER_PATH: &str = "/v1/agent/barrier";
/// The file in the data directory that stores the quarantine and the recent rebuilds across restarts.
const FILE: &str = "rebuilds";
/// The limit on rebuilds per day. The count restarts with a new executable, which is recognized by its build id.
const REBUILDS_MAX: usize = 3;
const DAY_MS: u64 = 24 * 3600 * 1000;
const RETRY_PAUSE: Duration = Duration::from_millis(250);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(30);
/// How long the local log may take to reach a downloaded snapshot, and the state machine to restore it.
const FINISH_TIMEOUT: Duration = Duration::from_secs(600);

/// The leader's verdict on this server's digest, the hash of its state at `index`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Verdict {
    pub(super) index: LogIndex,
    pub(super) digest: u64,
    /// The servers of the majority, from which to copy the state; empty if this server belongs to the majority.
    pub(super) sources: Vec<ServerId>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Record {
    /// Set during a quarantine.
    diverged: Option<Verdict>,
    /// The build id and the Unix time in milliseconds of each recent rebuild.
    rebuilds: Vec<(u32, u64)>,
}

pub(crate) struct Rebuilder {
    /// The state and handles that this server's tasks share, such as Raft and the HTTP clients for other servers.
    membership: Arc<Membership>,
    /// Reports repairs to the operator.
    events: Events,
    record: Mutex<Record>,
    /// Why the rebuild is not making progress.
    stall_reason: Mutex<Option<String>>,
    /// Held while the record, its file and Raft's quarantine change together.
    changing: tokio::sync::Mutex<()>,
    wake: Notify,
}

impl Rebuilder {
    pub(crate) fn new(membership: Arc<Membership>, events: Events) -> Self {
        let record =
            Mutex::new(files::read_record(&membership.config.data_dir.join(FILE)).unwrap_or_default());
        Self {
            membership,
            events,
            record,
            stall_reason: Mutex::default(),
            changing: tokio::sync::Mutex::default(),
            wake: Notify::new(),
        }
    }

    /// Continues a quarantine that began before this server restarted. Call it before the server serves requests.
    pub(crate) async fn resume(&self) {
        if self.verdict().is_some() {
            self.membership.raft.set_quarantined(true).await;
        }
    }

    fn verdict(&self) -> Option<Verdict> {
        self.record.lock().diverged.clone()
    }

    /// Describes the quarantine, if there is one.
    pub(crate) fn quarantine(&self) -> Option<String> {
        let (index, stall_reason) = (self.verdict()?.index, self.stall_reason.lock().clone());
        let next = stall_reason.unwrap_or_else(|| "it is being rebuilt".to_owned());
        Some(format!("differed from the majority at index {index} and serves no requests; {next}"))
    }

    /// Starts or ends the quarantine, and records that on disk.
    async fn set_quarantine(&self, diverged: Option<Verdict>) {
        let is_diverged = diverged.is_some();
        self.record.lock().diverged = diverged;
        self.membership.raft.set_quarantined(is_diverged).await;
        let (path, record) = (self.membership.config.data_dir.join(FILE), self.record.lock().clone());
        if let Err(error) = files::unblock(move || files::write_record(&path, &record)).await {
            tracing::warn!(%error, "cannot record the quarantine; after a restart, the next verification decides");
        }
        if !is_diverged {
            *self.stall_reason.lock() = None;
        }
        self.wake.notify_one();
    }

    /// Ends a quarantine, because a recovery from quorum loss has made this server's state the cluster's.
    pub(crate) async fn clear_quarantine(&self) {
        let _changing = self.changing.lock().await;
        if self.verdict().is_some() {
            self.set_quarantine(None).await;
        }
    }

    /// Acts on a verdict, unless the state has been replaced since.
    pub(super) async fn accept(&self, verdict: Verdict) -> Result<(), ApiError> {
        let _changing = self.changing.lock().await;
        let (was_diverged, index) = (self.verdict().is_some(), verdict.index);
        if verdict.sources.is_empty() && !was_diverged {
            return Ok(());
        }
        if tokio::time::timeout(Duration::ZERO, self.membership.raft.digest(index)).await
            != Ok(Ok(verdict.digest))
        {
            return Err(ApiError::Conflict("this verdict is out of date".to_owned()));
        }
        if verdict.sources.is_empty() {
            self.set_quarantine(None).await;
            self.events
                .report(Repair::Released, &format!("its state agrees with the majority at index {index}"));
            return Ok(());
        }
        let names: Vec<String> = verdict.sources.iter().map(|id| self.membership.name(id)).collect();
        self.set_quarantine(Some(verdict)).await;
        if !was_diverged {
            let text = format!("its state at index {index} differs from that of {}", names.join(", "));
            self.events.report(Repair::Quarantined, &text);
        }
        Ok(())
    }

    /// Runs until the server stops.
    pub(crate) async fn run(self: Arc<Self>) {
        let (mut saved_state, mut pause) = (None, RETRY_PAUSE);
        loop {
            let Some(verdict) = self.verdict() else {
                (saved_state, pause) = (None, RETRY_PAUSE);
                self.wake.notified().await;
                continue;
            };
            // On a leader, first wait until the membership watchdog has transferred leadership.
            if self.membership.raft.current_metrics().role == Role::Leader {
                tokio::time::sleep(RETRY_PAUSE).await;
            } else if let Err(stall_reason) = self.attempt(&verdict, &mut saved_state).await {
                if self.stall_reason.lock().replace(stall_reason.clone()).as_ref() != Some(&stall_reason) {
                    tracing::error!("this server is quarantined: {stall_reason}");
                }
                tokio::time::sleep(pause).await;
                pause = (pause * 2).min(RETRY_PAUSE_MAX);
            }
        }
    }

    /// Tries one rebuild. The diverged state is backed up only once; `saved_state` is the message that says where.
    async fn attempt(&self, verdict: &Verdict, saved_state: &mut Option<String>) -> Result<(), String> {
        let Membership { raft, application, config, leader, peers, .. } = &*self.membership;
        let failed = |error: &dyn std::fmt::Display| format!("its rebuild failed, and is retried: {error}");
        let application = application.clone();
        let build_id = files::unblock(move || Ok(application.compute_build_id()))
            .await
            .map_err(|error| failed(&error))?;
        self.check_limit(build_id)?;
        if saved_state.is_none() {
            *saved_state = Some(old_data::save_state(&self.membership).await);
        }
        let rebuild = raft.begin_rebuild().await.map_err(|error| failed(&error))?;
        // Commit a barrier entry first, because the source's snapshot must be newer than this server's own.
        leader.call_ok(Method::PUT, BARRIER_PATH, "").await.map_err(|error| failed(&error))?;
        let mut fetched = Err("no server of the majority is alive".to_owned());
        for (id, peer) in verdict.sources.iter().filter_map(|id| Some((id, self.membership.live_peer(id)?))) {
            fetched =
                transfer::fetch(peers, cluster_of(raft), &peer, SnapshotKind::Current, &config.data_dir)
                    .await
                    .map(|it| (id, it));
            if fetched.is_ok() {
                break;
            }
        }
        let (source, (meta, state)) = fetched.map_err(|error| failed(&error))?;
        let _changing = self.changing.lock().await;
        let finished = tokio::time::timeout(FINISH_TIMEOUT, rebuild.finish(meta.last, state)).await;
        finished.map_err(|error| failed(&error))?.map_err(|error| failed(&error))?;
        self.record.lock().rebuilds.push((build_id, unix_ms()));
        self.set_quarantine(None).await;
        let (source, saved_state) = (self.membership.name(source), saved_state.take().unwrap_or_default());
        self.events.report(
            Repair::Rebuilt,
            &format!("it took the state of {source} at index {}; {saved_state}", meta.last.index),
        );
        Ok(())
    }

    fn check_limit(&self, build_id: u32) -> Result<(), String> {
        let rebuilds = &mut self.record.lock().rebuilds;
        rebuilds.retain(|(recorded_build_id, time)| {
            *recorded_build_id == build_id && unix_ms().abs_diff(*time) < DAY_MS
        });
        if rebuilds.len() < REBUILDS_MAX {
            return Ok(());
        }
        Err(format!(
            "it diverged again after {REBUILDS_MAX} rebuilds in a day, so apply is probably not deterministic, or the machine's \
             memory is faulty: start a fixed version, or replace the server"
        ))
    }

    /// Returns the routes. `Place` selects the server that handles each request (`Call`).
    pub(crate) fn endpoints(self: &Arc<Self>) -> Vec<Endpoint> {
        let accept = async |rebuilder: Arc<Self>, call: Arc<Call>| {
            let verdict = serde_json::from_slice(&call.body)
                .map_err(|error| ApiError::BadRequest(format!("Failed to parse the verdict: {error}")))?;
            // On its own task, so that a leader that disconnects leaves no partial change.
            let accepted = tokio::spawn(async move { rebuilder.accept(verdict).await }).await;
            accepted
                .map_err(|error| ApiError::OutcomeUnknown(error.to_string()))?
                .map(|()| Reply::json(&call, &true))
        };
        let barrier = async |rebuilder: Arc<Self>, _| {
            Ok(rebuilder.membership.raft.barrier().await.map(|_| Reply::empty())?)
        };
        Routes::new(Arc::clone(self))
            .route(Method::PUT, PATH, Place::Local, Permission::Server, accept)
            .route(Method::PUT, BARRIER_PATH, Place::Leader, Permission::Server, barrier)
            .finish()
    }
}
