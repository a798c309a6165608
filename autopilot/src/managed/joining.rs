//! Joins a cluster, and finishes in the background what the leader could not do at once.
//!
//! `join` returns when the leader has committed the addition, because a program may serve its port only afterwards. If the
//! leader then cannot reach the server, it removes it, and readmits only servers that have data. So the server asks again.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use raft::core::Peer;
use raft::{CallError, LeadershipWatch, Metrics, Raft, ReadError, WeakRaft};
use raft_types::ServerAddress;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::error::ManagedError;
use super::protocol::{Failure, Founders, Joined, Request, Tags, UNSUPPORTED};
use super::readiness;
use super::requests::{PAUSE_MAX, ToLeader, cause_of};
use crate::raft_application::ReplicatedLedger;

/// The pause between attempts in the background. Tags arrive well before a new member is stable.
const REPEAT_INTERVAL: Duration = Duration::from_secs(1);
/// It outlasts the leader's call to this server.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);

/// The builder's settings for finding the cluster.
#[derive(Debug, Default)]
pub(super) struct Discovery {
    pub(super) cluster_name: Option<String>,
    pub(super) addresses: Vec<ServerAddress>,
}

/// A founder's part in `form_or_join`, while that runs.
#[derive(Clone, Debug)]
pub(super) struct Candidacy {
    pub(super) founders: Founders,
    pub(super) tags: Tags,
    /// Until then, it waits for a cluster to call it.
    pub(super) listens_until: Instant,
}

/// A join that the leader has accepted.
#[derive(Clone, Copy, Debug)]
pub(super) struct Admission {
    has_stored_tags: bool,
    /// Whether this server is a voter that has started without data.
    pub(super) has_replaced_disk: bool,
}

#[derive(Debug)]
pub(super) struct Joining {
    pub(super) ledger: ReplicatedLedger,
    pub(super) discovery: Discovery,
    progress: Mutex<Progress>,
    has_work: Notify,
    /// A join would undo a leave. So `leave` cancels this token, and holds the lock to keep the joins from continuing.
    interrupt: tokio::sync::Mutex<CancellationToken>,
    /// Cancelled when the server begins to stop, which would otherwise wait for a join.
    ended: CancellationToken,
}

#[derive(Debug, Default)]
struct Progress {
    /// The addresses of the last call of `join`.
    addresses: Vec<ServerAddress>,
    /// The list of the last call, if that was of `form_or_join`.
    founders: Founders,
    candidacy: Option<Candidacy>,
    /// The tags of a join that waits for another process with this id or address to stop.
    blocked_join: Option<Tags>,
    /// Whether the leader has yet to hear that this server is back with a new disk.
    has_unreported_return: bool,
    /// Whether the leader has added this server, and no configuration that lists it has arrived.
    awaits_configuration: bool,
    unstored_tags: Option<Tags>,
    /// Why this server has not joined, beyond what an error says by itself.
    obstacle: Option<String>,
}

impl Joining {
    pub(super) fn new(ledger: ReplicatedLedger, discovery: Discovery) -> Self {
        Self {
            ledger,
            discovery,
            progress: Mutex::default(),
            has_work: Notify::new(),
            interrupt: tokio::sync::Mutex::default(),
            ended: CancellationToken::new(),
        }
    }

