//! Transports that carry Raft requests and responses between servers.
//!
//! The driver passes a request to [`Transport::send`] and receives the outcome through an [`Inbox`]. Requests from
//! peers arrive through the same inbox, each with a [`Responder`].

pub(crate) mod calls;
pub(crate) mod codec;
mod connect;
pub(crate) mod convert;
mod layer;
mod memory;
mod tcp;
#[cfg(feature = "tls")]
pub mod tls;
/// The parts of hashicorp/raft's wire format that a program configures or converts.
pub mod wire {
    pub use crate::transport::codec::{
        Configuration, Limits, Server, TimeFormat, WireError, decode_peers, encode_peers,
    };
}

use std::fmt;
use std::io;

use raft_types::{ClusterId, ServerAddress, ServerId};
use tokio::sync::{mpsc, oneshot};

use crate::core::{ExpectedPeer, Peer, Request, Response, Sequence, SnapshotMeta};

pub(crate) use calls::{CallHandler, CallResponse, OutgoingCall};
pub use connect::Connector;
pub use layer::{Accepted, ByteStream, Handshake, ServerAddressProvider, StreamLayer, TcpLayer};
pub use memory::{MemoryNetwork, MemoryTransport};
pub use tcp::{TcpOptions, TcpTransport};

/// Carries Raft RPCs. Sending never blocks: a request that cannot be queued is reported as failed through the
/// inbox.
///
/// Heartbeats, votes and TimeoutNow must not queue behind entries or snapshots, or a busy leader would appear
/// to have failed.
pub trait Transport: Send + Sync + 'static {
    /// Starts listening and dialling; everything that arrives goes to `inbox` until [`Transport::shutdown`].
    fn start(&self, local: Peer, inbox: Inbox);

    /// Returns the address that this server advertises to its peers.
    fn local_address(&self) -> ServerAddress;

    /// Sends a request. Exactly one [`Incoming::Response`] or [`Incoming::SendFailed`] follows within the
    /// transport's timeout. Append requests to one peer may be lost, but are never reordered.
    ///
    /// `expected_peer` is sent with the request. A server whose ID differs from `to` must reject the request.
    fn send(&self, to: &Peer, sequence: Sequence, request: Request, expected_peer: ExpectedPeer);

    /// Sends a snapshot with its `meta.size` bytes of state. The outcome is reported as for
    /// [`Transport::send`].
    ///
    /// A `checksum` means that the receiver supports resuming: it requests an offset, and only the state from
    /// that offset on is sent. A transport that cannot resume sends the whole state.
    fn send_snapshot(
        &self,
        to: &Peer,
        sequence: Sequence,
        request: Request,
        expected_peer: ExpectedPeer,
        state: SnapshotState,
        checksum: Option<u64>,
    );

    /// Passes the calls of other servers to `handler` until the shutdown. This comes before [`Transport::start`].
    ///
    /// A transport that implements neither this nor [`Transport::send_call`] supports everything but
    /// [`Raft::propose_to_leader`](crate::Raft::propose_to_leader) and the other calls to the leader.
    fn serve_calls(&self, handler: CallHandler) {
        drop(handler);
    }

    /// Sends a call to the [`CallHandler`] of another server, without blocking. The id in `to` is empty if the caller knows
    /// only the address.
    ///
    /// Calls may be large and slow, so no other request may queue behind them. A server that takes no calls must not
    /// receive a message that it cannot read.
    fn send_call(&self, to: &Peer, call: OutgoingCall) {
        let _ = to;
        call.fail_with(calls::CallFailure::NoTransport);
    }

    /// Drops connections to servers that are no longer members.
    fn retain(&self, members: &[ServerId]);

    /// Closes everything. Requests in flight fail; the inbox is dropped.
    fn shutdown(&self);
}

/// A blocking reader for the state of an outgoing snapshot.
pub type SnapshotState = Box<dyn io::Read + Send>;

/// The bounded channel to which a transport delivers events. While it is full, the transport stops reading.
pub type Inbox = mpsc::Sender<Incoming>;

/// An event delivered by a transport.
#[derive(Debug)]
pub enum Incoming {
    /// A request from a peer.
    Request {
        /// The sender, according to the request header.
        from: Peer,
        /// What the peer asks for.
        request: Request,
        /// The identity that the sender expects this server to have. `None` from other implementations, such as
        /// hashicorp/raft.
        regard: Option<ExpectedPeer>,
        /// Sends the response.
        responder: Responder,
    },
    /// A peer's request to install a snapshot. The state has not been read yet.
    Snapshot {
        /// The sender, according to the request header.
        from: Peer,
        /// The leader's request; always [`Request::InstallSnapshot`].
        request: Request,
        /// The identity that the sender expects this server to have. `None` from other implementations, such as
        /// hashicorp/raft.
        regard: Option<ExpectedPeer>,
        /// The snapshot's metadata.
        meta: SnapshotMeta,
        /// The state in chunks: `meta.size` bytes, less any already stored. An error or an early end means
        /// that the stream was interrupted.
        state: mpsc::Receiver<io::Result<bytes::Bytes>>,
        /// The resume request: present if the sender is waiting for the offset to resume from.
        wanted: Option<ResumeOffset>,
        /// Sends the response. If it is dropped before the state is read, the transport drains or closes the
        /// connection.
        responder: Responder,
    },
    /// A response from a peer.
    Response {
        /// The peer that the request was sent to.
        from: ServerId,
        /// The request's sequence number.
        sequence: Sequence,
        /// What the peer responded.
        response: Response,
    },
    /// A request failed without a response.
    SendFailed {
        /// The peer that the request was sent to.
        to: ServerId,
        /// The request's sequence number.
        sequence: Sequence,
        /// The cause, for logging.
        reason: SendError,
    },
}

