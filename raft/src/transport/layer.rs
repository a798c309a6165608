//! Stream layers, which accept, dial and optionally wrap connections.
//!
//! [`super::TcpTransport`] runs the protocol over any [`StreamLayer`]. This module has the trait, the plain
//! TCP layer and address resolution. TLS is in `tls`.
//!
//! As in hashicorp/raft, TLS is one implementation of the trait. TLS inside the transport would support no other tunnel, and
//! add rustls to every build. A transport that is generic over its stream would add a type parameter to every handle, so
//! connections are boxed instead, which costs one indirect call per system call.

use std::fmt;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use raft_types::{ServerAddress, ServerId};
#[cfg(feature = "tls")]
use tokio::io::AsyncReadExt;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream, ToSocketAddrs};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::SendError;
use super::connect::Connector;
use crate::core::Peer;

pub(super) type ReadHalf = Box<dyn AsyncRead + Send + Sync + Unpin>;
pub(super) type WriteHalf = Box<dyn AsyncWrite + Send + Sync + Unpin>;

/// A type-erased bidirectional byte stream between two servers. It costs one dynamic dispatch per read or
/// write of up to hundreds of KiB.
pub struct ByteStream {
    read: ReadHalf,
    write: WriteHalf,
    authenticated: Option<Vec<ServerId>>,
    /// Cancelled once a new connection would be secured in another way, so that this one may be closed soon.
    pub(super) superseded: Option<CancellationToken>,
}

impl ByteStream {
    /// Wraps a stream. Flushing the stream must send all written data. For an HTTP upgrade in hyper, pass
    /// `TokioIo::new(upgraded)`.
    pub fn new(stream: impl AsyncRead + AsyncWrite + Send + 'static) -> Self {
        let (read, write) = tokio::io::split(Exclusive(Mutex::new(Box::pin(stream))));
        Self::from_halves(Box::new(read), Box::new(write))
    }

    pub(super) fn from_halves(read: ReadHalf, write: WriteHalf) -> Self {
        Self { read, write, authenticated: None, superseded: None }
    }

    #[cfg(feature = "tls")]
    pub(super) fn superseded_at(self, token: CancellationToken) -> Self {
        Self { superseded: Some(token), ..self }
    }

    /// Sets the server IDs that the peer is authenticated as. Requests from any other ID are rejected;
    /// without this call all IDs are accepted. A layer that wraps such a stream must set the IDs again.
    #[must_use]
    pub fn with_authenticated_ids(mut self, ids: Vec<ServerId>) -> Self {
        self.authenticated = Some(ids);
        self
    }

    /// Returns the server IDs that the peer is authenticated as, or `None` if the layer does not know.
    #[must_use]
    pub fn authenticated_ids(&self) -> Option<&[ServerId]> {
        self.authenticated.as_deref()
    }

    /// Returns the first byte without consuming it.
    #[cfg(feature = "tls")]
    pub(super) async fn peek(&mut self) -> io::Result<u8> {
        let first = self.read.read_u8().await?;
        let rest = std::mem::replace(&mut self.read, Box::new(tokio::io::empty()));
        self.read = Box::new(io::Cursor::new([first]).chain(rest));
        Ok(first)
    }

    pub(super) fn into_split(self) -> (ReadHalf, WriteHalf) {
        (self.read, self.write)
    }
}

/// Makes a stream `Sync`. Every use has it exclusively, so the mutex is never locked.
struct Exclusive<S>(Mutex<Pin<Box<S>>>);

impl<S> Exclusive<S> {
    fn stream(&mut self) -> Pin<&mut S> {
        self.0.get_mut().unwrap_or_else(PoisonError::into_inner).as_mut()
    }
}

impl<S: AsyncRead> AsyncRead for Exclusive<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.stream().poll_read(cx, buffer)
    }
}

impl<S: AsyncWrite> AsyncWrite for Exclusive<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.stream().poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream().poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream().poll_shutdown(cx)
    }
}

impl From<TcpStream> for ByteStream {
    fn from(stream: TcpStream) -> Self {
        // Unlike `tokio::io::split`, the owned halves need no lock.
        let (read, write) = stream.into_split();
        Self::from_halves(Box::new(read), Box::new(write))
    }
}

impl AsyncRead for ByteStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.read).poll_read(cx, buffer)
    }
}

impl AsyncWrite for ByteStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.write).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.write).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.write).poll_shutdown(cx)
    }
}

impl fmt::Debug for ByteStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ByteStream")
    }
}

/// A future that completes connection setup, such as a handshake, and yields the stream.
///
/// It is polled in its own task, with a timeout. Dropping it before completion must close the connection.
pub type Handshake = Pin<Box<dyn Future<Output = io::Result<ByteStream>> + Send>>;

/// An inbound connection.
pub struct Accepted {
    /// The remote address, for logging.
    pub from: SocketAddr,
    /// The handshake, or any other remaining setup. Any waiting for the peer belongs here, where it is limited by
    /// `TcpOptions::io_timeout` and delays no other connection.
    pub opening: Handshake,
}

impl fmt::Debug for Accepted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Accepted").field("from", &self.from).finish_non_exhaustive()
    }
}

