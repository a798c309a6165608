//! The client's side of a session.

use std::fmt;
use std::str::FromStr;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use raft_types::EntryId;
use rand::RngExt;
use thiserror::Error;

use super::{Header, Reply};
use crate::driver::Proposal;
use crate::driver::{Applied, Raft};
use crate::error::ProposeError;

/// How often a command is sent to the leader while its outcome is unknown.
const ATTEMPTS_MAX: usize = 4;
/// No session reaches this number, and none overflows from it.
const NUMBER_MAX: u64 = u64::MAX / 2;

/// Why a session request failed.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[non_exhaustive]
pub enum SessionError {
    /// The proposal failed. Retry the same request on the leader: it is applied at most once.
    #[error(transparent)]
    Propose(#[from] ProposeError),
    /// The session was closed, or evicted because too many others were opened, or a recovery or restore reverted the
    /// state to before it existed. This attempt was not applied; an earlier one with an unknown outcome may
    /// have been.
    #[error("the session has expired")]
    Expired,
    /// Superseded: a later request of the session was applied already. This attempt was not applied; a retry fails
    /// again.
    #[error("a later request of this session was already applied")]
    Overtaken,
    /// Response not cached: an earlier attempt was applied, once, but its response was too large.
    #[error("the request was applied, but its response was too large to cache")]
    AnswerNotKept,
    /// The leader's state machine does not support sessions, or this version of them. **The command may have
    /// been applied**.
    #[error("the cluster's state machine does not support sessions; the command may have been applied")]
    NoSessions,
    /// The text is not a session's token. Nothing was changed; a retry fails again.
    #[error("not a session token")]
    InvalidToken,
    /// The token was already used for another command, which **was applied**. This one was not, and a retry fails again.
    /// The session has moved on, so a new request, or its present token, can send the command.
    #[error(
        "this command was not applied: its token was already used for another command, which was; send it with the next token"
    )]
    NumberUsed {
        /// The response to that command, unless it was too large to cache.
        earlier: Option<Bytes>,
    },
}

/// The response to a session request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionResponse {
    /// The entry of the last attempt, which may not be the attempt that was applied.
    pub id: EntryId,
    /// The state machine's response.
    pub response: Bytes,
    /// As [`Applied::applied_locally`].
    pub applied_locally: bool,
}

/// A client of a cluster whose state machine is a [`super::SessionStateMachine`]; not tied to a server.
///
/// `to_string` stores it as a *token*, and `parse` resumes it, on any server. So a client in another process can hold the
/// session. It sends its token with each command, and gets the next one with the response. To retry, it sends the same
/// command with the same token. To give up on a command instead, it sends the next one with that token. If the first was
/// applied after all, it gets [`SessionError::NumberUsed`], and the session then has the token with which to go on.
///
/// ```
/// use raft::sessions::{Session, SessionError};
///
/// async fn handle(raft: &raft::Raft, token: &str, command: Vec<u8>) -> Result<(raft::Bytes, String), SessionError> {
///     let mut session: Session = token.parse()?;
///     let response = session.request(command).send_to_leader(raft).await?.response;
///     Ok((response, session.to_string()))
/// }
/// ```
#[derive(Debug)]
pub struct Session {
    id: u64,
    /// A nonce that distinguishes it from a session with the same id before a recovery or in another cluster.
    nonce: u64,
    next: u64,
    /// Whether it was resumed, so that another process may have sent the next request already.
    may_be_retry: bool,
}

impl fmt::Display for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "s1-{:x}-{:x}-{:x}", self.id, self.nonce, self.next)
    }
}

impl FromStr for Session {
    type Err = SessionError;

    fn from_str(token: &str) -> Result<Self, SessionError> {
        let parts = token.strip_prefix("s1-").ok_or(SessionError::InvalidToken)?.split('-');
        match Vec::from_iter(parts.map(|part| u64::from_str_radix(part, 16).ok()))[..] {
            [Some(id), Some(nonce), Some(next @ 1..=NUMBER_MAX)] => {
                Ok(Self { id, nonce, next, may_be_retry: true })
            }
            _ => Err(SessionError::InvalidToken),
        }
    }
}