/// Lets the receiver of a snapshot choose the offset at which the transfer resumes.
#[derive(Debug)]
pub struct ResumeOffset {
    /// The CRC-64 of the whole state.
    pub checksum: u64,
    /// Receives the offset. If it is dropped instead, no state is sent and only the response follows.
    pub from: oneshot::Sender<u64>,
}

/// Sends the response to one incoming request. Dropping it without responding closes the connection.
pub struct Responder(Reply);

enum Reply {
    /// A channel that cannot carry a cluster ID mismatch.
    Response(oneshot::Sender<Response>),
    /// A channel for a response or a cluster ID mismatch.
    ResponseOrRefusal(oneshot::Sender<Answer>),
    Callback(OnceCallback),
}

/// A callback that receives the response, or `None` if there is none.
type Callback = Box<dyn FnOnce(Option<Answer>) + Send + Sync>;

/// Calls the callback exactly once.
struct OnceCallback(Option<Callback>);

impl OnceCallback {
    fn invoke(&mut self, response: Option<Answer>) {
        if let Some(callback) = self.0.take() {
            callback(response);
        }
    }
}

impl Drop for OnceCallback {
    fn drop(&mut self) {
        self.invoke(None);
    }
}

/// A response, or the receiver's cluster ID if it rejects the sender as a member of a different cluster.
pub type Answer = Result<Response, Option<ClusterId>>;

impl Responder {
    /// Creates a responder and the receiver for its response.
    #[must_use]
    pub fn new() -> (Self, oneshot::Receiver<Response>) {
        let (sender, receiver) = oneshot::channel();
        (Self(Reply::Response(sender)), receiver)
    }

    /// Like [`Responder::new`], for a transport that can report a cluster ID mismatch to the sender.
    #[must_use]
    pub fn with_refusals() -> (Self, oneshot::Receiver<Answer>) {
        let (sender, receiver) = oneshot::channel();
        (Self(Reply::ResponseOrRefusal(sender)), receiver)
    }

    /// Calls `callback` with the response, or with `None` if the responder is dropped without one.
    fn from_callback(callback: impl FnOnce(Option<Answer>) + Send + Sync + 'static) -> Self {
        Self(Reply::Callback(OnceCallback(Some(Box::new(callback)))))
    }

    /// Sends the response. It is discarded if the requester is gone.
    pub fn respond(self, response: Response) {
        match self.0 {
            Reply::Response(sender) => drop(sender.send(response)),
            Reply::ResponseOrRefusal(sender) => drop(sender.send(Ok(response))),
            Reply::Callback(mut callback) => callback.invoke(Some(Ok(response))),
        }
    }

    /// Rejects the request because the sender is in a different cluster. `cluster` is this server's cluster
    /// ID.
    pub fn refuse(self, cluster: Option<ClusterId>) {
        match self.0 {
            Reply::Response(_) => {}
            Reply::ResponseOrRefusal(sender) => drop(sender.send(Err(cluster))),
            Reply::Callback(mut callback) => callback.invoke(Some(Err(cluster))),
        }
    }
}

impl fmt::Debug for Responder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Responder")
    }
}

/// Why a request got no response. The peer may have executed it, unless the variant says otherwise.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SendError {
    /// Connecting failed. The request was not executed.
    #[error("cannot reach {}: {source}", address.as_str().escape_debug())]
    Unreachable {
        /// The address that was dialled.
        address: ServerAddress,
        /// The underlying error.
        source: io::Error,
    },
    /// The send queue for this peer is full. The request was not executed.
    #[error("too many requests queued for {}", to.as_str().escape_debug())]
    QueueFull {
        /// The peer whose queue is full.
        to: ServerId,
    },
    /// The request timed out.
    #[error("timed out waiting for a response")]
    TimedOut,
    /// The connection was lost.
    #[error("connection lost: {0}")]
    Broken(io::Error),
    /// The peer belongs to another cluster and rejected the request. The request was not executed.
    #[error("{}", convert::other_cluster(*cluster))]
    OtherCluster {
        /// The peer's cluster ID.
        cluster: Option<ClusterId>,
    },
    /// The peer returned an error or an invalid response.
    #[error("error from peer: {0}")]
    Refused(String),
}

impl SendError {
    /// Whether a process runs at the address, but is not the server or does not accept this one.
    pub(crate) fn is_rejection(&self) -> bool {
        match self {
            Self::Refused(_) | Self::OtherCluster { .. } => true,
            // See `StreamLayer::dial`. TLS reports a wrong certificate as invalid data.
            Self::Unreachable { source, .. } | Self::Broken(source) => {
                source.kind() == io::ErrorKind::InvalidData
                    || (source.kind() == io::ErrorKind::PermissionDenied && source.raw_os_error().is_none())
            }
            Self::QueueFull { .. } | Self::TimedOut => false,
        }
    }
}
