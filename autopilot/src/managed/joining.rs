//! Joins a cluster, and finishes in the background what the leader could not do at once.
//!
//! `join` returns when the leader has committed the addition, because a program may serve its port only afterwards. If the
//! leader then cannot reach the server, it removes it, and readmits only servers that have data. So the server asks again.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use raft::{CallError, LeadershipWatch, Metrics, Raft, ReadError, WeakRaft};
use raft_types::ServerAddress;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::error::ManagedError;
use super::protocol::{Failure, Founders, Request, Tags, UNSUPPORTED};
use super::requests::{PAUSE_MAX, ToLeader, cause_of};
use crate::raft_application::ReplicatedLedger;

/// The pause between attempts in the background. Tags arrive well before a new member is stable.
const REPEAT_INTERVAL: Duration = Duration::from_secs(1);
/// It outlasts the leader's call to this server.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(super) struct Joining {
    ledger: ReplicatedLedger,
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
    /// The list of `form_or_join`, while that runs.
    founders: Option<Founders>,
    /// Whether the leader has added this server, and no configuration that lists it has arrived.
    awaits_configuration: bool,
    unstored_tags: Option<Tags>,
    /// Why this server has not joined, beyond what an error says by itself.
    obstacle: Option<String>,
}

impl Joining {
    pub(super) fn new(ledger: ReplicatedLedger) -> Self {
        Self {
            ledger,
            progress: Mutex::default(),
            has_work: Notify::new(),
            interrupt: tokio::sync::Mutex::default(),
            ended: CancellationToken::new(),
        }
    }

    pub(super) fn to_leader<'a>(&self, raft: &'a Raft) -> ToLeader<'a> {
        ToLeader { raft, addresses: self.progress.lock().addresses.clone() }
    }

    pub(super) fn founders(&self) -> Option<Founders> {
        self.progress.lock().founders.clone()
    }

    pub(super) fn set_founders(&self, founders: Option<Founders>) {
        self.progress.lock().founders = founders;
    }

    /// Logs an obstacle that is new.
    pub(super) fn set_obstacle(&self, obstacle: Option<String>) {
        let previous = std::mem::replace(&mut self.progress.lock().obstacle, obstacle.clone());
        if let Some(cause) = obstacle.filter(|it| previous.as_ref() != Some(it)) {
            tracing::warn!(cause, "this server has not joined a cluster yet");
        }
    }

    /// Adds the obstacle to the error.
    pub(super) fn explain(&self, error: CallError) -> CallError {
        match (error, &self.progress.lock().obstacle) {
            (CallError::Unavailable { cause }, Some(obstacle)) => {
                CallError::Unavailable { cause: format!("{obstacle}; {cause}") }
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
        tags: Tags,
    ) -> Result<(), ManagedError> {
        {
            let mut progress = self.progress.lock();
            (progress.addresses, progress.awaits_configuration, progress.unstored_tags) =
                (addresses, false, None);
        }
        let result = loop {
            if let Some(result) = self.unless_suspended(self.request_join(raft, &tags)).await {
                break result;
            }
            if self.ended.is_cancelled() {
                return Err(CallError::Stopped.into());
            }
        };
        if result.is_ok() {
            self.set_obstacle(None);
        }
        let mut progress = self.progress.lock();
        progress.awaits_configuration = result.is_ok() && !is_member(raft);
        progress.unstored_tags = (result != Ok(true)).then_some(tags);
        self.has_work.notify_one();
        result.map(drop)
    }

    /// Returns whether the tags are stored too.
    async fn request_join(&self, raft: &Raft, tags: &Tags) -> Result<bool, ManagedError> {
        let request = Request::Join { tags: tags.clone() };
        while let Err(error) = self.to_leader(raft).repeat::<()>(&request).await {
            match &error {
                ManagedError::NoLeader(CallError::Unavailable { .. })
                | ManagedError::OutcomeUnknown { .. } => {}
                // A member must be able to restart during a rolling upgrade.
                ManagedError::Waiting { code, .. } if code == UNSUPPORTED && is_member(raft) => {
                    return Ok(false);
                }
                ManagedError::NoLeader(CallError::Unsupported { .. }) if is_member(raft) => {
                    match raft.linearizable_read().await {
                        Ok(_) | Err(ReadError::NotSpoken { .. }) if is_member(raft) => {
                            return Ok(*self.ledger.tags(raft.id()).unwrap_or_default() == *tags);
                        }
                        Ok(_) | Err(ReadError::NotSpoken { .. }) => return Err(error),
                        Err(_) => sleep(PAUSE_MAX).await,
                    }
                }
                _ => return Err(error),
            }
            tracing::info!(%error, "still waiting to join a cluster");
        }
        Ok(true)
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
        progress.awaits_configuration || progress.unstored_tags.is_some()
    }

    fn stop_asking(&self) {
        self.progress.lock().awaits_configuration = false;
        self.set_obstacle(None);
    }

    async fn attempt(&self, raft: &Raft) {
        // An attempt keeps the server running, so it must be short.
        let (leader, limit) = (self.to_leader(raft), Some(ATTEMPT_TIMEOUT));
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
}

fn is_member(raft: &Raft) -> bool {
    let members = raft.configuration().configuration;
    members.server(raft.id()).is_some_and(|it| it.address == *raft.address())
}
