//! Sends requests to the leader, and questions to single servers.

use std::time::Duration;

use raft::core::Peer;
use raft::{CallError, CallOptions, Raft};
use raft_types::ServerAddress;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep, timeout};

use super::error::ManagedError;
use super::protocol::{DIRECT_SERVICE, Failure, Question, Request, SERVICE};

/// For how long a request is repeated that may soon succeed. It covers a failover, and the time until a death is reported.
const RETRY_TIME: Duration = Duration::from_secs(10);
/// The pause between attempts doubles from the first value to the second.
const PAUSE_MIN: Duration = Duration::from_millis(10);
pub(super) const PAUSE_MAX: Duration = Duration::from_millis(250);
/// It covers connecting, at the longest supported round trip.
const QUESTION_TIMEOUT: Duration = Duration::from_secs(3);

/// The way from one server to its leader.
pub(super) struct ToLeader<'a> {
    pub(super) raft: &'a Raft,
    /// Where to ask for the leader, besides the members.
    pub(super) addresses: Vec<ServerAddress>,
    /// The founders, which are asked only under their ids.
    pub(super) founders: Vec<Peer>,
}

impl ToLeader<'_> {
    /// Repeats a request while its outcome is unknown or the leader expects it to succeed soon.
    pub(super) async fn repeat<T: DeserializeOwned>(&self, request: &Request) -> Result<T, ManagedError> {
        let mut retries = Retries::new();
        // The failure of an earlier attempt that may have changed something.
        let mut earlier = None;
        loop {
            let failure = match self.send(request, None).await {
                Ok(Ok(value)) => return Ok(value),
                Ok(Err(failure)) => failure,
                Err(CallError::OutcomeUnknown { cause }) => Failure::Unknown { cause },
                Err(error) => return Err(after_earlier(earlier, error)),
            };
            if !retries.has_time()
                || !matches!(failure, Failure::Unknown { .. } | Failure::Waiting { soon: true, .. })
            {
                return Err(failure.into());
            }
            if !matches!(earlier, Some(Failure::Unknown { .. })) {
                earlier = Some(failure);
            }
            retries.pause().await;
        }
    }

    pub(super) async fn send<T: DeserializeOwned>(
        &self,
        request: &Request,
        timeout: Option<Duration>,
    ) -> Result<Result<T, Failure>, CallError> {
        let mut options = CallOptions::default();
        options.addresses = self.addresses.clone();
        options.servers = self.founders.clone();
        options.timeout = timeout;
        let response = self.raft.call_leader_with(SERVICE, encode(request), &options).await?;
        serde_json::from_slice(&response).map_err(|error| CallError::OutcomeUnknown {
            cause: format!(
                "the leader may run a later release, because its response cannot be read: {error}"
            ),
        })
    }
}

/// Asks one server a question. The error says why it has not responded.
pub(super) async fn ask<T: DeserializeOwned>(
    raft: &Raft,
    server: &Peer,
    question: &Question,
) -> Result<T, Unanswered> {
    let call = raft.call_server(server, DIRECT_SERVICE, encode(question));
    let cause = match timeout(QUESTION_TIMEOUT, call).await {
        Ok(Ok(response)) => match serde_json::from_slice(&response) {
            Ok(response) => return Ok(response),
            Err(error) => format!("the response of {} cannot be read: {error}", server.id),
        },
        Ok(Err(CallError::Unsupported { reason })) => return Err(Unanswered::Unsupported(reason)),
        Ok(Err(error)) => cause_of(&error),
        Err(_) => format!("{} at {} did not respond in time", server.id, server.address),
    };
    Err(Unanswered::Failed(cause))
}

#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum Unanswered {
    /// It is no `ManagedRaft`.
    #[error("{0}")]
    Unsupported(String),
    #[error("{0}")]
    Failed(String),
}

pub(super) fn encode(message: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(message).expect("strings and numbers always serialize to JSON")
}

/// Returns the text of the error, without its claim that nothing was changed.
pub(super) fn cause_of(error: &CallError) -> String {
    match error {
        CallError::Unavailable { cause } | CallError::OutcomeUnknown { cause } => cause.clone(),
        CallError::Unsupported { reason } | CallError::Rejected { reason } => reason.clone(),
        _ => error.to_string(),
    }
}

/// Keeps the last attempt's claim that nothing was changed from standing for the earlier ones.
fn after_earlier(earlier: Option<Failure>, error: CallError) -> ManagedError {
    let last = cause_of(&error);
    match earlier {
        Some(Failure::Unknown { cause }) => {
            ManagedError::OutcomeUnknown { cause: format!("{cause}; then {last}") }
        }
        Some(Failure::Waiting { code, message, .. }) if error != CallError::Stopped => {
            ManagedError::Waiting { code, message: format!("{message}; then {last}") }
        }
        _ => error.into(),
    }
}

pub(super) struct Retries {
    deadline: Instant,
    pause: Duration,
}

impl Retries {
    pub(super) fn new() -> Self {
        Self { deadline: Instant::now() + RETRY_TIME, pause: PAUSE_MIN }
    }

    pub(super) fn has_time(&self) -> bool {
        Instant::now() < self.deadline
    }

    pub(super) async fn pause(&mut self) {
        sleep(self.pause).await;
        self.pause = (self.pause * 2).min(PAUSE_MAX);
    }
}