impl Session {
    /// Opens a session by appending an entry to the log. An unused session only costs a slot in the table.
    ///
    /// # Errors
    /// See [`SessionError`]. Dropping the future may leave an unused session.
    pub async fn open(raft: &Raft) -> Result<Self, SessionError> {
        let nonce = rand::rng().random();
        Self::open_as(raft, nonce).await
    }

    /// Like [`Session::open`], with a nonce from the caller, for deterministic tests. Use a new nonce each
    /// time, or sessions from different histories of the cluster may be confused.
    ///
    /// # Errors
    /// See [`SessionError`]. Dropping the future may leave an unused session.
    pub async fn open_as(raft: &Raft, nonce: u64) -> Result<Self, SessionError> {
        let applied = raft.propose_with(Bytes::new(), Self::opening(nonce)).await?;
        Self::opened(nonce, &applied.response)
    }

    /// Like [`Session::open`], on any server. See [`Raft::propose_to_leader`].
    ///
    /// # Errors
    /// See [`SessionError`]. Dropping the future may leave an unused session.
    pub async fn open_on_leader(raft: &Raft) -> Result<Self, SessionError> {
        let nonce = rand::rng().random();
        let applied =
            propose_repeatedly(raft, Bytes::new(), Self::opening(nonce), &Attempts::default()).await?;
        Self::opened(nonce, &applied.response)
    }

    /// Returns the entry extensions of an empty command that opens a session, for a client that reaches the leader by
    /// its own means. `nonce` is a random number.
    #[must_use]
    pub fn opening(nonce: u64) -> Bytes {
        Header::Open { nonce }.encode()
    }

    /// Returns whether an entry with these extensions opens a session, and so never reaches the inner state
    /// machine.
    #[must_use]
    pub fn is_opening(extensions: &[u8]) -> bool {
        matches!(Header::decode(extensions), Some(Ok(Header::Open { .. })))
    }

    /// Returns the session from the response to [`Session::opening`].
    ///
    /// # Errors
    /// [`SessionError::NoSessions`].
    pub fn opened(nonce: u64, response: &Bytes) -> Result<Self, SessionError> {
        match Reply::decode(response) {
            Some(Reply::Opened(id)) => Ok(Self { id, nonce, next: 1, may_be_retry: false }),
            _ => Err(SessionError::NoSessions),
        }
    }

    /// Creates a request that is applied at most once. It borrows the session because only one may be in
    /// flight; after dropping it and sending another, its outcome can no longer be learned.
    pub fn request(&mut self, command: impl Into<Bytes>) -> SessionRequest<'_> {
        let number = self.next;
        self.next += 1;
        let attempts = Attempts(usize::from(std::mem::take(&mut self.may_be_retry)).into());
        SessionRequest { session: self, number, command: command.into(), attempts }
    }

    /// Closes the session, on any server, so that it evicts no other. Its later requests fail as expired. A retry is safe.
    ///
    /// # Errors
    /// See [`SessionError`]. Dropping the future may leave the session open.
    pub async fn close(&self, raft: &Raft) -> Result<(), SessionError> {
        let header = Header::Close { session: self.id, nonce: self.nonce }.encode();
        let applied = propose_repeatedly(raft, Bytes::new(), header, &Attempts::default()).await?;
        match Reply::decode(&applied.response) {
            Some(Reply::Expired) => Ok(()),
            _ => Err(SessionError::NoSessions),
        }
    }
}

/// One request of a [`Session`].
#[derive(Debug)]
pub struct SessionRequest<'a> {
    session: &'a Session,
    number: u64,
    command: Bytes,
    attempts: Attempts,
}

