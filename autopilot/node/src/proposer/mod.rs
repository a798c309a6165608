//! Proposes a command on any server and applies it exactly once.
//!
//! Each command goes through a [`Session`], so it can be sent again after a failover. A session carries one command at a
//! time, and the server keeps a bounded pool of them.

mod forward;

use std::sync::Arc;
use std::time::Duration;

use autopilot_operator::http::{ApiError, Endpoint, Permission, Place, Routes};
use axum::http::Method;
use bytes::Bytes;
use parking_lot::Mutex;
use raft::sessions::{Session, SessionError, SessionRequest};
use raft::{Metrics, ProposeError, Raft, Role};
use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use self::forward::Forwarded;
use crate::disk::DiskGuard;
use crate::machine::CommandCheck;
use crate::server::Server;

/// The largest encoded command, in bytes.
pub const COMMAND_BYTES_MAX: usize = 1 << 20;
/// How long a proposal or a read is retried.
pub(crate) const DEADLINE: Duration = Duration::from_secs(15);
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// Proposals in flight on one server. Further ones wait. The cluster remembers 4,096 sessions.
const SESSIONS_MAX: usize = 256;

pub(crate) struct Proposer {
    raft: Raft,
    metrics: watch::Receiver<Arc<Metrics>>,
    disk: Arc<DiskGuard>,
    check: CommandCheck,
    permits: Semaphore,
    idle: Mutex<Vec<Session>>,
    outbox: mpsc::Sender<Forwarded>,
    stopping: CancellationToken,
}

/// A session from the pool, which goes back even if the proposal is cancelled.
struct Borrowed<'a>(&'a Mutex<Vec<Session>>, Option<Session>);

impl Drop for Borrowed<'_> {
    fn drop(&mut self) {
        self.0.lock().extend(self.1.take());
    }
}

/// The progress of one proposal.
#[derive(Default)]
struct Attempts {
    /// Whether an attempt may have been applied.
    uncertain: bool,
    last_error: Option<ApiError>,
}

impl Proposer {
    /// Returns it with the endpoint at which other servers forward proposals.
    pub(crate) fn start(server: &Server, check: CommandCheck) -> (Arc<Self>, Vec<Endpoint>) {
        let (raft, leader) = (server.membership.raft.clone(), server.membership.leader.clone());
        let (outbox, queue) = mpsc::channel(SESSIONS_MAX);
        server.spawn(forward::run(queue, raft.metrics(), leader));
        let proposer = Arc::new(Self {
            metrics: raft.metrics(),
            raft,
            disk: Arc::clone(&server.disk),
            check,
            permits: Semaphore::new(SESSIONS_MAX),
            idle: Mutex::default(),
            outbox,
            stopping: server.membership.stopping.clone(),
        });
        let serve = async |proposer: Arc<Self>, call| {
            forward::serve(call, |data, extensions| proposer.accept(data, extensions)).await
        };
        let routes = Routes::new(Arc::clone(&proposer)).route(
            Method::POST,
            "/v1/agent/propose",
            Place::Local,
            Permission::Server,
            serve,
        );
        (proposer, routes.body_limit(Some(forward::BODY_BYTES_MAX)).finish())
    }

    pub(crate) async fn propose(&self, command: Bytes) -> Result<Bytes, ApiError> {
        self.validate(&command)?;
        let mut attempts = Attempts::default();
        let result =
            tokio::time::timeout_at(Instant::now() + DEADLINE, self.exactly_once(command, &mut attempts))
                .await;
        let timed_out = || {
            attempts
                .last_error
                .unwrap_or_else(|| ApiError::Unavailable("the command was not committed in time".to_owned()))
        };
        result.unwrap_or_else(|_| Err(timed_out())).map_err(|error| match error {
            ApiError::OutcomeUnknown(text) if !attempts.uncertain => ApiError::Unavailable(text),
            ApiError::OutcomeUnknown(_) => error,
            _ if attempts.uncertain => ApiError::OutcomeUnknown(error.to_string()),
            _ => error,
        })
    }

