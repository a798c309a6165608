//! The interface between a server and a transport that carries calls.
//!
//! A *call* is a request that an application on one server makes of another, such as a forwarded proposal. To a transport,
//! its request and response are opaque bytes.

use std::fmt;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use tokio::sync::oneshot;

use super::SendError;
use crate::core::Peer;

/// Why a call got no response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum CallFailure {
    NoTransport,
    /// The receiver has shown that it takes no calls.
    Unsupported,
    /// The address is invalid, or the process there does not accept this server.
    Rejected(String),
    Lost(String),
}

impl From<&SendError> for CallFailure {
    fn from(error: &SendError) -> Self {
        let is_invalid_address = matches!(
            error,
            SendError::Unreachable { source, .. } if source.kind() == std::io::ErrorKind::InvalidInput
        );
        if is_invalid_address || error.is_rejection() {
            Self::Rejected(error.to_string())
        } else {
            Self::Lost(error.to_string())
        }
    }
}

/// The request of a call, until either the transport or the caller takes it. This decides whether it may have been sent.
#[derive(Clone, Debug)]
struct RequestSlot(Arc<Mutex<Option<Bytes>>>);

impl RequestSlot {
    fn lock(&self) -> MutexGuard<'_, Option<Bytes>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A call for [`Transport::send_call`](super::Transport::send_call). Dropping it fails the call.
#[derive(Debug)]
pub struct OutgoingCall {
    request: RequestSlot,
    reply: oneshot::Sender<Result<Bytes, CallFailure>>,
}

/// The caller's side of an [`OutgoingCall`]. Dropping it withdraws the request.
#[derive(Debug)]
pub(crate) struct PendingCall {
    request: RequestSlot,
    pub(crate) response: oneshot::Receiver<Result<Bytes, CallFailure>>,
}

impl PendingCall {
    /// Makes sure that the request is never sent. Returns false if it is too late for that.
    pub(crate) fn withdraw(&self) -> bool {
        self.request.lock().take().is_some()
    }
}

impl Drop for PendingCall {
    fn drop(&mut self) {
        self.withdraw();
    }
}

impl OutgoingCall {
    pub(crate) fn new(request: Bytes) -> (Self, PendingCall) {
        let request = RequestSlot(Arc::new(Mutex::new(Some(request))));
        let (reply, response) = oneshot::channel();
        (Self { request: request.clone(), reply }, PendingCall { request, response })
    }

    /// Takes the request, or returns `None` if the caller has withdrawn it. Call this just before sending, and send it at
    /// most once. Until then the caller may repeat a failed call; afterwards its outcome is unknown.
    #[must_use]
    pub fn take_request(&self) -> Option<Bytes> {
        self.request.lock().take()
    }

    /// Returns whether the caller has stopped waiting.
    #[must_use]
    pub fn is_abandoned(&self) -> bool {
        self.reply.is_closed()
    }

    /// Completes the call with the result of the receiver's [`CallHandler`].
    pub fn respond(self, response: Bytes) {
        let _ = self.reply.send(Ok(response));
    }

    /// Fails the call.
    pub fn fail(self, error: &SendError) {
        self.fail_with(error.into());
    }

    /// Fails the call because the receiver takes no calls. The request must not have been taken.
    pub fn fail_as_unsupported(self) {
        self.fail_with(CallFailure::Unsupported);
    }

    pub(crate) fn fail_with(self, failure: CallFailure) {
        let _ = self.reply.send(Err(failure));
    }
}

/// The future response to a call. It completes within the receiver's call timeout.
pub type CallResponse = Pin<Box<dyn Future<Output = Bytes> + Send>>;

type HandleCall = dyn Fn(&Peer, &Bytes) -> CallResponse + Send + Sync;

/// Handles the calls that a transport receives. Cheap to clone.
#[derive(Clone)]
pub struct CallHandler(Arc<HandleCall>);

impl CallHandler {
    pub(crate) fn new(handle: impl Fn(&Peer, &Bytes) -> CallResponse + Send + Sync + 'static) -> Self {
        Self(Arc::new(handle))
    }

    /// Starts a call without blocking. The transport vouches for `from`, as it does for other requests; the handler checks
    /// the cluster id.
    pub fn handle(&self, from: &Peer, request: &Bytes) -> CallResponse {
        (self.0)(from, request)
    }
}

impl fmt::Debug for CallHandler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("CallHandler")
    }
}
