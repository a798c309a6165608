//! Proposes a command on any server and applies it exactly once.
//!
//! Each command goes through a client [`Session`], so it can be sent again after a failover. The session is named in
//! the log entry's extensions. A session carries one command at a time, and the server keeps a bounded pool of them.
//!
//! A forwarded command can be lost at any point of a failover, and only the state machine can tell whether it was applied.
//! That is worth the 29 bytes that a session adds to each command. The commands of a leader task need no session, because
//! they are neither forwarded nor repeated after an unknown outcome. Followers forward commands in batches over the HTTP
//! port, which already has TLS and authenticates servers.

mod appender;
mod batch;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use autopilot_operator::http::{ApiError, Endpoint, Permission, Place, Routes};
use axum::http::Method;
use bytes::Bytes;
use parking_lot::Mutex;
use raft::fence::LEADER_TASK;
use raft::sessions::{Session, SessionError, SessionRequest};
use raft::{Metrics, Role};
use tokio::sync::{Semaphore, SemaphorePermit, watch};
use tokio::time::Instant;

pub use self::appender::COMMAND_BYTES_MAX;
use self::appender::{Appender, Origin};
pub(crate) use self::appender::{Fence, ServerParts};
use self::batch::{Outbox, Outcome};
use crate::cluster::peer_client::LeaderClient;
use crate::cluster::replica::Replica;
use crate::machine::CommandCheck;
use crate::machine::command_meta::CommandMeta;

/// How long a proposal or a read is retried.
pub(crate) const DEADLINE: Duration = Duration::from_secs(15);
/// An attempt gets this long even if the deadline passes meanwhile, because cancelling it would turn a refusal into an unknown
/// outcome. It exceeds the time that a leader waits for its members to check a command.
const ATTEMPT_TIMEOUT_MIN: Duration = Duration::from_secs(5);
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// Proposals in flight on one server. Further ones wait. The cluster remembers 4,096 sessions.
const SESSIONS_MAX: usize = 256;
const TIMED_OUT: &str = "the command was not committed in time";

pub(crate) struct Proposer {
    replica: Arc<Replica>,
    metrics: watch::Receiver<Arc<Metrics>>,
    appender: Appender,
    /// At least one permit per proposal in flight.
    permits: Semaphore,
    /// The pool of sessions that are not in use.
    idle: Mutex<Vec<Session>>,
    /// Batches the entries that this server forwards to the leader.
    to_forward: Outbox,
}

/// A session from the pool, which goes back even if the proposal is cancelled.
struct PooledSession<'a>(&'a Mutex<Vec<Session>>, Option<Session>);

impl Drop for PooledSession<'_> {
    fn drop(&mut self) {
        self.0.lock().extend(self.1.take());
    }
}

/// The progress of one proposal.
struct Attempts {
    /// No attempt begins after this time.
    deadline: Instant,
    /// Whether an attempt may have been applied.
    uncertain: bool,
}

impl Attempts {
    const fn until(deadline: Instant) -> Self {
        Self { deadline, uncertain: false }
    }