/// Accepts and dials connections, like hashicorp/raft's `StreamLayer`. Pass it to `TcpTransport::over`; the
/// default is [`TcpLayer`].
///
/// The transport enforces the limits, so a layer needs no timeouts of its own. A connection in setup counts
/// towards `TcpOptions::connections_max` and is evicted for a newer one at the limit. Dialling is limited by
/// `TcpOptions::connect_timeout`, and the setup of an accepted connection by `TcpOptions::io_timeout`. A
/// layer runs on the transport's tasks and must not block or panic.
pub trait StreamLayer: Send + Sync + 'static {
    /// Returns the listen address. It is advertised to peers unless `TcpOptions::advertise` is set.
    fn bound_address(&self) -> SocketAddr;

    /// Accepts the next connection. Never called concurrently. Must be cancel safe: dropping the future must
    /// not lose a connection. After `close` it may fail or never complete. If no more connections
    /// will come, stay pending.
    ///
    /// # Errors
    /// Accepting failed. The transport retries after a short delay.
    fn accept(&self) -> Pin<Box<dyn Future<Output = io::Result<Accepted>> + Send + '_>>;

    /// Dials a server at the given address, including any handshake. The ID lets a layer verify the peer's
    /// identity. It is empty if this server knows only the address, as when it joins. That address is dialled again and
    /// again, so that each server behind a name gets a turn.
    ///
    /// To say that the other side has rejected this server, as with HTTP status 401, fail with the kind `PermissionDenied`
    /// or `InvalidData`. A new server's call then fails at once if every address rejects it. Any other error is retried, and so
    /// is a `PermissionDenied` from the operating system, which may stem from a firewall.
    fn dial(&self, to: &Peer) -> Handshake;

    /// Stops listening immediately. Existing connections stay open. A layer that shares its port may do nothing.
    fn close(&self);
}

impl fmt::Debug for dyn StreamLayer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "StreamLayer({})", self.bound_address())
    }
}

/// Plain TCP: neither encrypted nor authenticated.
#[derive(Clone, Debug)]
pub struct TcpLayer {
    bound: SocketAddr,
    /// Shared, so that a shutdown closes it at once and the port can be bound again right after.
    listener: Arc<Mutex<Option<TcpListener>>>,
    connector: Connector,
}

impl TcpLayer {
    /// Binds a listener; port 0 picks a free port. Must be called inside a tokio runtime. Cancel safe.
    ///
    /// # Errors
    /// The address cannot be bound.
    pub async fn bind(address: impl ToSocketAddrs) -> io::Result<Self> {
        let listener = TcpListener::bind(address).await?;
        let bound = listener.local_addr()?;
        Ok(Self { bound, listener: Arc::new(Mutex::new(Some(listener))), connector: Connector::default() })
    }

    fn listener(&self) -> MutexGuard<'_, Option<TcpListener>> {
        self.listener.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Disables Nagle's algorithm, so that small messages are not delayed.
fn with_nodelay(stream: TcpStream) -> io::Result<ByteStream> {
    stream.set_nodelay(true)?;
    Ok(stream.into())
}

impl StreamLayer for TcpLayer {
    fn bound_address(&self) -> SocketAddr {
        self.bound
    }

    fn accept(&self) -> Pin<Box<dyn Future<Output = io::Result<Accepted>> + Send + '_>> {
        let next = poll_fn(|cx| match &*self.listener() {
            Some(listener) => listener.poll_accept(cx),
            None => Poll::Pending,
        });
        Box::pin(async move {
            let (stream, from) = next.await?;
            Ok(Accepted { from, opening: Box::pin(async move { with_nodelay(stream) }) })
        })
    }

    fn dial(&self, to: &Peer) -> Handshake {
        let (connector, to) = (self.connector.clone(), to.clone());
        Box::pin(async move { Ok(connector.connect(&to).await?.into()) })
    }

    fn close(&self) {
        self.listener().take();
    }
}

/// Resolves server IDs to addresses, like hashicorp/raft's `ServerAddressProvider`, for clusters whose
/// servers change address but keep their ID. Pass it to `TcpTransport::with_address_provider`. Implemented
/// for closures.
pub trait ServerAddressProvider: Send + Sync + 'static {
    /// Returns the address to dial, or `None` to use the one in the Raft configuration.
    ///
    /// Called before each dial, and after a refused request: a connection is kept until it fails, times out, or is
    /// refused at an outdated address. Runs on the transport's tasks and must not block or panic.
    fn address(&self, id: &ServerId) -> Option<ServerAddress>;
}

impl<F> ServerAddressProvider for F
where
    F: Fn(&ServerId) -> Option<ServerAddress> + Send + Sync + 'static,
{
    fn address(&self, id: &ServerId) -> Option<ServerAddress> {
        self(id)
    }
}

#[derive(Clone)]
pub(super) struct Dialer {
    pub(super) layer: Arc<dyn StreamLayer>,
    pub(super) provider: Option<Arc<dyn ServerAddressProvider>>,
}

impl Dialer {
    /// Returns the peer with the provider's address, falling back to the one in the Raft configuration.
    pub(super) fn resolve(&self, to: &Peer) -> Peer {
        let provider = self.provider.as_ref().filter(|_| !to.id.as_str().is_empty());
        let resolved = provider.and_then(|provider| provider.address(&to.id));
        Peer { id: to.id.clone(), address: resolved.unwrap_or_else(|| to.address.clone()) }
    }

    /// Resolves and dials a peer.
    pub(super) async fn connect(&self, to: &Peer, limit: Duration) -> Result<ByteStream, SendError> {
        self.dial(&self.resolve(to), limit).await
    }

    /// Dials a peer that is already resolved.
    pub(super) async fn dial(&self, to: &Peer, limit: Duration) -> Result<ByteStream, SendError> {
        let result = match timeout(limit, self.layer.dial(to)).await {
            Ok(result) => result,
            Err(_) => Err(io::ErrorKind::TimedOut.into()),
        };
        result.map_err(|source| SendError::Unreachable { address: to.address.clone(), source })
    }
}

impl fmt::Debug for Dialer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut out = f.debug_struct("Dialer");
        out.field("layer", &self.layer).field("provider", &self.provider.is_some()).finish()
    }
}