    pub(super) fn to_leader<'a>(&self, raft: &'a Raft) -> ToLeader<'a> {
        let progress = self.progress.lock();
        let founders =
            progress.founders.iter().map(|(id, address)| Peer { id: id.clone(), address: address.clone() });
        ToLeader {
            raft,
            addresses: [&progress.addresses[..], &self.discovery.addresses].concat(),
            founders: founders.collect(),
        }
    }

    pub(super) fn founders(&self) -> Founders {
        self.progress.lock().founders.clone()
    }

    pub(super) fn candidacy(&self) -> Option<Candidacy> {
        self.progress.lock().candidacy.clone()
    }

    pub(super) fn set_candidacy(&self, candidacy: Option<Candidacy>) {
        self.progress.lock().candidacy = candidacy;
    }

    /// Logs an obstacle that is new.
    pub(super) fn set_obstacle(&self, obstacle: Option<String>) {
        let previous = std::mem::replace(&mut self.progress.lock().obstacle, obstacle.clone());
        if let Some(cause) = obstacle.filter(|it| previous.as_ref() != Some(it)) {
            tracing::warn!(cause, "this server has not joined a cluster yet");
        }
    }

    /// Like an obstacle, but part of every first start, and so no warning.
    pub(super) fn set_expected_wait(&self, cause: &str) {
        if self.progress.lock().obstacle.replace(cause.to_owned()).is_none_or(|previous| previous != cause) {
            tracing::info!(cause, "this server has not joined a cluster yet");
        }
    }

    /// Adds the obstacle to the error.
    pub(super) fn explain(&self, raft: &Raft, error: CallError) -> CallError {
        match (error, readiness::fence(raft).or_else(|| self.progress.lock().obstacle.clone())) {
            (CallError::Unavailable { cause }, Some(obstacle)) => {
                CallError::Unavailable { cause: format!("{obstacle}; {cause}") }
            }
            (CallError::Rejected { reason }, Some(obstacle)) => {
                CallError::Rejected { reason: format!("{obstacle}; {reason}") }
            }
            (error, _) => error,
        }
    }

    /// Interrupts every attempt to join, until the result is dropped.
    pub(super) async fn suspend(&self) -> impl Sized {
        let mut interrupt = self.interrupt.lock().await;
        std::mem::take(&mut *interrupt).cancel();
        interrupt
    }

    pub(super) fn end(&self) {
        self.ended.cancel();
    }

    /// Runs `work` unless it is suspended or has ended. Returns `None` if it was interrupted.
    pub(super) async fn unless_suspended<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let interrupt = self.interrupt.lock().await.clone();
        tokio::select! {
            biased;
            () = interrupt.cancelled() => None,
            () = self.ended.cancelled() => None,
            result = work => Some(result),
        }
    }

    pub(super) async fn join(
        &self,
        raft: &Raft,
        addresses: Vec<ServerAddress>,
        founders: Founders,
        tags: Tags,
    ) -> Result<Admission, ManagedError> {
        let has_no_address =
            addresses.is_empty() && founders.is_empty() && self.discovery.addresses.is_empty();
        {
            let mut progress = self.progress.lock();
            (progress.addresses, progress.founders) = (addresses, founders);
            (progress.awaits_configuration, progress.unstored_tags, progress.blocked_join) =
                (false, None, None);
        }
        if has_no_address && !raft.has_state() {
            let cause = "`join` was given no address, so this server waits for `bootstrap`, or for `add_server` on a member";
            self.set_obstacle(Some(cause.to_owned()));
        }
        let result = loop {
            if let Some(result) = self.unless_suspended(self.request_join(raft, &tags)).await {
                break result;
            }
            if self.ended.is_cancelled() {
                return Err(CallError::Stopped.into());
            }
        };
        self.record_join(raft, tags, &result);
        result
    }

    /// Leaves to the background what the request has not done.
    fn record_join(&self, raft: &Raft, tags: Tags, result: &Result<Admission, ManagedError>) {
        match result {
            Ok(_) => self.set_obstacle(None),
            Err(ManagedError::Waiting { message, .. }) => self.set_obstacle(Some(message.clone())),
            Err(_) => {}
        }
        let mut progress = self.progress.lock();
        progress.awaits_configuration = result.is_ok() && !is_member(raft);
        progress.has_unreported_return |= result.as_ref().is_ok_and(|it| it.has_replaced_disk);
        progress.blocked_join = matches!(result, Err(ManagedError::Waiting { .. })).then(|| tags.clone());
        progress.unstored_tags = (!result.as_ref().is_ok_and(|it| it.has_stored_tags)).then_some(tags);
        self.has_work.notify_one();
    }

    fn join_request(&self, tags: &Tags) -> Request {
        Request::Join {
            tags: tags.clone(),
            cluster_name: self.discovery.cluster_name.clone(),
            wants_details: true,
        }
    }

    async fn request_join(&self, raft: &Raft, tags: &Tags) -> Result<Admission, ManagedError> {
        let as_member = |has_stored_tags| Admission { has_stored_tags, has_replaced_disk: false };
        loop {
            readiness::refuse_if_fenced(raft)?;
            let error = match self.to_leader(raft).repeat(&self.join_request(tags)).await {
                Ok(joined) => return Ok(admission(raft, joined)),
                Err(error) => error,
            };
            match &error {
                ManagedError::NoLeader { .. } | ManagedError::OutcomeUnknown { .. } => {}
                // A member must be able to restart during a rolling upgrade.
                ManagedError::Waiting { code, .. } if code == UNSUPPORTED && is_member(raft) => {
                    return Ok(as_member(false));
                }
                ManagedError::Unsupported { .. } if is_member(raft) => match raft.linearizable_read().await {
                    Ok(_) | Err(ReadError::NotSpoken { .. }) if is_member(raft) => {
                        return Ok(as_member(self.ledger.has_stored_tags(raft.id(), tags)));
                    }
                    Ok(_) | Err(ReadError::NotSpoken { .. }) => return Err(error),
                    Err(_) => sleep(PAUSE_MAX).await,
                },
                _ => return Err(error),
            }
            tracing::info!(%error, "still waiting to join a cluster");
        }
    }

    /// Runs until the server has stopped.
    pub(super) async fn finish(self: Arc<Self>, raft: WeakRaft, mut leadership: LeadershipWatch) {
        loop {
            tokio::select! {
                () = self.has_work.notified() => {}
                () = async { while leadership.next().await.is_some() {} } => return,
            }
            while self.is_unfinished() {
                // A subscriber costs a thread, so it exists only while there is work.
                let Some((me, mut status)) = raft.upgrade().map(|it| (it.id().clone(), it.status_changes()))
                else {
                    return;
                };
                let is_listed = |status: &Arc<Metrics>| status.configuration.server(&me).is_some();
                // Waiting for the configuration, instead of looking at it later, misses no short membership.
                if self.progress.lock().awaits_configuration {
                    match timeout(REPEAT_INTERVAL, status.wait_for(is_listed)).await {
                        Ok(Ok(_)) => self.stop_asking(),
                        Ok(Err(_)) => return,
                        Err(_) => {}
                    }
                } else if timeout(REPEAT_INTERVAL, status.wait_for(|_| false)).await.is_ok() {
                    return;
                }
                let Some(raft) = raft.upgrade() else { return };
                self.unless_suspended(self.attempt(&raft)).await;
            }
        }
    }

    fn is_unfinished(&self) -> bool {
        let progress = self.progress.lock();
        progress.awaits_configuration
            || progress.unstored_tags.is_some()
            || progress.blocked_join.is_some()
            || progress.has_unreported_return
    }

    fn stop_asking(&self) {
        self.progress.lock().awaits_configuration = false;
        self.set_obstacle(None);
    }

    async fn attempt(&self, raft: &Raft) {
        // An attempt keeps the server running, so it must be short.
        let (leader, limit) = (self.to_leader(raft), Some(ATTEMPT_TIMEOUT));
        let blocked_join = self.progress.lock().blocked_join.clone();
        if let Some(tags) = blocked_join {
            match leader.send(&self.join_request(&tags), limit).await {
                Ok(Ok(joined)) => self.record_join(raft, tags, &Ok(admission(raft, joined))),
                Ok(Err(Failure::Unknown { .. })) | Err(_) => {}
                Ok(Err(failure)) => self.record_join(raft, tags, &Err(failure.into())),
            }
        }
        if self.progress.lock().has_unreported_return {
            self.report_return(raft).await;
        }
        if self.progress.lock().awaits_configuration {
            match leader.send::<()>(&Request::RepeatJoin, limit).await {
                Ok(Ok(())) => self.set_obstacle(None),
                Ok(Err(Failure::Refused { code, .. })) if code == UNSUPPORTED => {
                    let address = raft.address();
                    self.set_obstacle(Some(format!("the leader has not reached this server at {address}")));
                }
                Ok(Err(Failure::Refused { message, .. })) => {
                    self.stop_asking();
                    tracing::warn!(cause = message, "this server no longer asks to be added");
                }
                Ok(Err(Failure::Waiting { message, .. })) => self.set_obstacle(Some(message)),
                Ok(Err(Failure::Unknown { cause })) => tracing::debug!(cause, "cannot repeat the join"),
                Err(error) => tracing::debug!(cause = cause_of(&error), "cannot repeat the join"),
            }
        }
        // Only members hear from a leader.
        let tags = self.progress.lock().unstored_tags.clone();
        let Some(tags) = tags.filter(|_| raft.current_metrics().leader.is_some()) else { return };
        match leader.send::<()>(&Request::StoreTags { tags: tags.clone() }, limit).await {
            Ok(Ok(())) => {}
            Ok(Err(Failure::Refused { code, message })) if code != UNSUPPORTED => {
                tracing::warn!(cause = message, "this server's tags are not stored");
            }
            _ => return,
        }
        self.progress.lock().unstored_tags.take_if(|it| *it == tags);
    }

    /// The leader tells a restart by a longer log, so it would hold the next stop back for a server that has lost its own.
    async fn report_return(&self, raft: &Raft) {
        if matches!(timeout(ATTEMPT_TIMEOUT, readiness::is_ready(raft)).await, Ok(Ok(true)))
            && let Ok(Ok(()) | Err(Failure::Refused { .. })) =
                self.to_leader(raft).send(&Request::Returned, Some(ATTEMPT_TIMEOUT)).await
        {
            self.progress.lock().has_unreported_return = false;
        }
    }
}

fn admission(raft: &Raft, joined: Option<Joined>) -> Admission {
    let has_started_empty = raft.current_metrics().start_index.0 == 0;
    Admission {
        has_stored_tags: true,
        has_replaced_disk: has_started_empty && joined.is_some_and(|it| it.had_vote),
    }
}

fn is_member(raft: &Raft) -> bool {
    let members = raft.configuration().configuration;
    members.server(raft.id()).is_some_and(|it| it.address == *raft.address())
}