    /// Repeats an attempt until it succeeds, the deadline has passed, or `may_retry` says no. That also gets whether an
    /// attempt may have been applied.
    async fn run<F: Future<Output = Outcome>>(
        &mut self,
        attempt: impl Fn() -> F,
        may_retry: impl Fn(&ApiError, bool) -> bool,
    ) -> Outcome {
        let mut last_error = ApiError::Unavailable(TIMED_OUT.to_owned());
        loop {
            let now = Instant::now();
            if now >= self.deadline {
                return Err(last_error);
            }
            last_error = match tokio::time::timeout_at(
                self.deadline.max(now + ATTEMPT_TIMEOUT_MIN),
                attempt(),
            )
            .await
            {
                Ok(Ok(response)) => return Ok(response),
                Ok(Err(error)) => error,
                Err(_) => ApiError::OutcomeUnknown(TIMED_OUT.to_owned()),
            };
            self.uncertain |= matches!(last_error, ApiError::OutcomeUnknown(_));
            if !may_retry(&last_error, self.uncertain) {
                return Err(last_error);
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
}

impl Proposer {
    /// Returns the proposer, and the endpoints at which other servers forward and check commands.
    pub(crate) fn start(server: &ServerParts<'_>, check: CommandCheck) -> (Arc<Self>, Vec<Endpoint>) {
        let replica = Arc::clone(server.replica);
        let leader = replica.cluster.leader.clone();
        let metrics = replica.raft.status_changes();
        let (to_forward, task) = Outbox::new(batch::REQUESTS_MAX, move |body, length| {
            forward(leader.clone(), metrics.clone(), body, length)
        });
        (server.spawn)(Box::pin(task));
        let proposer = Arc::new(Self {
            metrics: replica.raft.status_changes(),
            replica,
            appender: Appender::start(server, check),
            permits: Semaphore::new(SESSIONS_MAX),
            idle: Mutex::default(),
            to_forward,
        });
        let accept = async |proposer: Arc<Self>, call| {
            batch::serve(call, |data, extensions| proposer.appender.accept(data, extensions)).await
        };
        let check = async |proposer: Arc<Self>, call| {
            batch::serve(call, |data, _| std::future::ready(proposer.appender.check_for_leader(&data))).await
        };
        let routes = Routes::new(Arc::clone(&proposer))
            .route(Method::POST, "/v1/agent/propose", Place::Local, Permission::Server, accept)
            .body_limit(Some(batch::BODY_BYTES_MAX))
            .route(Method::POST, "/v1/agent/check", Place::Local, Permission::Server, check)
            .body_limit(Some(batch::BODY_BYTES_MAX));
        (proposer, routes.finish())
    }

    /// With a `fence`, the command is appended only by this server, within that period.
    pub(crate) async fn propose(&self, command: Bytes, fence: Option<Fence>) -> Outcome {
        // If the application uses serde types, encoding the command has already checked that it decodes.
        if self.replica.application.is_typed() {
            appender::check_size(&command)?;
        } else {
            self.appender.validate(&command)?;
        }
        let mut attempts = Attempts::until(Instant::now() + DEADLINE);
        let Ok(_permit) = tokio::time::timeout_at(attempts.deadline, self.admit(&command)).await else {
            return Err(ApiError::Unavailable(TIMED_OUT.to_owned()));
        };
        let result = match fence {
            Some(fence) => self.fenced(command, fence, &mut attempts).await,
            None => self.exactly_once(command, &mut attempts).await,
        };
        result.map_err(|error| match error {
            ApiError::OutcomeUnknown(text) if !attempts.uncertain => ApiError::Unavailable(text),
            ApiError::OutcomeUnknown(_) => error,
            _ if attempts.uncertain => ApiError::OutcomeUnknown(format!(
                "an earlier attempt got no response, and its retry failed: {error}"
            )),
            _ if self.needs_later_format(&error) => ApiError::Unavailable(format!(
                "{error}; nothing was changed: repeat it after the upgrade, or roll that server back"
            )),
            _ => error,
        })
    }

    /// Returns whether the command was refused for a format that is not in force, which no quick retry changes.
    fn needs_later_format(&self, error: &ApiError) -> bool {
        let progress = &self.replica.progress;
        // A new cluster is about to get its first format, and the server that refused may lag behind a change of format.
        progress.is_initialized.load(Ordering::Acquire)
            && appender::required_format(error).is_some_and(|required| required > progress.format())
    }

    /// Returns whether another leader, or a little time, may resolve a refusal.
    fn is_transient(&self, error: &ApiError) -> bool {
        error.may_be_retried() && !self.needs_later_format(error) && !self.metrics.borrow().awaits_choice
    }

    /// Waits until the proposals in flight leave a session, and fit in an eighth of the memory budget.
    async fn admit(&self, command: &[u8]) -> Option<SemaphorePermit<'_>> {
        let permit_bytes = self.replica.memory.bytes() / 8 / SESSIONS_MAX;
        let count = command.len().div_ceil(permit_bytes).clamp(1, SESSIONS_MAX);
        self.permits.acquire_many(u32::try_from(count).ok()?).await.ok()
    }

    /// Appends the command only within the period of `fence`. It needs no session, because it never retries an
    /// attempt that may have been appended.
    async fn fenced(&self, command: Bytes, fence: Fence, attempts: &mut Attempts) -> Outcome {
        let Replica { raft, halted, .. } = &*self.replica;
        let attempt = || async {
            if halted.is_cancelled() {
                return Err(self.replica.halted_error());
            }
            if Fence::of(&raft.current_metrics()) != Some(fence) {
                let term = fence.term;
                return Err(ApiError::Conflict(format!(
                    "the command was not applied: it is from the leader task of term {term}, which has ended"
                )));
            }
            self.appender.append(command.clone(), LEADER_TASK, Origin::LeaderTask(fence)).await
        };
        attempts.run(attempt, |error, _| !halted.is_cancelled() && self.is_transient(error)).await
    }

    async fn exactly_once(&self, command: Bytes, attempts: &mut Attempts) -> Result<Bytes, ApiError> {
        let mut pooled = PooledSession(&self.idle, self.idle.lock().pop());
        loop {
            let session = match &mut pooled.1 {
                Some(session) => session,
                none => none.insert(self.open(attempts.deadline).await?),
            };
            let extensions = session.request(Bytes::new()).extensions();
            let response = self.retry(&command, &extensions, attempts).await?;
            match SessionRequest::decode(&response) {
                Ok(response) => return Ok(response),
                Err(SessionError::AnswerNotKept) => {
                    attempts.uncertain = false;
                    return Err(ApiError::Applied(
                        "its response was lost in a failover; do not propose it again".to_owned(),
                    ));
                }
                // The session has expired, or a later request has overtaken this one. A restore or newer sessions have
                // evicted this session from the cluster's table, and probably the idle ones too.
                Err(SessionError::Expired | SessionError::Overtaken) if !attempts.uncertain => {
                    pooled.1 = None;
                }
                Err(error) => {
                    pooled.1 = None;
                    attempts.uncertain = true;
                    return Err(ApiError::OutcomeUnknown(error.to_string()));
                }
            }
        }
    }

    async fn open(&self, deadline: Instant) -> Result<Session, ApiError> {
        let nonce = rand::random();
        // Opening a second session does no harm, so these attempts leave the command's outcome certain.
        let response =
            self.retry(&Bytes::new(), &Session::opening(nonce), &mut Attempts::until(deadline)).await?;
        Session::opened(nonce, &response).map_err(|error| ApiError::Unavailable(error.to_string()))
    }

    /// Sends an entry until it is applied or finally refused. On success `attempts` describes the earlier ones.
    async fn retry(&self, data: &Bytes, extensions: &Bytes, attempts: &mut Attempts) -> Outcome {
        let halted = &self.replica.halted;
        let attempt = || async {
            if halted.is_cancelled() {
                return Err(self.replica.halted_error());
            }
            self.send(data.clone(), extensions).await
        };
        let may_retry = |error: &ApiError, uncertain: bool| match error {
            _ if halted.is_cancelled() && *error == self.replica.halted_error() => false,
            ApiError::OutcomeUnknown(_) => true,
            // Only a retry that is applied can tell what became of an earlier attempt.
            _ if uncertain => error.may_be_retried(),
            _ => self.is_transient(error),
        };
        attempts.run(attempt, may_retry).await
    }

    /// Appends the entry on the leader, or forwards it there. For an application with serde types, a forwarded entry
    /// carries this server's build id: servers with the same id need not check that it decodes.
    async fn send(&self, data: Bytes, session: &Bytes) -> Outcome {
        let application = &self.replica.application;
        if self.metrics.borrow().role == Role::Leader {
            return self.appender.append(data, session, Origin::Local).await;
        }
        let extensions = match application.is_typed() {
            true => CommandMeta { build_id: application.build_id, unix_ms: 0 }.append_to(session),
            false => session.clone(),
        };
        let outcome = self.to_forward.send(data, extensions).await;
        outcome.unwrap_or_else(|| Err(ApiError::OutcomeUnknown(self.replica.halted_error().to_string())))
    }
}

async fn forward(
    leader: LeaderClient,
    mut metrics: watch::Receiver<Arc<Metrics>>,
    body: Bytes,
    length: usize,
) -> Vec<Outcome> {
    let before = metrics.borrow().leader.clone();
    let response = tokio::select! {
        biased;
        response = leader.post("/v1/agent/propose", body) => response,
        // A partitioned leader neither responds nor closes the connection.
        _ = metrics.wait_for(|metrics| metrics.leader != before || metrics.storage_failed) => {
            Err(ApiError::OutcomeUnknown("the leader changed".to_owned()))
        }
    };
    batch::outcomes(response, length)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn attempt_that_spans_the_deadline_is_uncertain_only_without_a_response() {
        for (response_time, uncertain) in [(Duration::from_secs(2), false), (2 * DEADLINE, true)] {
            let refuse = || async {
                tokio::time::sleep(response_time).await;
                Err(ApiError::NoLeader)
            };
            let mut attempts = Attempts::until(Instant::now() + DEADLINE);
            let result = attempts.run(refuse, |_, _| true).await;
            assert_eq!((result == Err(ApiError::NoLeader), attempts.uncertain), (!uncertain, uncertain));
        }
    }
}