    fn validate(&self, command: &[u8]) -> Result<(), ApiError> {
        if command.len() > COMMAND_BYTES_MAX {
            return Err(ApiError::TooLarge { limit: COMMAND_BYTES_MAX });
        }
        (self.check)(command).map_err(|error| {
            ApiError::BadRequest(format!(
                "server {} cannot decode the command, so it was not proposed: {error}",
                self.raft.id()
            ))
        })
    }

    async fn exactly_once(&self, command: Bytes, attempts: &mut Attempts) -> Result<Bytes, ApiError> {
        let _permit = self.permits.acquire().await;
        let mut borrowed = Borrowed(&self.idle, self.idle.lock().pop());
        loop {
            let session = match &mut borrowed.1 {
                Some(session) => session,
                none => none.insert(self.open(attempts).await?),
            };
            let extensions = session.request(Bytes::new()).extensions();
            let response =
                self.retry(&command, &extensions, &mut attempts.uncertain, &mut attempts.last_error).await?;
            match SessionRequest::decode(&response) {
                Ok(response) => return Ok(response),
                Err(SessionError::AnswerNotKept) => {
                    attempts.uncertain = false;
                    return Err(ApiError::Failed("the command was applied once, but its response was lost in a failover; do not propose it again".to_owned()));
                }
                // A restore or newer sessions have replaced this one, and probably the idle ones.
                Err(SessionError::Expired | SessionError::Overtaken) if !attempts.uncertain => {
                    borrowed.1 = None;
                }
                Err(error) => {
                    (borrowed.1, attempts.uncertain) = (None, true);
                    return Err(ApiError::OutcomeUnknown(error.to_string()));
                }
            }
        }
    }

    async fn open(&self, attempts: &mut Attempts) -> Result<Session, ApiError> {
        let drawn = rand::random();
        // Opening a second session does no harm.
        let response =
            self.retry(&Bytes::new(), &Session::opening(drawn), &mut false, &mut attempts.last_error).await?;
        Session::opened(drawn, &response).map_err(|error| ApiError::Failed(error.to_string()))
    }

    /// Sends an entry until it is applied or finally refused. On success `uncertain` describes the earlier attempts.
    async fn retry(
        &self,
        data: &Bytes,
        extensions: &Bytes,
        uncertain: &mut bool,
        last_error: &mut Option<ApiError>,
    ) -> Result<Bytes, ApiError> {
        while !self.stopping.is_cancelled() {
            // The deadline may cancel the attempt.
            let before = std::mem::replace(uncertain, true);
            let result = self.send(data.clone(), extensions.clone()).await;
            let unknown = matches!(result, Err(ApiError::OutcomeUnknown(_)));
            *uncertain = before || unknown;
            match result {
                Err(error) if unknown || error.may_be_retried() => *last_error = Some(error),
                result => return result,
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        Err(stopped())
    }

    async fn send(&self, data: Bytes, extensions: Bytes) -> Result<Bytes, ApiError> {
        if self.metrics.borrow().role == Role::Leader {
            return self.append(data, extensions).await;
        }
        let (reply, response) = oneshot::channel();
        self.outbox.send(Forwarded { data, extensions, reply }).await.map_err(|_| stopped())?;
        response.await.unwrap_or_else(|_| Err(ApiError::OutcomeUnknown(stopped().to_string())))
    }

    /// Proposes a forwarded entry, unless this version could not apply it.
    async fn accept(&self, data: Bytes, extensions: Bytes) -> Result<Bytes, ApiError> {
        if extensions == crate::control::MARK {
            return Err(ApiError::BadRequest("control commands are not forwarded".to_owned()));
        }
        if !Session::is_opening(&extensions) {
            self.validate(&data)?;
        }
        self.append(data, extensions).await
    }

    async fn append(&self, data: Bytes, extensions: Bytes) -> Result<Bytes, ApiError> {
        self.disk.check()?;
        match self.raft.propose_with(data, extensions).await {
            Ok(applied) => Ok(applied.response),
            Err(error @ ProposeError::TooLarge { .. }) => Err(ApiError::BadRequest(error.to_string())),
            // Another leader may accept it.
            Err(error) => Err(match error.into() {
                ApiError::Failed(text) => ApiError::Unavailable(text),
                error => error,
            }),
        }
    }
}

pub(crate) fn stopped() -> ApiError {
    ApiError::Unavailable("this server has stopped".to_owned())
}