impl SessionRequest<'_> {
    /// Sends the request through this server, which should be the leader. May be called until it succeeds,
    /// with another server each time.
    ///
    /// # Errors
    /// See [`SessionError`]. An error describes only this attempt, so that it can name the leader;
    /// [`SessionRequest::may_be_applied`] covers all. Cancel safe: it may be dropped and called again.
    pub async fn send(&self, raft: &Raft) -> Result<SessionResponse, SessionError> {
        let Applied { id, response, applied_locally } =
            self.attempts.make(raft.propose_with(self.command.clone(), self.extensions())).await?;
        Ok(SessionResponse { id, response: Self::decode(&response)?, applied_locally })
    }

    /// Like [`SessionRequest::send`], on any server. Unlike [`Raft::propose_to_leader`], it also repeats an attempt whose
    /// outcome is unknown, a few times. If the outcome stays unknown, call it again. Once an attempt may have been applied,
    /// no later error denies that.
    ///
    /// # Errors
    /// See [`SessionError`]. Cancel safe: it may be dropped and called again.
    pub async fn send_to_leader(&self, raft: &Raft) -> Result<SessionResponse, SessionError> {
        let Applied { id, response, applied_locally } =
            propose_repeatedly(raft, self.command.clone(), self.extensions(), &self.attempts).await?;
        Ok(SessionResponse { id, response: Self::decode(&response)?, applied_locally })
    }

    /// Returns whether any call of [`send`](Self::send) or [`send_to_leader`](Self::send_to_leader) may have applied it. That
    /// is always so for the first request of a resumed session.
    #[must_use]
    pub fn may_be_applied(&self) -> bool {
        self.attempts.may_be_applied()
    }

    /// Returns the extensions to propose with the command, for a client that reaches the leader by its own
    /// means.
    #[must_use]
    pub fn extensions(&self) -> Bytes {
        let Session { id: session, nonce, .. } = *self.session;
        Header::Request { session, nonce, number: self.number }.encode()
    }

    /// Returns the inner state machine's response from the response to such a proposal.
    ///
    /// # Errors
    /// See [`SessionError`].
    pub fn decode(response: &Bytes) -> Result<Bytes, SessionError> {
        match Reply::decode(response) {
            Some(Reply::Done(response)) => Ok(response),
            Some(Reply::Expired) => Err(SessionError::Expired),
            Some(Reply::Superseded) => Err(SessionError::Overtaken),
            Some(Reply::NumberUsed(earlier)) => Err(SessionError::NumberUsed { earlier }),
            Some(Reply::NotCached) => Err(SessionError::AnswerNotKept),
            Some(Reply::Opened(_) | Reply::Malformed) | None => Err(SessionError::NoSessions),
        }
    }
}

/// Counts the attempts that are not known to have failed. That includes those whose callers gave up.
#[derive(Debug, Default)]
struct Attempts(AtomicUsize);

impl Attempts {
    async fn make(
        &self,
        attempt: impl Future<Output = Result<Applied, ProposeError>>,
    ) -> Result<Applied, ProposeError> {
        self.0.fetch_add(1, Ordering::Relaxed);
        let result = attempt.await;
        if result.as_ref().is_err_and(|error| !error.may_be_applied()) {
            self.0.fetch_sub(1, Ordering::Relaxed);
        }
        result
    }

    fn may_be_applied(&self) -> bool {
        self.0.load(Ordering::Relaxed) > 0
    }
}

async fn propose_repeatedly(
    raft: &Raft,
    command: Bytes,
    extensions: Bytes,
    attempts: &Attempts,
) -> Result<Applied, ProposeError> {
    let mut unknown = ProposeError::unknown("an earlier attempt got none");
    for _ in 0..ATTEMPTS_MAX {
        let proposal = Proposal::new(command.clone()).with_extensions(extensions.clone());
        match attempts.make(raft.propose_to_leader(proposal)).await {
            Err(error @ ProposeError::OutcomeUnknown { .. }) => unknown = error,
            Err(error) if !error.may_be_applied() && attempts.may_be_applied() => break,
            result => return result,
        }
    }
    Err(unknown)
}
